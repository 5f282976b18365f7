//! The response of `GET /api/cluster`.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_cluster::{Cluster, PeerStatus, Revision, Role};
use pontoon_control::membership::peer_problems::PeerProblem;
use schemars::JsonSchema;
use serde::Serialize;

/// The cluster as one peer sees it.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClusterStatus {
    /// The peer that responds.
    name: String,
    id: Option<String>,
    hash: Option<String>,
    leader: Option<String>,
    term: u64,
    /// The feature level.
    level: u32,
    /// The peers that hold the feature level down.
    level_holds: BTreeMap<String, u32>,
    /// How many more voters may fail.
    fault_tolerance: Option<usize>,
    revision: Revision,
    committed: Revision,
    plan_digest: String,
    ready: bool,
    /// Writes through this peer can succeed.
    quorum: bool,
    problems: Vec<ClusterProblem>,
    peers: Vec<ClusterPeer>,
}

#[derive(Serialize, JsonSchema)]
struct ClusterProblem {
    kind: &'static str,
    peer: String,
    title: String,
    detail: String,
    hint: String,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ClusterPeer {
    name: String,
    address: String,
    /// `voter` or `learner`.
    #[schemars(with = "String")]
    role: Role,
    leader: bool,
    reachable: bool,
    last_contact_ms: Option<u64>,
    revision: Revision,
    plan_digest: String,
    release: String,
    level: u32,
    ready: bool,
    /// Digests by provider.
    files: BTreeMap<String, String>,
    trouble: Option<String>,
    round_trip_ms: Option<f64>,
    sync_ms: Option<f64>,
    election_timeout_ms: Option<f64>,
    timing_warning: Option<String>,
    clock_offset_ms: Option<i64>,
    clock_skew_ms: Option<i64>,
}

impl ClusterStatus {
    pub(super) fn new(cluster: &Cluster, problems: Vec<PeerProblem>) -> Self {
        let status = cluster.status();
        let problem = |it: PeerProblem| ClusterProblem {
            kind: it.kind.as_str(),
            peer: it.peer,
            title: it.title,
            detail: it.detail,
            hint: it.hint,
        };
        Self {
            fault_tolerance: status.fault_tolerance(),
            name: status.name,
            id: status.id,
            hash: status.hash,
            leader: status.leader,
            term: status.term,
            level: status.level,
            revision: status.revision,
            committed: status.committed,
            plan_digest: status.plan_digest,
            ready: status.ready,
            level_holds: cluster.level_holds().into_iter().collect(),
            quorum: !problems.iter().any(|problem| problem.kind.stops_writes()),
            problems: problems.into_iter().map(problem).collect(),
            peers: status.peers.into_iter().map(ClusterPeer::from).collect(),
        }
    }
}

impl From<PeerStatus> for ClusterPeer {
    fn from(peer: PeerStatus) -> Self {
        Self {
            name: peer.name,
            address: peer.address,
            role: peer.role,
            leader: peer.leader,
            reachable: peer.reachable,
            last_contact_ms: peer.last_contact_ms,
            revision: peer.revision,
            plan_digest: peer.plan_digest,
            release: peer.release,
            level: peer.level,
            files: peer.files,
            trouble: peer.trouble,
            timing_warning: peer.timing_warning,
            clock_offset_ms: peer.clock_offset_ms,
            clock_skew_ms: peer.clock_skew_ms,
            // The last report of an unreachable peer may be old.
            ready: peer.ready && peer.reachable,
            round_trip_ms: peer.round_trip.map(milliseconds),
            sync_ms: peer.sync.map(milliseconds),
            election_timeout_ms: peer.election_timeout.map(milliseconds),
        }
    }
}

/// With one decimal.
fn milliseconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 10_000.0).round() / 10.0
}
