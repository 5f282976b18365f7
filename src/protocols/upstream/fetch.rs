//! A whole small response: health probes, `forwardAuth`, documents of providers.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, LOCATION, PROXY_AUTHENTICATE,
    USER_AGENT,
};
use ::http::request::Parts;
use ::http::uri::PathAndQuery;
use ::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use pontoon_http::{Body, ConnectReason, Connection as Client, Exchange, ProxyError, pinned};

use super::connector::{Scheme, Target};
use super::exchange::{RawResponse, SendOptions};
use super::outbound::Route;
use super::{Server, gzip, headers};

/// As many as Go's client follows.
const REDIRECTS_MAX: usize = 10;
/// What Go's client calls itself: servers may refuse whoever has no name, and know this one from Traefik.
pub const OUR_NAME: HeaderValue = HeaderValue::from_static("Go-http-client/1.1");

/// Trailers of a fetched response, in its extensions where there were any: gRPC's status is among them.
#[derive(Debug, Clone)]
pub struct Trailers(pub HeaderMap);

/// Why there is no whole response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No connection could be made.
    #[error("connecting to {server}: {reason}")]
    Connect { server: String, reason: ConnectReason },
    /// This machine lacks a resource, which says nothing about the server.
    #[error("connecting to {server}: {reason}")]
    Local { server: String, reason: String },
    /// Not all of it came within the time limit.
    #[error("no complete response within {0:?}")]
    Timeout(Duration),
    /// The server broke off, or does not speak HTTP.
    #[error("communicating with {server}: {reason}")]
    Broken { server: String, reason: String },
    /// The body is longer than the caller takes.
    #[error("the body has more than {0} bytes")]
    TooLarge(usize),
    /// A redirect that cannot be followed.
    #[error("redirect to `{}`: {problem}", pontoon_http::url::without_secrets(.location))]
    Redirect { location: String, problem: &'static str },
}

impl Server {
    /// Sends a request. The request's URI is path and query, sent as it is, whatever the server's own path; headers are
    /// sent as they are. As Go's client does, `Host`, `User-Agent` and `Accept-Encoding` are added if missing, and with
    /// `follow_redirects` up to ten are followed, to other servers too (over the same transport, without credentials).
    /// A request on behalf of a client has the client's connection in the extensions: a sign-in by connection is then for this
    /// client alone, no `User-Agent` is added, and `Proxy-Authenticate` stays in the response.
    pub async fn fetch(
        &self,
        request: ::http::Request<Bytes>,
        follow_redirects: bool,
        timeout: Duration,
        body_bytes_max: usize,
    ) -> Result<::http::Response<Bytes>, FetchError> {
        let whole = async {
            let (server, response) = self.request(request, follow_redirects).await?;
            server.read(response, body_bytes_max).await
        };
        tokio::time::timeout(timeout, whole)
            .await
            .map_err(|_elapsed| FetchError::Timeout(timeout))?
    }

    /// As [`Self::fetch`], but only the head of the response is waited for, and no body is given: it may be long, or
    /// have no end.
    pub async fn fetch_head(
        &self,
        request: ::http::Request<Bytes>,
        follow_redirects: bool,
        timeout: Duration,
    ) -> Result<::http::Response<Bytes>, FetchError> {
        let answer = tokio::time::timeout(timeout, self.request(request, follow_redirects)).await;
        let (_, response) = answer.map_err(|_elapsed| FetchError::Timeout(timeout))??;
        Ok(response.map(|_body| Bytes::new()))
    }

    /// Requests a response that may go on for ever: its head comes within `timeout`, its body as it is read.
    /// Otherwise as [`Self::fetch`], without redirects.
    pub(super) async fn open(
        &self,
        request: ::http::Request<Bytes>,
        timeout: Duration,
    ) -> Result<::http::Response<Body>, FetchError> {
        let (mut parts, body) = request.into_parts();
        let way = SendOptions::internal(None);
        let answer = tokio::time::timeout(timeout, self.own_round_trip(&mut parts, body, way));
        let answer = answer.await.map_err(|_elapsed| FetchError::Timeout(timeout))?;
        Ok(answer.map_err(from_proxy_error)?.response)
    }

    /// Sends a request of our own in the place of a client's, whose `exchange` tells of it. The body comes as it is read, unpacked.
    pub async fn call(
        &self,
        request: ::http::Request<Bytes>,
        exchange: &Exchange,
    ) -> Result<::http::Response<Body>, ProxyError> {
        let (mut parts, body) = request.into_parts();
        let way = SendOptions { passes: exchange.connection.passes, ..SendOptions::internal(None) };
        self.record_attempt(&mut exchange.record(), way.started);
        let answer = self.own_round_trip(&mut parts, body, way).await;
        let mut record = exchange.record();
        record.origin_status = answer
            .as_ref()
            .map_or_else(ProxyError::status, |answer| answer.response.status())
            .as_u16();
        record.origin_duration = way.started.elapsed();
        Ok(gzip::decompressed(answer?.response))
    }

