//! One HTTP/2 stream: awaits the handler's response and sends it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use http_body::Body as _;
use pontoon_base::prefetch::Region;
use pontoon_base::timer::{Timer, coarse_now};
use tokio::time::Instant;
use tracing::debug;

use super::flow::SendWindow;
use super::frame::Code;
use super::request::Rejection;
use super::shared::Shared;
use super::upload::Upload;
use crate::interim::Interim;
use crate::{Body, BodyError, Response, aborts, find_cause, linger, plain_text, reason};

/// What has come of a request that was polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// It is woken when it can go on.
    Pending,
    /// It can go on once the connection has this for it.
    Queued(BlockedOn),
    /// With a response that is whole.
    Completed,
    /// The client is to be told this.
    Failed(Code),
}

/// What keeps a response from sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockedOn {
    /// Room in the output, for headers or whatever comes next.
    Window,
    /// Its turn to send DATA, with room in the output and in the connection's window.
    Turn,
}

/// A request under way.
pub(super) struct Stream<F> {
    pub(super) id: u32,
    answer: ResponseState<F>,
    pub(super) begun: Instant,
    is_head: bool,
    /// The stream is reset after its response (RFC 9113, 8.1.1).
    is_malformed: bool,
    timer: Timer,
    /// What the client takes of the response.
    pub(super) send_window: SendWindow,
    pub(super) upload: Upload,
    /// The queue of the connection in which it waits.
    pub(super) queued: Option<BlockedOn>,
}

enum ResponseState<F> {
    /// Boxed, so that its memory goes with it.
    Pending(Pin<Box<F>>, Interim),
    /// Waits for room in the output.
    Ready(Box<Response>),
    Sending(OutgoingBody),
    /// On its way, to its end. The client still sends, at most until then.
    Sent(Instant),
}

/// A response body that is being sent.
struct OutgoingBody {
    body: Body,
    /// Taken from the body, waiting for a window.
    chunk: Bytes,
    /// Nothing comes behind `chunk`.
    is_last: bool,
}

impl<F: Future<Output = Response>> Stream<F> {
    /// `limit`: time until the client must have taken the response.
    pub(super) fn new(
        id: u32,
        response: Pin<Box<F>>,
        interim: Interim,
        is_head: bool,
        limit: Option<Duration>,
    ) -> Self {
        Self::from_state(id, ResponseState::Pending(response, interim), is_head, limit)
    }

    /// A stream whose request is rejected without calling a handler.
    pub(super) fn rejected(
        id: u32,
        refusal: Rejection,
        is_head: bool,
        limit: Option<Duration>,
    ) -> Self {
        let Rejection { status, .. } = refusal;
        let response = plain_text(status, format!("{}\n", reason(status).unwrap_or_default()));
        let stream = Self::from_state(id, ResponseState::Ready(Box::new(response)), is_head, limit);
        Self { is_malformed: refusal.is_malformed(), ..stream }
    }

    fn from_state(
        id: u32,
        answer: ResponseState<F>,
        is_head: bool,
        limit: Option<Duration>,
    ) -> Self {
        let (begun, mut timer) = (coarse_now(), Timer::default());
        timer.set(limit.and_then(|limit| begun.checked_add(limit)));
        let (upload, send_window) = (Upload::none(), SendWindow(0));
        let (is_malformed, queued) = (false, None);
        Self { id, answer, begun, is_head, is_malformed, timer, send_window, upload, queued }
    }

    /// This request with a body.
    pub(super) fn with(self, upload: Upload) -> Self {
        Self { upload, ..self }
    }

    /// Whether no response has been sent yet.
    pub(super) fn awaits_response(&self) -> bool {
        matches!(self.answer, ResponseState::Pending(..) | ResponseState::Ready(_))
    }

    /// True where nothing but the client's body keeps it.
    pub(super) fn is_sent(&self) -> bool {
        matches!(self.answer, ResponseState::Sent(_))
    }

