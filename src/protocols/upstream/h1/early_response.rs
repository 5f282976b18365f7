//! Keeps sending a request body after the upstream has responded, whatever happens to the response.
//!
//! Many servers respond before or while they read. Go's transport continues for 50 ms, and delays the client meanwhile.
//!
//! Differs: a server that has answered gets the rest of the request for up to 30 seconds and 64 MiB, not for 50 ms.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use pontoon_http::socket::Socket;
use pontoon_http::{Body, BodyError, Piece, Source as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::PollSender;

use super::{
    Connection, REMAINING_BODY_BYTES_MAX, REMAINING_BODY_TIMEOUT, REUSE_TIMEOUT, ResponseBody,
    RoundTrip,
};

/// Sends the remainder of a request whose response is complete.
pub(super) async fn finish_request<IO, G>(mut round_trip: RoundTrip<IO>, give_back: Option<G>)
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    let answered = Instant::now();
    let bytes_max = round_trip.wire.written.saturating_add(REMAINING_BODY_BYTES_MAX);
    let mut closed = false;
    let sending = poll_fn(|cx| {
        let is_sent = match round_trip.sending.poll(cx, &mut round_trip.wire) {
            Ok(is_sent) => is_sent,
            Err(error) => {
                tracing::debug!(%error, "the response arrived before the request was fully sent");
                return Poll::Ready(false);
            }
        };
        if is_sent || !round_trip.sending.is_sending() || round_trip.wire.written > bytes_max {
            return Poll::Ready(is_sent);
        }
        // A server that ends its side may still read; one that has broken off does not.
        if !closed && round_trip.wire.read.is_empty() {
            match round_trip.wire.poll_fill_lazy(cx) {
                Poll::Ready(Ok(count)) => closed = count == 0,
                Poll::Ready(Err(_)) => return Poll::Ready(false),
                Poll::Pending => {}
            }
        }
        Poll::Pending
    });
    let is_sent = timeout(REMAINING_BODY_TIMEOUT, sending).await.unwrap_or(false);
    if let Some(give_back) = give_back
        && is_sent
        && !closed
        && round_trip.is_reusable()
        && answered.elapsed() <= REUSE_TIMEOUT
    {
        give_back(Connection::idle(round_trip.wire));
    }
}

/// The body of a response, received by a task that sends the rest of the request even while nobody takes the response.
pub(super) fn receive<IO, G>(mut receiving: ResponseBody<IO, G>) -> Body
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    let left = receiving.left().exact();
    let (sender, frames) = mpsc::channel(1);
    crate::spawn(async move {
        let taken = sender.clone();
        let mut sender = PollSender::new(sender);
        tokio::select! {
            () = taken.closed() => {}
            () = poll_fn(|cx| poll_forward(&mut receiving, &mut sender, cx)) => {}
        }
    });
    Body::stream(ForwardedBody { frames, left })
}

type Item = Result<Frame<Bytes>, BodyError>;

/// Forwards the response body to its end, with backpressure.
fn poll_forward<IO, G>(
    receiving: &mut ResponseBody<IO, G>,
    sender: &mut PollSender<Item>,
    cx: &mut Context<'_>,
) -> Poll<()>
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    loop {
        match sender.poll_reserve(cx) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_closed)) => return Poll::Ready(()),
            Poll::Pending => {
                receiving.poll_send(cx);
                return Poll::Pending;
            }
        }
        let Some(item) = ready!(Pin::new(&mut *receiving).poll_piece(cx, false)) else {
            return Poll::Ready(());
        };
        if sender.send_item(item.and_then(Piece::into_frame)).is_err() {
            return Poll::Ready(());
        }
    }
}

/// The receiving half of a response body that a task forwards.
struct ForwardedBody {
    frames: mpsc::Receiver<Item>,
    /// Bytes that are still to come, where that is known.
    left: Option<u64>,
}

impl HttpBody for ForwardedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        let item = ready!(self.frames.poll_recv(cx));
        if let (Some(left), Some(Ok(frame))) = (&mut self.left, &item)
            && let Some(data) = frame.data_ref()
        {
            *left = left.saturating_sub(data.len() as u64);
        }
        Poll::Ready(item)
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
