//! The state that a handler shares with its connection: the incoming request body, and outgoing interim responses.
//!
//! One task polls both. The state is allocated once per connection and holds the current request's number, so a handle that
//! has outlived its request has no effect.

use std::fmt;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use http::{HeaderMap, StatusCode, Version, header};
use http_body::SizeHint;
use parking_lot::{Mutex, MutexGuard};

use super::encode::{put_field, put_status_line};
use super::framing::DecodeError;
use crate::{BodyError, Deadlines, Piece, ReadTimeout, Source};

/// Interim heads that wait to be written; a handler that sends more loses them.
const INTERIM_BYTES_MAX: usize = 64 * 1024;

/// Why a request body ended prematurely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Decode(DecodeError),
    #[error("{ReadTimeout}")]
    Timeout,
    #[error("the request has already completed")]
    Closed,
}

impl ReadError {
    /// Converts the error for the body's reader. A timeout is the same error in all HTTP versions.
    fn to_body_error(self) -> BodyError {
        match self {
            Self::Timeout => ReadTimeout.into(),
            Self::Decode(_) | Self::Closed => self.into(),
        }
    }
}

#[derive(Default)]
pub(super) struct SharedState(Mutex<State>);

/// The connection's reference to the shared state. Dropping it notifies handles that outlive the connection.
#[derive(Default)]
pub(super) struct StateOwner(pub(super) Arc<SharedState>);

impl Deref for StateOwner {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.0
    }
}

impl Drop for StateOwner {
    fn drop(&mut self) {
        self.0.lock().begin(false);
    }
}

#[derive(Default)]
pub(super) struct State {
    /// Number of the request on the connection.
    request: u64,
    connection: Option<Waker>,
    reader: Option<Waker>,
    /// The body was asked for more.
    pub(super) wanted: bool,
    /// By a reader that takes it in a pipe.
    pub(super) splices: bool,
    /// Somebody holds the body and has not taken all of it.
    pub(super) is_read: bool,
    /// The response is through, and the connection waits for whoever still reads the body.
    pub(super) lingers: bool,
    ready: Option<Piece>,
    end: Option<Result<(), ReadError>>,
    /// Interim responses are possible: the client speaks HTTP/1.1 and the final head is not written yet.
    interim_open: bool,
    pub(super) interim: Vec<u8>,
    /// Time limits that the connection has not taken over yet.
    pub(super) deadlines: Option<Box<Deadlines>>,
}

impl SharedState {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    /// Starts the next request and gives its number. Handles of the one before are dead from now on.
    pub(super) fn begin(&mut self, interim_open: bool) -> u64 {
        self.request += 1;
        self.wanted = false;
        self.is_read = false;
        self.lingers = false;
        self.ready = None;
        self.end = None;
        self.interim_open = interim_open;
        self.interim = Vec::new();
        self.deadlines = None;
        self.wake_reader();
        self.request
    }

    /// No interim response may follow. Gives those that are not written yet.
    pub(super) fn close_interim(&mut self) -> Vec<u8> {
        self.interim_open = false;
        std::mem::take(&mut self.interim)
    }

    /// Stores the waker to call when a handle needs the connection.
    pub(super) fn register_waker(&mut self, cx: &Context<'_>) {
        if !self.connection.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.connection = Some(cx.waker().clone());
        }
    }

    pub(super) fn deliver(&mut self, piece: Piece) {
        self.wanted = false;
        self.ready = Some(piece);
        self.wake_reader();
    }

    pub(super) fn finish(&mut self, end: Result<(), ReadError>) {
        self.wanted = false;
        if self.end.is_none() {
            self.end = Some(end);
        }
        self.wake_reader();
    }

    fn wake_reader(&mut self) {
        if let Some(waker) = self.reader.take()
            && !self.connection.as_ref().is_some_and(|own| own.will_wake(&waker))
        {
            waker.wake();
        }
    }

    fn release(&mut self) {
        self.is_read = false;
        self.reader = None;
        if self.lingers {
            self.wake_connection(None);
        }
    }

    fn wake_connection(&self, cx: Option<&Context<'_>>) {
        if let Some(waker) = &self.connection
            && !cx.is_some_and(|cx| waker.will_wake(cx.waker()))
        {
            waker.wake_by_ref();
        }
    }
}

/// The body of a request whose end had not come with its head.
pub struct Incoming {
    cell: Arc<SharedState>,
    request: u64,
    /// What is still to come, by `Content-Length`.
    left: Option<u64>,
    ended: bool,
}

impl Incoming {
    pub(super) fn new(cell: Arc<SharedState>, request: u64, length: Option<u64>) -> Self {
        cell.lock().is_read = true;
        Self { cell, request, left: length, ended: false }
    }
}

impl Source for Incoming {
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let cell = self.cell.clone();
        let mut state = cell.lock();
        if state.request != self.request {
            self.ended = true;
            return Poll::Ready(Some(Err(ReadError::Closed.into())));
        }
        if let Some(piece) = state.ready.take() {
            if let Some(left) = &mut self.left {
                *left = left.saturating_sub(piece.len());
                self.ended = *left == 0;
            }
            self.ended |= piece.trailers().is_some();
            if self.ended {
                state.release();
            }
            return Poll::Ready(Some(Ok(piece)));
        }
        if let Some(end) = state.end {
            self.ended = true;
            state.release();
            return Poll::Ready(end.err().map(|fault| Err(fault.to_body_error())));
        }
        state.wanted = true;
        state.splices = splices;
        state.reader = Some(cx.waker().clone());
        state.wake_connection(Some(cx));
        Poll::Pending
    }

    fn has_ended(&self) -> bool {
        self.ended
    }

    fn left(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        let mut state = self.cell.lock();
        if state.request == self.request {
            state.release();
        }
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("left", &self.left).finish_non_exhaustive()
    }
}

/// A request's way to send interim responses.
#[derive(Clone)]
pub struct Interim {
    cell: Arc<SharedState>,
    request: u64,
}

impl Interim {
    pub(super) fn new(cell: Arc<SharedState>, request: u64) -> Self {
        Self { cell, request }
    }

    pub fn send(&self, status: StatusCode, headers: &HeaderMap) {
        let mut state = self.cell.lock();
        let open = state.request == self.request && state.interim_open;
        if !open || state.interim.len() > INTERIM_BYTES_MAX {
            return;
        }
        put_status_line(&mut state.interim, Version::HTTP_11, status);
        for (name, value) in headers {
            if *name == header::CONTENT_LENGTH || *name == header::TRANSFER_ENCODING {
                continue;
            }
            put_field(&mut state.interim, name, value.as_bytes());
        }
        state.interim.extend_from_slice(b"\r\n");
        state.wake_connection(None);
    }

    pub(crate) fn set_deadlines(&self, deadlines: Deadlines) {
        let mut state = self.cell.lock();
        if state.request == self.request {
            state.deadlines = Some(Box::new(deadlines.after(state.deadlines.as_deref().copied())));
            state.wake_connection(None);
        }
    }
}

impl fmt::Debug for Interim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Interim")
    }
}
