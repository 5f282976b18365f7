//! The HTTP/3 server (RFC 9114). quinn implements QUIC; this module implements framing, QPACK and request handling.
//!
//! One task owns the connection and all its requests, as in HTTP/2; a panic fails only its request. The dynamic table and
//! server push are not supported. Input is read only as fast as it is consumed, and partial headers count against a
//! per-connection budget.
//!
//! As in Traefik, `keepAliveMaxRequests` and `keepAliveMaxTime` do not end HTTP/3 connections: browsers lose the requests that
//! they are about to send when a busy connection ends.
//!
//! Differs: if a response body fails at once, clients may receive only the stream reset.

mod body;
mod code;
mod control;
mod frames;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod head;
mod incoming;
mod pause;
mod qpack;
mod stream;
mod turns;
mod varint;

#[cfg(test)]
mod tests;

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use ::http::request::Parts;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use pontoon_base::timer::{Timer, coarse_now};
use quinn::{RecvStream, SendStream, TransportConfig, VarInt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tracing::{debug, error};

use self::control::OpenedStreams;
use self::frames::Error;
use self::pause::Pause;
use self::stream::Outcome;
use self::turns::WriteScheduler;
use super::interim::InterimQueue;
use super::{Body, CancelLimit, Drain, Informational, Response};

/// The protocol's name in TLS.
pub const PROTOCOL: &[u8] = b"h3";

/// Requests under way on one connection, at most. Traefik has the same.
const STREAMS_MAX: u32 = 100;
/// Concurrent unidirectional streams of a client. Three are required; the rest allow for unknown types.
const UNI_STREAMS_MAX: u32 = 16;
/// Of unknown kind, over a connection's life.
const UNKNOWN_STREAMS_MAX: u32 = 100;
/// Bytes of a request's body that a client may send ahead. Much more would be unsafe: quinn closes a connection when a
/// stream has over 1,024 gaps, and a client that overshoots in slow start loses every other packet.
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// Bytes that a client may send ahead in all. When stalled uploads use them up, not even the headers of other requests arrive.
const RECEIVE_WINDOW_BYTES: u32 = 12 * STREAM_WINDOW_BYTES;
/// Bytes of responses that the client has not acknowledged, for all streams.
const SEND_WINDOW_BYTES: u64 = 2 * 1024 * 1024;
/// Of heads that have come in part, at least: for all requests of a connection. At most it is one of the longest.
const HEADS_BYTES_MIN: usize = 64 * 1024;
/// A client that sends nothing for this long is considered dead. Pings keep a live one from reaching it.
const QUIC_IDLE_TIMEOUT: Duration = Duration::from_mins(1);
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// A closing connection accepts requests for two more round trips, since some are in flight.
const GOAWAY_GRACE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(20)..=Duration::from_secs(1);
/// While draining, GOAWAY waits for this long without a request, because browsers lose requests that they are about to send.
const DRAIN_QUIET_PERIOD: Duration = Duration::from_millis(100);
/// How long responses are held back to create a quiet period on a busy connection.
const DRAIN_PAUSE: Duration = Duration::from_millis(100);
/// How long a connection stays open after its last response, unless the client closes it. Browsers discard unread responses
/// of a closed connection.
const LINGER_TIMEOUT: Duration = Duration::from_millis(300);
/// The id in a GOAWAY that announces the shutdown without rejecting any request.
const STREAM_ID_MAX: u64 = (1 << 62) - 4;

/// Limits of a client's HTTP/3 connection. `None`: no limit.
#[derive(Debug, Clone)]
pub struct Settings {
    pub head_bytes_max: u64,
    /// For a request's head; for its body.
    pub read_timeout: Option<Duration>,
    /// For a response, from the end of the request's head.
    pub write_timeout: Option<Duration>,
    pub idle_timeout: Option<Duration>,
}

/// How QUIC is spoken on entry points.
pub fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS_MAX.into())
        .max_concurrent_uni_streams(UNI_STREAMS_MAX.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(RECEIVE_WINDOW_BYTES.into())
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(Some(PING_INTERVAL))
        .max_idle_timeout(QUIC_IDLE_TIMEOUT.try_into().ok());
    transport
}

