//! Gets the part of a body that the firewall inspects: by holding it back, or by copying it as it passes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use pontoon_http::{Body, BodyError};

use super::budget::Lease;
use super::overload::Overload;

/// The beginning of a body.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) bytes: Bytes,
    /// The body is longer, or has not been seen to its end.
    pub(super) is_cut: bool,
    /// Why it was cut before the limit, if for lack of memory.
    pub(super) overload: Option<Overload>,
}

impl Sample {
    fn of(read: &Bytes, limit: usize) -> Self {
        let bytes = read.slice(..read.len().min(limit));
        Self { bytes, is_cut: read.len() > limit, overload: None }
    }
}

/// Bytes that count against the budget until the last of them is sent or inspected.
struct Held {
    bytes: Vec<u8>,
    lease: Lease<'static>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Held {
    fn push(&mut self, data: &[u8]) -> Result<(), Overload> {
        self.bytes.extend_from_slice(data);
        self.lease.cover(self.bytes.len())
    }
}

/// Reads the first `limit` bytes of `body`, which stays whole.
pub(super) async fn hold(
    body: &mut Body,
    limit: usize,
    lease: Lease<'static>,
) -> Result<Sample, BodyError> {
    match body {
        Body::Empty => return Ok(Sample::default()),
        Body::Full(bytes) => return Ok(Sample::of(bytes, limit)),
        Body::Client(_) | Body::Stream(_) => {}
    }
    let (mut held, mut trailers, mut overload) = (Held { bytes: Vec::new(), lease }, None, None);
    let is_measured = body.size_hint().exact().is_some();
    while overload.is_none() && held.bytes.len() <= limit && trailers.is_none() {
        let Some(frame) = body.frame().await else { break };
        match frame?.into_data() {
            Ok(data) => overload = held.push(&data).err(),
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    let read = Bytes::from_owner(held);
    let whole = std::mem::take(body).behind(read.clone(), trailers);
    *body = if is_measured { whole } else { whole.unmeasured() };
    let sample = Sample::of(&read, limit);
    Ok(Sample { is_cut: sample.is_cut || overload.is_some(), overload, ..sample })
}

/// Lets `body` stream, and gives its first `limit` bytes to `receive` once they have passed or the body has ended.
pub(super) fn copy<R>(body: &mut Body, limit: usize, lease: Lease<'static>, receive: R)
where
    R: FnOnce(Sample) + Send + Unpin + 'static,
{
    match body {
        Body::Empty => receive(Sample::default()),
        Body::Full(bytes) => receive(Sample::of(bytes, limit)),
        Body::Client(_) | Body::Stream(_) => {
            let copy = Some((Held { bytes: Vec::new(), lease }, receive));
            *body = Body::stream(Copied { body: std::mem::take(body), limit, copy });
        }
    }
}

struct Copied<R: FnOnce(Sample)> {
    body: Body,
    limit: usize,
    /// `None` once it has been given away.
    copy: Option<(Held, R)>,
}

impl<R: FnOnce(Sample)> Copied<R> {
    fn see(&mut self, data: &[u8]) {
        let Some((held, _)) = &mut self.copy else { return };
        // One byte more than the limit shows that the body is longer.
        let room = (self.limit + 1).saturating_sub(held.bytes.len());
        let overload = held.push(data.get(..room).unwrap_or(data)).err();
        if overload.is_some() || held.bytes.len() > self.limit {
            self.finish(false, overload);
        } else if self.body.is_end_stream() {
            self.finish(true, None);
        }
    }

    fn finish(&mut self, is_whole: bool, overload: Option<Overload>) {
        if let Some((held, receive)) = self.copy.take() {
            let sample = Sample::of(&Bytes::from_owner(held), self.limit);
            receive(Sample { is_cut: !is_whole, overload, ..sample });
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
            None | Some(Ok(None)) => self.finish(true, None),
            Some(Err(_)) => self.finish(false, None),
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
        self.finish(self.body.is_end_stream(), None);
    }
}
