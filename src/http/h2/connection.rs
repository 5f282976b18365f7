//! A client's connection with all its requests: reads what has come, polls the requests that can go on, and writes what
//! they have left, all at once.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::request::Parts;
use bytes::BytesMut;
use pontoon_base::timer::Timer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tracing::error;

use super::Settings;
use super::flow::Allowance;
use super::frame::{self, Code};
use super::guard::Guard;
use super::hpack::{self, Decoder};
use super::line::{self, FIRST_WINDOW, Line};
use super::stream::Progress;
use super::streams::Streams;
use super::upload;
use crate::interim::Interims;
use crate::{Body, Informational, Response};

/// A ping after this time without a request, so that a dead client does not hold its streams.
pub(super) const PING_INTERVAL: Duration = Duration::from_mins(1);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const PING: [u8; 8] = *b"are you?";
/// Its answer shows that the client knows of the end, and that all requests have come that it sent before.
pub(super) const SHUTDOWN_PING: [u8; 8] = *b"goodbye!";
/// For a client that was told that the connection ends, and has no request under way: to take the rest and to close.
const LINGER: Duration = Duration::from_mins(1);
/// Time for a client that has never asked for anything: there is no rest that it could take.
const LINGER_SILENT: Duration = Duration::from_secs(2);
/// What comes from a client after our last word is thrown away for so long: with a reset it would lose that word.
const FAREWELL: Duration = Duration::from_secs(1);
/// And no more than this: bodies that were under way.
const FAREWELL_BYTES: u64 = 4 * 1024 * 1024;
/// Times that requests and client are looked at before other connections get their turn.
const TURNS_MAX: usize = 32;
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
    #[error("ping timed out")]
    Dead,
    #[error("timed out waiting for the client to close")]
    Lingers,
}

/// A connection with its requests.
pub(super) struct Connection<IO, S, F> {
    pub(super) io: IO,
    /// Read, not used yet.
    pub(super) input: BytesMut,
    /// The client's settings have come.
    pub(super) has_begun: bool,
    pub(super) unfinished: Option<Unfinished>,
    /// Bodies come: more is read at once.
    pub(super) has_bodies: bool,
    pub(super) decoder: Decoder,
    pub(super) line: Line,
    /// What the client takes of each new response.
    pub(super) first_allowance: Allowance,
    pub(super) service: S,
    pub(super) settings: Arc<Settings>,
    pub(super) streams: Streams<F>,
    pub(super) streams_max: usize,
    pub(super) interims: Arc<Interims>,
    /// The highest stream of the client's.
    pub(super) last: u32,
    /// The highest one when the client was told that no more are taken.
    pub(super) last_taken: Option<u32>,
    /// Streams that we have reset, the last ones.
    pub(super) resets: VecDeque<u32>,
    /// When it is told to end, however busy it is.
    until: Option<Instant>,
    pub(super) begun: u64,
    /// Of the last request that ended when no other was under way.
    idle_since: Instant,
    /// When the client was told that the connection ends.
    pub(super) ending: Option<Instant>,
    pub(super) pulse: Pulse,
    timer: Timer,
    /// Requests that are being polled.
    places: Vec<usize>,
}

/// A head whose end has not come.
pub(super) struct Unfinished {
    pub(super) stream: u32,
    pub(super) ends: bool,
    pub(super) block: Vec<u8>,
}

