//! One request of a connection: waits for its response and sends it.

use std::error::Error as StdError;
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

use super::flow::Allowance;
use super::frame::Code;
use super::line::Line;
use super::request::Refusal;
use super::upload::Upload;
use crate::interim::Interim;
use crate::{Body, BodyError, Late, Response, plain_text, reason};

/// How long a client that has its response may pause in sending a body that nobody reads, and how long it may take for
/// all of it. Some lose a response when a reset comes with it.
const PAUSE_MAX: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_mins(1);

/// What has come of a request that was polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// It is woken when it can go on.
    Waits,
    /// It can go on once the connection has this for it.
    Queued(Need),
    /// With a response that is whole.
    Answered,
    /// The client is to be told this.
    Broken(Code),
}

/// What a response waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Room in the output, for headers or whatever comes next.
    Room,
    /// Its turn to send DATA, with room in the output and in the connection's window.
    Turn,
}

/// A request under way.
pub(super) struct Stream<F> {
    pub(super) id: u32,
    answer: Answer<F>,
    pub(super) begun: Instant,
    is_head: bool,
    /// The stream is reset after its response (RFC 9113, 8.1.1).
    is_malformed: bool,
    timer: Timer,
    /// What the client takes of the response.
    pub(super) allowance: Allowance,
    pub(super) upload: Upload,
    /// The queue of the connection in which it waits.
    pub(super) queued: Option<Need>,
}

enum Answer<F> {
    /// Boxed, so that its memory goes with it.
    Awaited(Pin<Box<F>>, Interim),
    /// Waits for room in the output.
    Here(Box<Response>),
    Sending(Sending),
    /// On its way, to its end. The client still sends, at most until then.
    Sent(Instant),
}

/// A body on its way to the client.
struct Sending {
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
        Self::of(id, Answer::Awaited(response, interim), is_head, limit)
    }

    /// For a request that no handler sees.
    pub(super) fn refused(
        id: u32,
        refusal: Refusal,
        is_head: bool,
        limit: Option<Duration>,
    ) -> Self {
        let Refusal { status, .. } = refusal;
        let response = plain_text(status, format!("{}\n", reason(status).unwrap_or_default()));
        let stream = Self::of(id, Answer::Here(Box::new(response)), is_head, limit);
        Self { is_malformed: refusal.is_malformed(), ..stream }
    }

    fn of(id: u32, answer: Answer<F>, is_head: bool, limit: Option<Duration>) -> Self {
        let (begun, mut timer) = (coarse_now(), Timer::default());
        timer.set(limit.and_then(|limit| begun.checked_add(limit)));
        let (upload, allowance) = (Upload::none(), Allowance(0));
        let (is_malformed, queued) = (false, None);
        Self { id, answer, begun, is_head, is_malformed, timer, allowance, upload, queued }
    }

    /// This request with a body.
    pub(super) fn with(self, upload: Upload) -> Self {
        Self { upload, ..self }
    }

    /// True where the client has not got a response yet.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(self.answer, Answer::Awaited(..) | Answer::Here(_))
    }

    /// True where nothing but the client's body keeps it.
    pub(super) fn is_sent(&self) -> bool {
        matches!(self.answer, Answer::Sent(_))
    }

    /// Prefetches what the next poll begins with.
    pub(super) fn prefetch(&self) {
        if let Answer::Awaited(response, _) = &self.answer {
            Region::of(&**response).prefetch();
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, line: &mut Line) -> Progress {
        match &mut self.answer {
            Answer::Awaited(response, interim) => {
                let polled = response.as_mut().poll(cx);
                let goes_on = self.upload.settle(self.id, line);
                if goes_on && polled.is_pending() {
                    line.put_interim(self.id, StatusCode::CONTINUE, &HeaderMap::new());
                }
                for early in interim.take() {
                    // They are advisory: a client that does not read gets none.
                    if line.output.is_heard() {
                        line.put_interim(self.id, early.status(), early.headers());
                    }
                }
                if let Some(deadline) = interim.take_write_deadline() {
                    self.timer.set(deadline.into());
                }
                match polled {
                    Poll::Ready(response) if line.output.has_room() => self.respond(response, line),
                    Poll::Ready(response) => self.answer = Answer::Here(Box::new(response)),
                    Poll::Pending => {}
                }
            }
            Answer::Here(response) if line.output.has_room() => {
                let response = std::mem::take(&mut **response);
                self.respond(response, line);
            }
            Answer::Here(_) | Answer::Sending(_) => {
                self.upload.settle(self.id, line);
            }
            Answer::Sent(_) => {
                let was_read = self.upload.is_read();
                self.upload.settle(self.id, line);
                if was_read && !self.upload.is_read() {
                    self.has_sent();
                }
            }
        }
        if !self.is_sent() && self.timer.poll(cx).is_ready() {
            debug!(reason = %Late, "response abandoned");
            return Progress::Broken(Code::INTERNAL_ERROR);
        }
        if let Answer::Sending(sending) = &mut self.answer {
            match sending.poll(cx, self.id, &mut self.allowance, line) {
                Progress::Answered => self.has_answered(line),
                other => return other,
            }
        }
        if matches!(self.answer, Answer::Here(_)) {
            Progress::Queued(Need::Room)
        } else if !self.is_sent() {
            Progress::Waits
        } else if self.is_malformed {
            Progress::Broken(Code::PROTOCOL_ERROR)
        } else if !self.upload.is_open {
            Progress::Answered
        } else if self.upload.is_endless() || self.timer.poll(cx).is_ready() {
            Progress::Broken(Code::NO_ERROR)
        } else {
            Progress::Waits
        }
    }

    fn respond(&mut self, response: Response, line: &mut Line) {
        let (mut parts, body) = response.into_parts();
        let bodiless = matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let is_empty = bodiless || body.is_end_stream();
        let length = if is_empty { None } else { body.size_hint().exact() };
        let ends = is_empty || self.is_head;
        line.put_response(self.id, &mut parts, length, ends);
        if ends {
            self.has_answered(line);
        } else {
            self.answer = Answer::Sending(Sending { body, chunk: Bytes::new(), is_last: false });
        }
    }

    /// The response is on its way. Where the client still sends its body, it may go on for a while: some servers answer first
    /// and read then.
    fn has_answered(&mut self, line: &mut Line) {
        self.answer = Answer::Sent(coarse_now() + REST_MAX);
        if self.upload.is_open {
            self.upload.settle(self.id, line);
            if !self.upload.is_read() {
                self.upload.abandon(self.id, line);
            }
            self.has_sent();
        }
    }

    /// The client has sent more of its body.
    pub(super) fn has_sent(&mut self) {
        if let Answer::Sent(until) = self.answer {
            // While somebody reads it, a pause may be the reader's.
            let pause = coarse_now() + PAUSE_MAX;
            self.timer.set(Some(if self.upload.is_read() { until } else { until.min(pause) }));
        }
    }
}

