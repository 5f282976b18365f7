//! `rewriteBody`: replaces text in response bodies while they stream.

mod stream;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ::http::HeaderMap;
use ::http::header::{
    ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LAST_MODIFIED,
};
use bytes::Bytes;
use http_body::Frame;
use pontoon_async_methods::async_methods;
use pontoon_base::{log_throttle, wildcard};
use pontoon_http::accept_encoding::request_plain_response;
use pontoon_http::edge::ReadsBody;
use pontoon_http::{Body, BodyError, ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};
use tracing::warn;

use self::stream::{Rule, Stage};
use super::effect::Effect;
use super::entity_tag::{self, ClientTags};
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

const TEXT_TYPES: [&str; 6] = ["text/*", "*/json", "*+json", "*/xml", "*+xml", "*/*javascript"];
/// Input that is rewritten in one step, which bounds the time of the step and its output.
const SLICE_BYTES: usize = 16 << 10;
/// Output of one step, above which the response is aborted.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// Replaces text in response bodies while they stream. The server is asked for an uncompressed body: put `compress` before this
/// middleware. Partial responses (206) are not changed. Pontoon extension.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RewriteBody {
    /// Replacements, applied in this order. Required. Pontoon extension.
    pub rewrites: Vec<BodyRewrite>,
    /// Media types to rewrite; `*` matches any text. Default: `text/*`, JSON, XML and JavaScript. Pontoon extension.
    pub content_types: Vec<String>,
    /// Keeps the header `Last-Modified`. Default: false. Pontoon extension.
    pub last_modified: bool,
}

/// One of `rewriteBody.rewrites`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BodyRewrite {
    /// Regular expression; a match can be up to 1 MiB long. Required. Pontoon extension.
    pub regex: String,
    /// Its replacement, with `$1` or `${name}` for groups. Default: empty. Pontoon extension.
    pub replacement: String,
}

impl Build for RewriteBody {
    const SPAN: Option<&'static str> = Some("RewriteBody");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.declare(Effect::NeedsPlainBody);
        if self.rewrites.is_empty() {
            return Err(BuildError::option(
                "rewrites",
                "must list a `regex` with its `replacement`",
            ));
        }
        let rules =
            self.rewrites.iter().map(|it| Rule::new(&it.regex, &it.replacement).map(Arc::new));
        let mut types: Vec<String> =
            self.content_types.iter().map(|it| it.to_ascii_lowercase()).collect();
        if types.is_empty() {
            types.extend(TEXT_TYPES.map(str::to_owned));
        }
        Ok(Arc::new(Rewriter {
            name: context.name.into(),
            rules: rules.collect::<Result<_, _>>()?,
            types,
            keeps_date: self.last_modified,
        }))
    }
}

struct Rewriter {
    name: Box<str>,
    rules: Vec<Arc<Rule>>,
    types: Vec<String>,
    keeps_date: bool,
}

impl Rewriter {
    fn applies_to(&self, response: &Response) -> bool {
        let headers = response.headers();
        let media_type =
            headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("text/plain");
        let media_type =
            media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        if matches!(response.status().as_u16(), ..200 | 204 | 206 | 304)
            || !self.types.iter().any(|it| wildcard::matches(it, &media_type))
        {
            return false;
        }
        let is_encoded = headers.get_all(CONTENT_ENCODING).iter().any(|it| it != "identity");
        if is_encoded && log_throttle::due(&self.name, "encoded").is_some() {
            warn!(
                middleware = &*self.name,
                "a response is not rewritten, because it is compressed"
            );
        }
        !is_encoded
    }

    /// Removes what describes the original bytes.
    fn edit(&self, headers: &mut HeaderMap) {
        for name in [CONTENT_LENGTH, ACCEPT_RANGES] {
            headers.remove(name);
        }
        for name in ["content-md5", "content-digest", "repr-digest", "digest"] {
            headers.remove(name);
        }
        if !self.keeps_date {
            headers.remove(LAST_MODIFIED);
        }
        entity_tag::weaken(headers);
    }
}

#[async_methods]
impl Middleware for Rewriter {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        request_plain_response(&mut request);
        ReadsBody::mark(&mut request);
        let tags = ClientTags::of(&request);
        let mut response = next.run(request).await?;
        tags.keep_weak(&mut response);
        if !self.applies_to(&response) {
            return Ok(response);
        }
        pontoon_http::access::remember_length(&mut response);
        self.edit(response.headers_mut());
        let stages = self.rules.iter().cloned().map(Stage::new).collect();
        Ok(response.map(|body| {
            Body::stream(Rewritten {
                body: Some(body),
                unread: Bytes::new(),
                stages,
                trailers: None,
            })
        }))
    }
}

struct Rewritten {
    /// `None` after its end.
    body: Option<Body>,
    unread: Bytes,
    stages: Vec<Stage>,
    trailers: Option<HeaderMap>,
}

impl Rewritten {
    fn rewrite(&mut self, input: &[u8], is_last: bool) -> Result<Vec<u8>, BodyError> {
        self.stages.iter_mut().try_fold(input.to_vec(), |data, stage| {
            stage
                .push(&data, is_last, OUTPUT_BYTES_MAX)
                .ok_or_else(|| "rewriteBody: the replacements are too large".into())
        })
    }
}

impl http_body::Body for Rewritten {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        loop {
            let Some(body) = &mut this.body else {
                return Poll::Ready(this.trailers.take().map(Frame::trailers).map(Ok));
            };
            if this.unread.is_empty() {
                match ready!(Pin::new(body).poll_frame(cx)).transpose()?.map(Frame::into_data) {
                    Some(Ok(data)) => this.unread = data,
                    Some(Err(frame)) => {
                        (this.body, this.trailers) = (None, frame.into_trailers().ok());
                    }
                    None => this.body = None,
                }
            }
            let slice = this.unread.split_to(this.unread.len().min(SLICE_BYTES));
            let output = this.rewrite(&slice, this.body.is_none())?;
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
    }
}
