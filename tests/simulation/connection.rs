//! One TCP connection: a write becomes readable when [`crate::network`] says that it has arrived.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::TcpStream;

use crate::network::{self, Presence};
use crate::time::now;

/// Bytes in flight. They fill a link of 2 Mbit/s for four seconds, as the buffers of a real one can.
const WINDOW: usize = 1 << 20;
/// The size of a TLS record.
const SEGMENT_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy)]
enum Content {
    Data(usize),
    Fin,
    Reset,
}

struct Segment {
    content: Content,
    due: Duration,
    /// How often a partition has dropped it.
    dropped: u32,
}

/// One direction.
#[derive(Default)]
struct Pipe {
    segments: VecDeque<Segment>,
    in_flight: usize,
    /// The end that writes to it is gone.
    closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn push(&mut self, content: Content, due: Duration) {
        if self.segments.is_empty() {
            wake(&mut self.reader);
        }
        self.segments.push_back(Segment { content, due, dropped: 0 });
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// What both ends share. Index 0 is the client, or what it writes.
pub(crate) struct Pipes {
    pub(crate) peers: [usize; 2],
    directions: [Pipe; 2],
    is_reset: bool,
}

impl Pipes {
    pub(crate) fn new(client: usize, server: usize) -> Self {
        Self { peers: [client, server], directions: Default::default(), is_reset: false }
    }

    pub(crate) fn reset(&mut self) {
        self.is_reset = true;
        for pipe in &mut self.directions {
            wake(&mut pipe.reader);
            wake(&mut pipe.writer);
        }
    }
}

/// One end.
pub(crate) struct Stream {
    carrier: TcpStream,
    pipes: Arc<Mutex<Pipes>>,
    network: network::Shared,
    side: usize,
    timer: Pin<Box<Sleep>>,
}

impl Stream {
    pub(crate) fn client(
        carrier: TcpStream,
        pipes: Arc<Mutex<Pipes>>,
        network: network::Shared,
    ) -> Self {
        Self { carrier, pipes, network, side: 0, timer: Box::pin(sleep(Duration::ZERO)) }
    }

    pub(crate) fn server(
        carrier: TcpStream,
        pipes: Arc<Mutex<Pipes>>,
        network: network::Shared,
    ) -> Self {
        let mut stream = Self::client(carrier, pipes, network);
        stream.side = 1;
        stream
    }

    /// Waits for the next segment.
    fn poll_arrival(&mut self, context: &mut Context<'_>) -> Poll<Content> {
        let (network, mut pipes) = (self.network.lock(), self.pipes.lock());
        if pipes.is_reset {
            return Poll::Ready(Content::Reset);
        }
        let (client, from, to) =
            (pipes.peers[0], pipes.peers[1 - self.side], pipes.peers[self.side]);
        let pipe = &mut pipes.directions[1 - self.side];
        pipe.reader = Some(context.waker().clone());
        let Some(segment) = pipe.segments.front_mut() else { return Poll::Pending };
        loop {
            let left = segment.due.saturating_sub(now());
            if !left.is_zero() {
                self.timer.as_mut().reset(Instant::now() + left);
                ready!(self.timer.poll_unpin(context));
            }
            if network.passes(from, to, client) {
                return Poll::Ready(segment.content);
            }
            segment.due =
                now() + network.retransmit_timeout(from, to) * (1 << segment.dropped.min(8));
            segment.dropped += 1;
        }
    }

    fn close(&self) {
        let (network, mut pipes) = (self.network.lock(), self.pipes.lock());
        let (from, to) = (pipes.peers[self.side], pipes.peers[1 - self.side]);
        let pipe = &mut pipes.directions[self.side];
        if network.presence[from] != Presence::Off {
            pipe.push(Content::Fin, now() + network.paths[from][to].delay);
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close();
        self.pipes.lock().directions[self.side].closed = true;
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = match ready!(self.poll_arrival(context)) {
            Content::Data(length) => length,
            Content::Fin => return Poll::Ready(Ok(())),
            Content::Reset => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        };
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(length.min(buffer.remaining())));
        ready!(Pin::new(&mut self.carrier).poll_read(context, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        let (mut network, mut pipes) = (self.network.lock(), self.pipes.lock());
        network.received[pipes.peers[self.side]] += read;
        let pipe = &mut pipes.directions[1 - self.side];
        match pipe.segments.front_mut() {
            Some(segment) if read < length => segment.content = Content::Data(length - read),
            _ => drop(pipe.segments.pop_front()),
        }
        pipe.in_flight -= read;
        wake(&mut pipe.writer);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (mut network, mut pipes) = (self.network.lock(), self.pipes.lock());
        if pipes.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let (from, to) = (pipes.peers[self.side], pipes.peers[1 - self.side]);
        let bytes = &bytes[..bytes.len().min(SEGMENT_BYTES_MAX)];
        if pipes.directions[1 - self.side].closed {
            if network.presence[to] != Presence::Off {
                let due = now() + network.round_trip(from, to);
                pipes.directions[1 - self.side].push(Content::Reset, due);
            }
            return Poll::Ready(Ok(bytes.len()));
        }
        let pipe = &mut pipes.directions[self.side];
        if pipe.in_flight >= WINDOW {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        if self.carrier.try_write(bytes)? > 0 {
            pipe.in_flight += bytes.len();
            pipe.push(Content::Data(bytes.len()), network.send(from, to, bytes));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close();
        Poll::Ready(Ok(()))
    }
}
