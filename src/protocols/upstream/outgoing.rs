//! An outgoing request, which stays available for another attempt if the first gets no response.

use std::sync::Arc;

use ::http::{HeaderValue, Uri};
use http_body::Body as _;
use pontoon_http::attempts::{Attempt, Outcome, Repeat};
use pontoon_http::{Exchange, Failure, FailureKind, ProxyError, Request, Response};
use tokio::time::Instant;

use super::pool::Lease;

/// A request that can be sent to any server of a service.
pub struct Outgoing {
    pub(super) request: Request,
    /// It may be repeated automatically, if its method and body allow that.
    pub allows_repeat: bool,
    pub(super) started: Instant,
    /// What belongs to no server in particular was done.
    pub(super) is_prepared: bool,
    /// The protocol that the client wants to switch to.
    pub(super) upgrade: Option<HeaderValue>,
    /// The target without the path of a server, where one was put before it.
    pub(super) target: Option<Box<Uri>>,
    /// Of the last attempt.
    pub(super) interruption: Option<Interruption>,
    /// Why the request is being repeated.
    pub(super) repeats: Option<Interruption>,
}

/// An attempt that was sent and got no response, but has left the request complete.
#[derive(Debug, Clone, Copy)]
pub struct Interruption {
    pub(super) cause: Cause,
    /// The connection had carried other requests.
    pub(super) was_reused: bool,
    pub(super) is_idempotent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Closed,
    GoAway,
    Refused,
}

impl Interruption {
    pub fn repeat(self) -> Repeat {
        Repeat::Automatic { is_idempotent: self.is_idempotent }
    }

    /// Whether a healthy server may just have ended an old connection.
    pub fn may_be_stale(self) -> bool {
        self.was_reused && self.cause != Cause::Refused
    }

    /// Whether the server has announced the end of an old connection, which is no sign of overload.
    pub fn is_routine(self) -> bool {
        self.was_reused && self.cause == Cause::GoAway
    }

    /// A server that drops a new connection probably does so because of the request.
    pub fn allows_same_server(self) -> bool {
        self.was_reused || self.cause != Cause::Closed
    }

    pub(super) fn outcome(self) -> Outcome {
        match self.cause {
            Cause::Closed => Outcome::NoResponse(FailureKind::ConnectionLost),
            Cause::GoAway | Cause::Refused => Outcome::Unprocessed,
        }
    }
}

/// Which connection a request may use.
pub enum ConnectionChoice {
    /// One that is there, or a new one.
    Any,
    /// One that is there: whoever sends the request sees to new ones.
    Ready,
    /// This one.
    Established(Established),
}

/// A connection that was opened for one request. Boxed, because every request's future has room for several.
pub struct Established(pub(super) Box<Lease>);

impl Outgoing {
    pub fn new(request: Request) -> Self {
        Self {
            request,
            allows_repeat: true,
            started: Instant::now(),
            is_prepared: false,
            upgrade: None,
            target: None,
            interruption: None,
            repeats: None,
        }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    pub fn started(&self) -> Instant {
        self.started
    }

    /// Set if the last attempt was sent, and the request could be sent again.
    pub fn interruption(&self) -> Option<Interruption> {
        self.interruption
    }

    /// Records the automatic repeat after `interruption`.
    pub fn begin_repeat(&mut self, interruption: Interruption) {
        self.repeats = Some(interruption);
        let exchange = self.request.exchange();
        exchange.begin_repeat(interruption.repeat());
        let mut record = exchange.record();
        record.retry_attempts += 1;
        record.origin_status = 0;
    }

    pub(super) fn outcome(&self, result: &Result<Response, ProxyError>) -> Outcome {
        match (result, self.interruption) {
            (Ok(response), _) => Outcome::Status(response.status().as_u16()),
            (Err(_), Some(interruption)) => interruption.outcome(),
            (Err(error), None) if error.nothing_sent() => {
                Outcome::NotSent(Failure::from(error).kind)
            }
            (Err(error), None) => Outcome::NoResponse(Failure::from(error).kind),
        }
    }

    /// Notes what has become of the request so far.
    pub fn record_result(
        &self,
        result: Result<&mut Response, &ProxyError>,
        attempt: Option<Attempt>,
    ) {
        let exchange = self.request.exchange();
        let status =
            result.as_ref().map_or_else(|error| error.status(), |response| response.status());
        if exchange.connection.noted.any() {
            record_result(result, exchange);
        }
        let mut record = exchange.record();
        if let Some(attempt) = attempt {
            record.attempts.push(attempt);
        }
        record.origin_status = status.as_u16();
        record.origin_duration = self.started.elapsed();
    }
}

/// Notes for the access log what a server has answered, or the proxy in its place.
fn record_result(result: Result<&mut Response, &ProxyError>, exchange: &Arc<Exchange>) {
    let noted = exchange.connection.noted;
    let mut record = exchange.record();
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            let text = error.status().canonical_reason().unwrap_or_default();
            record.origin_bytes = noted.size.then_some(text.len() as u64);
            record.origin_headers = None;
            return;
        }
    };
    record.origin_headers = noted.headers.then(|| Box::new(response.headers().clone()));
    if !noted.size {
        return;
    }
    let size = response.body().size_hint().exact();
    record.origin_bytes = Some(size.unwrap_or(0));
    if size.is_none() {
        let (body, exchange) = (std::mem::take(response.body_mut()), exchange.clone());
        *response.body_mut() = body.counted(move |piece| {
            if let (Some(Ok(piece)), Some(bytes)) = (piece, &mut exchange.record().origin_bytes) {
                *bytes += piece.len();
            }
        });
    }
}
