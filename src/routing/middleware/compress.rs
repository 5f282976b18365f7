//! `compress`: compresses response bodies.
//!
//! Traefik v3: HTTP middlewares, `Compress`. As there, an `ETag` stays as it is. That of a cached response becomes weak, because
//! the cache serves ranges of the uncompressed bytes under the strong one.
//!
//! Differs: in addition to Traefik's exclusions, it skips all `application/grpc+…` types, partial responses (206) for every
//! encoding, and `Cache-Control: no-transform` (RFC 9110, 7.7). `*` does not match an encoding that the client rejects by name.
//! A missing media type matches none of `includedContentTypes`.

mod accept;
mod body;
mod gzip;
mod stored;

use std::sync::Arc;

use ::http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, VARY,
};
use ::http::{Method, StatusCode};
use http_body::Body as _;
use pontoon_async_methods::async_methods;
use pontoon_http::edge::Cached;
use pontoon_http::{Body, BodyError, KeepUnknownLength, ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use self::accept::{Choice, Encoding, Preferences};
use self::body::Compressed;
use super::effect::{Effect, KeepPlain};
use super::entity_tag::{self, ClientTags};
use super::guard::Access;
use super::{
    Build, BuildContext, BuildError, Middleware, Next, Shared, content_type, upstream_body_error,
};

/// The default minimum size of a body to compress.
const BYTES_MIN: u64 = 1024;

/// Compresses responses with gzip, Brotli or Zstandard.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Compress {
    /// Request and response media types that are not compressed; `application/grpc` never is. Cannot be combined with
    /// `includedContentTypes`.
    pub(crate) excluded_content_types: Vec<String>,
    /// The only media types that are compressed.
    pub(crate) included_content_types: Vec<String>,
    /// Minimum body size in bytes; a body of unknown length is always compressed. Default: 0, which means 1024.
    pub(crate) min_response_body_bytes: i64,
    /// `gzip`, `br` and `zstd` in order of preference, used if the client accepts several equally. Default: all, in this order.
    #[default(["gzip", "br", "zstd"].map(str::to_owned).to_vec())]
    pub(crate) encodings: Vec<String>,
    /// Encoding for clients that specify none; must be in `encodings`. `gzip` has no effect, as in Traefik. Default: none.
    pub(crate) default_encoding: String,
}

impl Build for Compress {
    const SPAN: Option<&'static str> = Some("Compress");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.declare(Effect::Compresses);
        Ok(Arc::new(self.compressor()?))
    }
}

impl Compress {
    fn compressor(&self) -> Result<Compressor, BuildError> {
        if !self.excluded_content_types.is_empty() && !self.included_content_types.is_empty() {
            return Err(BuildError::Other(
                "excludedContentTypes and includedContentTypes options are mutually exclusive"
                    .to_owned(),
            ));
        }
        let types = |option, texts: &[String]| {
            let types = texts.iter().map(|text| {
                media_type(text).ok_or_else(|| {
                    BuildError::option(option, format!("`{text}` is not a media type"))
                })
            });
            types.collect::<Result<Box<[String]>, _>>()
        };
        let unsupported = |name: &str| BuildError::Other(format!("unsupported encoding: {name}"));
        let encodings = self
            .encodings
            .iter()
            .map(|name| Encoding::named(name).ok_or_else(|| unsupported(name)));
        let encodings: Box<[Encoding]> = encodings.collect::<Result<_, _>>()?;
        if encodings.is_empty() {
            return Err(BuildError::Other("at least one encoding must be specified".to_owned()));
        }
        let default = Encoding::named(&self.default_encoding);
        if !self.default_encoding.is_empty() && default.is_none_or(|it| !encodings.contains(&it)) {
            let text = format!("unsupported default encoding: {}", self.default_encoding);
            return Err(BuildError::Other(text));
        }
        Ok(Compressor {
            preferences: Preferences { encodings, default },
            excluded: types("excludedContentTypes", &self.excluded_content_types)?,
            included: types("includedContentTypes", &self.included_content_types)?,
            bytes_min: u64::try_from(self.min_response_body_bytes)
                .ok()
                .filter(|bytes| *bytes > 0)
                .unwrap_or(BYTES_MIN),
        })
    }
}

/// Type and subtype in lower case, without parameters; `None` where it cannot be read.
fn media_type(text: &str) -> Option<String> {
    let essence = text.split(';').next().unwrap_or_default().trim();
    let is_token = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?=".contains(&byte))
    };
    essence.split('/').all(is_token).then(|| essence.to_ascii_lowercase())
}

struct Compressor {
    preferences: Preferences,
    excluded: Box<[String]>,
    /// Empty: all.
    included: Box<[String]>,
    bytes_min: u64,
}

