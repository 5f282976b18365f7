//! Follows an answer to its end, for whoever counts its tokens.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use pontoon_ai_formats::{Answer, Call, Failure, Format, Progress, Relay, Stop};
use pontoon_base::clock;
use pontoon_base::timer::Timer;
use pontoon_http::{Body, BodyError, Response};

use super::body;

/// Events without output that are held back, so that another target can still take over.
const OPENING_BYTES_MAX: usize = 256 << 10;
/// Events are gathered up to this size.
const FRAME_BYTES: usize = 30_000;
/// How long a provider may take to end its body behind the last event; then its connection is given up.
const LINGER: Duration = Duration::from_secs(1);
/// Distinguishes a quota's `length` from the model's.
const QUOTA_COMMENT: &[u8] = b": the gateway ends this response, because a quota is spent\n\n";

/// Among a response's extensions: it is counted in the statistics already.
#[derive(Clone, Copy)]
pub(crate) enum Served {
    Target,
    /// By a cache or a guard: no model was asked.
    Free,
}

/// Among a response's extensions: a guard has replaced the model's response, which was this.
#[derive(Clone)]
pub(crate) struct Withheld(pub(crate) Progress);

/// Why a stream may not go on.
pub(crate) enum Cut {
    QuotaSpent,
    Failed(Failure),
}

pub(crate) trait Meter: Send + Unpin + 'static {
    /// Up to how many tokens of output a stream may go on.
    fn poll_room(&mut self, _cx: &mut Context<'_>, _progress: &Progress) -> Poll<Result<u64, Cut>> {
        Poll::Ready(Ok(u64::MAX))
    }

    /// The events of a failure, as the client may see them.
    fn redact(&self, events: Bytes) -> Bytes {
        events
    }

    /// A stream has begun or ceased to wait for the provider.
    fn set_waiting(&mut self, _is_waiting: bool) {}

    /// A stream has brought its first output.
    fn begin(&mut self) {}

    /// The answer is over, or the client has gone. `whole` is its body, unless it was a stream.
    fn finish(self, progress: &Progress, whole: Option<&[u8]>);
}

/// A successful `response` in the format of `call`, followed by `meter`.
pub(crate) async fn metered(mut response: Response, call: &Call, meter: impl Meter) -> Response {
    if body::is_stream(&response) {
        body::replace(&mut response, |source| {
            Body::stream(Relayed::new(source, call.format, call, meter))
        });
        return response;
    }
    let is_read = call.format != Format::Custom || body::media_type(&response).contains("json");
    let whole = if is_read { body::of_response(&mut response).await } else { Ok(Bytes::new()) };
    let bytes = whole.clone().unwrap_or_default();
    meter.finish(&Answer::progress(&bytes, call), Some(&bytes));
    whole.map_or_else(|failure| body::refusal(call.format, failure), |_| response)
}

/// A body whose frames are joined if they are there together: many events are read faster in one piece.
struct Joined {
    body: Body,
    /// How the body has ended behind the last piece.
    end: Option<Result<(), BodyError>>,
}

impl Joined {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let (mut first, mut all) = (None::<Bytes>, Vec::new());
        while self.end.is_none() && all.len() < FRAME_BYTES {
            let data = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Poll::Ready(end) => {
                    self.end = Some(end.transpose().map(drop));
                    break;
                }
            };
            match &first {
                None if data.len() >= FRAME_BYTES => return Poll::Ready(Some(Ok(data))),
                None => first = Some(data),
                Some(first) if all.is_empty() => all = [&**first, &data].concat(),
                Some(_) => all.extend_from_slice(&data),
            }
        }
        match first {
            Some(first) => Poll::Ready(Some(Ok(if all.is_empty() { first } else { all.into() }))),
            None => self.end.take().map_or(Poll::Pending, |end| Poll::Ready(end.err().map(Err))),
        }
    }
}

/// A provider's stream as a client's body. Dropping it closes the provider's connection.
pub(crate) struct Relayed<M: Meter> {
    source: Option<Joined>,
    relay: Relay,
    /// The client's.
    format: Format,
    meter: Option<M>,
    opening: Vec<u8>,
    has_begun: bool,
    /// Longest silence of the provider.
    idle: Option<Duration>,
    timer: Timer,
    is_waiting: bool,
}

impl<M: Meter> Relayed<M> {
    pub(crate) fn new(source: Body, from: Format, call: &Call, meter: M) -> Self {
        Self {
            source: Some(Joined { body: source, end: None }),
            relay: Relay::new(from, call, clock::coarse_seconds()),
            format: call.format,
            meter: Some(meter),
            opening: Vec::new(),
            has_begun: false,
            idle: None,
            timer: Timer::default(),
            is_waiting: false,
        }
    }

