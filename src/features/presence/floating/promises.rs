//! A voter's side of the election: it promises each address to one process at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::PROMISE;
use crate::peers::Report;

/// Voters also promise addresses that they do not have, so that a new one can be rolled out peer by peer.
const PROMISES_MAX: usize = 1024;

pub(crate) struct Promises {
    /// Promises are not stored, so a new process waits until those of its predecessor have expired.
    pub(super) silent_until: Instant,
    given: BTreeMap<IpAddr, Promise>,
    /// A new process votes instead of this one.
    is_handed_over: bool,
}

struct Promise {
    run: u64,
    /// Of the newest report with the claim. Only a later report releases the promise.
    sequence: u64,
    until: Instant,
}

/// What a new process needs to vote at once.
#[derive(Serialize, Deserialize)]
pub(super) struct Saved {
    is_silent: bool,
    /// The run and the sequence number of each promise.
    given: BTreeMap<IpAddr, (u64, u64)>,
}

impl Promises {
    pub(super) fn new(now: Instant) -> Self {
        Self { silent_until: now + PROMISE, given: BTreeMap::new(), is_handed_over: false }
    }

    pub(super) fn hand_over(&mut self, now: Instant) -> Saved {
        self.is_handed_over = true;
        let valid = self.given.iter().filter(|(_, promise)| now < promise.until);
        let given = valid.map(|(address, it)| (*address, (it.run, it.sequence))).collect();
        Saved { is_silent: now < self.silent_until, given }
    }

    /// Each period begins again, which errs on the safe side.
    pub(super) fn take_over(saved: Saved, now: Instant) -> Self {
        let until = now + PROMISE;
        let given = saved
            .given
            .into_iter()
            .map(|(ip, (run, sequence))| (ip, Promise { run, sequence, until }));
        let silent_until = if saved.is_silent { until } else { now };
        Self { silent_until, given: given.collect(), is_handed_over: false }
    }

    /// Returns the claims of `report` that are promised to its sender from now on.
    pub(crate) fn grant(&mut self, report: &Report, now: Instant) -> BTreeSet<IpAddr> {
        let Report { run, sequence, .. } = *report;
        let claims = &report.floating.claims;
        self.given.retain(|address, promise| {
            let is_released =
                promise.run == run && promise.sequence < sequence && !claims.contains(address);
            now < promise.until && !is_released
        });
        let mut granted = BTreeSet::new();
        if now < self.silent_until || self.is_handed_over {
            return granted;
        }
        for address in claims {
            let sequence = match self.given.get(address) {
                Some(promise) if promise.run == run => promise.sequence.max(sequence),
                None if self.given.len() < PROMISES_MAX => sequence,
                _ => continue,
            };
            self.given.insert(*address, Promise { run, sequence, until: now + PROMISE });
            granted.insert(*address);
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_lasts_until_it_expires_or_a_later_report_releases_it() {
        let start = Instant::now();
        let mut promises = Promises::new(start);
        let mut ask = |run, sequence, claims: bool, periods: u32| {
            let mut report = Report { run, sequence, ..Report::default() };
            report.floating.claims.extend(claims.then_some(IpAddr::from([192, 0, 2, 1])));
            !promises.grant(&report, start + periods * PROMISE).is_empty()
        };
        assert!(!ask(1, 1, true, 0), "a new process is silent");
        assert!(ask(1, 5, true, 1) && ask(1, 3, true, 1));
        ask(1, 4, false, 1);
        assert!(!ask(2, 9, true, 1), "an older report releases nothing");
        ask(1, 6, false, 1);
        assert!(ask(2, 10, true, 1) && !ask(1, 7, true, 1));
        assert!(ask(1, 8, true, 2));
    }
}
