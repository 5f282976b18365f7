//! Detects a server that has stopped acknowledging an established connection.
//!
//! Keep-alive probes pause while data is unacknowledged, and Linux retransmits that for 15 minutes. `TCP_USER_TIMEOUT` would
//! also end the connections of a healthy server that is slow to read.

use std::os::fd::RawFd;
use std::time::Duration;

use pontoon_upstream::peer::sockets::tcp_info;
use tokio::time::sleep;

/// Keep-alive intervals without an acknowledgment after which a server is dead.
const SILENT_INTERVALS: u32 = 4;
/// Retransmissions or probes that it must have missed.
const MISSED_MIN: u8 = 3;
/// The kernel counts keep-alive intervals in seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Completes once the other end of `socket` is dead. It must not outlive the socket.
pub(super) async fn until_dead(socket: RawFd, keep_alive: Duration) {
    let interval = keep_alive.max(INTERVAL_MIN);
    let is_dead = |info: libc::tcp_info| {
        let silence = Duration::from_millis(info.tcpi_last_ack_recv.into());
        silence >= interval.saturating_mul(SILENT_INTERVALS)
            && info.tcpi_retransmits.max(info.tcpi_probes) >= MISSED_MIN
    };
    loop {
        sleep(interval).await;
        if tcp_info(socket).is_some_and(is_dead) {
            return;
        }
    }
}
