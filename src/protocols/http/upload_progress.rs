//! Extends the default `readTimeout` while a request body keeps arriving.
//!
//! The timeout is meant to end clients that hold resources without sending. A minimum rate does that too, and lets a large
//! upload finish.
//!
//! Differs: Traefik ends every upload after 60 s.

use std::sync::Arc;
use std::time::Duration;

use ::http::Version;
use ::http::header::CONTENT_TYPE;
use ::http::request::Parts;
use pontoon_base::timer::coarse_now;

use super::{Body, Deadline, Deadlines, Exchange};

/// The default of Apache's `mod_reqtimeout`, which even a poor mobile connection exceeds.
const BYTES_PER_SECOND_MIN: u64 = 500;
/// The timeout restarts at most this often within its own length, since each restart wakes the connection.
const RESTARTS_MAX: u32 = 60;

/// `body`, which restarts `timeout` whenever enough of it has been read. A router's own timeout is never extended.
pub fn extend_timeout(
    body: Body,
    head: &Parts,
    exchange: &Arc<Exchange>,
    timeout: Duration,
) -> Body {
    let is_grpc = head.version >= Version::HTTP_2
        && head
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    let needed = if is_grpc { 1 } else { BYTES_PER_SECOND_MIN * timeout.as_secs() };
    let (exchange, mut restarted, mut received) = (exchange.clone(), exchange.started, 0);
    body.counted(move |piece| {
        let Some(Ok(piece)) = piece else { return };
        received += piece.len();
        let now = coarse_now();
        if received < needed || now - restarted < timeout / RESTARTS_MAX {
            return;
        }
        (restarted, received) = (now, 0);
        exchange.record().body_progressed = Some(now);
        if let Some(client) = &exchange.informational {
            client.set_deadlines(Deadlines {
                read: exchange.read_deadline().map(Deadline::At),
                write: None,
            });
        }
    })
}
