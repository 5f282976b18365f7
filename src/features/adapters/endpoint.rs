//! A server that an adapter calls, with a timeout and a size limit.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, EXPECT, HOST, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, Method, StatusCode, Uri};
use pontoon_config::value::ClientTls;
use pontoon_middleware::BuildError;
use pontoon_upstream::outbound::Client;
use pontoon_upstream::{FetchError, Transport};
use serde::de::DeserializeOwned;

const IDLE_CONNECTIONS: i64 = 200;
const BODY_BYTES_MAX: usize = 4 << 20;

pub(crate) type Answer = http::Response<Bytes>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{server}: {source}")]
    Fetch { server: String, source: FetchError },
    #[error("{server} responded with {status}")]
    Status { server: String, status: StatusCode },
    #[error("{server}: {problem}")]
    Invalid { server: String, problem: String },
}

pub(crate) struct Endpoint {
    client: Client,
    /// The path and query of the URL.
    pub(crate) base: String,
    timeout: Duration,
    pub(crate) body_bytes_max: usize,
}

impl Endpoint {
    pub(crate) fn new(
        option: &'static str,
        url: &str,
        timeout: Duration,
    ) -> Result<Self, BuildError> {
        Self::with_tls(option, url, timeout, &ClientTls::default())
    }

    pub(crate) fn with_tls(
        option: &'static str,
        url: &str,
        timeout: Duration,
        tls: &ClientTls,
    ) -> Result<Self, BuildError> {
        let invalid = |problem: &str| BuildError::option(option, problem);
        let parts =
            url.trim().split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"));
        let (scheme, rest) = parts
            .ok_or_else(|| invalid("must be a URL that begins with `http://` or `https://`"))?;
        let (authority, base) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let origin = format!("{scheme}://{authority}");
        let transport = Transport::of_client(tls, IDLE_CONNECTIONS)
            .map_err(|error| invalid(&error.to_string()))?;
        let client = Client::with_transport(&origin, transport)
            .map_err(|error| invalid(&error.to_string()))?;
        let base = if base.starts_with('/') { base.to_owned() } else { format!("/{base}") };
        Ok(Self { client, base, timeout, body_bytes_max: BODY_BYTES_MAX })
    }

    pub(crate) fn following_redirects(self) -> Self {
        Self { client: self.client.following_redirects(), ..self }
    }

    fn origin(&self) -> String {
        self.client.server().url().to_string()
    }

    /// `path`, which begins with a slash, below the URL.
    pub(crate) fn below(&self, path: &str) -> String {
        [self.base.trim_end_matches('/'), path].concat()
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Answer, Error> {
        let mut request = self.client.request(method, headers, body);
        let uri = pontoon_http::path::target(target.to_owned().into())
            .map_err(|_error| self.invalid("the URL is invalid"))?;
        *request.uri_mut() = Uri::from(uri);
        let answer = self.client.fetch(request, self.timeout, self.body_bytes_max).await;
        answer.map_err(|source| Error::Fetch { server: self.origin(), source })
    }

    pub(crate) async fn get(&self, target: &str, headers: HeaderMap) -> Result<Answer, Error> {
        self.send(Method::GET, target, headers, Bytes::new()).await
    }

    /// The body of a successful response.
    pub(crate) fn json<T: DeserializeOwned>(&self, answer: &Answer) -> Result<T, Error> {
        if !answer.status().is_success() {
            return Err(self.failed(answer));
        }
        // The parser's message may quote the body, which may hold a secret.
        let invalid = |error: serde_json::Error| {
            self.invalid(&format!(
                "unexpected response, at line {} column {}",
                error.line(),
                error.column()
            ))
        };
        serde_json::from_slice(answer.body()).map_err(invalid)
    }

    pub(crate) fn failed(&self, answer: &Answer) -> Error {
        Error::Status { server: self.origin(), status: answer.status() }
    }

    pub(crate) fn invalid(&self, problem: &str) -> Error {
        Error::Invalid { server: self.origin(), problem: problem.to_owned() }
    }
}

/// A client's headers for a server that inspects its request: without those about the connection and the framing.
pub(crate) fn for_inspection(headers: &HeaderMap, keeps_host: bool) -> HeaderMap {
    let mut copy = headers.clone();
    for name in
        [http::header::CONNECTION, CONTENT_LENGTH, EXPECT, TE, TRAILER, TRANSFER_ENCODING, UPGRADE]
    {
        copy.remove(name);
    }
    if !keeps_host {
        copy.remove(HOST);
    }
    copy
}
