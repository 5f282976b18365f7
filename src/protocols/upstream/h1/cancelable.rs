//! Keeps the connection of a canceled response whose rest has arrived already. Discarding that is cheaper than connecting again.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use http_body::SizeHint;
use pontoon_http::socket::Socket;
use pontoon_http::{BodyError, Piece, Source};

use super::{Connection, ResponseBody};

const DISCARDED_BYTES_MAX: u64 = 128 * 1024;

pub(super) struct Cancelable<IO, G>(pub(super) ResponseBody<IO, G>)
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static;

impl<IO, G> Source for Cancelable<IO, G>
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        Pin::new(&mut self.0).poll_piece(cx, splices)
    }

    fn has_ended(&self) -> bool {
        self.0.has_ended()
    }

    fn left(&self) -> SizeHint {
        self.0.left()
    }
}

impl<IO, G> Drop for Cancelable<IO, G>
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    fn drop(&mut self) {
        let is_short = self.0.decoder.left().is_some_and(|left| left <= DISCARDED_BYTES_MAX);
        if is_short && self.0.give_back.is_some() && !std::thread::panicking() {
            // It never waits: an upstream that is still at work must see the cancellation.
            let cx = &mut Context::from_waker(Waker::noop());
            while let Poll::Ready(Some(Ok(_))) = Pin::new(&mut self.0).poll_piece(cx, false) {}
        }
    }
}
