//! The event loop of an HTTP/2 connection: reads frames, polls the ready streams, and writes their output together.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::request::Parts;
use bytes::BytesMut;
use pontoon_base::timer::Timer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tracing::error;

use super::Settings;
use super::flow::SendWindow;
use super::frame::{self, Code};
use super::hpack::{self, Decoder};
use super::output::Output;
use super::shared::{DEFAULT_WINDOW, Shared};
use super::stream::{BlockedOn, Progress, Stream};
use super::streams::Streams;
use super::upload;
use crate::interim::InterimQueue;
use crate::{Body, Informational, Response};

/// Its answer shows that the client knows of the end, and that all requests have come that it sent before.
pub(super) const SHUTDOWN_PING: [u8; 8] = *b"goodbye!";
/// How long that answer is awaited while no request is in flight. An idle connection in a client's pool is not read, so it never comes.
const SHUTDOWN_PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Iterations of the event loop before the task yields to other connections.
const ITERATIONS_MAX: usize = 32;
/// Times that requests are polled which others have woken, before all of it is written.
const PASSES_MAX: usize = 4;

/// Why a connection ends before its time.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{1} ({0:?})")]
    Client(Code, &'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client closed the connection")]
    Closed,
}

/// A connection with its requests.
pub(super) struct Connection<IO, S, F> {
    pub(super) io: IO,
    /// Read, not used yet.
    pub(super) input: BytesMut,
    /// The client's settings have come.
    pub(super) has_begun: bool,
    pub(super) unfinished: Option<PartialHeaders>,
    /// Bodies come: more is read at once.
    pub(super) has_bodies: bool,
    pub(super) decoder: Decoder,
    pub(super) shared: Shared,
    /// What the client takes of each new response.
    pub(super) first_allowance: SendWindow,
    pub(super) service: S,
    pub(super) settings: Arc<Settings>,
    pub(super) streams: Streams<F>,
    pub(super) streams_max: usize,
    pub(super) interims: Arc<InterimQueue>,
    /// The highest stream of the client's.
    pub(super) last: u32,
    /// The stream ids that the client has left out last.
    pub(super) skipped: Range<u32>,
    /// The highest one when the client was told that no more are taken.
    pub(super) last_taken: Option<u32>,
    /// Streams that we have reset, the last ones.
    pub(super) resets: VecDeque<u32>,
    /// When it is told to end, however busy it is.
    until: Option<Instant>,
    pub(super) begun: u64,
    /// Of the last request that ended when no other was in flight.
    idle_since: Instant,
    /// When the client was told that the connection ends.
    pub(super) ending: Option<Instant>,
    timer: Timer,
    /// Requests that are being polled.
    slots: Vec<usize>,
}

/// A stream that was removed from the connection.
pub(super) struct ClosedStream {
    pub(super) begun: Instant,
    /// It had no response yet.
    pub(super) was_awaited: bool,
}

/// A header block that still awaits CONTINUATION frames.
pub(super) struct PartialHeaders {
    pub(super) opening: HeadersInfo,
    pub(super) block: Vec<u8>,
}

/// The properties of a HEADERS frame, apart from its header block.
#[derive(Clone, Copy)]
pub(super) struct HeadersInfo {
    pub(super) stream: u32,
    pub(super) ends: bool,
    pub(super) depends_on_itself: bool,
}

