//! The time of day by the clocks of a majority, so that a minority of wrong clocks cannot make a lease in the log look expired.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pontoon_cluster::{Cluster, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// A peer's wall clock: the time since the Unix epoch.
pub type WallClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "ai-clock";
/// From this feature level on all peers answer.
const LEVEL: u32 = 4;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the rest is waited for once a majority has answered: with them, a wrong clock is outvoted.
const STRAGGLERS: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const INTERVAL: Duration = Duration::from_secs(30);

/// Bounds on the time of day, which the monotonic clock carries forward.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    at: Instant,
    earliest: Duration,
    latest: Duration,
}

impl Reading {
    /// Of `readings` at most `wrong` are wrong, so one of any `wrong + 1` is right. `None` if there are too few.
    fn agree(readings: &[Self], wrong: usize) -> Option<Self> {
        let mut earliest: Vec<_> = readings.iter().map(Self::earliest).collect();
        let mut latest: Vec<_> = readings.iter().map(Self::latest).collect();
        earliest.sort_unstable_by(|one, other| other.cmp(one));
        latest.sort_unstable();
        Some(Self {
            at: Instant::now(),
            earliest: *earliest.get(wrong)?,
            latest: *latest.get(wrong)?,
        })
    }

    /// Of a clock that showed `time` at some moment since `asked`.
    pub(super) fn of(time: Duration, asked: Instant) -> Self {
        Self { at: Instant::now(), earliest: time, latest: time.saturating_add(asked.elapsed()) }
    }

    pub(super) fn earliest(&self) -> Duration {
        self.earliest.saturating_add(self.at.elapsed())
    }

    pub(super) fn latest(&self) -> Duration {
        self.latest.saturating_add(self.at.elapsed())
    }
}

/// Tells other peers what this one's clock shows.
pub(super) fn answer(cluster: &Cluster, clock: WallClock) {
    cluster.answer_others(TOPIC, Arc::new(move |_| serde_json::to_vec(&clock()).ok()));
}

/// Keeps `reading` current.
pub(super) async fn run(cluster: Cluster, own: WallClock, reading: watch::Sender<Option<Reading>>) {
    loop {
        if let Some(measured) = measure(&cluster, &own).await {
            reading.send_replace(Some(measured));
        }
        let is_known = reading.borrow().is_some();
        sleep(if is_known { INTERVAL } else { RETRY_PAUSE }).await;
    }
}

async fn measure(cluster: &Cluster, own: &WallClock) -> Option<Reading> {
    let (status, asked) = (cluster.status(), Instant::now());
    let own = Reading::of(own(), asked);
    let voters: Vec<_> = status.peers.iter().filter(|peer| peer.role == Role::Voter).collect();
    let wrong = voters.len().checked_sub(1)? / 2;
    let mut readings: Vec<_> =
        voters.iter().filter(|peer| peer.name == status.name).map(|_| own).collect();
    let mut answers: FuturesUnordered<_> = voters
        .iter()
        .filter(|peer| peer.name != status.name)
        .map(|peer| cluster.ask_peer(peer.name.clone(), TOPIC, Vec::new(), ANSWER_TIMEOUT))
        .collect();
    let mut deadline = asked + ANSWER_TIMEOUT;
    while let Ok(Some(told)) = timeout_at(deadline, answers.next()).await {
        let time = told.and_then(|told| serde_json::from_slice(&told).ok());
        readings.extend(time.map(|time| Reading::of(time, asked)));
        if readings.len() > wrong {
            deadline = deadline.min(Instant::now() + STRAGGLERS);
        }
    }
    // Beside an older release, which does not answer, each peer goes by its own clock as that release does.
    let is_mixed = cluster.level() < LEVEL
        && voters.iter().any(|peer| peer.name != status.name && (1..LEVEL).contains(&peer.level));
    Reading::agree(&readings, wrong).or(is_mixed.then_some(own))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_minority_of_wrong_clocks_cannot_move_the_bounds_past_the_truth(
            wrong in prop::collection::vec(0..2_000_000_u64, 0..3),
            right in 0..4_usize,
        ) {
            let (truth, start) = (Duration::from_secs(1_000_000), Instant::now());
            let times = wrong.iter().map(|seconds| Duration::from_secs(*seconds));
            let times = times.chain(std::iter::repeat_n(truth, right));
            let readings: Vec<_> = times.map(|time| Reading::of(time, start)).collect();
            let agreed = Reading::agree(&readings, wrong.len());
            prop_assert_eq!(agreed.is_some(), right > 0);
            if let Some(agreed) = agreed {
                prop_assert!(agreed.earliest() <= truth + start.elapsed() && agreed.latest() >= truth);
                prop_assert!(right <= wrong.len() || agreed.earliest() >= truth, "outvoted");
            }
        }
    }
}