impl Sending {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        id: u32,
        allowance: &mut Allowance,
        line: &mut Line,
    ) -> Progress {
        loop {
            while !self.chunk.is_empty() {
                if allowance.room() == 0 {
                    return Progress::Waits;
                }
                let room = line.room(*allowance).min(self.chunk.len());
                if room == 0 || !line.output.has_room() {
                    return Progress::Queued(Need::Turn);
                }
                let piece = self.chunk.split_to(room);
                let is_last = self.is_last && self.chunk.is_empty();
                allowance.spend(room);
                line.put_data(id, piece, is_last, self.chunk.is_empty());
                if is_last {
                    return Progress::Answered;
                }
            }
            if !line.output.has_room() {
                return Progress::Queued(Need::Room);
            }
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => return Progress::Waits,
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(Some(Err(error))) => {
                    debug!(%error, "response aborted");
                    return Progress::Broken(code(&error));
                }
                Poll::Ready(None) => {
                    line.put_data(id, Bytes::new(), true, true);
                    return Progress::Answered;
                }
            };
            match frame.into_data() {
                Ok(data) => {
                    self.is_last = self.body.is_end_stream();
                    if data.is_empty() && self.is_last {
                        line.put_data(id, data, true, true);
                        return Progress::Answered;
                    }
                    self.chunk = data;
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        line.put_trailers(id, trailers);
                        return Progress::Answered;
                    }
                }
            }
        }
    }
}

/// An upstream's reset keeps its code, unless the client would take it for a complete response or for leave to retry.
fn code(error: &BodyError) -> Code {
    let mut cause: Option<&(dyn StdError + 'static)> = Some(&**error);
    while let Some(error) = cause {
        let reset = error.downcast_ref::<::h2::Error>().filter(|error| error.is_reset());
        if let Some(code) = reset.and_then(::h2::Error::reason).map(|reason| Code(reason.into()))
            && code != Code::NO_ERROR
            && code != Code::REFUSED_STREAM
        {
            return code;
        }
        cause = error.source();
    }
    Code::INTERNAL_ERROR
}
