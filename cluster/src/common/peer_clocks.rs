//! The wall clocks of the other voters, and whether this peer's clock agrees with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_state::known_fault::{self, KnownFault};
use tokio::time::Instant;

use super::host::Host;
use super::time_bounds::TimeBounds;

/// Clocks that differ by more than this disagree. It is far above the error of a measurement, and below what matters to
/// certificates and sessions.
const TOLERANCE_MS: i64 = 30_000;
/// A reading that took longer says too little about when it was made.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);
/// Older readings do not bound the time: a clock that was wrong then would count beside one that is wrong now.
const READING_AGE_MAX: Duration = Duration::from_secs(3);

/// How this peer's wall clock compares with those of the other voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClockVerdict {
    /// Nothing speaks against it.
    #[default]
    Trusted,
    /// A majority of the voters agrees on another time; this clock is so many milliseconds ahead of it, or behind if negative.
    Skewed(i64),
    /// No majority agrees, and this clock is so many milliseconds ahead of another. The earlier time is the safer one, because
    /// nothing expires too soon by it.
    Disputed(i64),
}

impl ClockVerdict {
    /// How far this peer's clock is ahead of the time that the cluster goes by.
    pub fn skew_ms(self) -> i64 {
        match self {
            Self::Trusted => 0,
            Self::Skewed(ms) | Self::Disputed(ms) => ms,
        }
    }
}

/// Judges a clock by how far it is ahead of each other voter's. `majority` clocks decide.
fn classify(mut ahead: Vec<i64>, own_counts: bool, majority: usize) -> ClockVerdict {
    ahead.extend(own_counts.then_some(0));
    ahead.sort_unstable();
    let agreeing = |with: i64| {
        ahead.iter().filter(|other| other.abs_diff(with) <= TOLERANCE_MS.unsigned_abs()).count()
    };
    // The latest time that a majority of all voters has reached. A voter without a reading does not count for it.
    let Some(&median) = ahead.get(majority - 1).or(ahead.last()) else {
        return ClockVerdict::Trusted;
    };
    if agreeing(0) >= majority || median.saturating_abs() <= TOLERANCE_MS {
        ClockVerdict::Trusted
    } else if agreeing(median) >= majority {
        ClockVerdict::Skewed(median)
    } else if median > 0 {
        ClockVerdict::Disputed(median)
    } else {
        ClockVerdict::Trusted
    }
}

/// How far a clock is ahead of the cluster's time, and of the time that is safe to stamp. Where no majority agrees, most clocks
/// may be wrong, each in its own way, so only the earliest is certain not to be ahead.
fn skews_ms(ahead: Vec<i64>, own_counts: bool, majority: usize) -> (i64, i64) {
    let agreeing = ahead.iter().filter(|ms| ms.saturating_abs() <= TOLERANCE_MS).count();
    let of_earliest = ahead.iter().copied().fold(0, i64::max);
    let verdict = classify(ahead, own_counts, majority);
    let of_stamp = match verdict {
        ClockVerdict::Skewed(ms) => ms,
        _ if agreeing + usize::from(own_counts) >= majority => 0,
        ClockVerdict::Trusted | ClockVerdict::Disputed(_) => of_earliest,
    };
    (verdict.skew_ms(), of_stamp)
}

/// Whether a majority of the voters agrees on some time.
fn is_agreed(mut ahead: Vec<i64>, own_counts: bool, majority: usize) -> bool {
    ahead.extend(own_counts.then_some(0));
    let agreeing = |with: i64| {
        ahead.iter().filter(move |other| other.abs_diff(with) <= TOLERANCE_MS.unsigned_abs())
    };
    ahead.iter().any(|with| agreeing(*with).count() >= majority)
}

/// In milliseconds since 1970.
pub(crate) struct Times {
    /// The time that the cluster goes by.
    pub(crate) wall_ms: u64,
    /// The time for a stamp, which can never be taken back.
    pub(crate) stamp_ms: u64,
    /// A majority of the voters agrees on `wall_ms`.
    pub(crate) is_agreed: bool,
}

#[derive(Clone, Copy)]
struct Reading {
    wall_ms: u64,
    at: Instant,
    bounds: TimeBounds,
}

#[derive(Default)]
struct State {
    /// What each member's clock showed at a moment. It is carried forward by the monotonic clock, so that a jump of this
    /// peer's own wall clock shows at once, and a peer that is down still bears witness.
    readings: BTreeMap<u64, Reading>,
    /// Members of older releases, which answer without their clock.
    unreported: BTreeSet<u64>,
    voters: Vec<u64>,
    /// The last bounds on which enough voters agreed.
    agreed: Option<TimeBounds>,
}

pub(crate) struct PeerClocks {
    own: u64,
    host: Arc<dyn Host>,
    known: Mutex<State>,
}

fn ahead_ms(own_ms: u64, reading: Reading) -> i64 {
    let Reading { wall_ms: theirs_ms, at, .. } = reading;
    let passed = i128::try_from(at.elapsed().as_millis()).unwrap_or(0);
    let ahead = i128::from(own_ms) - i128::from(theirs_ms) - passed;
    i64::try_from(ahead).unwrap_or(if ahead < 0 { i64::MIN } else { i64::MAX })
}

impl PeerClocks {
    pub(crate) fn new(own: u64, host: Arc<dyn Host>) -> Self {
        Self { own, host, known: Mutex::default() }
    }

