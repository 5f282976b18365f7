//! Options of `cluster`: how this peer finds the others. Pontoon extension.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_config::secret::Mark;
use pontoon_config::value::{Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AddressRecords, Dns, Fitness, FloatingAddress};

/// `cluster`. Absent: one peer alone, nothing on disk. With `dataDir` and nobody else: one peer that keeps what is written
/// through its API, and that others may join later.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Cluster {
    /// Unique name of this peer. Default: the host name.
    #[schemars(extend("x-machine-specific" = true))]
    pub name: String,
    /// Listen address for other peers (gRPC over mutual TLS), as `IP:port` or `:port`.
    /// Default: `advertise`, or its port on all addresses if that is a name or not an address of
    /// this machine.
    #[schemars(extend("x-machine-specific" = true))]
    pub address: String,
    /// Address at which other peers reach this one, as `host:port`. Default: its entry in
    /// `initialPeers`, otherwise `address`.
    #[schemars(extend("x-machine-specific" = true))]
    pub advertise: String,
    /// Directory for the Raft log, the snapshot and this peer's identity; created with mode 0700. Required.
    #[schemars(extend("x-machine-specific" = true))]
    pub data_dir: String,
    /// The cluster's secret. One of `secret` and `secretFile` is required. Default for a single peer: generated, in the file
    /// `secret` of `dataDir`.
    #[schemars(extend("x-machine-specific" = true))]
    pub secret: Secret,
    /// File with the secret; the first line is used, further ones are still accepted. Read only at startup.
    #[schemars(transform = Mark::Public)]
    #[schemars(extend("x-machine-specific" = true))]
    pub secret_file: String,
    /// Names and addresses of the peers that form a new cluster once all of them are up. Must be equal on all of them. A
    /// peer that starts without data joins the cluster if it already exists.
    #[schemars(extend("x-machine-specific" = true))]
    pub initial_peers: BTreeMap<String, String>,
    /// Addresses of members of a running cluster to join. With it, a peer founds a cluster only after
    /// `pontoon cluster init` or `pontoon cluster found`. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub join: Vec<String>,
    /// Join as a learner, which serves but does not vote. `pontoon cluster promote` overrides it. Default: false.
    #[schemars(extend("x-machine-specific" = true))]
    pub learner: bool,
    /// Send clients to this peer only while no other peer works, as for a small third machine that is there for its vote. It
    /// also passes the leadership on. Default: false.
    #[schemars(extend("x-machine-specific" = true))]
    pub standby: bool,
    /// Keep the cluster's feature level from rising above this, so that the previous release can still be started on its data.
    /// It never lowers the level. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub hold_level: Option<u32>,
    /// Relay through another peer while this one reaches none of a service's servers, and do so for others. Servers with an
    /// `owner` are always relayed. Default: true.
    pub relay_fallback: Option<bool>,
    #[schemars(extend("x-machine-specific" = true))]
    pub backups: Option<Backups>,
    /// On Kubernetes: the `StatefulSet` of this peer, as `NAMESPACE/NAME`; `name` must be the pod's name. Pods that are not
    /// in `initialPeers` join the cluster, and a pod that is scaled away leaves it on shutdown. Needs permission to `get`
    /// the set. Default: none.
    pub stateful_set: String,
    /// Interval between the leader's heartbeats. Default: 100 ms.
    #[default(Duration::from_millis(100))]
    pub heartbeat_interval: Duration,
    /// A follower without contact to a leader starts an election after 1.5 to 2 times this
    /// duration, chosen at random. Setting it turns adaptation off; a value that is too short for
    /// the measured links and disks is used, with a warning. Default: adaptive; 500 ms, plus three
    /// times the slowest round trip to a voter, plus five times the slowest disk sync, and at most
    /// 10.5 s.
    pub election_timeout: Option<Duration>,
    /// Timeout of a write. It does not adapt: raise it if writes should outlast a failover between
    /// distant peers, or if a large one takes longer on a slow link. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub request_timeout: Duration,
    /// Log entries between two snapshots; one is also taken after 64 MiB. The log then keeps at
    /// most 1,000 entries and 32 MiB. Default: 10000.
    #[default(10_000)]
    pub snapshot_threshold: u64,
    /// Interval at which counters and sessions are exchanged; rate limit shares are requested at
    /// least every 250 ms. Default: 50 ms.
    #[default(Duration::from_millis(50))]
    pub sync_interval: Duration,
    /// IP addresses at which clients reach this peer, for `addressRecords`, the answers of `dns` and the probes of `fitness`.
    /// Required with `dns`. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub public_addresses: Vec<String>,
    pub address_records: Option<AddressRecords>,
    pub dns: Option<Dns>,
    /// IP addresses that move to a ready peer; the same on all peers that can hold them. A voter on another network leaves
    /// the option out. Needs `CAP_NET_ADMIN` and `CAP_NET_RAW`. Default: none.
    pub floating_addresses: Vec<FloatingAddress>,
    #[schemars(extend("x-machine-specific" = true))]
    pub fitness: Option<Fitness>,
}

