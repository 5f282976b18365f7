//! Decides when this peer calls the provider, and what it writes. It does no I/O, and gets the time as an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use pontoon_base::waits::capped;
use pontoon_cluster::Leadership;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::owners::Owners;
use super::plan;
use super::provider::{Failure, Published, Step};
use super::tracker::{Tracker, Verdicts};
use crate::peers::Peers;

/// A follower reads only to prove that it could take over, so it reads less often than the leader by this factor.
const FOLLOWER_FACTOR: u32 = 5;
/// An ordinary election takes less than this.
const STRANDED_AFTER: Duration = Duration::from_secs(5);
/// A leader may remove the address of a stranded peer shortly before it fails itself, so that peer reads more often.
const STRANDED_DIVISOR: u32 = 3;
/// The pauses between restorations. Without them, the two sides of a partition would undo each other's writes all the time.
const RESTORE_BACKOFF: Backoff = Backoff::new(Duration::from_mins(1), Duration::from_mins(5));
const RETRY_MIN: Duration = Duration::from_secs(1);
/// A longer `Retry-After` is more likely a mistake than a limit.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It adds and removes.
    Leader,
    /// It only reads.
    Follower,
    /// It can serve, but has no quorum or no leader. It adds its own addresses.
    Stranded,
}

pub(super) struct Keeper {
    pub(super) role: Role,
    pub(super) is_dry_run: bool,
    pub(super) owners: Owners,
    pub(super) tracker: Tracker,
    pub(super) names: BTreeMap<String, Name>,
    read_interval: Duration,
    verdicts: Verdicts,
    stranded_since: Option<Instant>,
    /// The addresses of silent peers that serve, by this peer's own probes.
    serving_elsewhere: BTreeSet<IpAddr>,
    /// The addresses of the other silent peers. It is empty unless this peer is stranded.
    pub(super) unconfirmed: BTreeSet<IpAddr>,
    /// The provider has asked for no calls until then. Rate limits apply to the account, not to a name.
    limited_until: Option<Instant>,
}

/// What this peer knows about one name.
pub(super) struct Name {
    /// The newest reading, by any peer.
    pub(super) published: Option<Published>,
    /// Why the last call has failed.
    failure: Option<String>,
    /// Why the last write has failed. Only a write disproves it, so it stands for as long as a change is outstanding.
    write_failure: Option<String>,
    /// What the leader has said that it wants.
    leader_wants: Option<BTreeSet<IpAddr>>,
    read_at: Option<Instant>,
    /// The steps that were due at the last call.
    attempted: Vec<Step>,
    /// The current call has got as far as writing.
    is_writing: bool,
    retry: Pause,
    restore: Pause,
}

struct Pause {
    backoff: Backoff,
    until: Option<Instant>,
}

/// What a peer tells the others about a name. Fields may be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Reading {
    pub(super) name: String,
    /// It is present only after a call, because a repeated copy could replace a newer reading.
    pub(super) published: Option<Published>,
    /// Only the leader sends it.
    pub(super) wanted: Option<BTreeSet<IpAddr>>,
    pub(super) owners: Owners,
}

impl Keeper {
    pub(super) fn new(
        names: Vec<String>,
        read_interval: Duration,
        is_dry_run: bool,
        owners: Owners,
    ) -> Self {
        Self {
            role: Role::Follower,
            is_dry_run,
            owners,
            tracker: Tracker::default(),
            names: names.into_iter().map(|name| (name, Name::new(read_interval))).collect(),
            read_interval,
            verdicts: Verdicts::default(),
            stranded_since: None,
            serving_elsewhere: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            limited_until: None,
        }
    }

