//! The HTTP/2 client, which multiplexes requests over one connection.
//!
//! hyper implements the protocol (RFC 9113).
//!
//! Differs: interim responses (103) of HTTP/2 servers do not reach clients: they do not come through hyper.

mod bodies;
mod usage;

use std::future::Future;
use std::ops::RangeInclusive;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ::http::{Request, Response};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use pontoon_http::{Body, BodyError};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use self::bodies::Upload;
use self::usage::{CancelGuard, Slot, Usage};
use super::connector::{ConnectError, Stream};
use super::spawn;
use super::write_coalescing::CoalescingStream;

/// The stream limit until the server's SETTINGS arrive (RFC 9113, 6.5.2 recommends at least 100).
const INITIAL_STREAMS_MAX: usize = 100;
/// Streams on one connection, whatever the server takes.
const STREAMS_MAX: usize = 1000;
/// Bytes of a request's body that wait in front of the server's window.
const SEND_BUFFER: usize = 64 * 1024;
/// What a paused client keeps waiting here, at least and at most. A distant upstream needs the larger window to be fast.
const STREAM_WINDOW: RangeInclusive<u32> = 256 * 1024..=2 * 1024 * 1024;
/// The window grows by this for each millisecond that connecting took, which is one to three round trips.
const STREAM_WINDOW_PER_MS: u32 = 64 * 1024;
/// The largest that HTTP/2 allows. It holds the windows of [`STREAMS_MAX`] streams, so that paused ones cannot stop the others
/// (RFC 9113, 5.2.2). h2 derives its limit on unread small frames from it: about four million.
const CONNECTION_WINDOW: u32 = u32::MAX >> 1;
/// Bytes of a response's head.
const HEAD_BYTES_MAX: u32 = 1024 * 1024;

/// Go's time for the answer to a ping.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Times of HTTP/2 connections.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    /// Silence after which the server is pinged; `None`: never.
    pub(super) read_idle_timeout: Option<Duration>,
    /// Time for the answer to a ping.
    pub(super) ping_timeout: Duration,
}

/// A connection that many requests share.
pub(super) struct Multiplexed {
    sender: SendRequest<Upload>,
    /// What the server takes at once, as it said last.
    streams_max: Arc<AtomicUsize>,
    usage: Arc<Usage>,
    last_used: Instant,
}

/// The right to one request on a connection.
pub(super) struct Lease {
    sender: SendRequest<Upload>,
    slot: Arc<Slot>,
}

/// Why a request got no response.
pub(super) enum Failure {
    /// The server has not looked at it; here it is again.
    NotSent(Box<Request<Body>>, String),
    /// The connection or the stream broke.
    Broken(String),
    /// What came is no HTTP/2, or the server thinks so of ours.
    Protocol(String),
    /// The request's body ended early.
    RequestBody(BodyError),
    /// No head in time.
    Timeout,
}

impl Multiplexed {
    /// Starts HTTP/2 over `stream`, which took `connecting` to make. The connection is driven by a task that ends with it.
    pub(super) async fn open(
        stream: Stream,
        connecting: Duration,
        settings: Settings,
    ) -> Result<Self, ConnectError> {
        let mut builder = Builder::new(Executor);
        builder
            .timer(TokioTimer::new())
            .initial_max_send_streams(INITIAL_STREAMS_MAX)
            .initial_stream_window_size(stream_window(connecting))
            .initial_connection_window_size(CONNECTION_WINDOW)
            // Frames that were in flight when a client canceled count as errors.
            .max_local_error_reset_streams(None)
            .max_send_buf_size(SEND_BUFFER)
            .max_header_list_size(HEAD_BYTES_MAX)
            .keep_alive_interval(settings.read_idle_timeout)
            .keep_alive_timeout(settings.ping_timeout)
            .keep_alive_while_idle(true);
        let (sender, mut connection) = builder
            .handshake(TokioIo::new(CoalescingStream::new(stream)))
            .await
            .map_err(|error| ConnectError::Refused(describe(&error).into()))?;
        let streams_max = Arc::new(AtomicUsize::new(INITIAL_STREAMS_MAX));
        let told = streams_max.clone();
        spawn(async move {
            let driven = std::future::poll_fn(|cx| {
                let result = Pin::new(&mut connection).poll(cx);
                told.store(connection.current_max_send_streams(), Ordering::Relaxed);
                result
            });
            if let Err(error) = driven.await {
                tracing::debug!(error = %describe(&error), "HTTP/2 connection to a server ended");
            }
        });
        Ok(Self { sender, streams_max, usage: Usage::new(), last_used: Instant::now() })
    }

