//! Extends the default `readTimeout` while a request body keeps arriving, and ends it once a successful response is under way.
//!
//! The timeout is meant to end clients that hold resources without sending. A minimum rate does that too, and lets a large
//! upload finish. A client whose request was accepted may have nothing more to send, like one that listens to a gRPC stream.
//!
//! Differs: Traefik ends every upload, and with it the response, after 60 s.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ::http::Version;
use ::http::header::CONTENT_TYPE;
use ::http::request::Parts;
use http_body::{Body as _, SizeHint};
use pontoon_base::timer::coarse_now;
use tokio::time::Instant;

use super::{
    Body, BodyError, Deadline, Deadlines, Exchange, Informational, Piece, Response, Source,
};

/// The default of Apache's `mod_reqtimeout`, which even a poor mobile connection exceeds.
const BYTES_PER_SECOND_MIN: u64 = 500;
/// The timeout restarts at most this often within its own length, since each restart wakes the connection.
const RESTARTS_MAX: u32 = 60;

/// `body`, which restarts `timeout` whenever enough of it has been read. A router's own timeout is never extended.
pub fn extend_timeout(
    body: Body,
    head: &Parts,
    exchange: &Arc<Exchange>,
    timeout: Duration,
) -> Body {
    let is_grpc = head.version >= Version::HTTP_2
        && head
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    Body::stream(Upload {
        body,
        exchange: exchange.clone(),
        timeout: Some(timeout),
        restarted: exchange.started,
        received_bytes: 0,
        needed_bytes: if is_grpc { 1 } else { BYTES_PER_SECOND_MIN * timeout.as_secs() },
    })
}

/// Ends the timeout of a body from [`extend_timeout`], if `response` is successful and streams. A router's own timeout stays.
#[inline]
pub fn end_timeout(exchange: &Exchange, response: &Response) {
    let streams = matches!(response.body(), Body::Client(_) | Body::Stream(_));
    if !streams || !response.status().is_success() || exchange.record().read_deadline.is_some() {
        return;
    }
    exchange.has_ended_read_timeout.store(true, Relaxed);
    // An HTTP/1 connection keeps the timer itself. The other versions keep it in the body, which may be gone already.
    if matches!(exchange.informational, Some(Informational::Http1(_))) {
        set_read_deadline(exchange, Some(Deadline::Never));
    }
}

fn set_read_deadline(exchange: &Exchange, read: Option<Deadline>) {
    if let Some(client) = &exchange.informational {
        client.set_deadlines(Deadlines { read, write: None });
    }
}

/// A request body under the default timeout.
struct Upload {
    body: Body,
    exchange: Arc<Exchange>,
    /// `None` once it has ended.
    timeout: Option<Duration>,
    restarted: Instant,
    /// Since the last restart.
    received_bytes: u64,
    needed_bytes: u64,
}

impl Upload {
    fn record_progress(&mut self, bytes: u64, timeout: Duration) {
        self.received_bytes += bytes;
        let now = coarse_now();
        if self.received_bytes < self.needed_bytes || now - self.restarted < timeout / RESTARTS_MAX
        {
            return;
        }
        self.restarted = now;
        self.received_bytes = 0;
        self.exchange.record().body_progressed = Some(now);
        set_read_deadline(&self.exchange, self.exchange.read_deadline().map(Deadline::At));
    }
}

impl Source for Upload {
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        if self.timeout.is_some() && self.exchange.has_ended_read_timeout.load(Relaxed) {
            self.timeout = None;
            set_read_deadline(&self.exchange, Some(Deadline::Never));
        }
        let next = ready!(self.body.poll_next(cx, splices));
        if let (Some(Ok(piece)), Some(timeout)) = (&next, self.timeout) {
            self.record_progress(piece.len(), timeout);
        }
        Poll::Ready(next)
    }

    fn has_ended(&self) -> bool {
        self.body.is_end_stream()
    }

    fn left(&self) -> SizeHint {
        self.body.size_hint()
    }
}
