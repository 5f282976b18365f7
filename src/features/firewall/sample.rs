//! Copies the beginning of a body as it passes, for rules that cannot refuse it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use pontoon_http::held::{Exhausted, Lease, Prefix, Recorder};
use pontoon_http::{Body, BodyError};

/// The beginning of a body.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) bytes: Bytes,
    /// The body is longer, or has not been seen to its end.
    pub(super) is_cut: bool,
    /// Why it was cut before the limit, if for lack of memory.
    pub(super) overload: Option<Exhausted>,
}

/// Lets `body` stream, and gives its first `limit` bytes to `receive` once they have passed or the body has ended.
pub(super) fn copy<R>(body: &mut Body, limit: usize, lease: Lease, receive: R)
where
    R: FnOnce(Sample) + Send + Unpin + 'static,
{
    match body {
        Body::Empty => receive(Sample::default()),
        Body::Full(bytes) => {
            let Prefix { bytes, is_cut } = Prefix::of(bytes, limit);
            receive(Sample { bytes, is_cut, overload: None });
        }
        Body::Client(_) | Body::Stream(_) => {
            let copy = Some((Recorder::new(&*body, limit, lease), receive));
            *body = Body::stream(Copied { body: std::mem::take(body), copy });
        }
    }
}

struct Copied<R: FnOnce(Sample)> {
    body: Body,
    /// `None` once it has been given away.
    copy: Option<(Recorder, R)>,
}

impl<R: FnOnce(Sample)> Copied<R> {
    fn see(&mut self, data: &[u8]) {
        let Some((recorder, _)) = &mut self.copy else { return };
        if recorder.push(data) < data.len() || self.body.is_end_stream() {
            self.finish(self.body.is_end_stream());
        }
    }

    fn finish(&mut self, has_ended: bool) {
        if let Some((mut recorder, receive)) = self.copy.take() {
            let Prefix { bytes, is_cut } = recorder.finish();
            receive(Sample { bytes, is_cut: is_cut || !has_ended, overload: recorder.exhausted() });
        }
    }
}

impl<R: FnOnce(Sample) + Unpin> HttpBody for Copied<R> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        match frame.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) {
            Some(Ok(Some(data))) => self.see(data),
            None | Some(Ok(None)) => self.finish(true),
            Some(Err(_)) => self.finish(false),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<R: FnOnce(Sample)> Drop for Copied<R> {
    fn drop(&mut self) {
        self.finish(self.body.is_end_stream());
    }
}