    /// A lease, unless the connection is closed, going away, full or congested.
    pub(super) fn lease(&mut self, now: Instant) -> Option<Lease> {
        let max = self.streams_max.load(Ordering::Relaxed).min(STREAMS_MAX);
        if !self.open_for_requests()
            || Arc::strong_count(&self.usage) > max
            || self.usage.is_congested()
        {
            return None;
        }
        self.last_used = now;
        Some(Lease { sender: self.sender.clone(), slot: Slot::new(&self.usage) })
    }

    /// False once the server has closed it or said that it goes away, or it is retired.
    pub(super) fn open_for_requests(&self) -> bool {
        self.sender.is_ready() && !self.usage.is_retired()
    }

    /// When the connection was last used; `None` while it is in use.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        (Arc::strong_count(&self.usage) == 1).then_some(self.last_used)
    }
}

impl Lease {
    /// Sends `request`, whose URI is absolute, and waits for the head of its response.
    ///
    /// What the server refuses unseen is given back where its body is in memory, as Go's transport sends it again: a
    /// server may take fewer streams than we begin before it says so, and one that goes away leaves out the last.
    pub(super) async fn send(
        mut self,
        request: Request<Body>,
        head_timeout: Option<Duration>,
    ) -> Result<Response<Body>, Failure> {
        let again = copy(&request);
        let (head, body) = request.into_parts();
        let (upload, ended) = Upload::new(body, &self.slot);
        let mut awaited = CancelGuard::new(self.slot);
        let sent = self.sender.try_send_request(Request::from_parts(head, upload));
        let mut failed = match with_response_timeout(head_timeout, ended, sent).await? {
            Ok(response) => return Ok(response.map(|body| bodies::download(body, awaited))),
            Err(failed) => failed,
        };
        awaited.end();
        let unsent = failed.take_message().map(|request| request.map(Upload::into_body));
        let error = failed.into_error();
        let reason = describe(&error);
        Err(match unsent.or_else(|| again.filter(|_| is_unprocessed(&error))) {
            Some(request) => Failure::NotSent(Box::new(request), reason),
            None if is_connection_error(&error) => Failure::Protocol(reason),
            None => Failure::Broken(reason),
        })
    }
}

fn stream_window(connecting: Duration) -> u32 {
    let ms = u32::try_from(connecting.as_millis()).unwrap_or(u32::MAX);
    ms.saturating_mul(STREAM_WINDOW_PER_MS).clamp(*STREAM_WINDOW.start(), *STREAM_WINDOW.end())
}

/// A second copy of a request, if its body is in memory.
fn copy(request: &Request<Body>) -> Option<Request<Body>> {
    let body = match request.body() {
        Body::Empty => Body::Empty,
        Body::Full(bytes) => Body::Full(bytes.clone()),
        Body::Client(_) | Body::Stream(_) => return None,
    };
    let mut copy = Request::new(body);
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    *copy.version_mut() = request.version();
    copy.headers_mut().clone_from(request.headers());
    Some(copy)
}

/// Whether the server guarantees that it has not processed the request (RFC 9113, 8.7).
fn is_unprocessed(error: &hyper::Error) -> bool {
    cause(error).is_some_and(|cause| {
        let refused = cause.reason() == Some(::h2::Reason::REFUSED_STREAM);
        cause.is_remote() && (refused || cause.is_go_away())
    })
}

/// Whether either side ended the connection with GOAWAY, as after a protocol error.
fn is_connection_error(error: &hyper::Error) -> bool {
    cause(error).is_some_and(::h2::Error::is_go_away)
}

fn cause(error: &hyper::Error) -> Option<&::h2::Error> {
    std::error::Error::source(error)?.downcast_ref()
}

/// Awaits the response for at most `limit` after the request body has `ended`.
async fn with_response_timeout<T>(
    limit: Option<Duration>,
    ended: Option<oneshot::Receiver<BodyError>>,
    answer: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut answer = pin!(answer);
    if let Some(ended) = ended {
        tokio::select! {
            // The body's error first: the answer is then only the reset that it has caused.
            biased;
            ended = ended => if let Ok(error) = ended {
                return Err(Failure::RequestBody(error));
            },
            answer = &mut answer => return Ok(answer),
        }
    }
    match limit {
        Some(limit) => timeout(limit, answer).await.map_err(|_elapsed| Failure::Timeout),
        None => Ok(answer.await),
    }
}

/// An error with its cause, which hyper leaves out of its text.
fn describe(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// Runs hyper's helpers where the connection was made.
#[derive(Clone)]
struct Executor;

impl<F> hyper::rt::Executor<F> for Executor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_window_holds_the_largest_window_of_every_stream() {
        assert_eq!(stream_window(Duration::from_micros(200)), 256 * 1024);
        assert_eq!(stream_window(Duration::from_millis(16)), 1024 * 1024);
        let largest = stream_window(Duration::MAX);
        assert!(u64::from(largest) * STREAMS_MAX as u64 <= u64::from(CONNECTION_WINDOW));
    }
}
