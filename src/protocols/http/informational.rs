//! Lets a handler send interim (1xx) responses and change the request's timeouts before the final response.
//!
//! Differs: a response without `Content-Type` gets none after interim ones, either; Traefik then calls it plain text.

use ::http::{HeaderMap, StatusCode};
use tokio::time::Instant;

use super::h1;
use super::interim::Interim;

/// Until when something has to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    Never,
    At(Instant),
}

impl From<Deadline> for Option<Instant> {
    fn from(deadline: Deadline) -> Self {
        match deadline {
            Deadline::Never => None,
            Deadline::At(instant) => Some(instant),
        }
    }
}

/// Time limits of one request in place of those of its connection. `None` leaves what is in force.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// For the client to send all of the request.
    pub read: Option<Deadline>,
    /// For the client to have all of the response.
    pub write: Option<Deadline>,
}

impl Deadlines {
    /// These, and what they leave of `earlier` ones that the connection has not applied yet.
    pub(crate) fn after(self, earlier: Option<Self>) -> Self {
        let earlier = earlier.unwrap_or_default();
        Self { read: self.read.or(earlier.read), write: self.write.or(earlier.write) }
    }
}

/// The way back to the client while its request is being answered.
#[derive(Debug, Clone)]
pub enum Informational {
    Http1(h1::Interim),
    /// HTTP/3 as well.
    Http2(Interim),
}

impl Informational {
    /// Sends one interim response. 100 and 101 are the connection's own business and are not sent; neither is what
    /// comes after the final head, or more than the client reads.
    pub fn send(&self, status: StatusCode, headers: &HeaderMap) {
        if !status.is_informational() || matches!(status.as_u16(), 100 | 101) {
            return;
        }
        match self {
            Self::Http1(interim) => interim.send(status, headers),
            Self::Http2(interim) => interim.send(status, headers),
        }
    }

    /// Sets other time limits for the request.
    pub fn set_deadlines(&self, deadlines: Deadlines) {
        match self {
            Self::Http1(interim) => interim.set_deadlines(deadlines),
            Self::Http2(interim) => interim.set_deadlines(deadlines),
        }
    }
}
