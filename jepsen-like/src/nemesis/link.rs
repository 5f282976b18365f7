//! `link`: all links are slow or lossy.

use std::time::Duration;

use super::{ActiveFault, Repair};
use crate::network::Link;
use crate::peers::Peers;
use crate::random::Random;

/// How the links are degraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Degradation {
    /// Delays as far as this, which differ from piece to piece.
    Delay(Duration),
    /// Lost and sent again: of a hundred pieces, so many.
    Loss(usize),
    /// Bytes a second.
    Narrow(u32),
}

impl Degradation {
    pub(crate) fn choose(random: &mut Random) -> Self {
        let (kind, delay, percent, width) = (
            random.below(3),
            random.up_to(Duration::from_millis(300)),
            1 + random.below(30),
            random.below(200),
        );
        match kind {
            0 => Self::Delay(delay),
            1 => Self::Loss(percent),
            _ => Self::Narrow((8 + u32::try_from(width).unwrap_or(0)) << 10),
        }
    }
}

/// The trouble comes on top of the distance between the peers.
pub(super) fn begin(trouble: Degradation, peers: &mut Peers) -> ActiveFault {
    let worsen = |link: &mut Link| match trouble {
        Degradation::Delay(most) => (link.delay, link.jitter) = (link.delay + most / 2, most / 2),
        Degradation::Loss(percent) => link.lost_percent = percent,
        Degradation::Narrow(bytes) => link.bytes_per_second = bytes,
    };
    peers.network().change_where(|_, _| true, worsen);
    let text = match trouble {
        Degradation::Delay(most) => {
            format!("all links are delayed by up to {} ms", most.as_millis())
        }
        Degradation::Loss(percent) => format!("all links lose {percent} %"),
        Degradation::Narrow(bytes) => format!("all links are limited to {} KiB/s", bytes >> 10),
    };
    ActiveFault { peers: (0..peers.count()).collect(), text, repair: Repair::Links }
}
