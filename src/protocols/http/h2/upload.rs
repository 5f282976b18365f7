//! Passes an HTTP/2 request body from the connection to its reader, which may be another task.
//!
//! An unread body is received and discarded, up to a limit: some clients read the response only after sending everything
//! (RFC 9113, 8.1), and other streams need the connection's window.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ::http::HeaderMap;
use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use pontoon_base::timer::Timer;

use super::flow::ReceiveWindow;
use super::frame::{Code, ProtocolError};
use super::shared::Shared;
use crate::interim::Interim;
use crate::linger::DISCARDED_BYTES_MAX;
use crate::{BodyError, ReadTimeout};

/// Bytes of a request's body that a client may send ahead: enough for about 150 Mbit/s at a round-trip time of 100 ms.
pub(super) const WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// Consumed bytes that justify a `WINDOW_UPDATE`.
const WINDOW_UPDATE_MIN: usize = WINDOW_BYTES as usize / 8;
/// Smaller pieces are copied together: each would hold the memory of all that was read with it.
const COPIED_MAX: usize = 4096;

/// Why a request body ended prematurely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the client aborted the request")]
    Client,
    #[error("the request has already completed")]
    Closed,
}

/// The state that the connection shares with the body's reader.
#[derive(Default)]
pub(super) struct SharedState(Mutex<State>);

#[derive(Default)]
struct State {
    data: VecDeque<Bytes>,
    /// Small pieces, behind `data`.
    small: BytesMut,
    trailers: Option<HeaderMap>,
    end: Option<Result<(), ReadError>>,
    reader: Option<Waker>,
    /// Bytes that were read since the connection has looked.
    taken: usize,
    /// It was asked for while nothing was there.
    is_wanted: bool,
    is_dropped: bool,
}

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl State {
    fn push(&mut self, data: Bytes) {
        if self.is_dropped {
            return;
        }
        if data.len() <= COPIED_MAX {
            return self.small.extend_from_slice(&data);
        }
        if !self.small.is_empty() {
            self.data.push_back(self.small.split().freeze());
        }
        self.data.push_back(data);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let small = &mut self.small;
        self.data.pop_front().or_else(|| (!small.is_empty()).then(|| small.split().freeze()))
    }

    fn clear(&mut self) {
        self.data.clear();
        self.small = BytesMut::new();
        self.trailers = None;
    }
}

/// Tells the reader of the end, whatever comes.
struct Writer(Arc<SharedState>);

impl Writer {
    fn end(&self, end: Result<(), ReadError>, trailers: Option<HeaderMap>) {
        self.0.change(|state| {
            if state.end.is_none() {
                if end.is_err() {
                    state.clear();
                }
                state.trailers = trailers;
                state.end = Some(end);
            }
        });
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.end(Err(ReadError::Client), None);
    }
}

/// The connection's end of a request's body.
pub(super) struct Upload {
    /// `None` once nobody reads it.
    writer: Option<Writer>,
    /// The client has not ended it.
    pub(super) is_open: bool,
    /// What is to come, by `Content-Length`.
    left: Option<u64>,
    receive_window: ReceiveWindow,
    /// Bytes that the connection's window has not got back.
    held: usize,
    discarded: usize,
    /// The client waits for a 100.
    expects: bool,
}

impl Upload {
    /// Of a request without a body.
    pub(super) fn none() -> Self {
        let receive_window = ReceiveWindow::new(0);
        Self {
            writer: None,
            is_open: false,
            left: None,
            receive_window,
            held: 0,
            discarded: 0,
            expects: false,
        }
    }

    /// Of a request whose body nobody will read.
    pub(super) fn unread() -> Self {
        Self { is_open: true, receive_window: ReceiveWindow::new(WINDOW_BYTES), ..Self::none() }
    }

    /// With the reader's end. `waker`: of the request.
    pub(super) fn new(
        length: Option<u64>,
        expects: bool,
        timer: Timer,
        interim: Interim,
        waker: &Waker,
    ) -> (Self, RequestBody) {
        let cell = Arc::new(SharedState::default());
        let (request, left) = (waker.clone(), length);
        let received = RequestBody { cell: cell.clone(), request, expects, left, timer, interim };
        (Self { writer: Some(Writer(cell)), left: length, expects, ..Self::unread() }, received)
    }

