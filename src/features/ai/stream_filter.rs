//! Changes a stream of events on its way, one event at a time.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use pontoon_ai_formats::Failure;
use pontoon_ai_formats::sse::Splitter;
use pontoon_http::{Body, BodyError, Response};

use super::body;

/// `Break` ends the stream, and with it the server's.
pub(crate) type Flow = ControlFlow<()>;

pub(crate) trait Filter: Send + Unpin + 'static {
    fn event(&mut self, event: &[u8], out: &mut Vec<u8>) -> Flow;

    /// The server's stream is over.
    fn end(&mut self, _failure: Option<Failure>, _out: &mut Vec<u8>) {}
}

pub(crate) fn filter(response: &mut Response, filter: impl Filter) {
    body::replace(response, |source| {
        Body::stream(Filtered { source: Some(source), events: Splitter::default(), filter })
    });
}

struct Filtered<F> {
    source: Option<Body>,
    events: Splitter,
    filter: F,
}

impl<F: Filter> HttpBody for Filtered<F> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (Self { source, events, filter }, mut out) = (&mut *self, Vec::new());
        while out.is_empty()
            && let Some(body) = source
        {
            let fed = match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) => events.feed(frame.into_data().unwrap_or_default()).map_err(Some),
                Some(Err(_)) => {
                    Err(Some(Failure::broken("the provider's stream ended unexpectedly")))
                }
                None => Err(None),
            };
            let last = fed.is_err().then(|| events.rest()).flatten();
            if events.chain(last).try_for_each(|event| filter.event(&event, &mut out)).is_break() {
                *source = None;
            } else if let Err(failure) = fed {
                filter.end(failure, &mut out);
                *source = None;
            }
        }
        Poll::Ready((!out.is_empty()).then(|| Ok(Frame::data(out.into()))))
    }
}