#[async_methods]
impl Middleware for Compressor {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let kind = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let excluded = kind.and_then(media_type).is_some_and(|kind| self.excludes(&kind));
        let is_inspected = request.extensions().get::<KeepPlain>().is_some();
        if excluded || is_inspected || request.method() == Method::HEAD {
            return next.run(request).await;
        }
        let encoding = match self.preferences.choose(request.headers()) {
            Choice::Untouched => return next.run(request).await,
            Choice::Plain => None,
            Choice::Encoded(encoding) => Some(encoding),
        };
        let exchange = request.exchange().clone();
        let tags = ClientTags::of(&request);
        let detects_type = request.extensions().get::<content_type::DetectionWanted>().is_some();
        if encoding.is_some() {
            request.extensions_mut().insert(KeepUnknownLength);
        }
        let mut response = next.run(request).await?;
        if response.status().is_informational() {
            return Ok(response);
        }
        vary(response.headers_mut());
        let is_cached = Cached::find_in(&response).is_some();
        if is_cached {
            tags.keep_weak(&mut response);
        }
        let encoding = encoding.filter(|_| self.is_worth_it(&response));
        if encoding.is_some() && exchange.is_possibly_authenticated() {
            pontoon_http::access::remember_length(&mut response);
        }
        if encoding.is_some() && detects_type {
            // The box keeps the future of every other request small.
            let detection = Box::pin(content_type::detect(&mut response));
            detection.await.map_err(|error| upstream_body_error(&exchange, &error))?;
        }
        match encoding {
            Some(encoding) if is_cached => Box::pin(compressed_once(response, encoding))
                .await
                .map_err(|error| upstream_body_error(&exchange, &error)),
            Some(encoding) => Ok(compressed(response, encoding)),
            None => Ok(response),
        }
    }
}

impl Compressor {
    fn excludes(&self, kind: &str) -> bool {
        kind == "application/grpc"
            || kind.starts_with("application/grpc+")
            || self.excluded.iter().any(|excluded| excluded == kind)
    }

    /// Whether a response may be compressed, and is large enough.
    fn is_worth_it(&self, response: &Response) -> bool {
        let headers = response.headers();
        let given = |name: HeaderName| headers.get(name).is_some_and(|value| !value.is_empty());
        let status = response.status();
        if given(CONTENT_ENCODING)
            || given(CONTENT_RANGE)
            || lists(headers, &CACHE_CONTROL, "no-transform")
            || matches!(
                status,
                StatusCode::NO_CONTENT | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
            )
        {
            return false;
        }
        let size = response.body().size_hint().exact();
        let is_small = size.is_some_and(|size| size < self.bytes_min);
        !is_small && self.is_wanted(headers)
    }

    fn is_wanted(&self, headers: &HeaderMap) -> bool {
        let Some(kind) = headers.get(CONTENT_TYPE).filter(|kind| !kind.is_empty()) else {
            return self.included.is_empty();
        };
        let kind = kind.to_str().ok().and_then(media_type);
        kind.is_some_and(|kind| {
            let included = self.included.is_empty() || self.included.contains(&kind);
            included && !self.excludes(&kind)
        })
    }
}

/// Adds `Accept-Encoding` to `Vary`.
fn vary(headers: &mut HeaderMap) {
    if !lists(headers, &VARY, ACCEPT_ENCODING.as_str()) && !lists(headers, &VARY, "*") {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

/// True where a comma-separated header has `token`, in any case.
fn lists(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter();
    values
        .flat_map(|value| value.as_bytes().split(|&byte| byte == b','))
        .any(|part| part.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

fn compressed(mut response: Response, encoding: Encoding) -> Response {
    describe(response.headers_mut(), encoding);
    response.map(|body| Body::stream(Compressed::new(body, encoding)))
}

/// For a response of a cache, which keeps the compressed body.
async fn compressed_once(
    mut response: Response,
    encoding: Encoding,
) -> Result<Response, BodyError> {
    entity_tag::weaken(response.headers_mut());
    let Some(original) = Cached::find_in(&response).and_then(|cached| cached.body.clone()) else {
        return Ok(compressed(response, encoding));
    };
    let (mut head, body) = response.into_parts();
    let body = stored::compress(body, &*original, encoding).await?;
    describe(&mut head.headers, encoding);
    if let Some(size) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, size.into());
    }
    Ok(Response::from_parts(head, body))
}

fn describe(headers: &mut HeaderMap, encoding: Encoding) {
    headers.remove(CONTENT_LENGTH);
    // Ranges refer to the bytes that the server has, not to those that the client gets.
    headers.remove(ACCEPT_RANGES);
    headers.insert(CONTENT_ENCODING, encoding.header());
}

#[cfg(test)]
mod tests;