    /// Takes in the state of the peers. Call it several times a second, and right before [`Self::decide`].
    pub(super) fn observe(&mut self, peers: &Peers, leadership: &Leadership, now: Instant) {
        let names = &self.names;
        let may_be_published = |address| {
            let mut readings = names.values().map(|name| name.published.as_ref());
            readings.any(|it| it.is_none_or(|it| it.addresses.contains(&address)))
        };
        self.owners.update(peers, may_be_published, now);
        let has_quorum = has_quorum(peers, now);
        if has_quorum {
            self.verdicts = self.tracker.observe(peers, &self.owners.addresses(), now);
        } else {
            self.tracker.suspend();
            self.verdicts = Verdicts::default();
        }
        let role = self.choose_role(peers, leadership, has_quorum, now);
        self.unconfirmed.clear();
        if role == Role::Stranded {
            let wanted = peers.own_working_addresses(now).collect();
            self.verdicts = Verdicts { wanted, unwanted: BTreeSet::new() };
            self.serving_elsewhere = peers.serving_beyond_partition(now).collect();
            let heard = peers.alive(now).flat_map(|(_, report)| &report.addresses).copied();
            self.unconfirmed =
                &(&self.owners.addresses() - &heard.collect()) - &self.serving_elsewhere;
        }
        if std::mem::replace(&mut self.role, role) != role && role != Role::Follower {
            for name in self.names.values_mut() {
                // This peer may have missed the last reading of its predecessor.
                name.read_at = None;
                name.restore.reset();
            }
        }
        for name in self.names.values_mut() {
            let is_settled = name.published.as_ref().is_some_and(|published| {
                has_quorum && plan::steps(&published.addresses, &self.verdicts).is_empty()
            });
            name.write_failure.take_if(|_| is_settled);
        }
    }

    fn choose_role(
        &mut self,
        peers: &Peers,
        leadership: &Leadership,
        has_quorum: bool,
        now: Instant,
    ) -> Role {
        let is_led = has_quorum && leadership.leader.is_some();
        let is_member = !peers.own.voters.is_empty();
        if is_led || !is_member || peers.own_working_addresses(now).next().is_none() {
            self.stranded_since = None;
            return if is_led && leadership.me { Role::Leader } else { Role::Follower };
        }
        let since = *self.stranded_since.get_or_insert(now);
        if now >= since + STRANDED_AFTER { Role::Stranded } else { Role::Follower }
    }

    /// Whether the provider is to be called for this name.
    pub(super) fn is_due(&self, name: &Name, now: Instant) -> bool {
        if self.is_rate_limited(now) {
            return false;
        }
        let steps = self.writes(name, now);
        if !steps.is_empty() && steps != name.attempted {
            return true;
        }
        let interval = match self.role {
            Role::Leader => self.read_interval,
            Role::Follower => self.read_interval * FOLLOWER_FACTOR,
            Role::Stranded => self.read_interval / STRANDED_DIVISOR,
        };
        let is_outdated = name.read_at.is_none_or(|at| now >= at + capped(interval));
        name.retry.is_over(now) && (is_outdated || name.failure.is_some() || !steps.is_empty())
    }

    pub(super) fn is_rate_limited(&self, now: Instant) -> bool {
        self.limited_until.is_some_and(|until| now < until)
    }

    /// Notes that a call begins.
    pub(super) fn begin(&mut self, name: &str, now: Instant) {
        let attempted = self.names.get(name).map_or_default(|it| self.writes(it, now));
        if let Some(name) = self.names.get_mut(name) {
            (name.attempted, name.is_writing) = (attempted, false);
        }
    }

    /// Chooses the writes for records that have just been read.
    pub(super) fn decide(&mut self, name: &str, published: &Published, now: Instant) -> Vec<Step> {
        let Some(state) = self.names.get_mut(name) else { return Vec::new() };
        state.published = Some(published.clone());
        self.begin(name, now);
        let Some(state) = self.names.get_mut(name) else { return Vec::new() };
        state.is_writing = !state.attempted.is_empty();
        state.attempted.clone()
    }

