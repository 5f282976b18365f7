//! Closes TCP connections so that the peer gets all that was sent, and can tell an abort from an end.
//!
//! If data arrives at a closed socket, the kernel responds with a reset and drops what it has not delivered. The same is lost
//! when a container's network ends with the process. So a socket stays open until its send queue is acknowledged.

pub mod send_queue;

use std::time::Duration;

use socket2::SockRef;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep_until};

use crate::socket::Socket;

/// How long a peer may accept nothing of what is left for it.
pub const STALL_MAX: Duration = Duration::from_mins(5);
/// How long an HTTP/2 or HTTP/3 client may pause while it sends an unread body after its response. Some clients lose a response
/// that is directly followed by a reset, and browsers never complete a request whose upload is stopped while it is blocked.
pub(crate) const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long such a client may go on sending after its response, also if the body is read.
pub(crate) const UPLOAD_TIMEOUT: Duration = Duration::from_mins(1);
/// How much of its unread body is discarded.
pub(crate) const DISCARDED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The kernel does not signal an empty send queue, so it is polled with a backoff.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(500);
const DISCARD_BYTES: usize = 2048;

/// Bytes that were written and that the peer has not acknowledged, including a FIN. 0 if the connection is reset or not TCP.
pub fn unacknowledged(io: &(impl Socket + ?Sized)) -> usize {
    let Some(tcp) = io.tcp() else { return 0 };
    match send_queue::bytes(tcp) {
        Ok(bytes @ 1..) if tcp.peer_addr().is_ok() => bytes,
        _ => 0,
    }
}

/// Discards what arrives until at most `slack` bytes are unacknowledged, or the peer has accepted nothing for `stall_max()`.
pub async fn until_delivered(
    io: &mut (impl Socket + ?Sized),
    slack: usize,
    stall_max: impl Fn() -> Duration,
) {
    let (mut least, mut progress) = (usize::MAX, Instant::now());
    let (mut pause, mut is_open) = (POLL_MIN, true);
    loop {
        let (left, now) = (unacknowledged(io), Instant::now());
        if left < least {
            (least, progress) = (left, now);
        }
        if left <= slack || now.duration_since(progress) > stall_max() {
            return;
        }
        let mut discarded = vec![0; DISCARD_BYTES];
        while Instant::now() < now + pause {
            tokio::select! {
                biased;
                () = sleep_until(now + pause) => {}
                read = io.read(&mut discarded), if is_open => if !matches!(read, Ok(1..)) {
                    is_open = false;
                    break;
                },
            }
        }
        pause = (2 * pause).min(POLL_MAX);
    }
}

/// Makes closing the connection send a reset instead of a FIN, which would mark a broken transfer as complete.
pub fn reset_on_close(io: &(impl Socket + ?Sized)) {
    if let Some(tcp) = io.tcp()
        && let Err(error) = SockRef::from(tcp).set_linger(Some(Duration::ZERO))
    {
        tracing::debug!(%error, "cannot reset a connection");
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// A connection whose near end has written more than the far end has room for, and how much.
    async fn congested() -> (TcpStream, TcpStream, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (near, _) = listener.accept().await.unwrap();
        assert_eq!(unacknowledged(&near), 0);
        near.writable().await.unwrap();
        let mut written = 0;
        while let Ok(count) = near.try_write(&[7; 8192]) {
            written += count;
        }
        assert!(unacknowledged(&near) > 0);
        (near, far, written)
    }

    #[tokio::test]
    async fn a_peer_that_sends_while_it_reads_gets_everything() {
        let (mut near, mut far, written) = congested().await;
        let closing = async move {
            near.shutdown().await.unwrap();
            until_delivered(&mut near, 1, || STALL_MAX).await;
        };
        let reading = async {
            let (mut buffer, mut read) = (vec![0; 16_384], 0);
            while let Ok(count @ 1..) = far.read(&mut buffer).await {
                read += count;
                drop(far.write(b"ack").now_or_never());
            }
            read
        };
        assert_eq!(tokio::join!(closing, reading).1, written);
    }

    #[tokio::test]
    async fn the_wait_ends_when_the_peer_stalls_or_resets() {
        let (mut near, far, _) = congested().await;
        until_delivered(&mut near, 0, || Duration::from_millis(50)).await;
        assert!(unacknowledged(&near) > 0);
        drop(far);
        until_delivered(&mut near, 0, || STALL_MAX).await;
        assert_eq!(unacknowledged(&near), 0);
    }
}
