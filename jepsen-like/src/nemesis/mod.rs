//! The nemesis: fault injection, with one file per kind of fault.
//!
//! The seed chooses each fault, which is injected and later healed. A fault that targets the leader resolves it at
//! injection.

pub(crate) mod clock;
pub(crate) mod copy;
pub(crate) mod damage;
pub(crate) mod disk;
pub(crate) mod io_error;
pub(crate) mod kill;
pub(crate) mod lasting;
pub(crate) mod link;
pub(crate) mod outside;
pub(crate) mod packets;
pub(crate) mod partition;
pub(crate) mod pause;
pub(crate) mod power;
pub(crate) mod restart;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::peers::Peers;
use crate::random::Random;
use crate::workload::RunContext;

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Kind {
    Kill,
    Restart,
    Pause,
    Partition,
    Link,
    Packets,
    Clock,
    Sync,
    Full,
    Outside,
    Damage,
    Power,
    Copy,
    IoError,
}

/// Name and what it does.
pub(crate) const KINDS: &[(Kind, &str, &str)] = &[
    (Kind::Kill, "kill", "kill -9 of a minority, a majority or all peers, then a restart"),
    (Kind::Restart, "restart", "SIGTERM (graceful shutdown), then a restart"),
    (Kind::Pause, "pause", "SIGSTOP and SIGCONT: a peer that does not know that time has passed"),
    (
        Kind::Partition,
        "partition",
        "a minority cut off, one link cut, one direction only, flapping, or refused",
    ),
    (Kind::Link, "link", "latency, loss or low bandwidth between peers"),
    (Kind::Packets, "packets", "real packets between peers are lost"),
    (Kind::Clock, "clock", "a wall clock that jumps forward or back, or runs at another speed"),
    (Kind::Sync, "sync", "a disk that takes long to sync"),
    (Kind::Full, "full", "a full disk, then free space, without a restart"),
    (
        Kind::Outside,
        "outside",
        "a provider that returns a truncated document, a CA that does not respond",
    ),
    (
        Kind::Damage,
        "damage",
        "a killed peer's store is damaged; it must serve, and rejoin by itself",
    ),
    (
        Kind::Copy,
        "copy",
        "a peer is restored from a copy of its data, while the others have all of it",
    ),
    (Kind::Power, "power", "some or all peers lose what they had not synced, then a restart"),
    (
        Kind::IoError,
        "io-error",
        "some or all disks reject writes and syncs; a reboot follows later",
    ),
];

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        KINDS.iter().find(|(kind, ..)| *kind == self).map_or("", |(_, name, _)| name)
    }

    /// Longest time until it is repaired.
    pub(crate) fn longest(self) -> Duration {
        Duration::from_millis(match self {
            Self::Kill | Self::Restart | Self::Damage | Self::Power => 1200,
            Self::Copy => 5000,
            Self::Pause => 3000,
            Self::Partition | Self::Packets | Self::Outside => 5000,
            Self::Link | Self::Clock | Self::Sync | Self::Full | Self::IoError => 3000,
        })
    }

    /// The tool or privilege that it needs and this machine lacks.
    pub(crate) fn missing_requirement(self) -> Option<&'static str> {
        match self {
            Self::Clock if clock::library().is_none() => {
                Some("libfaketime (Debian's package libfaketime)")
            }
            Self::Sync if !disk::can_trace() => Some("strace, and permission to trace"),
            Self::Packets if !packets::can_filter() => {
                Some("root, and nft (Debian's package nftables)")
            }
            Self::Full | Self::Power | Self::IoError if !disk::can_mount() => {
                Some("root and mkfs.ext4, to give each peer a small disk")
            }
            _ => None,
        }
    }
}

/// A fault with all that the seed decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill(kill::Victims),
    Restart(Target),
    Pause(Target),
    Partition(partition::Shape),
    Link(link::Degradation),
    /// So many of a hundred.
    Packets(usize),
    Clock(Target, clock::Change),
    Sync(Target, Duration),
    Full(Target),
    Outside,
    Damage(Target, damage::Damage),
    Power(kill::Victims),
    Copy(Target),
    IoError(io_error::Failure),
}