impl<IO, S, F> Connection<IO, S, F>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Fn(Box<Parts>, Body, Option<Informational>) -> F,
    F: Future<Output = Response>,
{
    /// `input`: what has come behind the preface.
    pub(super) fn new(io: IO, input: BytesMut, service: S, settings: Arc<Settings>) -> Self {
        let now = Instant::now();
        let mut shared = Shared::new(settings.streams_max, now);
        let table_bytes = settings.decoder_table_bytes;
        shared.output.put_settings(&[
            (frame::HEADER_TABLE_SIZE, table_bytes),
            (frame::MAX_CONCURRENT_STREAMS, settings.streams_max),
            (frame::INITIAL_WINDOW_SIZE, upload::WINDOW_BYTES),
            (frame::MAX_HEADER_LIST_SIZE, settings.head_bytes_max),
        ]);
        shared.output.put_window(0, shared.receive_window.window() - DEFAULT_WINDOW);
        Self {
            io,
            input,
            has_begun: false,
            unfinished: None,
            has_bodies: false,
            decoder: Decoder::new(usize::try_from(table_bytes).unwrap_or(hpack::TABLE_BYTES)),
            shared,
            first_allowance: SendWindow(DEFAULT_WINDOW.into()),
            service,
            streams: Streams::new(),
            streams_max: usize::try_from(settings.streams_max).unwrap_or(usize::MAX),
            until: settings.connection_time_max.and_then(|limit| now.checked_add(limit)),
            settings,
            interims: Arc::default(),
            last: 0,
            skipped: 0..0,
            last_taken: None,
            resets: VecDeque::new(),
            begun: 0,
            idle_since: now,
            ending: None,
            timer: Timer::default(),
            slots: Vec::new(),
        }
    }

    /// Ready once the client was told of the end and has no request in flight.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.streams.begin_poll();
        for _ in 0..ITERATIONS_MAX {
            let has_more = self.receive(cx)?;
            self.poll_streams();
            if self.has_bodies {
                self.resize_upload_windows();
            }
            while self.poll_timer(cx).is_ready() {
                self.on_timeout();
            }
            if self.last_taken.is_some() && self.streams.is_empty() {
                return Poll::Ready(Ok(()));
            }
            _ = self.shared.output.poll_flush(&mut self.io, cx)?;
            if self.streams.has_queued(&self.shared) {
                continue;
            }
            let reads_on = has_more && self.shared.output.allows_reading();
            if !reads_on && self.streams.try_sleep(cx) {
                self.park();
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Gives memory back while nothing happens.
    fn park(&mut self) {
        if self.streams.is_empty() {
            self.has_bodies = false;
            self.streams.park();
            self.shared.output.park();
            self.decoder.park();
            if self.input.is_empty() {
                self.input = BytesMut::new();
            }
        }
    }

    /// Polls the requests that can go on.
    fn poll_streams(&mut self) {
        // Each stops by itself, at the latest when the output is full. With a budget for all of them the last ones would
        // be polled in vain again and again.
        let polls = pin!(tokio::task::unconstrained(poll_fn(|_| {
            for _ in 0..PASSES_MAX {
                let mut slots = std::mem::take(&mut self.slots);
                self.streams.take_ready(&mut slots);
                let are_none = slots.is_empty();
                let mut upcoming = slots.iter();
                while let Some(&slot) = upcoming.next() {
                    self.streams.prefetch(upcoming.as_slice());
                    self.poll_stream(slot, false);
                }
                slots.clear();
                self.slots = slots;
                if are_none {
                    break;
                }
            }
            while let Some((slot, need)) = self.streams.next_queued(&self.shared) {
                self.poll_stream(slot, need == BlockedOn::Turn);
            }
            Poll::Ready(())
        })));
        let polled = polls.poll(&mut Context::from_waker(std::task::Waker::noop()));
        debug_assert!(polled.is_ready(), "it does not wait");
    }

    fn poll_stream(&mut self, slot: usize, has_turn: bool) {
        self.shared.quota = match (self.streams.is_contended(), has_turn) {
            (false, _) => usize::MAX,
            (true, true) => frame::PAYLOAD_MAX,
            (true, false) => 0,
        };
        let Some((stream, waker)) = self.streams.at(slot) else { return };
        let (id, shared) = (stream.id, &mut self.shared);
        let mut cx = Context::from_waker(waker);
        // A request that panics ends alone.
        let polled = catch_unwind(AssertUnwindSafe(|| stream.poll(&mut cx, shared)));
        match polled {
            Ok(Progress::Pending) => return,
            Ok(Progress::Queued(need)) => return self.streams.enqueue(slot, need),
            Ok(Progress::Completed) => {
                self.remove(id);
            }
            Ok(Progress::Failed(code)) => self.reset(id, code),
            Err(_panic) => {
                error!("a request handler panicked");
                self.reset(id, Code::INTERNAL_ERROR);
            }
        }
        self.shared.guard.responded();
    }

    /// Ends a request; `None` if there is no such request.
    pub(super) fn remove(&mut self, id: u32) -> Option<ClosedStream> {
        let mut stream = self.streams.remove(id)?;
        stream.upload.close(&mut self.shared);
        let ended = ClosedStream { begun: stream.begun, was_awaited: stream.awaits_response() };
        drop(stream);
        if self.streams.is_empty() {
            self.interims.clear();
            self.idle_since = Instant::now();
        }
        Some(ended)
    }

    /// Shrinks the windows of all uploads while much of them is unread, so that stalled ones cannot use up the connection's.
    fn resize_upload_windows(&mut self) {
        if let Some(window) = self.shared.new_upload_window() {
            self.shared.output.put_settings(&[(frame::INITIAL_WINDOW_SIZE, window)]);
            for Stream { id, upload, .. } in self.streams.iter_mut() {
                upload.update_window(*id, 0, &mut self.shared);
            }
        }
    }

    /// Ends, but where the client has not asked anything yet: it has come for something, and `grace` is left to it.
    pub(super) fn drain(&mut self, grace: Duration) {
        if self.begun > 0 {
            return self.end();
        }
        let latest = Instant::now() + grace;
        self.until = Some(self.until.map_or(latest, |until| until.min(latest)));
    }

    /// Takes no more requests but those that are on their way; those in flight go on.
    pub(super) fn end(&mut self) {
        if self.ending.is_none() {
            self.ending = Some(Instant::now());
            self.shared.output.put_goaway(u32::MAX >> 1, Code::NO_ERROR);
            self.shared.output.put_ping(SHUTDOWN_PING);
        }
    }

    /// Accepts no further streams, once the client has seen the first GOAWAY.
    pub(super) fn send_final_goaway(&mut self) {
        if self.ending.is_some() && self.last_taken.is_none() {
            self.last_taken = Some(self.last);
            self.shared.output.put_goaway(self.last, Code::NO_ERROR);
        }
    }

    /// When the next step towards the end is due.
    fn deadline(&self) -> Option<Instant> {
        let idle_since = self.streams.is_empty().then_some(self.idle_since);
        match self.ending {
            Some(_) if self.last_taken.is_some() => None,
            Some(since) => idle_since.map(|idle| since.max(idle) + SHUTDOWN_PING_TIMEOUT),
            None => {
                let idle = idle_since.zip(self.settings.idle_timeout);
                let idle = idle.and_then(|(since, limit)| since.checked_add(limit));
                idle.into_iter().chain(self.until).min()
            }
        }
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.timer.set(self.deadline());
        self.timer.poll(cx)
    }

    /// Takes the step whose [`Self::deadline`] has passed.
    fn on_timeout(&mut self) {
        if self.ending.is_some() {
            self.send_final_goaway();
        } else {
            self.end();
        }
    }

    /// Drops the requests, and gives the socket with what is still to be written to it.
    pub(super) fn into_output(self) -> (IO, Output) {
        (self.io, self.shared.output)
    }
}