    /// Whether it is reached directly, although the environment names an egress proxy for it.
    pub fn bypasses_proxy(&self) -> bool {
        let Target { proxy, scheme, host, port, .. } = self.target();
        proxy.is_none() && Route::Environment.proxy(*scheme, host, *port).is_some()
    }

    /// Boxed, because each crate that awaits an `async fn` compiles it again, here with the whole HTTP client.
    fn own_round_trip<'a>(
        &'a self,
        parts: &'a mut Parts,
        body: Bytes,
        way: SendOptions<'a>,
    ) -> BoxFuture<'a, Result<RawResponse, ProxyError>> {
        pinned(move || async move {
            let Target { proxy, scheme, reach, .. } = self.target();
            if let Some(proxy) = proxy {
                proxy.prepare(*scheme, self.address(), parts);
                // Only the egress proxy sees which address it connects to.
                if reach.is_limited() {
                    self.write_passes(parts, way.passes);
                }
            }
            let reply = self.round_trip(parts, &mut Body::from(body), way, None).await?;
            if let Some(proxy) = proxy {
                let checked = proxy.check(*scheme, reply.response.status());
                checked.map_err(|error| error.into_proxy_error(self.address()))?;
            }
            Ok(reply)
        })
    }

    /// The response, its body not read, and the server that gave it.
    async fn request(
        &self,
        request: ::http::Request<Bytes>,
        follow_redirects: bool,
    ) -> Result<(Cow<'_, Self>, ::http::Response<Body>), FetchError> {
        let (mut parts, mut body) = request.into_parts();
        if !follow_redirects {
            return Ok((Cow::Borrowed(self), self.request_once(parts, body).await?));
        }
        let mut server = Cow::Borrowed(self);
        for _ in 0..=REDIRECTS_MAX {
            let response = server.request_once(parts.clone(), body.clone()).await?;
            let status = response.status();
            let Some(location) = redirected_to(status, response.headers()) else {
                return Ok((server, response));
            };
            let refused = |problem| FetchError::Redirect { location: location.to_owned(), problem };
            let (origin, target) = resolve_location(parts.uri.path(), location)
                .ok_or_else(|| refused("it is invalid"))?;
            if let Some(origin) = origin {
                let next = Self::new(&origin, false, true, server.transport().clone())
                    .map_err(|_error| refused("it is not a valid server URL"))?;
                // An address with an owner must not be dialed here, also after a redirect.
                let path = self
                    .path()
                    .filter(|_| next.target().host.eq_ignore_ascii_case(&self.target().host));
                let next = next.with_path(path);
                let loses_tls = server.target().scheme == Scheme::Https
                    && next.target().scheme != Scheme::Https;
                if loses_tls || next.address() != server.address() {
                    for name in [AUTHORIZATION, COOKIE] {
                        parts.headers.remove(name);
                    }
                }
                parts.headers.remove(HOST);
                server = Cow::Owned(next);
            }
            parts.uri = Uri::from(target);
            if !matches!(status.as_u16(), 307 | 308) {
                body = Bytes::new();
                parts.headers.remove(CONTENT_TYPE);
                parts.headers.remove(CONTENT_LENGTH);
                if parts.method != Method::HEAD {
                    parts.method = Method::GET;
                }
            }
        }
        let location = parts.uri.to_string();
        Err(FetchError::Redirect { location, problem: "there were more than ten" })
    }

    async fn request_once(
        &self,
        mut parts: Parts,
        body: Bytes,
    ) -> Result<::http::Response<Body>, FetchError> {
        let client = parts.extensions.remove::<Arc<Client>>();
        let client = client.as_ref();
        let way = SendOptions::internal(client);
        if client.is_none() {
            parts.headers.entry(USER_AGENT).or_insert(OUR_NAME);
        }
        let is_ours = gzip::offer(&parts.method, &mut parts.headers);
        let answer = self.own_round_trip(&mut parts, body, way).await;
        let mut response = answer.map_err(from_proxy_error)?.response;
        let challenges = response.headers().get_all(PROXY_AUTHENTICATE).iter().cloned();
        let challenges: Vec<_> = challenges.filter(|_| client.is_some()).collect();
        headers::clean_response(response.headers_mut());
        for challenge in challenges {
            response.headers_mut().append(PROXY_AUTHENTICATE, challenge);
        }
        Ok(if is_ours { gzip::decompressed(response) } else { response })
    }

    /// Reads the body of what this server has answered.
    async fn read(
        &self,
        response: ::http::Response<Body>,
        body_bytes_max: usize,
    ) -> Result<::http::Response<Bytes>, FetchError> {
        let (mut head, mut body) = response.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| FetchError::Broken {
                server: self.address().to_owned(),
                reason: error.to_string(),
            })?;
            match frame.into_data() {
                Ok(data) if bytes.len().saturating_add(data.len()) > body_bytes_max => {
                    return Err(FetchError::TooLarge(body_bytes_max));
                }
                Ok(data) => bytes.extend_from_slice(&data),
                Err(other) => {
                    if let Ok(trailers) = other.into_trailers() {
                        head.extensions.insert(Trailers(trailers));
                    }
                }
            }
        }
        Ok(::http::Response::from_parts(head, bytes.freeze()))
    }
}