/// One peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The leader; this peer, where none is known.
    Leader {
        or: usize,
    },
    One(usize),
}

impl Target {
    pub(crate) fn choose(random: &mut Random, peers: usize) -> Self {
        let peer = random.below(peers);
        if random.percent(50) { Self::Leader { or: peer } } else { Self::One(peer) }
    }

    pub(crate) fn chosen(self, leader: Option<usize>) -> usize {
        match self {
            Self::Leader { or } => leader.unwrap_or(or),
            Self::One(peer) => peer,
        }
    }
}

/// A fault that was injected and is not healed yet.
pub(crate) struct ActiveFault {
    pub(crate) peers: Vec<usize>,
    /// For people.
    pub(crate) text: String,
    pub(crate) repair: Repair,
}

/// How a fault ends.
pub(crate) enum Repair {
    /// These peers are started.
    Start(Vec<usize>),
    /// It goes on.
    Continue(usize),
    /// All links are whole.
    Links,
    /// All packets arrive.
    Packets,
    /// Its clock is right again.
    Clock(usize),
    /// Its disk syncs as before: the tracer ends.
    Sync(tokio::process::Child),
    /// There is room on its disk.
    Room(usize),
    /// It is started with the data that it had before.
    PutBack(copy::Backup),
    /// Provider and authority answer.
    Outside,
    /// It has to serve and vote again by itself.
    Rejoin(damage::DamagedPeer),
    /// Their disks work again, and later they reboot.
    Reboot(io_error::FailingDisks),
}

impl Fault {
    pub(crate) fn choose(kind: Kind, random: &mut Random, peers: usize) -> Self {
        match kind {
            Kind::Kill => Self::Kill(kill::Victims::choose(random, peers)),
            Kind::Restart => Self::Restart(Target::choose(random, peers)),
            Kind::Pause => Self::Pause(Target::choose(random, peers)),
            Kind::Partition => Self::Partition(partition::Shape::choose(random, peers)),
            Kind::Link => Self::Link(link::Degradation::choose(random)),
            Kind::Packets => Self::Packets(packets::loss_percent(random)),
            Kind::Clock => {
                Self::Clock(Target::choose(random, peers), clock::Change::choose(random))
            }
            Kind::Sync => Self::Sync(Target::choose(random, peers), disk::delay(random)),
            Kind::Full => Self::Full(Target::choose(random, peers)),
            Kind::Outside => Self::Outside,
            Kind::Damage => {
                Self::Damage(Target::choose(random, peers), damage::Damage::choose(random))
            }
            Kind::Power => Self::Power(kill::Victims::choose(random, peers)),
            Kind::Copy => Self::Copy(Target::choose(random, peers)),
            Kind::IoError => Self::IoError(io_error::Failure::choose(random, peers)),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Kill(_) => Kind::Kill,
            Self::Restart(_) => Kind::Restart,
            Self::Pause(_) => Kind::Pause,
            Self::Partition(_) => Kind::Partition,
            Self::Link(_) => Kind::Link,
            Self::Packets(_) => Kind::Packets,
            Self::Clock(..) => Kind::Clock,
            Self::Sync(..) => Kind::Sync,
            Self::Full(_) => Kind::Full,
            Self::Outside => Kind::Outside,
            Self::Damage(..) => Kind::Damage,
            Self::Power(_) => Kind::Power,
            Self::Copy(_) => Kind::Copy,
            Self::IoError(_) => Kind::IoError,
        }
    }

