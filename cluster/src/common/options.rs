//! The options of a peer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// What a peer needs to start.
#[derive(Clone)]
pub struct Options {
    /// Unique in the cluster, and the same after every restart.
    pub name: String,
    /// Where the peer port listens.
    pub address: SocketAddr,
    /// How the others reach it, `host:port`. They are told when it changes.
    pub advertise: String,
    /// Log, state and identity. Created with mode 0700.
    pub data_dir: PathBuf,
    /// The first seals and signs, all are accepted. See [`crate::check_secrets`].
    pub secrets: Vec<String>,
    /// Name and address of the peers that form the cluster once all of them are there. The same on all of them. A peer
    /// whose data directory is new while the others have a cluster is added to that.
    pub initial_peers: BTreeMap<String, String>,
    /// Addresses of peers of a running cluster, which are asked to add this one. Forms none.
    pub join: Vec<String>,
    /// This peer joins as a learner.
    pub learner: bool,
    /// With an empty data directory this peer joins even if it was removed: an orchestrator decides which peers exist.
    pub is_orchestrated: bool,
    /// The cluster's feature level does not rise above this while this peer is a member.
    pub hold_level: Option<u32>,
    /// How often the leader says that it is there. Usual: 100 ms.
    pub heartbeat_interval: Duration,
    /// A follower that hears nothing for this to twice this long calls an election. None: 500 ms, plus an allowance for
    /// the measured round trips and disk syncs.
    pub election_timeout: Option<Duration>,
    /// Longest wait of a write. Usual: 5 s.
    pub request_timeout: Duration,
    /// Entries of the log between two state snapshots. Usual: 10,000.
    pub snapshot_threshold: u64,
    /// Between two checks of the files in `data_dir`; the log is part of every tenth. Usual: 30 s.
    pub scrub_interval: Duration,
    /// Shown to the other peers.
    pub release: String,
}