    /// Takes a frame of `size` bytes, `data` and padding. Where nobody reads it, it is thrown away.
    pub(super) fn receive(
        &mut self,
        id: u32,
        data: Bytes,
        size: usize,
        shared: &mut Shared,
    ) -> Result<(), ProtocolError> {
        const WINDOW_EXCEEDED: ProtocolError =
            ProtocolError::Stream(Code::FLOW_CONTROL_ERROR, "flow control window exceeded");
        const TOO_LONG: ProtocolError =
            ProtocolError::Stream(Code::PROTOCOL_ERROR, "the body is longer than `content-length`");
        self.held += size;
        self.receive_window.take(size).map_err(|_overflow| WINDOW_EXCEEDED)?;
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(data.len() as u64).ok_or(TOO_LONG)?;
        }
        let length = data.len();
        if let Some(Writer(cell)) = &self.writer {
            if length > 0 {
                cell.change(|state| state.push(data));
            }
            self.release_capacity(id, size - length, shared);
        } else {
            self.discarded += length;
            self.release_capacity(id, size, shared);
        }
        Ok(())
    }

    /// The client has sent all of it.
    pub(super) fn end(&mut self, trailers: Option<HeaderMap>) -> Result<(), ProtocolError> {
        if self.left.is_some_and(|left| left > 0) {
            return Err(ProtocolError::Stream(
                Code::PROTOCOL_ERROR,
                "the body is shorter than `content-length`",
            ));
        }
        self.is_open = false;
        if let Some(writer) = &self.writer {
            writer.end(Ok(()), trailers);
        }
        Ok(())
    }

    /// Returns `bytes` to the client's flow control windows.
    fn release_capacity(&mut self, id: u32, bytes: usize, shared: &mut Shared) {
        if bytes == 0 {
            return;
        }
        self.held = self.held.saturating_sub(bytes);
        shared.release_capacity(bytes);
        self.update_window(id, bytes, shared);
    }

    /// Adds `bytes` to the stream's window, and sends a `WINDOW_UPDATE` once the increment is large enough.
    pub(super) fn update_window(&mut self, id: u32, bytes: usize, shared: &mut Shared) {
        if self.is_open
            && self.discarded < DISCARDED_BYTES_MAX
            && let Some(room) = self.receive_window.release_capacity(bytes, shared.upload_step())
        {
            shared.output.put_window(id, room);
        }
    }

    /// Applies the reader's progress. True if the client should get a 100 (Continue).
    pub(super) fn sync_with_reader(&mut self, id: u32, shared: &mut Shared) -> bool {
        let Some(Writer(cell)) = &self.writer else { return false };
        let mut state = cell.lock();
        let taken = std::mem::take(&mut state.taken);
        let (is_wanted, is_dropped) = (state.is_wanted, state.is_dropped);
        drop(state);
        if is_dropped {
            self.writer = None;
            self.discarded += self.held;
            self.release_capacity(id, self.held, shared);
            return false;
        }
        self.release_capacity(id, taken, shared);
        is_wanted && self.is_open && std::mem::take(&mut self.expects)
    }

    /// The request is over: what the reader has not got yet it gets no more, unless all of it is there.
    pub(super) fn close(&mut self, shared: &mut Shared) {
        if let Some(writer) = self.writer.take() {
            writer.end(Err(ReadError::Closed), None);
        }
        shared.release_capacity(std::mem::take(&mut self.held));
    }

    /// The response is on its way, and the client goes on sending: what comes is thrown away from now on.
    pub(super) fn abandon(&mut self, id: u32, shared: &mut Shared) {
        let held = self.held;
        self.close(shared);
        self.discarded += held;
        self.update_window(id, held, shared);
    }

    /// True while somebody may still read it.
    pub(super) fn is_read(&self) -> bool {
        self.writer.is_some()
    }

    /// Whether too much of an unread body was discarded.
    pub(super) fn exceeds_discard_limit(&self) -> bool {
        self.discarded >= DISCARDED_BYTES_MAX
    }
}

/// The reader's half of a request body, which enforces the read timeout.
pub(super) struct RequestBody {
    cell: Arc<SharedState>,
    /// Wakes the connection for this request.
    request: Waker,
    /// The client sends only after a 100.
    expects: bool,
    /// Where the client has said it.
    left: Option<u64>,
    timer: Timer,
    /// Tells of other time limits.
    interim: Interim,
}

impl RequestBody {
    /// Wakes the connection, unless it is polling the reader and will see the change anyway.
    fn wake_connection(&self, cx: &Context<'_>) {
        if !self.request.will_wake(cx.waker()) {
            self.request.wake_by_ref();
        }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(deadline) = self.interim.take_read_deadline() {
            self.timer.set(deadline.into());
        }
        // First, so that a sender who never pauses does not escape.
        if self.timer.poll(cx).is_ready() {
            return Poll::Ready(Some(Err(ReadTimeout.into())));
        }
        let cell = self.cell.clone();
        let mut state = cell.lock();
        if let Some(data) = state.pop() {
            state.taken += data.len();
            let is_much = state.taken >= WINDOW_UPDATE_MIN;
            drop(state);
            self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
            if is_much {
                self.wake_connection(cx);
            }
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if let Some(trailers) = state.trailers.take() {
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        if let Some(end) = state.end {
            return Poll::Ready(end.err().map(|broken| Err(broken.into())));
        }
        state.reader = Some(cx.waker().clone());
        let is_news = !std::mem::replace(&mut state.is_wanted, true);
        // Others may wait for what this one has taken, however little.
        let is_owed = state.taken > 0;
        drop(state);
        if is_owed || (is_news && self.expects) {
            self.wake_connection(cx);
        }
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        let state = self.cell.lock();
        state.end == Some(Ok(()))
            && state.data.is_empty()
            && state.small.is_empty()
            && state.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        // Its last extension would otherwise stay in the connection's queue.
        self.interim.take_read_deadline();
        let mut state = self.cell.lock();
        state.is_dropped = true;
        let is_over = state.end.is_some() && state.pop().is_none();
        state.clear();
        drop(state);
        if !is_over {
            self.request.wake_by_ref();
        }
    }
}