/// Scheduled backups, which this peer writes. Default: none.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Backups {
    /// Directory for the backups; created with mode 0700. Several peers may share it. Required.
    pub directory: String,
    /// Time between two backups, at least 1 s. Default: 24 h.
    #[default(Duration::from_secs(86_400))]
    pub interval: Duration,
    /// How many backups of this peer are kept, at least 1. Those with an earlier cluster id are never deleted, and possibly
    /// stale ones are counted separately. Default: 7.
    #[default(7)]
    pub keep: u32,
}

impl Cluster {
    /// Checks the options that do not concern how peers find each other.
    pub fn check_features(&self, problems: &mut Vec<String>) {
        crate::presence::check(self, problems);
        self.check_operations(problems);
    }

    /// Checks the options for backups and upgrades.
    fn check_operations(&self, problems: &mut Vec<String>) {
        let backups = |is_wrong: fn(&Backups) -> bool| self.backups.as_ref().is_some_and(is_wrong);
        let checks = [
            (
                self.hold_level == Some(0),
                "holdLevel: must be the level that `pontoon cluster status` shows",
            ),
            (
                self.learner && self.join.is_empty() && self.stateful_set.is_empty(),
                "learner: needs `join`",
            ),
            (backups(|it| it.directory.is_empty()), "backups.directory: is required"),
            (
                backups(|it| it.interval < Duration::from_secs(1)),
                "backups.interval: must be at least 1s",
            ),
            (backups(|it| it.keep == 0), "backups.keep: must be at least 1"),
        ];
        problems.extend(
            checks.iter().filter(|(fails, _)| *fails).map(|(_, text)| format!("cluster.{text}")),
        );
    }

    /// Whether no other peers are configured, so that no cluster port is needed.
    pub fn is_alone(&self) -> bool {
        let texts = [&self.address, &self.advertise, &self.stateful_set, &self.secret_file];
        texts.iter().all(|text| text.is_empty())
            && self.secret.is_empty()
            && self.initial_peers.is_empty()
            && self.join.is_empty()
    }

    /// The file with the secret that a peer alone makes for itself. It stays that of the cluster which grows from it.
    pub fn own_secret(&self) -> PathBuf {
        Path::new(&self.data_dir).join("secret")
    }

    /// Where the others reach the peer of this name: `host:port`, or what was given in its place.
    pub fn advertised(&self, name: &str) -> &str {
        let given = Some(&self.advertise).filter(|it| !it.is_empty());
        given.or_else(|| self.initial_peers.get(name)).unwrap_or(&self.address)
    }

    /// Whether others can reach a peer there.
    pub fn is_reachable(advertised: &str) -> bool {
        let host = advertised.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
        !matches!(host, None | Some("" | "0.0.0.0" | "::" | "*"))
    }
}