    /// Prefetches what the next poll begins with.
    pub(super) fn prefetch(&self) {
        if let ResponseState::Pending(response, _) = &self.answer {
            Region::of(&**response).prefetch();
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Progress {
        match &mut self.answer {
            ResponseState::Pending(response, interim) => {
                let polled = response.as_mut().poll(cx);
                let goes_on = self.upload.sync_with_reader(self.id, shared);
                if goes_on && polled.is_pending() {
                    shared.put_interim(self.id, StatusCode::CONTINUE, &HeaderMap::new());
                }
                for early in interim.take() {
                    // They are advisory: a client that does not read gets none.
                    if shared.output.allows_reading() {
                        shared.put_interim(self.id, early.status(), early.headers());
                    }
                }
                if let Some(deadline) = interim.take_write_deadline() {
                    self.timer.set(deadline.into());
                }
                match polled {
                    Poll::Ready(response) if shared.output.has_capacity() => {
                        self.respond(response, shared);
                    }
                    Poll::Ready(response) => self.answer = ResponseState::Ready(Box::new(response)),
                    Poll::Pending => {}
                }
            }
            ResponseState::Ready(response) if shared.output.has_capacity() => {
                let response = std::mem::take(&mut **response);
                self.respond(response, shared);
            }
            ResponseState::Ready(_) | ResponseState::Sending(_) => {
                self.upload.sync_with_reader(self.id, shared);
            }
            ResponseState::Sent(_) => {
                let was_read = self.upload.is_read();
                self.upload.sync_with_reader(self.id, shared);
                if was_read && !self.upload.is_read() {
                    self.on_upload_progress();
                }
            }
        }
        if !self.is_sent() && self.timer.poll(cx).is_ready() {
            aborts::log_write_timeout();
            return Progress::Failed(Code::INTERNAL_ERROR);
        }
        if let ResponseState::Sending(sending) = &mut self.answer {
            match sending.poll(cx, self.id, &mut self.send_window, shared) {
                Progress::Completed => self.on_response_sent(shared),
                other => return other,
            }
        }
        if matches!(self.answer, ResponseState::Ready(_)) {
            Progress::Queued(BlockedOn::Window)
        } else if !self.is_sent() {
            Progress::Pending
        } else if self.is_malformed {
            Progress::Failed(Code::PROTOCOL_ERROR)
        } else if !self.upload.is_open {
            Progress::Completed
        } else if self.upload.exceeds_discard_limit() || self.timer.poll(cx).is_ready() {
            Progress::Failed(Code::NO_ERROR)
        } else {
            Progress::Pending
        }
    }

    fn respond(&mut self, response: Response, shared: &mut Shared) {
        let (mut parts, body) = response.into_parts();
        let bodiless = matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let is_empty = bodiless || body.is_end_stream();
        let length = if is_empty { None } else { body.size_hint().exact() };
        let ends = is_empty || self.is_head;
        shared.put_response(self.id, &mut parts, length, ends);
        if ends {
            self.on_response_sent(shared);
        } else {
            self.answer =
                ResponseState::Sending(OutgoingBody { body, chunk: Bytes::new(), is_last: false });
        }
    }

    /// Called once the response is queued. A client that is still uploading may continue for a while, because some upstreams
    /// respond before they read.
    fn on_response_sent(&mut self, shared: &mut Shared) {
        self.answer = ResponseState::Sent(coarse_now() + linger::UPLOAD_TIMEOUT);
        if self.upload.is_open {
            self.upload.sync_with_reader(self.id, shared);
            if !self.upload.is_read() {
                self.upload.abandon(self.id, shared);
            }
            self.on_upload_progress();
        }
    }

    /// Called when more of the request body has arrived.
    pub(super) fn on_upload_progress(&mut self) {
        if let ResponseState::Sent(until) = self.answer {
            // While somebody reads it, a pause may be the reader's.
            let pause = coarse_now() + linger::UPLOAD_IDLE_TIMEOUT;
            self.timer.set(Some(if self.upload.is_read() { until } else { until.min(pause) }));
        }
    }
}

impl OutgoingBody {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        id: u32,
        send_window: &mut SendWindow,
        shared: &mut Shared,
    ) -> Progress {
        loop {
            while !self.chunk.is_empty() {
                if send_window.available() == 0 {
                    return Progress::Pending;
                }
                let room = shared.available(*send_window).min(self.chunk.len());
                if room == 0 || !shared.output.has_capacity() {
                    return Progress::Queued(BlockedOn::Turn);
                }
                let piece = self.chunk.split_to(room);
                let is_last = self.is_last && self.chunk.is_empty();
                send_window.consume(room);
                shared.put_data(id, piece, is_last, self.chunk.is_empty());
                if is_last {
                    return Progress::Completed;
                }
            }
            if !shared.output.has_capacity() {
                return Progress::Queued(BlockedOn::Window);
            }
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => return Progress::Pending,
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(Some(Err(error))) => return Progress::Failed(reset_code(&error)),
                Poll::Ready(None) => {
                    shared.put_data(id, Bytes::new(), true, true);
                    return Progress::Completed;
                }
            };
            match frame.into_data() {
                Ok(data) => {
                    self.is_last = self.body.is_end_stream();
                    if data.is_empty() && self.is_last {
                        shared.put_data(id, data, true, true);
                        return Progress::Completed;
                    }
                    self.chunk = data;
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        shared.put_trailers(id, trailers);
                        return Progress::Completed;
                    }
                }
            }
        }
    }
}

/// The code that resets a stream whose response has failed with `error`. An upstream's own reset keeps its code, unless the client
/// would take it for a complete response or for leave to retry. gRPC clients do not reconnect after a CANCEL, so they must not
/// get the one with which the proxy has reset the upstream's stream.
fn reset_code(error: &BodyError) -> Code {
    let reset = find_cause::<::h2::Error>(error).filter(|it| it.is_reset() && it.is_remote());
    let code = reset.and_then(::h2::Error::reason).map(|reason| Code(reason.into()));
    if let Some(code) = code.filter(|code| ![Code::NO_ERROR, Code::REFUSED_STREAM].contains(code)) {
        debug!(%error, "the upstream has reset its response");
        return code;
    }
    aborts::log_failed_body(error);
    Code::INTERNAL_ERROR
}