/// What the tasks of a connection share.
struct Shared {
    connection: quinn::Connection,
    settings: Arc<Settings>,
    /// Bytes of heads that may be gathered.
    heads: Arc<Semaphore>,
    interims: Arc<InterimQueue>,
    opened: OpenedStreams,
    pause: Pause,
    turns: WriteScheduler,
}

impl Shared {
    fn close(&self, code: VarInt, reason: &'static str) {
        debug!(code = code.into_inner(), reason, "HTTP/3 connection is closed");
        self.connection.close(code, reason.as_bytes());
    }
}

/// Serves a client's connection to its end. On `drain`, requests under way still get their responses.
pub async fn serve<S, F>(
    connection: quinn::Connection,
    settings: Arc<Settings>,
    service: S,
    drain: Drain,
) where
    S: Fn(Box<Parts>, Body, Option<Informational>) -> F + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    let mut drained = pin!(drain.begun());
    let mut server = Server::new(connection.clone(), service, settings);
    while !server.is_finished() {
        server.set_timer();
        tokio::select! {
            biased;
            () = drained.as_mut(), if server.until.is_none() => {
                server.until = Some(Instant::now() + drain.next_request_timeout());
            }
            Some((end, begun)) = server.requests.next() => server.on_request_end(end, begun),
            Some(end) = server.others.next() => server.on_uni_stream_end(&end),
            accepted = connection.accept_bi() => match accepted {
                Ok((send, receive)) => server.begin(send, receive),
                Err(error) => return debug!(%error, "HTTP/3 connection ended"),
            },
            accepted = connection.accept_uni() => match accepted {
                Ok(receive) => server.accept_uni_stream(receive),
                Err(error) => return debug!(%error, "HTTP/3 connection ended"),
            },
            () = poll_fn(|cx| server.timer.poll(cx)) => server.on_timeout(),
        }
    }
    server.shared.close(code::NO_ERROR, "");
}

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A connection with its requests.
struct Server<S> {
    shared: Arc<Shared>,
    service: Arc<S>,
    /// Each gives how it ended, and when it began.
    requests: FuturesUnordered<Task<(Outcome, Instant)>>,
    /// The streams that no request has. True for one that means nothing.
    others: FuturesUnordered<Task<Result<bool, Error>>>,
    goaways: mpsc::Sender<u64>,
    /// The id of the next request's stream.
    next: u64,
    /// Of the last request that ended when no other was under way.
    idle_since: Instant,
    cancels: CancelLimit,
    unknown: u32,
    /// In a drain: when it is told to end, however busy it is.
    until: Option<Instant>,
    ending: Option<ShutdownState>,
    timer: Timer,
}

/// The stage of a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownState {
    /// Responses are held back until then.
    Paused(Instant),
    /// Requests that are on their way are taken until then.
    Announced(Instant),
    /// Those from this id on are not.
    Last(u64),
}

