//! A copy of a body that streams beside the original. Only what its reader lags behind is held, and the original never waits.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{Buffer, Lease};
use crate::{Body, BodyError};

type Item = Result<Frame<Bytes>, BodyError>;

/// Returns the copy. It ends with an error if `body` does, is larger than `limit`, or is further ahead than the budget allows.
pub fn tee(body: &mut Body, limit: usize, lease: Lease) -> Body {
    if body.is_end_stream() {
        return Body::Empty;
    }
    let size = body.size_hint();
    let backlog = Arc::new(Mutex::new(Backlog {
        data: Buffer::new(lease.expecting(size.lower(), limit)),
        trailers: None,
        state: State::Open,
        reader: None,
    }));
    let writer = Writer { backlog: Arc::downgrade(&backlog), bytes_left: limit };
    *body = Body::stream(Original { body: mem::take(body), writer: Some(writer) });
    Body::stream(Reader { backlog, left: size.exact() })
}

struct Backlog {
    data: Buffer,
    trailers: Option<HeaderMap>,
    state: State,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Complete,
    Aborted,
}

/// Dropping it aborts a copy that is not complete.
struct Writer {
    backlog: Weak<Mutex<Backlog>>,
    bytes_left: usize,
}

impl Writer {
    /// Copies what `body` has just yielded. `None` if the copy takes no more.
    fn write(&mut self, item: Option<&Item>, body: &Body) -> Option<()> {
        let backlog = self.backlog.upgrade()?;
        let mut backlog = backlog.lock();
        let frame = item.map(Result::as_ref).transpose().ok()?;
        if let Some(data) = frame.and_then(Frame::data_ref) {
            self.bytes_left = self.bytes_left.checked_sub(data.len())?;
            backlog.data.push(data).ok()?;
            if !body.is_end_stream() {
                backlog.reader.take().into_iter().for_each(Waker::wake);
                return Some(());
            }
        }
        backlog.trailers = frame.and_then(Frame::trailers_ref).cloned();
        backlog.state = State::Complete;
        None
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let Some(backlog) = self.backlog.upgrade() else { return };
        let mut backlog = backlog.lock();
        if backlog.state == State::Open {
            (backlog.state, backlog.data) = (State::Aborted, Buffer::default());
        }
        backlog.reader.take().into_iter().for_each(Waker::wake);
    }
}

struct Original {
    body: Body,
    writer: Option<Writer>,
}

impl HttpBody for Original {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let Self { body, writer } = self.get_mut();
        let item = ready!(Pin::new(&mut *body).poll_frame(cx));
        writer.take_if(|writer| writer.write(item.as_ref(), body).is_none());
        Poll::Ready(item)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Original {
    /// A task reads the rest, so that the client's connection does not wait for the copy's reader. It ends with the request.
    fn drop(&mut self) {
        let (Some(mut writer), Ok(runtime)) = (self.writer.take(), Handle::try_current()) else {
            return;
        };
        let mut body = mem::take(&mut self.body);
        runtime.spawn(async move {
            loop {
                let item = body.frame().await;
                if writer.write(item.as_ref(), &body).is_none() {
                    return;
                }
            }
        });
    }
}

struct Reader {
    backlog: Arc<Mutex<Backlog>>,
    left: Option<u64>,
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let Self { backlog, left } = self.get_mut();
        let mut backlog = backlog.lock();
        let data = backlog.data.take();
        if !data.is_empty() {
            *left = left.map(|left| left.saturating_sub(data.len() as u64));
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match backlog.state {
            State::Complete => Poll::Ready(backlog.trailers.take().map(Frame::trailers).map(Ok)),
            State::Aborted => Poll::Ready(Some(Err("the copy of the body was given up".into()))),
            State::Open => {
                backlog.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let backlog = self.backlog.lock();
        backlog.state == State::Complete && backlog.data.is_empty() && backlog.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
