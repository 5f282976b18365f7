//! The service that records go to.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{CONTENT_TYPE, HOST};
use ::http::uri::PathAndQuery;
use ::http::{HeaderValue, Method, Uri};
use http_body_util::BodyExt as _;
use pontoon_base::log_throttle;
use pontoon_http::held::{BUDGET, Purpose};
use pontoon_http::{Body, Exchange, KeepForwardedFor, Request, SharedHandler};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::error;

use super::TapRequest;
use super::record::Record;
use crate::{BuildContext, BuildError};

/// Permits for records that are sent in the background, one per KiB.
const WAITING_MAX: u32 = 64 * 1024;
/// The minimum cost of a record, which bounds the number of small ones.
const PERMITS_MIN: u32 = 16;
/// Responses are drained up to this size, so that their connection can be reused.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Destination {
    /// The middleware's name, for the log.
    name: Box<str>,
    /// The service's name, as configured.
    service_name: Box<str>,
    service: SharedHandler,
    target: Uri,
    /// `None`: without limit.
    timeout: Option<Duration>,
    waiting: Arc<Semaphore>,
}

/// Why a record was not taken.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it returned {0}")]
    Status(u16),
    #[error("{0}")]
    Unreachable(String),
    #[error("it did not respond within {0:?}")]
    Late(Duration),
}

impl Destination {
    pub(super) fn new(
        options: &TapRequest,
        context: &BuildContext<'_>,
    ) -> Result<Self, BuildError> {
        if options.service.is_empty() {
            return Err(BuildError::option("service", "must be given"));
        }
        let path = options.path.strip_prefix('/').unwrap_or(&options.path);
        let target = PathAndQuery::try_from(format!("/{path}"))
            .map_err(|_error| BuildError::option("path", "is not a path"))?;
        Ok(Self {
            name: context.name.into(),
            service_name: options.service.as_str().into(),
            service: context.lookup.service(&options.service)?,
            target: target.into(),
            timeout: options.timeout.positive(),
            waiting: Arc::new(Semaphore::new(usize::try_from(WAITING_MAX).unwrap_or(0))),
        })
    }

    /// Sends a record; false where it was not taken, which is logged.
    pub(super) async fn deliver(&self, record: Record) -> bool {
        let kind = record.kind;
        let delivered = match self.timeout {
            None => Box::pin(self.send(record)).await,
            Some(limit) => match timeout(limit, Box::pin(self.send(record))).await {
                Ok(delivered) => delivered,
                Err(_elapsed) => Err(Failure::Late(limit)),
            },
        };
        if let Err(failure) = &delivered {
            self.log(kind, &failure.to_string());
        }
        delivered.is_ok()
    }

    fn log(&self, kind: &str, cause: &str) {
        let (middleware, service) = (&*self.name, &*self.service_name);
        if let Some(left_out) = log_throttle::due(middleware, cause) {
            error!(middleware, service, kind, error = cause, left_out, "a record was not accepted");
        }
    }

    /// Sends a record in the background, on the core whose connections it uses. It is dropped if too much is pending, or at
    /// shutdown.
    pub(super) fn deliver_in_background(self: &Arc<Self>, record: Record) {
        let size = u32::try_from(record.json.len() / 1024).unwrap_or(u32::MAX);
        let permits = size.clamp(PERMITS_MIN, WAITING_MAX);
        let room = Arc::clone(&self.waiting).try_acquire_many_owned(permits);
        let mut lease = BUDGET.lease(Purpose::Optional);
        let (Ok(room), Ok(())) = (room, lease.grow_to(record.json.len())) else {
            self.log(record.kind, "too many records are queued for the service");
            return;
        };
        // None while the program ends.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let this = Arc::clone(self);
        runtime.spawn(async move {
            let _held = (room, lease);
            this.deliver(record).await;
        });
    }

    async fn send(&self, record: Record) -> Result<(), Failure> {
        let mut parts = ::http::Request::new(()).into_parts().0;
        parts.method = Method::POST;
        parts.uri = self.target.clone();
        let headers = &mut parts.headers;
        if let Some(host) = record.host {
            headers.insert(HOST, host);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Ok(id) = HeaderValue::try_from(record.id) {
            headers.insert("x-tap-id", id);
        }
        headers.insert("x-tap-record", HeaderValue::from_static(record.kind));
        parts.extensions.insert(KeepForwardedFor);
        // A separate exchange keeps the record's outcome out of the request's log line.
        let exchange = Exchange::new(record.connection, Instant::now());
        let request = Request::new(Box::new(parts), Body::from(record.json), Arc::new(exchange));
        let response = self.service.handle(request).await;
        let response = response.map_err(|error| Failure::Unreachable(error.to_string()))?;
        let status = response.status();
        let (mut body, mut read) = (response.into_body(), 0);
        while read < RESPONSE_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            read += frame.data_ref().map_or(0, bytes::Bytes::len);
        }
        if status.is_client_error() || status.is_server_error() {
            return Err(Failure::Status(status.as_u16()));
        }
        Ok(())
    }
}
