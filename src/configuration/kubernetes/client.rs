//! `kube`'s client, with bounded retries and responses.
//!
//! Only its `send` is used: the typed calls read without a limit, and log a body that does not decode, even a list of Secrets.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{ACCEPT, RETRY_AFTER};
use ::http::{HeaderMap, HeaderValue, Method, Request};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use kube::client::{Body, ConfigExt as _};
use pontoon_base::backoff::{Backoff, Jitter};
use pontoon_base::log_throttle;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tower::{BoxError, ServiceBuilder};
use tracing::warn;

use super::connection::{Config, Connection};
use super::credentials::Credentials;

/// A connection that is silent for this long is broken: the server gives up on a request after a minute.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(65);
/// Enough for a page of 500 objects of the largest size that etcd stores by default.
const BODY_BYTES_MAX: usize = 1 << 30;
const RETRIES_MAX: u32 = 15;
/// The retries of a read from an unavailable server. More would hide the outage; watchers retry by themselves.
const OUTAGE_RETRIES_MAX: u32 = 8;
const RETRY_DELAY_MAX: Duration = Duration::from_mins(5);
/// Shorter waits are routine: the server responds with 429 while it fills the cache of a kind.
const UNLOGGED_WAIT_MAX: Duration = Duration::from_secs(2);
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
    Transport(#[source] BoxError),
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

/// A client of one API server. Clones share its connections.
#[derive(Clone)]
pub(crate) struct Client {
    kube: kube::Client,
    /// A mock has none.
    connection: Option<Arc<Connection>>,
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Service(cause) => Self::Transport(cause),
            other => Self::transport(other),
        }
    }
}

impl From<kube::core::request::Error> for Error {
    fn from(error: kube::core::request::Error) -> Self {
        Self::transport(error)
    }
}

impl Error {
    pub(super) fn transport(cause: impl Into<BoxError>) -> Self {
        Self::Transport(cause.into())
    }

    /// Whether the server has responded, if only with an error.
    pub(super) fn has_response(&self) -> bool {
        !matches!(self, Self::Transport(_))
    }
}

impl Client {
    /// Reads files and runs the credential plugin, but does not connect.
    pub(super) async fn new(mut config: Config) -> Result<Self, BoxError> {
        let credentials = Credentials::take_from(&mut config.kube.auth_info)?;
        let layers = ServiceBuilder::new()
            .layer(config.kube.base_uri_layer())
            .option_layer(config.kube.auth_layer()?)
            .layer(config.kube.extra_headers_layer()?);
        let connection = Arc::new(Connection::new(config, credentials).await?);
        let transport = connection.clone();
        let service = layers.service_fn(move |request: Request<Body>| {
            let transport = transport.clone();
            async move {
                let request = collect(request).await?;
                transport.send(request).await
            }
        });
        Ok(Self { kube: kube::Client::new(service, ""), connection: Some(connection) })
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        request: Request<Vec<u8>>,
    ) -> Result<T, Error> {
        Ok(serde_json::from_slice(&read(self.send(request).await?).await?)?)
    }

    /// Makes the next request open a new connection.
    pub(super) async fn discard_connections(&self) {
        if let Some(connection) = &self.connection {
            connection.discard_connections().await;
        }
    }

    pub(super) async fn write(&self, request: Request<Vec<u8>>) -> Result<(), Error> {
        // Only a connection whose response was read to its end is reused.
        read(self.send(request).await?).await.map(drop)
    }

    /// Retries while the server is overloaded or starting. The body of the response may never end.
    pub(super) async fn send(&self, mut request: Request<Vec<u8>>) -> Result<Body, Error> {
        request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json"));
        let (mut retries, mut waited) = (0, Duration::ZERO);
        loop {
            let (head, body) = self.kube.send(request.clone().map(Body::from)).await?.into_parts();
            let is_outage = request.method() == Method::GET && head.status != 429;
            let retries_max = if is_outage { OUTAGE_RETRIES_MAX } else { RETRIES_MAX };
            match head.status.as_u16() {
                200..300 => return Ok(body),
                429 | 503 | 504 if retries < retries_max => drop(body),
                code => return Err(Error::Api(ApiStatus::parse(code, &read(body).await?))),
            }
            let delay = retry_delay(BACKOFF.delay(retries), &head.headers);
            waited += delay;
            if waited > UNLOGGED_WAIT_MAX
                && log_throttle::due("Kubernetes API", head.status.as_str()).is_some()
            {
                let (status, path) = (head.status.as_u16(), request.uri().path());
                warn!(
                    status,
                    path,
                    ?delay,
                    "the Kubernetes API is overloaded or unavailable; retrying"
                );
            }
            sleep(delay).await;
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

async fn collect(request: Request<Body>) -> Result<Request<Bytes>, BoxError> {
    let (head, body) = request.into_parts();
    Ok(Request::from_parts(head, body.collect_bytes().await?))
}

/// `backoff`, or `Retry-After` if that is longer.
fn retry_delay(backoff: Duration, headers: &HeaderMap) -> Duration {
    let requested = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    backoff.max(Duration::from_secs(requested.unwrap_or(0))).min(RETRY_DELAY_MAX)
}

/// The next bytes of a body; `None` at its end.
pub(super) async fn next_chunk(body: &mut Body) -> Result<Option<Bytes>, Error> {
    let frame = timeout(READ_TIMEOUT, body.frame()).await.map_err(Error::transport)?;
    let frame = frame.transpose()?;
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
        let respond = Arc::new(respond);
        let service = tower::service_fn(move |request: Request<Body>| {
            let respond = respond.clone();
            async move {
                let request = collect(request).await.unwrap();
                let (code, body) = respond(request);
                ::http::Response::builder().status(code).body(Body::from(body.into_bytes()))
            }
        });
        Self { kube: kube::Client::new(service, ""), connection: None }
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
        assert_eq!(client.get::<u8>(Request::default()).await.unwrap(), 7);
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
