//! Compares this peer with the others, several times a second, and acts on the result: it adapts the timeouts, finds out
//! whether this peer is behind or has a wrong clock, and has it give up leadership when it should not lead.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::condition::{Health, Hold};
use super::reports::Reports;
use super::transfer::Transfer;
use crate::common::peer_clocks::{ClockVerdict, PeerClocks};
use crate::common::timing::Timing;
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::storage::log::LogStore;
use crate::storage::replicated::AppliedState;

/// No event signals a jump of the wall clock. With the default heartbeat interval, both timers share their wake-ups.
const INTERVAL: Duration = Duration::from_millis(100);
/// Wait after a handover that has failed. Each attempt pauses writes.
const HANDOVER_BACKOFF: Duration = Duration::from_secs(5);
/// How long a peer may lack what another one has applied, plus two election timeouts.
const LAG_ALLOWED: Duration = Duration::from_secs(3);
/// For this many election timeouts after a quorum was last seen, one is assumed to exist: an election takes less.
const QUORUM_GRACE_ELECTIONS: u32 = 10;
/// A clock must be off for this long to end the leader's duties. When all clocks are set at once, each peer learns of its
/// own first.
const SKEW_DELAY: Duration = Duration::from_millis(2500);
/// Calls to this peer must fail for this long, plus one election timeout, to end its leadership. After a partition, each
/// voter needs some time to connect again.
const INBOUND_FAILURE_DELAY: Duration = Duration::from_secs(3);
/// A smaller change of a skew is the noise of measuring it.
const SKEW_NOISE_MS: u64 = 1000;

/// For how long this peer has lacked an entry that another one has applied.
#[derive(Debug, Default)]
struct Lag(Option<(u64, Instant)>);

impl Lag {
    /// Takes this peer's applied index and the highest that another reports. A peer that keeps catching up with what it
    /// lacked a moment ago has no lag to speak of, however many writes there are.
    fn update(&mut self, own: u64, highest: u64, now: Instant) -> Duration {
        self.0 = match self.0 {
            _ if own >= highest => None,
            Some((lacking, since)) if own < lacking => Some((lacking.min(highest), since)),
            _ => Some((highest, now)),
        };
        self.0.map_or(Duration::ZERO, |(_, since)| now - since)
    }
}

/// What one round remembers for the next.
struct MonitorState {
    lag: Lag,
    started: Instant,
    quorum_seen: Option<Instant>,
    skewed_since: Option<Instant>,
    blocked_since: Option<Instant>,
    warned: bool,
}

pub(crate) struct Monitor {
    timing: Arc<Timing>,
    log: LogStore,
    shared: Arc<AppliedState>,
    contacts: Arc<Contacts>,
    clocks: Arc<PeerClocks>,
    lead: Arc<LeaderState>,
    health: Arc<Health>,
    reports: Arc<Reports>,
    transfer: Arc<Transfer>,
}

impl Monitor {
    pub(crate) fn new(
        base: &PeerContext,
        health: Arc<Health>,
        reports: Arc<Reports>,
        transfer: Arc<Transfer>,
    ) -> Self {
        Self {
            timing: Arc::clone(&base.timing),
            log: base.log.clone(),
            shared: Arc::clone(&base.shared),
            contacts: Arc::clone(&base.contacts),
            clocks: Arc::clone(&base.clocks),
            lead: Arc::clone(&base.lead),
            health,
            reports,
            transfer,
        }
    }

    pub(crate) async fn run(self) {
        tokio::join!(self.measure(), self.resign_while_unfit());
    }

    async fn measure(&self) {
        let started = Instant::now();
        let mut state = MonitorState {
            lag: Lag::default(),
            started,
            quorum_seen: None,
            skewed_since: None,
            blocked_since: None,
            warned: false,
        };
        let mut disk = self.log.trouble();
        let mut log_damage = self.log.damage();
        loop {
            self.adapt_timeouts(&mut state);
            self.check_clock(&mut state);
            self.check_inbound(&mut state);
            self.check_progress(&mut state);
            let changed = async {
                tokio::select! {
                    changed = disk.changed() => changed,
                    changed = log_damage.changed() => changed,
                }
            };
            if let Ok(Ok(())) = timeout_at(self.timing.next_tick(INTERVAL), changed).await {
                self.health.notify_change();
            }
        }
    }

    fn adapt_timeouts(&self, state: &mut MonitorState) {
        self.timing.adapt(self.reports.slowest());
        let warning = self.timing.warning();
        if let Some(warning) = warning.as_ref().filter(|_| !state.warned) {
            tracing::warn!(%warning, "the election timeout is too short");
        }
        state.warned = warning.is_some();
    }