    /// Whether the two cannot happen at once: both use the links, or both end processes.
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        let ends = |fault: &Self| match fault.kind() {
            Kind::Kill
            | Kind::Restart
            | Kind::Sync
            | Kind::Full
            | Kind::Damage
            | Kind::Power
            | Kind::Copy
            | Kind::IoError => true,
            Kind::Pause
            | Kind::Partition
            | Kind::Link
            | Kind::Packets
            | Kind::Clock
            | Kind::Outside => false,
        };
        let links = |fault: &Self| matches!(fault.kind(), Kind::Partition | Kind::Link);
        // Who was put back has forgotten what it acknowledged: no other may be missing until it has that again.
        let forgets = |fault: &Self| fault.kind() == Kind::Copy;
        self.kind() == other.kind()
            || forgets(self)
            || forgets(other)
            || (ends(self) && ends(other))
            || (links(self) && links(other))
            // A peer that stands still cannot end by itself.
            || (self.is_pause() && other.is_restart())
            || (self.is_restart() && other.is_pause())
    }

    fn is_pause(&self) -> bool {
        self.kind() == Kind::Pause
    }

    fn is_restart(&self) -> bool {
        self.kind() == Kind::Restart
    }

    pub(crate) async fn begin(
        &self,
        peers: &mut Peers,
        client: &Client,
    ) -> anyhow::Result<ActiveFault> {
        let leader = client.leader().await;
        match self {
            Self::Kill(victims) => kill::begin(*victims, peers, leader).await,
            Self::Restart(target) => restart::begin(target.chosen(leader), peers).await,
            Self::Pause(target) => pause::begin(target.chosen(leader), peers).await,
            Self::Partition(shape) => Ok(partition::begin(*shape, peers, leader).await),
            Self::Link(trouble) => Ok(link::begin(*trouble, peers)),
            Self::Packets(lost) => packets::begin(*lost, peers).await,
            Self::Clock(target, change) => clock::begin(target.chosen(leader), *change, peers),
            Self::Sync(target, delay) => disk::slow(target.chosen(leader), *delay, peers),
            Self::Full(target) => disk::fill(target.chosen(leader), peers).await,
            Self::Outside => outside::begin(peers).await,
            Self::Damage(target, how) => {
                damage::begin(target.chosen(leader), how, peers, client).await
            }
            Self::Power(victims) => power::begin(*victims, peers, leader).await,
            Self::Copy(target) => copy::begin(target.chosen(leader), peers, client).await,
            Self::IoError(failure) => io_error::begin(*failure, peers, client, leader).await,
        }
    }
}

impl Repair {
    /// Whether it waits for a healthy cluster, so that the step's other fault has to end first.
    pub(crate) fn awaits_recovery(&self) -> bool {
        matches!(self, Self::Rejoin(_) | Self::Reboot(_))
    }

    pub(crate) async fn apply(self, peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
        match self {
            Self::Start(all) => {
                for peer in all {
                    peers.spawn(peer).await?;
                }
            }
            Self::Continue(peer) => peers.signal(peer, "CONT").await?,
            Self::Links => peers.network().repair().await?,
            Self::Packets => packets::end().await?,
            Self::Clock(peer) => clock::set(peers, peer, clock::NO_SKEW)?,
            Self::Sync(tracer) => disk::untrace(tracer).await?,
            Self::Room(peer) => disk::free_space(peer, peers)?,
            Self::PutBack(old) => old.restore(peers).await?,
            Self::Outside => outside::end(peers).await?,
            Self::Rejoin(damaged) => damaged.await_rejoin(peers, setting).await?,
            Self::Reboot(disks) => Box::pin(disks.recover_and_reboot(peers, setting)).await?,
        }
        Ok(())
    }
}

/// The largest minority of `peers`, from `first` on.
pub(crate) fn minority(first: usize, peers: usize) -> Vec<usize> {
    (first..first + (peers - 1) / 2).map(|peer| peer % peers).collect()
}

/// Names of peers, for people.
pub(crate) fn names(peers: &Peers, which: &[usize]) -> String {
    which.iter().map(|&peer| peers.name(peer)).collect::<Vec<_>>().join(", ")
}
