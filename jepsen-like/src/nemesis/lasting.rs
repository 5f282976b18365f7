//! The faults of liveness rounds. Each affects the largest minority for the whole round, and spares the majority and its
//! links.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::partition::{Barrier, sever};
use super::{Kind, Repair, clock, disk, minority, pause};
use crate::peers::Peers;

/// Longer than an election timeout.
pub(crate) const FLAP_INTERVAL: Duration = Duration::from_secs(3);
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// Longer than any round.
const HUNG_SYNC: Duration = Duration::from_hours(1);
/// 2 Mbit/s.
const THIN_BYTES_PER_SECOND: u32 = 250_000;
/// Enough to expire every session and quota, and to make every certificate due.
const CLOCK_AHEAD_SECONDS: i32 = 70 * 86_400;

/// What happens to the minority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Impairment {
    Isolate,
    Mute,
    Deaf,
    Bridge,
    Flap,
    Reject,
    Inbound,
    ThinLink,
    SlowDisk,
    HungDisk,
    Pause,
    Clock,
    Kill,
}

/// The name and description of each impairment.
pub(crate) const IMPAIRMENTS: &[(Impairment, &str, &str)] = &[
    (Impairment::Isolate, "isolate", "all links are cut"),
    (Impairment::Mute, "mute", "what the minority sends is lost"),
    (Impairment::Deaf, "deaf", "what is sent to the minority is lost"),
    (Impairment::Bridge, "bridge", "the minority reaches only one follower of the majority"),
    (Impairment::Flap, "flap", "all links are cut for 3 s of every 6 s"),
    (Impairment::Reject, "reject", "peer connections are refused in both directions"),
    (Impairment::Inbound, "inbound", "inbound peer connections are refused"),
    (Impairment::ThinLink, "thin-link", "all links are limited to 2 Mbit/s"),
    (Impairment::SlowDisk, "slow-disk", "each sync takes 0.5 s"),
    (Impairment::HungDisk, "hung-disk", "no sync returns"),
    (Impairment::Pause, "pause", "SIGSTOP"),
    (Impairment::Clock, "clock", "the wall clock is 70 days ahead"),
    (Impairment::Kill, "kill", "kill -9"),
];

impl Impairment {
    /// The kind of fault whose means it uses.
    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Isolate
            | Self::Mute
            | Self::Deaf
            | Self::Bridge
            | Self::Flap
            | Self::Reject
            | Self::Inbound => Kind::Partition,
            Self::ThinLink => Kind::Link,
            Self::SlowDisk | Self::HungDisk => Kind::Sync,
            Self::Pause => Kind::Pause,
            Self::Clock => Kind::Clock,
            Self::Kill => Kind::Kill,
        }
    }
}

/// An impairment and its target, written as `NAME:leader` or `NAME:follower`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastingFault {
    pub(crate) harm: Impairment,
    /// The minority includes the leader.
    pub(crate) leader: bool,
}

/// The role of each peer in a round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Roles {
    pub(crate) minority: Vec<usize>,
    /// The last of them is a follower.
    pub(crate) majority: Vec<usize>,
    /// Those of the minority that are down or exchange messages with no other peer.
    pub(crate) unreachable: Vec<usize>,
}

impl LastingFault {
    /// All that are possible with so many peers.
    pub(crate) fn all(peers: usize) -> Vec<Self> {
        let both = |harm| [false, true].map(|leader| Self { harm, leader });
        IMPAIRMENTS
            .iter()
            .flat_map(|(harm, ..)| both(*harm))
            .filter(|one| one.fits(peers))
            .collect()
    }

    /// A leader of three that reaches one follower has a quorum, which is `bridge:follower`.
    pub(crate) fn fits(self, peers: usize) -> bool {
        self != Self { harm: Impairment::Bridge, leader: true } || peers > 3
    }

