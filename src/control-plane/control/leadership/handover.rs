//! A leader that cannot use a provider's source, a CA, `CrowdSec` or its public network hands over to a voter that can.
//!
//! Followers probe only when the leader asks, and it asks only while something fails. The leader runs the same probe itself,
//! and a successor must do better in one and worse in no essential one. That is a strict order, so leadership cannot go round
//! in a circle while conditions stay the same. The cooldown bounds the rate when they change all the time.

mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pontoon_async_methods::async_methods;
use pontoon_base::backoff::Backoff;
use pontoon_base::task::Group;
use pontoon_base::waits::capped;
use pontoon_cluster::{Cluster, MemberChange, Role};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::probes::Probes;
use super::leader::Duty;

/// A failure counts when two consecutive checks have seen it.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Between two searches for a successor while the same things fail.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
/// The leader's probe may take this much longer than twice that of a follower.
const PROBE_MARGIN: Duration = Duration::from_secs(2);
/// For this long, a peer that has handed over is no candidate.
const COOLDOWN: Duration = Duration::from_secs(30);

/// The result of a probe. Greater is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Ability {
    /// It is not configured here, cannot be reached, or denies access.
    None,
    /// The source responds, but it is empty or lacks most of the active routes.
    Partial,
    Full,
}

/// External services of one kind that the leader uses for all peers. Their names are the same on every peer.
#[async_methods]
pub trait Dependencies: Send + Sync {
    /// One word, for the log and for other peers.
    fn kind(&self) -> &'static str;

    /// All that are configured here, and whether each one fails while this peer leads. Must not block.
    fn failing(&self) -> BTreeMap<String, bool>;

    /// Whether a successor must be no worse in these. If not, they only decide between peers that are otherwise equal.
    fn is_essential(&self) -> bool {
        true
    }

    /// Tries one without disturbing the leader's use of it. The caller sets the timeout.
    async fn probe(&self, name: &str) -> Ability;
}

pub(crate) struct Handover {
    cluster: Cluster,
    probes: Arc<Probes>,
}

impl Handover {
    /// From now on this peer probes for the leader.
    pub(crate) fn new(
        cluster: Cluster,
        dependencies: Vec<Arc<dyn Dependencies>>,
        tasks: Group,
    ) -> Self {
        Self { probes: Probes::serve(&cluster, dependencies, tasks), cluster }
    }

    async fn supervise(&self, term: u64) {
        let (mut previous, mut backoff, mut next_search) =
            (BTreeSet::new(), SEARCH_BACKOFF, Instant::now());
        loop {
            let suspects = self.suspects();
            let lasting: Vec<_> = suspects.intersection(&previous).cloned().collect();
            if !lasting.is_empty() && Instant::now() >= next_search {
                self.search(&lasting, term).await;
                next_search = Instant::now() + backoff.next_delay();
            }
            if lasting.len() < suspects.len() {
                (backoff, next_search) = (SEARCH_BACKOFF, Instant::now());
            }
            previous = suspects;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Each candidate, with each of its dependencies that fails or is not configured here.
    fn suspects(&self) -> BTreeSet<(String, String)> {
        let candidates = self.probes.candidates();
        let (own, peers) = (self.probes.failing(), self.cluster.status().peers);
        let mut suspects = BTreeSet::new();
        for (peer, names) in candidates {
            if peers.iter().any(|it| it.name == peer && it.role == Role::Voter) {
                let failing = names.iter().filter(|name| own.get(*name) != Some(&false));
                suspects.extend(failing.map(|name| (peer.clone(), name.clone())));
            }
        }
        suspects
    }

    /// Hands over to the first candidate that turns out to be strictly better.
    async fn search(&self, suspects: &[(String, String)], term: u64) {
        let round = rand::random();
        let mut comparisons = FuturesUnordered::new();
        for (peer, name) in suspects {
            comparisons.push(async move {
                let is_better = self.is_better(peer, name, round).await
                    && self.is_nowhere_worse(peer, name, round).await;
                is_better.then_some((peer, name))
            });
        }
        while let Some(result) = comparisons.next().await {
            let Some((peer, name)) = result else { continue };
            if self.probes.failing().get(name) == Some(&false)
                || self.cluster.leadership().borrow().term != term
            {
                continue;
            }
            warn!(
                to = peer,
                dependency = name,
                "handing over leadership to a peer that can use what this one cannot"
            );
            // Set first, because a successful transfer cancels this task.
            self.probes.withdraw(capped(COOLDOWN));
            match self.cluster.change(MemberChange::Transfer(Some(peer.clone())), false).await {
                Ok(()) => return,
                Err(error) => warn!(%error, to = peer, "cannot hand over leadership"),
            }
        }
    }

    /// This peer probes second, so that the end of a common outage is not taken for a difference.
    async fn is_better(&self, peer: &str, name: &str, round: u64) -> bool {
        let start = Instant::now();
        let theirs = probes::remote(&self.cluster, peer, name, round).await;
        if theirs == Ability::None {
            return false;
        }
        let own = timeout(2 * start.elapsed() + PROBE_MARGIN, self.probes.local(name)).await;
        theirs > own.unwrap_or(Ability::None)
    }

    async fn is_nowhere_worse(&self, peer: &str, compared: &str, round: u64) -> bool {
        let mut comparisons = Vec::new();
        for name in self.probes.essential().into_iter().filter(|name| name != compared) {
            comparisons.push(async move {
                let theirs = probes::remote(&self.cluster, peer, &name, round).await;
                theirs == Ability::Full || theirs >= self.probes.local(&name).await
            });
        }
        !futures_util::future::join_all(comparisons).await.contains(&false)
    }
}

#[async_methods]
impl Duty for Handover {
    fn name(&self) -> &'static str {
        "handover"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        stop.run_until_cancelled(self.supervise(term)).await;
    }
}
