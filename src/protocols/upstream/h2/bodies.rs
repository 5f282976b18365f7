//! The bodies of a request and of its response, between hyper and the rest of the proxy.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use pontoon_http::{Body, BodyError, ReadTimeout};
use tokio::sync::oneshot;

use super::SEND_BUFFER;
use super::usage::{CancelGuard, Slot};

/// An upload of less than this is not what uses up a connection's window, which is at least 64 KiB.
const LARGE_BYTES: usize = 32 * 1024;

/// A request's body.
pub(super) struct Upload {
    body: Body,
    /// The rest of a chunk. hyper queues a chunk whole, so that it would not show when a large one is blocked.
    rest: Bytes,
    sent: usize,
    /// hyper asks for the next piece once the last one has room. Until then, the upload counts as blocked.
    is_blocked: bool,
    slot: Option<Arc<Slot>>,
    /// Gets the body's error, and is dropped at its end.
    ended: Option<oneshot::Sender<BodyError>>,
}

impl Upload {
    /// With the receiver of its end, unless there is nothing to send.
    pub(super) fn new(
        body: Body,
        slot: &Arc<Slot>,
    ) -> (Self, Option<oneshot::Receiver<BodyError>>) {
        let (ended, end) = (!body.is_end_stream()).then(oneshot::channel).unzip();
        let slot = ended.is_some().then(|| Arc::clone(slot));
        (Self { body, rest: Bytes::new(), sent: 0, is_blocked: false, slot, ended }, end)
    }

    fn set_blocked(&mut self, is_blocked: bool) {
        if std::mem::replace(&mut self.is_blocked, is_blocked) != is_blocked
            && let Some(slot) = &self.slot
        {
            slot.set_blocked(is_blocked);
        }
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    /// hyper resets the stream with this code.
    type Error = ::h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.set_blocked(false);
        if self.rest.is_empty() {
            self.rest = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => {
                    // The server would take CANCEL for the client's decision.
                    let reason = if error.is::<ReadTimeout>() {
                        ::h2::Reason::INTERNAL_ERROR
                    } else {
                        ::h2::Reason::CANCEL
                    };
                    // Nobody waits for it if the response has ended.
                    drop(self.ended.take().map(|ended| ended.send(error)));
                    return Poll::Ready(Some(Err(reason.into())));
                }
                None => return Poll::Ready(None),
            };
        }
        let length = self.rest.len().min(SEND_BUFFER);
        self.sent = self.sent.saturating_add(length);
        let is_large = self.sent >= LARGE_BYTES;
        self.set_blocked(is_large);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let left = self.body.size_hint().exact();
        left.map_or_else(SizeHint::default, |left| {
            SizeHint::with_exact(left + self.rest.len() as u64)
        })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.set_blocked(false);
    }
}

/// A response is complete only with `END_STREAM` (RFC 9113, 8.1). hyper also ends a body at a reset with `NO_ERROR`.
#[derive(Debug, thiserror::Error)]
#[error("the upstream reset the stream before the end of the response")]
struct Truncated;

/// A response's body.
struct Download {
    body: Incoming,
    awaited: CancelGuard,
    /// Has the error of the request's body, if that has caused the stream's reset.
    upload_end: Option<oneshot::Receiver<BodyError>>,
}

/// The body of a response, which holds its stream until it ends.
pub(super) fn download(
    body: Incoming,
    mut awaited: CancelGuard,
    upload_end: Option<oneshot::Receiver<BodyError>>,
) -> Body {
    if body.is_end_stream() {
        awaited.end();
        return Body::Empty;
    }
    Body::stream(Download { body, awaited, upload_end })
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) if frame.is_data() => return Poll::Ready(Some(Ok(frame))),
            None if !self.body.is_end_stream() => Some(Err(Truncated.into())),
            last => last.map(|last| last.map_err(Into::into)),
        };
        self.awaited.end();
        Poll::Ready(polled).map_err(|reset| {
            self.upload_end.take().and_then(|mut end| end.try_recv().ok()).unwrap_or(reset)
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // Readers stop at the announced length, or at the last byte if the end has come with it.
        if self.body.is_end_stream() || self.body.size_hint().exact() == Some(0) {
            self.awaited.end();
        }
    }
}