/// Whether the client is alive.
pub(super) struct Pulse {
    /// The time to ping, or to give up where a ping is under way.
    pub(super) due: Instant,
    pub(super) is_pinged: bool,
    /// Something has come since the ping.
    pub(super) has_heard: bool,
    /// Requests that had begun when it was looked at last.
    pub(super) begun: u64,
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
        let mut line = Line::new(Guard::new(now));
        let table_bytes = settings.decoder_table_bytes;
        line.output.put_settings(&[
            (frame::HEADER_TABLE_SIZE, table_bytes),
            (frame::MAX_CONCURRENT_STREAMS, settings.streams_max),
            (frame::INITIAL_WINDOW_SIZE, upload::WINDOW_BYTES),
            (frame::MAX_HEADER_LIST_SIZE, settings.head_bytes_max),
        ]);
        line.output.put_window(0, line::WINDOW_BYTES - FIRST_WINDOW);
        Self {
            io,
            input,
            has_begun: false,
            unfinished: None,
            has_bodies: false,
            decoder: Decoder::new(usize::try_from(table_bytes).unwrap_or(hpack::TABLE_BYTES)),
            line,
            first_allowance: Allowance(FIRST_WINDOW.into()),
            service,
            streams: Streams::new(),
            streams_max: usize::try_from(settings.streams_max).unwrap_or(usize::MAX),
            until: settings.connection_time_max.and_then(|limit| now.checked_add(limit)),
            settings,
            interims: Arc::default(),
            last: 0,
            last_taken: None,
            resets: VecDeque::new(),
            begun: 0,
            idle_since: now,
            ending: None,
            pulse: Pulse { due: now + PING_INTERVAL, is_pinged: false, has_heard: false, begun: 0 },
            timer: Timer::default(),
            places: Vec::new(),
        }
    }

    /// Ready once the client was told of the end and has no request under way.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.streams.attend();
        for _ in 0..TURNS_MAX {
            let has_more = self.receive(cx)?;
            self.poll_streams();
            while self.poll_timer(cx).is_ready() {
                self.look_at_the_clock()?;
            }
            let is_written = self.line.output.poll_flush(&mut self.io, cx)?.is_ready();
            if is_written && self.last_taken.is_some() && self.streams.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if self.line.output.has_room() && self.line.allowance.room() > 0 {
                self.streams.go_on();
            }
            let reads_on = has_more && self.line.output.is_heard();
            if !reads_on && self.streams.sleep(cx) {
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
            self.line.output.park();
            self.decoder.park();
            if self.input.is_empty() {
                self.input = BytesMut::new();
            }
        }
    }

    /// Polls the requests that can go on.
    fn poll_streams(&mut self) {
        // Each stops by itself, at the latest when its window is full. With a budget for all of them the last ones would
        // be polled in vain again and again.
        let polls = pin!(tokio::task::unconstrained(poll_fn(|_| {
            for _ in 0..PASSES_MAX {
                let mut places = std::mem::take(&mut self.places);
                self.streams.take_ready(&mut places);
                let are_none = places.is_empty();
                for place in places.drain(..) {
                    self.poll_stream(place);
                }
                self.places = places;
                if are_none {
                    break;
                }
            }
            Poll::Ready(())
        })));
        let polled = polls.poll(&mut Context::from_waker(std::task::Waker::noop()));
        debug_assert!(polled.is_ready(), "it does not wait");
    }

    fn poll_stream(&mut self, place: usize) {
        let Some((stream, waker)) = self.streams.at(place) else { return };
        let (id, line) = (stream.id, &mut self.line);
        let mut cx = Context::from_waker(waker);
        // A request that panics ends alone.
        let polled = catch_unwind(AssertUnwindSafe(|| stream.poll(&mut cx, line)));
        match polled {
            Ok(Progress::Waits) => return,
            Ok(Progress::Stalled) => return self.streams.stall(place),
            Ok(Progress::Answered) => {
                self.remove(id);
            }
            Ok(Progress::Broken(code)) => self.reset(id, code),
            Err(_panic) => {
                error!("a request handler panicked");
                self.reset(id, Code::INTERNAL_ERROR);
            }
        }
        self.line.guard.answered();
    }

    /// Ends a request. True where it had no response yet; `None` where there is no such request.
    pub(super) fn remove(&mut self, id: u32) -> Option<bool> {
        let mut stream = self.streams.remove(id)?;
        stream.upload.close(&mut self.line);
        let is_awaited = stream.is_awaited();
        drop(stream);
        if self.streams.is_empty() {
            self.interims.clear();
            self.idle_since = Instant::now();
        }
        Some(is_awaited)
    }

    /// Ends, but where the client has not asked anything yet: it has come for something, and `patience` is left to it.
    pub(super) fn drain(&mut self, patience: Duration) {
        if self.begun > 0 {
            return self.end();
        }
        let latest = Instant::now() + patience;
        self.until = Some(self.until.map_or(latest, |until| until.min(latest)));
    }

    /// Takes no more requests but those that are on their way; those under way go on.
    pub(super) fn end(&mut self) {
        if self.ending.is_none() {
            self.ending = Some(Instant::now());
            self.line.output.put_goaway(u32::MAX >> 1, Code::NO_ERROR);
            self.line.output.put_ping(SHUTDOWN_PING);
        }
    }

    /// The client knows of the end: what has come by now was the last.
    pub(super) fn close_door(&mut self) {
        if self.ending.is_some() && self.last_taken.is_none() {
            self.last_taken = Some(self.last);
            self.line.output.put_goaway(self.last, Code::NO_ERROR);
        }
    }

    fn linger(&self) -> Duration {
        if self.begun == 0 { LINGER_SILENT } else { LINGER }
    }

    /// Ready when it is time to look at the clock.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_idle = self.streams.is_empty();
        let settings = &self.settings;
        let times = match self.ending {
            Some(since) => [is_idle.then(|| since.max(self.idle_since) + self.linger()), None],
            None => [
                settings.idle_timeout.filter(|_| is_idle).map(|limit| self.idle_since + limit),
                self.until,
            ],
        };
        self.timer.set(times.into_iter().flatten().chain([self.pulse.due]).min());
        self.timer.poll(cx)
    }

    /// Does what its time has come for.
    fn look_at_the_clock(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        let is_idle = self.streams.is_empty();
        if let Some(since) = self.ending {
            if is_idle && now >= since.max(self.idle_since) + self.linger() {
                return Err(Error::Lingers);
            }
        } else {
            let idle_timeout = self.settings.idle_timeout.filter(|_| is_idle);
            if idle_timeout.is_some_and(|limit| now >= self.idle_since + limit)
                || self.until.is_some_and(|until| now >= until)
            {
                self.end();
            }
        }
        if self.pulse.beat(now, self.begun)? {
            self.line.output.put_ping(PING);
        }
        Ok(())
    }

    /// Ends the connection, with `code` where the client is to blame. It gets the time to read what it was told.
    pub(super) async fn part(mut self, code: Option<Code>) {
        if let Some(code) = code {
            self.line.output.put_goaway(self.last, code);
        }
        let Self { mut io, mut line, streams, .. } = self;
        drop(streams);
        let farewell = async {
            poll_fn(|cx| line.output.poll_flush(&mut io, cx)).await?;
            io.shutdown().await?;
            tokio::io::copy(&mut io.take(FAREWELL_BYTES), &mut tokio::io::sink()).await
        };
        // Whether it has heard us no longer matters.
        drop(tokio::time::timeout(FAREWELL, farewell).await);
    }
}

impl Pulse {
    /// True where the client is to be pinged.
    pub(super) fn beat(&mut self, now: Instant, begun: u64) -> Result<bool, Error> {
        if now < self.due {
            return Ok(false);
        }
        let has_heard = std::mem::take(&mut self.has_heard);
        if self.is_pinged && !has_heard {
            return Err(Error::Dead);
        }
        let is_quiet = !self.is_pinged && begun == self.begun;
        self.begun = begun;
        self.is_pinged = is_quiet;
        self.due = now + if is_quiet { PING_TIMEOUT } else { PING_INTERVAL };
        Ok(is_quiet)
    }
}