    pub(crate) fn roles(self, leader: usize, peers: usize) -> Roles {
        let minority = minority(leader + usize::from(!self.leader), peers);
        let majority = (leader..leader + peers).map(|peer| peer % peers);
        let majority = majority.filter(|peer| !minority.contains(peer)).collect();
        let unreachable = match self.harm {
            Impairment::Isolate
            | Impairment::Mute
            | Impairment::Deaf
            | Impairment::Reject
            | Impairment::Pause
            | Impairment::Kill => minority.clone(),
            // So that the leader's one follower is no quorum.
            Impairment::Bridge if self.leader => minority.iter().skip(1).copied().collect(),
            Impairment::Bridge
            | Impairment::Flap
            | Impairment::Inbound
            | Impairment::ThinLink
            | Impairment::SlowDisk
            | Impairment::HungDisk
            | Impairment::Clock => Vec::new(),
        };
        Roles { minority, majority, unreachable }
    }

    /// Gives what ends it.
    pub(crate) async fn begin(
        self,
        sides: &Roles,
        peers: &mut Peers,
    ) -> anyhow::Result<Vec<Repair>> {
        let victims = sides.minority.as_slice();
        let barrier = match self.harm {
            Impairment::Isolate => Barrier::Closed,
            Impairment::Mute => Barrier::Mute,
            Impairment::Deaf => Barrier::Deaf,
            Impairment::Flap => Barrier::Flapping(FLAP_INTERVAL),
            Impairment::Reject => Barrier::Rejecting,
            Impairment::Inbound => Barrier::RejectingInbound,
            Impairment::Bridge => {
                let bridge = sides.majority.last().copied();
                sever(peers, |from, to| {
                    victims.contains(&from) && Some(to) != bridge
                        || sides.unreachable.contains(&from)
                });
                return Ok(vec![Repair::Links]);
            }
            Impairment::ThinLink => {
                let touches = |from, to| victims.contains(&from) || victims.contains(&to);
                peers
                    .network()
                    .change_where(touches, |link| link.bytes_per_second = THIN_BYTES_PER_SECOND);
                return Ok(vec![Repair::Links]);
            }
            Impairment::Kill => {
                peers.kill(victims).await?;
                return Ok(vec![Repair::Start(victims.to_vec())]);
            }
            Impairment::SlowDisk | Impairment::HungDisk => {
                let delay = if self.harm == Impairment::SlowDisk { SLOW_SYNC } else { HUNG_SYNC };
                return victims
                    .iter()
                    .map(|&peer| Ok(disk::slow(peer, delay, peers)?.repair))
                    .collect();
            }
            Impairment::Clock => {
                let change = clock::Change::Leap(CLOCK_AHEAD_SECONDS);
                return victims
                    .iter()
                    .map(|&peer| Ok(clock::begin(peer, change, peers)?.repair))
                    .collect();
            }
            Impairment::Pause => {
                let mut repairs = Vec::new();
                for &peer in victims {
                    repairs.push(pause::begin(peer, peers).await?.repair);
                }
                return Ok(repairs);
            }
        };
        barrier.raise(victims, peers).await;
        Ok(vec![Repair::Links])
    }
}

impl fmt::Display for LastingFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = IMPAIRMENTS
            .iter()
            .find(|(harm, ..)| *harm == self.harm)
            .map_or("", |(_, name, _)| name);
        write!(formatter, "{name}:{}", if self.leader { "leader" } else { "follower" })
    }
}

impl FromStr for LastingFault {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = Self::all(usize::MAX).into_iter().find(|one| one.to_string() == text);
        known.ok_or("expected NAME:leader or NAME:follower; `list` shows all")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_spared_and_has_the_leader_only_where_followers_are_hit() {
        for peers in [3, 5] {
            for (fault, leader) in LastingFault::all(peers).into_iter().zip((0..peers).cycle()) {
                let sides = fault.roles(leader, peers);
                assert_eq!(
                    (sides.minority.len(), sides.majority.len()),
                    (peers / 2, peers / 2 + 1)
                );
                assert_eq!(sides.minority.contains(&leader), fault.leader);
                assert_ne!(sides.majority.last(), Some(&leader));
                assert_eq!(fault.to_string().parse(), Ok(fault));
            }
        }
    }

    #[test]
    fn a_leader_behind_a_bridge_has_no_quorum() {
        let sides = LastingFault { harm: Impairment::Bridge, leader: true }.roles(4, 5);
        let expected =
            Roles { minority: vec![4, 0], majority: vec![1, 2, 3], unreachable: vec![0] };
        assert_eq!(sides, expected);
    }
}