    fn check_clock(&self, state: &mut MonitorState) {
        let (before, now) = (self.health.findings().borrow().clock, self.clocks.verdict());
        let is_same = std::mem::discriminant(&before) == std::mem::discriminant(&now);
        if !is_same || before.skew_ms().abs_diff(now.skew_ms()) > SKEW_NOISE_MS {
            if now == ClockVerdict::Trusted {
                tracing::info!("this peer's clock agrees with the other voters' again");
            } else {
                tracing::error!(
                    ahead_seconds = now.skew_ms() / 1000,
                    "this peer's clock differs from the other voters', so it does not lead: check its time synchronization"
                );
            }
            self.health.change_findings(|findings| findings.clock = now);
        }
        let since = state.skewed_since.unwrap_or_else(Instant::now);
        state.skewed_since = (now != ClockVerdict::Trusted).then_some(since);
        self.lead.set_mistrusted(since.elapsed() >= SKEW_DELAY && state.skewed_since.is_some());
    }

    /// Check-quorum does not notice a closed peer port: the leader's own calls still succeed.
    fn check_inbound(&self, state: &mut MonitorState) {
        let since = state.blocked_since.unwrap_or_else(Instant::now);
        state.blocked_since = self.reports.is_inbound_blocked().then_some(since);
        let limit = INBOUND_FAILURE_DELAY + self.timing.election();
        let is_inbound_blocked = state.blocked_since.is_some_and(|since| since.elapsed() >= limit);
        if is_inbound_blocked && !self.health.findings().borrow().is_inbound_blocked {
            tracing::warn!("most voters cannot connect to this peer, so it does not lead");
        }
        self.health.change_findings(|findings| findings.is_inbound_blocked = is_inbound_blocked);
    }

    fn check_progress(&self, state: &mut MonitorState) {
        let (now, election) = (Instant::now(), self.timing.election());
        if self.reports.quorum_exists() {
            state.quorum_seen = Some(now);
        }
        let is_recent = |at: Instant| now - at <= QUORUM_GRACE_ELECTIONS * election;
        let quorum_exists =
            state.quorum_seen.is_some_and(is_recent) && !self.reports.most_disks_fail();

        let (ahead, highest) = self.reports.most_advanced().unwrap_or_default();
        let lag = state.lag.update(self.shared.progress().index(), highest, now);
        let was_behind = self.health.findings().borrow().behind.clone();
        let behind = (lag > LAG_ALLOWED + 2 * election)
            .then(|| was_behind.clone().unwrap_or_else(|| self.contacts.name(ahead)));
        match (&was_behind, &behind) {
            (None, Some(peer)) => tracing::warn!(peer, "this peer has fallen behind another"),
            (Some(_), None) => tracing::info!("this peer is no longer behind"),
            _ => {}
        }
        self.health.change_findings(|findings| {
            (findings.behind, findings.quorum_exists) = (behind, quorum_exists);
        });

        // An unfit peer may be the only one whose log lets it win. It then hands over as soon as another has caught up.
        let others_can_lead = is_recent(state.quorum_seen.unwrap_or(state.started));
        let held = self.log.has_trouble() || others_can_lead && self.health.unfit().is_some();
        self.health.hold_elections(Hold::Unfit, held);
    }

    async fn resign_while_unfit(&self) {
        let mut condition = self.health.condition();
        loop {
            let is_unfit = self.health.unfit().is_some();
            if is_unfit && self.lead.elected_term().is_some() {
                let started = Instant::now();
                self.transfer.resign().await;
                if self.lead.elected_term().is_some() && started.elapsed() > INTERVAL {
                    sleep(HANDOVER_BACKOFF).await;
                }
            }
            tokio::select! {
                _ = condition.changed() => {}
                () = sleep(2 * INTERVAL), if is_unfit => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let (start, mut lag) = (Instant::now(), Lag::default());
        // At each second: this peer's index, the highest of the others, and the lag.
        let rounds = [
            (5, 5, 0),
            (5, 9, 0),
            (9, 20, 0),
            (20, 40, 0),
            (30, 60, 1),
            (39, 80, 2),
            (80, 80, 0),
            (80, 99, 0),
            (80, 99, 1),
            (80, 0, 0),
        ];
        for (second, (own, highest, expected)) in (0..).zip(rounds) {
            let found = lag.update(own, highest, start + Duration::from_secs(second));
            assert_eq!(found.as_secs(), expected, "second {second}");
        }
    }
}