    /// Changes the longest silence, unless the response is over.
    pub(crate) fn set_idle(&mut self, idle: Option<Duration>) {
        if !self.progress().is_done {
            (self.idle, self.is_waiting) = (idle, false);
        }
    }

    pub(crate) fn progress(&self) -> &Progress {
        self.relay.progress()
    }

    /// Waits for the first output, or for the end of the answer.
    pub(crate) async fn open(&mut self) {
        while !self.has_begun && !self.progress().is_done && self.opening.len() < OPENING_BYTES_MAX
        {
            let Some(events) = poll_fn(|cx| self.poll_events(cx)).await else { return };
            self.opening.extend_from_slice(&events);
        }
    }

    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut events = ready!(self.poll_relay(cx));
        let progress = self.relay.progress();
        if !self.has_begun
            && progress.has_output()
            && let Some(meter) = &mut self.meter
        {
            self.has_begun = true;
            meter.begin();
        }
        // Before the client has the last event, since its next request may follow at once.
        if let Some(meter) = self.meter.take_if(|_| progress.is_done) {
            if progress.failure.is_some() {
                events = meter.redact(events);
            }
            meter.finish(progress, None);
            self.idle = Some(LINGER);
        }
        Poll::Ready(Some(events).filter(|events| !events.is_empty()))
    }

    /// Empty at the end.
    fn poll_relay(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        let Some(source) = &mut self.source else { return Poll::Ready(Bytes::new()) };
        let room = match &mut self.meter {
            Some(meter) if self.relay.progress().stop.is_none() => {
                ready!(meter.poll_room(cx, self.relay.progress()))
            }
            _ => Ok(u64::MAX),
        };
        let last: Bytes = loop {
            let room = match room {
                Ok(room) => room,
                Err(Cut::QuotaSpent) => {
                    // Google's SDKs fail on comments.
                    let comment =
                        if self.format == Format::Gemini { &[][..] } else { QUOTA_COMMENT };
                    break [comment, &self.relay.cut(Stop::Length)[..]].concat().into();
                }
                Err(Cut::Failed(failure)) => break self.relay.fail(failure),
            };
            if let Some(events) = self.relay.pull(room) {
                return Poll::Ready(events);
            }
            let Poll::Ready(frame) = source.poll_piece(cx) else {
                if !std::mem::replace(&mut self.is_waiting, true) {
                    self.timer.set_after(self.idle);
                    if let Some(meter) = &mut self.meter {
                        meter.set_waiting(true);
                    }
                }
                ready!(self.timer.poll(cx));
                break self.relay.end(Some(Failure::new(
                    504,
                    "timeout",
                    "the provider's stream timed out",
                )));
            };
            self.is_waiting = false;
            if let Some(meter) = &mut self.meter {
                meter.set_waiting(false);
            }
            let fed = match frame {
                // Behind a failure a provider might go on for ever.
                Some(Ok(_)) if self.relay.is_given_up() => break Bytes::new(),
                Some(Ok(piece)) => self.relay.feed(piece),
                Some(Err(_)) => Err(Failure::broken("the provider's stream ended unexpectedly")),
                None => break self.relay.end(None),
            };
            if let Err(failure) = fed {
                break self.relay.end(Some(failure));
            }
        };
        self.source = None;
        Poll::Ready(last)
    }
}

impl<M: Meter> HttpBody for Relayed<M> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        // Events that are here together go on as one frame; a single one is not copied.
        let (mut last, mut all) = (Bytes::new(), std::mem::take(&mut self.opening));
        while all.len() + last.len() < FRAME_BYTES {
            match self.poll_events(cx) {
                Poll::Ready(Some(events)) => {
                    all.extend_from_slice(&std::mem::replace(&mut last, events));
                }
                nothing @ (Poll::Ready(None) | Poll::Pending)
                    if all.is_empty() && last.is_empty() =>
                {
                    return nothing.map(|_| None);
                }
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        if !all.is_empty() {
            all.extend_from_slice(&last);
            last = all.into();
        }
        Poll::Ready(Some(Ok(Frame::data(last))))
    }
}

impl<M: Meter> Drop for Relayed<M> {
    fn drop(&mut self) {
        if let Some(meter) = self.meter.take() {
            meter.finish(self.relay.progress(), None);
        }
    }
}
