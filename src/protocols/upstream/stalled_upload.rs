//! Applies the client's `readTimeout` to an upload that the server has stopped reading.
//!
//! A request body reports its timeout only when it is read, which a blocked upload does not do. So it is read a little ahead
//! once the deadline has passed. A body that a middleware has already received has no timeout, and continues.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::Body as _;
use pontoon_http::{Body, BodyError, Exchange};
use tokio::time::Instant;

/// The body's own timer must have fired before the check.
const MARGIN: Duration = Duration::from_millis(500);
/// Frames that were received in time, and may precede the error.
const FRAMES_MAX: usize = 4;

/// When to call [`check`].
pub(super) fn deadline(exchange: Option<&Exchange>) -> Option<Instant> {
    exchange?.read_deadline()?.checked_add(MARGIN)
}

/// The next time to call [`check`], if the body's progress has extended its deadline.
pub(super) fn extended_deadline(exchange: Option<&Exchange>) -> Option<Instant> {
    deadline(exchange).filter(|deadline| *deadline > Instant::now())
}

/// Returns the error that `body` is about to give. Otherwise the body keeps its content.
#[cold]
pub(super) fn check(body: &mut Body, cx: &mut Context<'_>) -> Result<(), BodyError> {
    let mut frames = Vec::new();
    while frames.len() < FRAMES_MAX && !body.is_end_stream() {
        match Pin::new(&mut *body).poll_frame(cx) {
            Poll::Ready(Some(frame)) => frames.push(frame?),
            Poll::Ready(None) => *body = Body::Empty,
            Poll::Pending => break,
        }
    }
    for frame in frames.into_iter().rev() {
        *body = match frame.into_data() {
            Ok(data) => std::mem::take(body).behind(data, None),
            Err(last) => Body::Empty.behind(Bytes::new(), last.into_trailers().ok()),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use http_body::Frame;
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    #[tokio::test]
    async fn a_body_without_an_error_keeps_its_content() {
        for text in ["ab", "abcdefgh"] {
            let frame = |byte| Ok::<_, BodyError>(Frame::data(Bytes::from(vec![byte])));
            let frames = futures_util::stream::iter(text.bytes().map(frame));
            let mut body = Body::stream(StreamBody::new(frames));
            check(&mut body, &mut Context::from_waker(Waker::noop())).unwrap();
            assert_eq!(body.collect().await.unwrap().to_bytes(), text);
        }
    }
}