impl<S, F> Server<S>
where
    S: Fn(Box<Parts>, Body, Option<Informational>) -> F + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    fn new(connection: quinn::Connection, service: S, settings: Arc<Settings>) -> Self {
        let now = Instant::now();
        let heads = usize::try_from(settings.head_bytes_max).unwrap_or(usize::MAX);
        let heads = heads.clamp(HEADS_BYTES_MIN, Semaphore::MAX_PERMITS);
        let heads = Arc::new(Semaphore::new(heads));
        let (interims, opened, pause, turns) = Default::default();
        let shared =
            Arc::new(Shared { connection, settings, heads, interims, opened, pause, turns });
        let (goaways, told) = mpsc::channel(2);
        let ours = shared.clone();
        let ours: Task<_> = Box::pin(async { control::send(ours, told).await.map(|()| false) });
        Self {
            shared,
            service: Arc::new(service),
            requests: FuturesUnordered::new(),
            others: std::iter::once(ours).collect(),
            goaways,
            next: 0,
            idle_since: now,
            cancels: CancelLimit::for_client(STREAMS_MAX, now),
            unknown: 0,
            until: None,
            ending: None,
            timer: Timer::default(),
        }
    }

    fn begin(&mut self, mut send: SendStream, mut receive: RecvStream) {
        let id = VarInt::from(send.id()).into_inner();
        if let Some(ShutdownState::Last(first_refused)) = self.ending
            && id >= first_refused
        {
            // An error means that the client has taken it back already.
            drop(send.reset(code::REQUEST_REJECTED));
            drop(receive.stop(code::REQUEST_REJECTED));
            return;
        }
        self.next = self.next.max(id + 4);
        let (shared, service) = (self.shared.clone(), self.service.clone());
        let request = AssertUnwindSafe(stream::serve_request(shared, service, send, receive));
        let begun = coarse_now();
        self.requests.push(Box::pin(request.catch_unwind().map(move |end| {
            let end = end.unwrap_or_else(|_panic| {
                error!("a request handler panicked");
                Outcome::Completed
            });
            (end, begun)
        })));
    }

    fn accept_uni_stream(&mut self, receive: RecvStream) {
        self.others.push(Box::pin(control::receive(self.shared.clone(), receive)));
    }

    fn on_request_end(&mut self, end: Outcome, begun: Instant) {
        if end == Outcome::Completed {
            self.cancels.refund();
        } else if !self.cancels.allows_request(begun, coarse_now()) {
            self.shared.close(code::EXCESSIVE_LOAD, "too many requests were canceled");
        }
        if self.requests.is_empty() {
            self.idle_since = Instant::now();
            self.shared.interims.clear();
        }
    }

    fn on_uni_stream_end(&mut self, end: &Result<bool, Error>) {
        match end {
            Ok(means_nothing) => self.unknown += u32::from(*means_nothing),
            Err(Error::Connection(code, reason)) => self.shared.close(*code, reason),
            Err(Error::Gone | Error::Request(..) | Error::TooLong) => {}
        }
        if self.unknown > UNKNOWN_STREAMS_MAX {
            self.shared.close(code::EXCESSIVE_LOAD, "too many streams of unknown kind");
        }
    }

    /// Takes no more requests but those that are on their way; those under way go on.
    fn end(&mut self) {
        let notice =
            (2 * self.shared.connection.rtt()).clamp(*GOAWAY_GRACE.start(), *GOAWAY_GRACE.end());
        self.ending = Some(ShutdownState::Announced(Instant::now() + notice));
        self.goaway(STREAM_ID_MAX);
    }

    fn goaway(&mut self, id: u64) {
        if self.goaways.try_send(id).is_err() {
            debug!("cannot send GOAWAY; closing the connection");
        }
    }

    fn is_finished(&self) -> bool {
        matches!(self.ending, Some(ShutdownState::Last(_)))
            && self.requests.is_empty()
            && self.idle_since.elapsed() >= LINGER_TIMEOUT
    }

    fn set_timer(&mut self) {
        let idle = |limit| Some(limit).filter(|_| self.requests.is_empty());
        let time = match self.ending {
            Some(ShutdownState::Paused(until) | ShutdownState::Announced(until)) => Some(until),
            Some(ShutdownState::Last(_)) => {
                idle(LINGER_TIMEOUT).map(|limit| self.idle_since + limit)
            }
            None => {
                let quiet =
                    self.until.filter(|_| self.next > 0).and_then(|_| idle(DRAIN_QUIET_PERIOD));
                let limits = [self.shared.settings.idle_timeout.and_then(idle), quiet];
                let ends = limits.into_iter().flatten().map(|limit| self.idle_since + limit);
                ends.chain(self.until).min()
            }
        };
        self.timer.set(time);
    }

    /// Takes the steps whose deadlines have passed.
    fn on_timeout(&mut self) {
        match self.ending {
            Some(ShutdownState::Announced(_)) => {
                self.ending = Some(ShutdownState::Last(self.next));
                self.goaway(self.next);
                self.shared.pause.end();
            }
            Some(ShutdownState::Last(_)) => {}
            None if !self.requests.is_empty() => {
                self.ending = Some(ShutdownState::Paused(Instant::now() + DRAIN_PAUSE));
                self.shared.pause.begin();
            }
            Some(ShutdownState::Paused(_)) | None => self.end(),
        }
    }
}
