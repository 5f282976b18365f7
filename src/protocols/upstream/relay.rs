//! Copies bytes in both directions between a client and an upstream, for TCP services and upgraded connections.
//!
//! The connections of a core share one read buffer, and allocate only for bytes that the destination does not accept at
//! once. A half-close is forwarded, and the other direction may continue for a while (Traefik's `terminationDelay`). A reset
//! is forwarded as a reset, after the data that preceded it.
//!
//! Differs: Traefik passes on a reset as a normal end.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use pontoon_http::linger;
use pontoon_http::upgrade::Stream;
use tokio::io::ReadBuf;
use tokio::time::{Instant, Sleep, sleep};

/// Read at once.
const BUFFER_BYTES: usize = 64 * 1024;

/// How often a half-closed connection from a peer is checked for whether the peer has closed it since.
const HALF_CLOSED_CHECK: Duration = Duration::from_secs(5);

thread_local! {
    /// Taken while a connection reads, empty then.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

fn with_buffer<T>(read: impl FnOnce(&mut [u8]) -> T) -> T {
    let mut buffer = BUFFER.take();
    buffer.resize(BUFFER_BYTES, 0);
    let result = read(&mut buffer);
    BUFFER.set(buffer);
    result
}

/// Copies until both directions have ended. After one ends, the other may continue for `cut`, or without limit if that is
/// `None`.
pub async fn copy_bidirectional(
    client: &mut (dyn Stream + '_),
    server: &mut (dyn Stream + '_),
    cut: Option<Duration>,
) {
    copy(client, server, cut, false).await;
}

/// Copies for another peer, which decides how long the connection lasts. It ends when the peer has closed both directions, even
/// if the server hangs.
pub async fn copy_for_peer(peer: &mut (dyn Stream + '_), server: &mut (dyn Stream + '_)) {
    copy(peer, server, Some(HALF_CLOSED_CHECK), true).await;
}

async fn copy(
    client: &mut (dyn Stream + '_),
    server: &mut (dyn Stream + '_),
    cut: Option<Duration>,
    is_peer: bool,
) {
    let (mut up, mut down) = (Direction::default(), Direction::default());
    // A client's FIN without `close_notify` is a half-close, as in Go. The stream to an upstream tells that by itself.
    up.ends_without_notify = true;
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    let is_broken = poll_fn(|cx| {
        loop {
            up.poll(cx, client, server, down.was_reset);
            down.poll(cx, server, client, up.was_reset);
            let is_broken = up.state == State::Broken || down.state == State::Broken;
            if is_broken || up.is_finished() && down.is_finished() {
                return Poll::Ready(is_broken);
            }
            let has_ended = up.state == State::Ended || down.state == State::Ended;
            let Some(cut) = cut.filter(|_| has_ended && !up.stopped) else { return Poll::Pending };
            let timer = timer.get_or_insert_with(|| Box::pin(sleep(cut)));
            // A peer announces a half-close with `close_notify`.
            let is_closed = is_peer && up.lacks_notify;
            // A time that has passed needs no timer.
            if !is_closed && timer.deadline() > Instant::now() {
                ready!(timer.as_mut().poll(cx));
            }
            if is_peer
                && !is_closed
                && (!up.is_drained || client.tcp().is_some_and(|tcp| tcp.peer_addr().is_ok()))
            {
                timer.as_mut().reset(Instant::now() + cut);
                continue;
            }
            // What has been read is still delivered.
            (up.stopped, down.stopped) = (true, true);
        }
    })
    .await;
    if is_broken || !up.is_drained || !down.is_drained {
        let client = close(client, up.is_drained, is_broken);
        let server = close(server, down.is_drained, is_broken);
        Box::pin(async { tokio::join!(client, server) }).await;
    }
}

/// Keeps a side open until it has all that was sent to it, if closing may send a reset.
async fn close(side: &mut (dyn Stream + '_), is_drained: bool, is_broken: bool) {
    if is_broken {
        linger::reset_on_close(side);
    }
    if is_broken || !is_drained {
        // A FIN counts as one byte.
        linger::until_delivered(side, usize::from(!is_broken), || linger::STALL_MAX).await;
    }
}

/// From one side to the other.
#[derive(Default)]
struct Direction {
    /// Read and not yet taken by the other side, from `at` on.
    waiting: Vec<u8>,
    at: usize,
    /// Something was written that may still stand in a buffer of the stream.
    unflushed: bool,
    stopped: bool,
    ends_without_notify: bool,
    /// The source has ended without `close_notify`.
    lacks_notify: bool,
    /// The source was read to its end.
    is_drained: bool,
    /// A write has found the destination reset. That consumes the error, so reading from there then looks like an end.
    was_reset: bool,
    state: State,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// The end has come, and is to be passed on.
    Ending,
    Ended,
    /// The source has failed. What came before is to be flushed.
    Breaking,
    Broken,
    /// The destination is closed. What it sent before may still be on its way, so the source is read and discarded meanwhile.
    Refused,
}

impl Direction {
    fn is_finished(&self) -> bool {
        matches!(self.state, State::Ended | State::Refused)
    }

    /// Goes on as far as it can.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (dyn Stream + '_),
        to: &mut (dyn Stream + '_),
        source_was_reset: bool,
    ) {
        loop {
            let polled = match self.state {
                State::Open => self.poll_copy(cx, from, to).map_ok(|next| {
                    if self.is_drained && source_was_reset { State::Breaking } else { next }
                }),
                State::Ending => Pin::new(&mut *to).poll_shutdown(cx).map_ok(|()| State::Ended),
                State::Breaking => Pin::new(&mut *to).poll_flush(cx).map_ok(|()| State::Broken),
                State::Refused => return self.discard(cx, from),
                State::Ended | State::Broken => return,
            };
            let Poll::Ready(step) = polled else { return };
            self.state = step.unwrap_or_else(|error| self.after_write_error(&error));
        }
    }

    fn after_write_error(&mut self, error: &io::Error) -> State {
        self.was_reset = error.kind() == io::ErrorKind::ConnectionReset;
        let is_closed = self.was_reset
            || matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::NotConnected);
        if is_closed && self.state != State::Breaking { State::Refused } else { State::Broken }
    }

    fn discard(&mut self, cx: &mut Context<'_>, from: &mut (dyn Stream + '_)) {
        with_buffer(|buffer| {
            while !self.is_drained {
                let mut space = ReadBuf::new(buffer);
                let Poll::Ready(read) = Pin::new(&mut *from).poll_read(cx, &mut space) else {
                    break;
                };
                self.is_drained = read.is_err() || space.filled().is_empty();
            }
        });
    }

    /// Ready with the next state; an error is the destination's.
    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (dyn Stream + '_),
        to: &mut (dyn Stream + '_),
    ) -> Poll<io::Result<State>> {
        loop {
            while let Some(rest) = self.waiting.get(self.at..).filter(|rest| !rest.is_empty()) {
                match ready!(Pin::new(&mut *to).poll_write(cx, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.at += count,
                }
            }
            (self.waiting, self.at) = (Vec::new(), 0);
            if self.stopped {
                return Poll::Ready(Ok(State::Ending));
            }
            match with_buffer(|buffer| self.poll_read(cx, from, to, buffer)) {
                Poll::Ready(Ok(State::Open)) => {}
                Poll::Ready(next) => return Poll::Ready(next),
                Poll::Pending => {
                    if self.unflushed {
                        ready!(Pin::new(&mut *to).poll_flush(cx))?;
                        self.unflushed = false;
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    /// Reads once and writes what is taken at once.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (dyn Stream + '_),
        to: &mut (dyn Stream + '_),
        buffer: &mut [u8],
    ) -> Poll<io::Result<State>> {
        let mut space = ReadBuf::new(buffer);
        if let Err(error) = ready!(Pin::new(from).poll_read(cx, &mut space)) {
            self.lacks_notify = error.kind() == io::ErrorKind::UnexpectedEof;
            if !(self.ends_without_notify && self.lacks_notify) {
                tracing::debug!(%error, "tunnel aborted");
                return Poll::Ready(Ok(State::Breaking));
            }
        }
        let read = space.filled();
        if read.is_empty() {
            self.is_drained = true;
            return Poll::Ready(Ok(State::Ending));
        }
        self.unflushed = true;
        let taken = match Pin::new(to).poll_write(cx, read) {
            Poll::Ready(taken) => taken?,
            Poll::Pending => 0,
        };
        self.waiting = read.get(taken..).unwrap_or_default().to_vec();
        Poll::Ready(Ok(State::Open))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// A copy under way, and the far ends of client and server.
    fn copying(cut: Option<Duration>) -> (DuplexStream, DuplexStream, impl Future<Output = ()>) {
        let ((client, mut near_client), (server, mut near_server)) = (duplex(1024), duplex(16));
        let copy = async move {
            copy_bidirectional(&mut near_client, &mut near_server, cut).await;
        };
        (client, server, copy)
    }

    #[tokio::test]
    async fn more_than_a_side_takes_at_once_arrives_whole() {
        let (client, server, copy) = copying(None);
        let (mut client_read, mut client_write) = tokio::io::split(client);
        let sent: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        let talk = async {
            client_write.write_all(&sent).await.unwrap();
            client_write.shutdown().await.unwrap();
        };
        let echo = async {
            let (mut read, mut write) = tokio::io::split(server);
            tokio::io::copy(&mut read, &mut write).await.unwrap();
            write.shutdown().await.unwrap();
        };
        let mut heard = Vec::new();
        let hear = client_read.read_to_end(&mut heard);
        let ((), (), (), heard_bytes) = tokio::join!(talk, echo, copy, hear);
        assert_eq!(heard_bytes.unwrap(), sent.len());
        assert!(heard == sent);
    }

    #[tokio::test]
    async fn after_the_end_of_one_side_the_other_goes_on_for_a_while() {
        let limit = Duration::from_millis(100);
        let (mut client, mut server, copy) = copying(Some(limit));
        let started = Instant::now();
        let script = async {
            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0, "the end is passed on");
            server.write_all(b"late").await.unwrap();
            let mut heard = [0; 4];
            client.read_exact(&mut heard).await.unwrap();
            assert_eq!(client.read(&mut heard).await.unwrap(), 0, "and then it is cut");
        };
        tokio::join!(script, copy);
        assert!(started.elapsed() >= limit);
    }

    #[tokio::test]
    async fn without_a_delay_the_end_of_one_side_ends_both_and_negative_never_does() {
        let (mut client, mut server, copy) = copying(Some(Duration::ZERO));
        let script = async {
            server.write_all(b"bye").await.unwrap();
            server.shutdown().await.unwrap();
            let mut heard = Vec::new();
            client.read_to_end(&mut heard).await.unwrap();
            assert_eq!(heard, b"bye");
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        };
        tokio::join!(script, copy);
        let (mut client, _server, copy) = copying(None);
        client.shutdown().await.unwrap();
        let waiting = Duration::from_millis(50);
        assert!(tokio::time::timeout(waiting, copy).await.is_err());
    }

    #[tokio::test]
    async fn a_broken_side_ends_both() {
        let (mut client, server, copy) = copying(Some(Duration::ZERO));
        drop(server);
        let script = async {
            drop(client.write_all(b"x").await);
            assert_eq!(client.read(&mut [0]).await.unwrap_or(0), 0);
        };
        tokio::join!(script, copy);
    }
}
