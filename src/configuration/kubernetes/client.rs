//! Requests to the Kubernetes API server: retries, error responses and JSON bodies.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER};
use ::http::{HeaderMap, Method, Request, Response};
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use pontoon_base::backoff::{Backoff, Jitter};
use pontoon_http::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{sleep, timeout};

pub(super) const JSON: &str = "application/json";
/// A connection that is silent for this long is broken: the server gives up on a request after a minute.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(65);
/// Enough for a page of 500 objects of the largest size that etcd stores by default.
const BODY_BYTES_MAX: usize = 1 << 30;
const RETRIES_MAX: u32 = 15;
/// Of a read from a server that is unavailable. More would hide the outage; watchers retry by themselves.
const OUTAGE_RETRIES_MAX: u32 = 8;
const RETRY_DELAY_MAX: Duration = Duration::from_mins(5);
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), RETRY_DELAY_MAX).with_jitter(Jitter::Shorter(0.5));

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The server responded with an error.
    #[error("ApiError: {0}")]
    Api(#[source] ApiStatus),
    /// The response is not the expected JSON.
    #[error("Error deserializing response: {0}")]
    Decode(#[from] serde_json::Error),
    /// There is no complete response.
    #[error("ServiceError: {0}")]
    Transport(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The `Status` object with which the server describes an error.
#[derive(Debug, Default, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{message}: {reason}")]
pub(crate) struct ApiStatus {
    pub(super) code: u16,
    pub(super) message: String,
    pub(super) reason: String,
}

/// Delivers one request, whose URI is a path and a query.
#[async_trait]
pub(super) trait Transport: Send + Sync {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, Error>;

    /// Makes the next request open a new connection.
    async fn discard_connections(&self) {}
}

/// A client of one API server. Clones share its connections.
#[derive(Clone)]
pub(crate) struct Client(Arc<dyn Transport>);

impl Error {
    pub(super) fn transport(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Transport(cause.into())
    }

    /// Whether the server has responded, if only with an error.
    pub(super) fn has_response(&self) -> bool {
        !matches!(self, Self::Transport(_))
    }
}

impl Client {
    pub(super) fn new(transport: impl Transport + 'static) -> Self {
        Self(Arc::new(transport))
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, Error> {
        Ok(serde_json::from_slice(&read(self.stream(target).await?).await?)?)
    }

    pub(super) async fn discard_connections(&self) {
        self.0.discard_connections().await;
    }

    /// The body of a response that may never end.
    pub(super) async fn stream(&self, target: &str) -> Result<Body, Error> {
        let request = Request::get(target).header(ACCEPT, JSON).body(Bytes::new());
        self.send(request.map_err(Error::transport)?).await
    }

    pub(super) async fn write(
        &self,
        method: Method,
        target: &str,
        content_type: &'static str,
        body: &Value,
    ) -> Result<(), Error> {
        let request = Request::builder().method(method).uri(target);
        let request = request.header(ACCEPT, JSON).header(CONTENT_TYPE, content_type);
        let request = request.body(body.to_string().into()).map_err(Error::transport)?;
        // Only a connection whose response was read to its end is reused.
        read(self.send(request).await?).await.map(drop)
    }

    /// Retries while the server is overloaded or starting.
    async fn send(&self, request: Request<Bytes>) -> Result<Body, Error> {
        let mut retries = 0;
        loop {
            let (head, body) = self.0.send(request.clone()).await?.into_parts();
            let is_outage = request.method() == Method::GET && head.status != 429;
            let retries_max = if is_outage { OUTAGE_RETRIES_MAX } else { RETRIES_MAX };
            match head.status.as_u16() {
                200..300 => return Ok(body),
                429 | 503 | 504 if retries < retries_max => drop(body),
                code => return Err(Error::Api(ApiStatus::parse(code, &read(body).await?))),
            }
            sleep(retry_delay(BACKOFF.delay(retries), &head.headers)).await;
            retries += 1;
        }
    }
}

impl ApiStatus {
    /// A load balancer in front of the server may respond with any text.
    fn parse(code: u16, body: &[u8]) -> Self {
        let status = serde_json::from_slice(body).unwrap_or_else(|_not_json| Self {
            code,
            message: String::from_utf8_lossy(body).into_owned(),
            reason: "Failed to parse error data".to_owned(),
        });
        Self { code, ..status }
    }
}

/// `backoff`, or `Retry-After` if that is longer.
fn retry_delay(backoff: Duration, headers: &HeaderMap) -> Duration {
    let requested = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    backoff.max(Duration::from_secs(requested.unwrap_or(0))).min(RETRY_DELAY_MAX)
}

/// The next bytes of a body; `None` at its end.
pub(super) async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, Error> {
    let frame = timeout(READ_TIMEOUT, body.frame()).await.map_err(Error::transport)?;
    let frame = frame.transpose().map_err(Error::transport)?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn read(mut body: Body) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(&mut body).await? {
        if bytes.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(Error::transport(format!("the body has more than {BODY_BYTES_MAX} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

#[cfg(test)]
impl Client {
    /// A client whose server is a function from a request to a status code and a body.
    pub(super) fn mock(
        respond: impl Fn(Request<Bytes>) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        struct Mock<F>(F);

        #[async_trait]
        impl<F: Fn(Request<Bytes>) -> (u16, String) + Send + Sync> Transport for Mock<F> {
            async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, Error> {
                let (code, body) = self.0(request);
                Ok(Response::builder().status(code).body(body.into()).unwrap())
            }
        }

        Self::new(Mock(respond))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn an_overloaded_server_is_retried() {
        let is_ready = AtomicBool::new(false);
        let client = Client::mock(move |_| {
            (if is_ready.swap(true, Ordering::Relaxed) { 200 } else { 429 }, "7".to_owned())
        });
        assert_eq!(client.get::<u8>("/").await.unwrap(), 7);
    }

    #[test]
    fn retries_back_off_and_respect_retry_after() {
        let after = |seconds: u32| HeaderMap::from_iter([(RETRY_AFTER, seconds.into())]);
        let backoff = Duration::from_millis(40);
        assert_eq!(retry_delay(backoff, &HeaderMap::new()), backoff);
        assert_eq!(retry_delay(backoff, &after(2)), Duration::from_secs(2));
        assert_eq!(retry_delay(backoff, &after(u32::MAX)), RETRY_DELAY_MAX);
    }

    #[test]
    fn an_error_response_need_not_be_json() {
        let status = ApiStatus::parse(403, br#"{"message": "no", "reason": "Forbidden"}"#);
        assert_eq!((status.code, status.to_string().as_str()), (403, "no: Forbidden"));
        let status = ApiStatus::parse(404, b"404 page not found");
        assert_eq!((status.code, status.message.as_str()), (404, "404 page not found"));
    }
}