    /// Records the clock in a response to a request that was sent at `asked`.
    pub(crate) fn note(&self, peer: u64, wall_ms: Option<u64>, asked: Instant) {
        let (round_trip, mut known) = (asked.elapsed(), self.known.lock());
        match wall_ms {
            Some(wall_ms) if round_trip <= ROUND_TRIP_MAX => {
                let bounds = TimeBounds::of(Duration::from_millis(wall_ms), asked);
                known
                    .readings
                    .insert(peer, Reading { wall_ms, at: asked + round_trip / 2, bounds });
                known.unreported.remove(&peer);
            }
            Some(_) => {}
            None => _ = known.unreported.insert(peer),
        }
    }

    /// Whether a majority of the voters has been asked for the time since this peer started.
    pub(crate) fn is_compared(&self) -> bool {
        let State { readings, unreported, voters, .. } = &*self.known.lock();
        let is_known =
            |id: &&u64| **id == self.own || readings.contains_key(id) || unreported.contains(id);
        2 * voters.iter().filter(is_known).count() > voters.len()
    }

    pub(crate) fn set_members(&self, voters: Vec<u64>, is_member: impl Fn(u64) -> bool) {
        let mut known = self.known.lock();
        known.voters = voters;
        known.readings.retain(|peer, _| is_member(*peer));
        known.unreported.retain(|peer| is_member(*peer));
    }

    /// How far a peer's clock is ahead of this one's.
    pub(crate) fn offset_ms(&self, peer: u64) -> Option<i64> {
        let reading = *self.known.lock().readings.get(&peer)?;
        Some(ahead_ms(self.host.wall_clock_ms(), reading).saturating_neg())
    }

    /// See [`crate::Cluster::time_bounds`].
    pub(crate) fn bounds(&self) -> Option<TimeBounds> {
        let asked = Instant::now();
        let own = TimeBounds::of(Duration::from_millis(self.host.wall_clock_ms()), asked);
        let State { readings, unreported, voters, agreed } = &mut *self.known.lock();
        let recent = |voter: &u64| match readings.get(voter) {
            _ if *voter == self.own => Some(own),
            reading => reading
                .map(|reading| reading.bounds)
                .filter(|bounds| bounds.age() <= READING_AGE_MAX),
        };
        let all: Vec<TimeBounds> = voters.iter().filter_map(recent).collect();
        // Beside an older release, which does not report its clock, each peer goes by its own as that release does.
        let is_mixed = voters.iter().any(|voter| unreported.contains(voter));
        let minority = voters.len().saturating_sub(1) / 2;
        *agreed = TimeBounds::agree(&all, minority).or(is_mixed.then_some(own)).or(*agreed);
        *agreed
    }

    /// Applies `decide` to how far `own_ms` is ahead of each other voter's clock, whether this peer votes, and the majority.
    fn compare<T: Default>(&self, own_ms: u64, decide: fn(Vec<i64>, bool, usize) -> T) -> T {
        if known_fault::has(KnownFault::TrustedClock) {
            return T::default();
        }
        let State { readings, voters, .. } = &*self.known.lock();
        let ahead = voters.iter().filter_map(|voter| Some(ahead_ms(own_ms, *readings.get(voter)?)));
        decide(ahead.collect(), voters.contains(&self.own), voters.len() / 2 + 1)
    }

    pub(crate) fn verdict(&self) -> ClockVerdict {
        self.compare(self.host.wall_clock_ms(), classify)
    }

    /// The times for a log entry, from one reading of the clock.
    pub(crate) fn times(&self) -> Times {
        let own_ms = self.host.wall_clock_ms();
        let (skew_ms, stamp_skew_ms) = self.compare(own_ms, skews_ms);
        let corrected = |skew_ms: i64| own_ms.saturating_add_signed(skew_ms.saturating_neg());
        let is_agreed = self.compare(own_ms, is_agreed);
        Times { wall_ms: corrected(skew_ms), stamp_ms: corrected(stamp_skew_ms), is_agreed }
    }
}

#[cfg(test)]
mod tests {
    use super::ClockVerdict::{Disputed, Skewed, Trusted};
    use super::*;

    const DAY: i64 = 86_400_000;

    #[test]
    fn without_a_majority_that_agrees_the_earliest_clock_stamps() {
        for (ahead, skew) in [
            (vec![], 0),
            (vec![DAY, 5], 0),
            (vec![-DAY, -DAY], -DAY),
            (vec![DAY], DAY),
            (vec![-DAY], 0),
            // This clock is ahead, and another one even more so.
            (vec![DAY, -DAY], DAY),
            (vec![DAY, 2 * DAY], 2 * DAY),
        ] {
            assert_eq!(skews_ms(ahead.clone(), true, 2).1, skew, "{ahead:?}");
        }
    }

    #[test]
    fn the_majority_decides_and_without_one_the_earlier_clock() {
        for (ahead, majority, verdict) in [
            (vec![], 1, Trusted),
            (vec![], 2, Trusted),
            (vec![29_000, -29_000], 2, Trusted),
            (vec![DAY, 5], 2, Trusted),
            (vec![DAY, DAY + 5], 2, Skewed(DAY)),
            (vec![-DAY, -DAY], 2, Skewed(-DAY)),
            (vec![DAY], 2, Disputed(DAY)),
            (vec![-DAY], 2, Trusted),
            (vec![DAY, 2 * DAY], 2, Disputed(DAY)),
            (vec![0, DAY, DAY, DAY], 3, Skewed(DAY)),
            (vec![0, DAY], 3, Disputed(DAY)),
            (vec![0, 0, DAY, -DAY], 3, Trusted),
        ] {
            assert_eq!(classify(ahead.clone(), true, majority), verdict, "{ahead:?}");
        }
        assert_eq!(classify(vec![DAY], false, 1), Skewed(DAY), "a learner follows the only voter");
    }
}
