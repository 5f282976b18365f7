//! Workloads: the client operations of a run, one file each.

pub(crate) mod budgets;
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod documents;
pub(crate) mod floating;
pub(crate) mod guards;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod protocols;
pub(crate) mod provider;
pub(crate) mod relays;
pub(crate) mod reloads;
pub(crate) mod revocations;
pub(crate) mod sessions;
pub(crate) mod sets;
pub(crate) mod slow_limits;
pub(crate) mod steering;
pub(crate) mod traffic;
pub(crate) mod watch;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedRwLockReadGuard, RwLock};
use tokio_util::sync::CancellationToken;

use crate::authority;
use crate::client::Client;
use crate::history::Clock;
use crate::journal::Journal;
use guards::Guard;
use revocations::{Pages, Revocation};

/// What users do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Workload {
    Documents,
    Changes,
    Sets,
    Watch,
    Traffic,
    Limits,
    SlowLimits,
    Sessions,
    Provider,
    Certificates,
    Members,
    Budgets,
    Plugin,
    Firewall,
    Purges,
    Logouts,
    Relays,
    Reloads,
    Floating,
    Protocols,
    Steering,
    Records,
}

/// Name and what it does.
pub(crate) const WORKLOADS: &[(Workload, &str, &str)] = &[
    (
        Workload::Documents,
        "documents",
        "registers written and read through every peer, with and without conditions",
    ),
    (Workload::Changes, "changes", "the history of changes, read from every peer"),
    (
        Workload::Sets,
        "sets",
        "elements added to the document, two parts atomically; the whole set is read",
    ),
    (Workload::Watch, "watch", "a watch of changes, over connections that break"),
    (
        Workload::Traffic,
        "traffic",
        "proxied requests through every peer, with bodies, while routers change",
    ),
    (Workload::Limits, "limits", "loads above and below a rate limit over all peers"),
    (Workload::SlowLimits, "slow-limits", "clients that spend a slow rate limit, and return later"),
    (
        Workload::Sessions,
        "sessions",
        "sticky sessions through any peer, while other servers are added and removed",
    ),
    (
        Workload::Provider,
        "provider",
        "a configuration that the leader polls, whose version only rises",
    ),
    (Workload::Certificates, "certificates", "certificates ordered and renewed at a local test CA"),
    (Workload::Members, "members", "one more peer that joins, votes, leaves, dies, loses its disk"),
    (
        Workload::Budgets,
        "budgets",
        "non-streamed and streamed AI completions, until a quota is spent",
    ),
    (
        Workload::Plugin,
        "plugin",
        "requests that a WebAssembly plugin marks, while its options change",
    ),
    (Workload::Firewall, "firewall", "harmless and forbidden requests, while the rules change"),
    (Workload::Purges, "purges", "pages that are cached at every peer, changed and purged"),
    (Workload::Logouts, "logouts", "OIDC logins that are used at every peer and ended"),
    (Workload::Relays, "relays", "requests through every peer to servers that another peer owns"),
    (Workload::Reloads, "reloads", "startup files that change and are reloaded under the load"),
    (Workload::Floating, "floating", "floating addresses; only if it is named, or with --all"),
    (
        Workload::Protocols,
        "protocols",
        "HTTP/2, HTTP/3, WebSocket and gRPC over TLS, with sessions that resume at other peers",
    ),
    (
        Workload::Steering,
        "steering",
        "DNS answers and /ready/fit, while peers are drained; only if it is named, or with --all",
    ),
    (
        Workload::Records,
        "records",
        "`steering` with address records at a DNS provider; only if it is named, or with --all",
    ),
];

impl Workload {
    pub(crate) fn name(self) -> &'static str {
        WORKLOADS.iter().find(|(one, ..)| *one == self).map_or("", |(_, name, _)| name)
    }

    /// The others change how the peers are set up: floating addresses need short round trips and a network namespace, and a
    /// DNS responder delays each shutdown.
    pub(crate) fn is_default(self) -> bool {
        !matches!(self, Self::Floating | Self::Steering | Self::Records)
    }

    /// The middleware that it tries, for the workloads of `guards`.
    pub(crate) fn guard(self) -> Option<Guard> {
        let guards = [(Self::Plugin, Guard::Plugin), (Self::Firewall, Guard::Firewall)];
        guards.into_iter().find(|(one, _)| *one == self).map(|(_, guard)| guard)
    }

    /// What it revokes, for the workloads of `revocations`.
    pub(crate) fn revocation(self) -> Option<Revocation> {
        let all = [(Self::Purges, Revocation::Purge), (Self::Logouts, Revocation::Logout)];
        all.into_iter().find(|(one, _)| *one == self).map(|(_, kind)| kind)
    }

    /// The tool or privilege that it needs and this machine lacks.
    pub(crate) fn missing_requirement(self) -> Option<&'static str> {
        if self == Self::Floating && !floating::is_possible() {
            return Some("root, unshare and ip (Debian's package iproute2)");
        }
        let lacks = self == Self::Certificates && !authority::is_installed();
        lacks.then_some("pebble (Debian's package pebble)")
    }
}

/// The state that all workloads share. Clones are cheap.
#[derive(Clone)]
pub(crate) struct RunContext {
    pub(crate) client: Client,
    pub(crate) clock: Clock,
    pub(crate) seed: u64,
    pub(crate) journal: Arc<Journal>,
    /// Of the server behind the cache.
    pub(crate) pages: Pages,
    /// The load ends.
    pub(crate) stop: CancellationToken,
    /// No more faults begin.
    pub(crate) enough: CancellationToken,
    /// Held while a voter is gone for longer than a step: the guest, or a peer that goes back to a copy. Each waits for a
    /// majority of the others, which two of four are not.
    pub(crate) absence: Arc<Mutex<()>>,
    /// Calm and liveness phases hold this exclusively, so that no guest and no new name disturbs what they measure.
    pub(crate) quiet: Arc<RwLock<()>>,
}

impl RunContext {
    /// The number of peers, without the guest.
    pub(crate) fn peers(&self) -> usize {
        self.client.peers.len()
    }

    /// Waits until no calm or liveness phase runs, and delays the next one while the guard lives. `None` once the load ends.
    pub(crate) async fn churn(&self) -> Option<OwnedRwLockReadGuard<()>> {
        let guard = self.stop.run_until_cancelled(self.quiet.clone().read_owned()).await;
        guard.filter(|_| !self.stop.is_cancelled())
    }
}