fn from_proxy_error(error: ProxyError) -> FetchError {
    match error {
        ProxyError::Connect { server, reason } => FetchError::Connect { server, reason },
        ProxyError::Local { server, reason } => FetchError::Local { server, reason },
        ProxyError::Certificate { server, reason } => {
            FetchError::Connect { server, reason: reason.into() }
        }
        ProxyError::ConnectTimeout { server } => {
            FetchError::Connect { server, reason: io::Error::from(io::ErrorKind::TimedOut).into() }
        }
        ProxyError::UpstreamTimeout { server } => {
            FetchError::Broken { server, reason: "timed out".to_owned() }
        }
        ProxyError::Upstream { server, reason } | ProxyError::NotHttp { server, reason } => {
            FetchError::Broken { server, reason }
        }
        other => FetchError::Broken { server: String::new(), reason: other.to_string() },
    }
}

/// The `Location` of a response that redirects.
pub fn redirected_to(status: StatusCode, headers: &HeaderMap) -> Option<&str> {
    if !matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308) {
        return None;
    }
    headers.get(LOCATION)?.to_str().ok()
}

/// Where a `Location` leads from `path`: another origin if it names one, and path with query.
pub fn resolve_location(path: &str, location: &str) -> Option<(Option<String>, PathAndQuery)> {
    let location = location.split('#').next().unwrap_or_default();
    let scheme_end = location.find("://").filter(|&end| {
        location.get(..end).is_some_and(|scheme| scheme.chars().all(|c| c.is_ascii_alphanumeric()))
    });
    if let Some(end) = scheme_end {
        let uri: Uri = location.parse().ok()?;
        let origin = format!("{}://{}", location.get(..end)?, uri.authority()?);
        let target = uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
        return Some((Some(origin), target));
    }
    let target = match location.as_bytes().first() {
        // `//host/path` keeps the scheme of the request, which is not known here: rare enough to refuse.
        Some(b'/') if location.starts_with("//") => return None,
        Some(b'/') => location.to_owned(),
        Some(b'?') => format!("{path}{location}"),
        Some(_) => {
            let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
            format!("{folder}/{location}")
        }
        None => path.to_owned(),
    };
    Some((None, pontoon_http::path::target(target.into()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_resolved_against_the_path() {
        for (location, origin, target) in [
            ("/b?x#frag", None, "/b?x"),
            ("b", None, "/a/b"),
            ("?x=1", None, "/a/here?x=1"),
            ("", None, "/a/here"),
            ("https://b.test:8443/c?d", Some("https://b.test:8443"), "/c?d"),
            ("http://b.test", Some("http://b.test"), "/"),
        ] {
            let (got, path) = resolve_location("/a/here", location).unwrap();
            assert_eq!((got.as_deref(), path.as_str()), (origin, target), "{location}");
        }
        for location in ["//b.test/c", "http://", "/a b"] {
            assert_eq!(resolve_location("/a/here", location), None, "{location}");
        }
    }

    #[test]
    fn a_refused_redirect_is_told_without_its_secrets() {
        let location = "https://ann:pw@b.test/c?signature=1".to_owned();
        let error = FetchError::Redirect { location, problem: "no" };
        assert_eq!(error.to_string(), "redirect to `https://b.test/c`: no");
    }

    #[test]
    fn only_redirects_with_a_location_lead_on() {
        let mut headers = HeaderMap::new();
        assert_eq!(redirected_to(StatusCode::FOUND, &headers), None);
        headers.insert(LOCATION, "/x".parse().unwrap());
        assert_eq!(redirected_to(StatusCode::FOUND, &headers), Some("/x"));
        assert_eq!(redirected_to(StatusCode::OK, &headers), None);
        assert_eq!(redirected_to(StatusCode::NOT_MODIFIED, &headers), None);
    }
}