    /// Takes the result of a call, and returns whether it has changed the records.
    pub(super) fn finish(
        &mut self,
        name: &str,
        result: Result<Published, Failure>,
        now: Instant,
    ) -> bool {
        let Some(state) = self.names.get_mut(name) else { return false };
        let has_written = std::mem::take(&mut state.is_writing);
        let published = match result {
            Ok(published) => published,
            Err(Failure { message, retry_after }) => {
                state.retry.begin(now);
                if let Some(pause) = retry_after {
                    let until = state.retry.until.max(Some(now + pause.min(RETRY_AFTER_MAX)));
                    self.limited_until = self.limited_until.max(until);
                }
                if has_written {
                    state.write_failure = Some(message.clone());
                }
                state.failure = Some(message);
                return false;
            }
        };
        let is_settled =
            plan::apply(published.addresses.clone(), &state.attempted) == published.addresses;
        if is_settled {
            state.attempted.clear();
            state.retry.reset();
        } else {
            state.retry.begin(now);
        }
        (state.published, state.read_at, state.failure) = (Some(published), Some(now), None);
        if has_written {
            state.write_failure = None;
            if self.role == Role::Stranded {
                state.restore.begin(now);
            }
        }
        has_written
    }

    /// What the other peers are to know about a name, without the records.
    pub(super) fn reading(&self, name: &str) -> Option<Reading> {
        let state = self.names.get(name)?;
        Some(Reading {
            name: name.to_owned(),
            published: None,
            wanted: (self.role == Role::Leader).then(|| self.wanted(state)),
            owners: self.owners.among(&state.published.as_ref()?.addresses),
        })
    }

    pub(super) fn hear(&mut self, reading: Reading) {
        let Some(state) = self.names.get_mut(&reading.name) else { return };
        state.published = reading.published.or(state.published.take());
        state.leader_wants = reading.wanted.or(state.leader_wants.take());
        self.owners.merge(reading.owners);
    }

    /// The peers' addresses that a name is to have.
    pub(super) fn wanted(&self, name: &Name) -> BTreeSet<IpAddr> {
        // The leader may remember withdrawals that this process has not seen.
        if let (Role::Follower, Some(wanted)) = (self.role, &name.leader_wants) {
            return wanted.clone();
        }
        let published = name.published.clone().unwrap_or_default().addresses;
        let steps = self.outstanding(&published);
        &plan::apply(published, &steps) & &(&self.owners.addresses() - &self.unconfirmed)
    }

    /// The steps that would correct a name.
    pub(super) fn outstanding(&self, published: &BTreeSet<IpAddr>) -> Vec<Step> {
        // The other side of the partition serves, and its leader would remove the address again.
        if self.role == Role::Stranded && !published.is_disjoint(&self.serving_elsewhere) {
            return Vec::new();
        }
        plan::steps(published, &self.verdicts)
    }

    /// The steps that this peer is to carry out now.
    fn writes(&self, name: &Name, now: Instant) -> Vec<Step> {
        let may_write = match self.role {
            Role::Leader => true,
            Role::Follower => false,
            Role::Stranded => name.restore.is_over(now),
        };
        let published = name.published.as_ref().filter(|_| may_write && !self.is_dry_run);
        published.map_or_default(|it| self.outstanding(&it.addresses))
    }
}

impl Name {
    fn new(read_interval: Duration) -> Self {
        Self {
            published: None,
            failure: None,
            write_failure: None,
            leader_wants: None,
            read_at: None,
            attempted: Vec::new(),
            is_writing: false,
            retry: Pause { backoff: Backoff::new(RETRY_MIN, read_interval), until: None },
            restore: Pause { backoff: RESTORE_BACKOFF, until: None },
        }
    }

    /// Why this peer cannot keep the name.
    pub(super) fn error(&self) -> Option<&str> {
        self.failure.as_deref().or(self.write_failure.as_deref())
    }

    pub(super) fn has_failed_to_write(&self) -> bool {
        self.write_failure.is_some()
    }
}

impl Pause {
    fn begin(&mut self, now: Instant) {
        self.until = Some(now + capped(self.backoff.next_delay()));
    }

    fn reset(&mut self) {
        self.backoff.reset();
        self.until = None;
    }

    fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now >= until)
    }
}

/// Heartbeats show the loss of a quorum sooner than Raft, and they are also the source of the verdicts.
fn has_quorum(peers: &Peers, now: Instant) -> bool {
    let voters = &peers.own.voters;
    let alive = peers.alive(now).filter(|(name, _)| voters.contains(*name)).count();
    peers.reaches_majority && 2 * alive > voters.len()
}
