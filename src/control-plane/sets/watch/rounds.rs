//! Adds up the counts that the leader gathers, and turns them into evidence. A new leader starts afresh and loses nothing,
//! because each peer reports its totals.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::judgement::{Assessment, Counts, Period, assess_probe, assess_site};
use super::record::{Evidence, Site, Subject, Watch};
use super::tally::{PeerCounts, SiteCounts};

/// Connections and health checks settle within this time, so no watch ends earlier unless it is shorter.
const SETTLING: Duration = Duration::from_secs(3);
/// The last rounds are also judged alone, so that a long watch notices a late failure as soon as a short one.
const RECENT_ROUNDS: usize = 10;

/// The totals of all peers at one moment.
#[derive(Clone, Default)]
struct Totals {
    elapsed: Duration,
    sites: Vec<SiteCounts>,
}

#[derive(Default)]
pub(super) struct Rounds {
    /// The last report of each peer, which outlives it.
    peers: BTreeMap<String, PeerCounts>,
    /// What was counted up to here is not judged.
    origin: Totals,
    /// Oldest first.
    recent: VecDeque<Totals>,
}

impl Rounds {
    pub(super) fn add(&mut self, watch: &Watch, reports: Vec<(String, PeerCounts)>) {
        for (peer, report) in reports {
            let elapsed_ms = report.elapsed_ms;
            // The counts of a restarted peer begin at zero, so differences to earlier totals mean nothing.
            if self.peers.insert(peer, report).is_some_and(|last| last.elapsed_ms > elapsed_ms) {
                self.recent.clear();
            }
        }
        let sites = vec![SiteCounts::default(); watch.sites.len()];
        let mut totals = Totals { elapsed: Duration::ZERO, sites };
        for (peer, report) in &self.peers {
            totals.elapsed = totals.elapsed.max(Duration::from_millis(report.elapsed_ms));
            for ((sum, site), own) in totals.sites.iter_mut().zip(&watch.sites).zip(&report.sites) {
                if !site.failing_peers.contains(peer) || own.counts.errors < own.counts.successes {
                    sum.add(own.counts, || own.example.clone());
                }
            }
        }
        self.recent.push_back(totals);
        if self.recent.len() > RECENT_ROUNDS {
            self.recent.pop_front();
        }
    }

    /// Disregards what has been counted so far.
    pub(super) fn restart(&mut self) {
        self.origin = self.recent.back().cloned().unwrap_or_default();
        self.recent = [self.origin.clone()].into();
    }

    /// The evidence for each site, once one fails or the time is over.
    pub(super) fn verdict(&self, watch: &Watch) -> Option<Vec<Evidence>> {
        let (oldest, now) = (self.recent.front()?, self.recent.back()?);
        let is_over = now.elapsed >= Duration::from_millis(watch.duration_ms);
        let mut evidence = Vec::new();
        for (index, (site, total)) in watch.sites.iter().zip(&now.sites).enumerate() {
            let since = |start: &Totals, is_final| Period {
                counts: total
                    .counts
                    .minus(start.sites.get(index).map_or_else(Counts::default, |it| it.counts)),
                duration: now.elapsed.saturating_sub(start.elapsed),
                is_final,
            };
            let (whole, recent) = (since(&self.origin, is_over), since(oldest, false));
            let fails_lately =
                recent.duration >= SETTLING && assess(site, recent) == Assessment::Failing;
            let former_failure = match &site.subject {
                Subject::Probe(probe) => probe.former_failure.clone(),
                Subject::Router { .. } | Subject::Stream { .. } => None,
            };
            evidence.push(Evidence {
                subject: site.subject.to_string(),
                assessment: if fails_lately { Assessment::Failing } else { assess(site, whole) },
                before: site.baseline.counts,
                after: whole.counts,
                example: total.example.clone().or(former_failure),
            });
        }
        evidence.sort_by_key(|it| it.assessment);
        let has_settled = now.elapsed.saturating_sub(self.origin.elapsed) >= SETTLING;
        let fails = evidence.first().is_some_and(|it| it.assessment == Assessment::Failing);
        (is_over || (fails && has_settled)).then_some(evidence)
    }
}

fn assess(site: &Site, period: Period) -> Assessment {
    let assessment = match &site.subject {
        Subject::Router { .. } => assess_site(site.baseline, period),
        Subject::Probe(probe) if probe.former_failure.is_some() => Assessment::FailedBefore,
        Subject::Probe(_) | Subject::Stream { .. } => assess_probe(period.counts),
    };
    if assessment == Assessment::TooLittleTraffic && !site.failing_peers.is_empty() {
        return Assessment::FailedBefore;
    }
    assessment
}

#[cfg(test)]
mod tests {
    use super::super::judgement::Baseline;
    use super::*;

    fn watch(failing_peers: &[&str]) -> Watch {
        let counts = Counts { successes: 100, ..Counts::default() };
        let site = Site {
            subject: Subject::Router { name: "shop@cluster".into(), router: Default::default() },
            baseline: Baseline { counts, successes_per_second: 10.0 },
            failing_peers: failing_peers.iter().map(ToString::to_string).collect(),
        };
        Watch { duration_ms: 600_000, sites: vec![site], ..Watch::default() }
    }

    /// Adds the totals of one peer at a second of the watch.
    fn round(
        rounds: &mut Rounds,
        watch: &Watch,
        peer: &str,
        [second, successes, errors]: [u64; 3],
    ) -> Option<Assessment> {
        let counts = Counts { successes, errors, ..Counts::default() };
        let sites = vec![SiteCounts { counts, example: None }];
        rounds.add(watch, vec![(peer.to_owned(), PeerCounts { elapsed_ms: second * 1000, sites })]);
        rounds.verdict(watch).map(|evidence| evidence[0].assessment)
    }

    #[test]
    fn the_failures_of_all_peers_count_also_if_one_has_died() {
        let (watch, rounds) = (&watch(&[]), &mut Rounds::default());
        assert_eq!(round(rounds, watch, "a", [4, 0, 2]), None);
        assert_eq!(round(rounds, watch, "b", [5, 0, 2]), Some(Assessment::Failing));
    }

    #[test]
    fn a_brief_failure_at_the_start_passes() {
        let (watch, rounds) = (&watch(&[]), &mut Rounds::default());
        assert_eq!(round(rounds, watch, "a", [1, 4, 6]), None);
        assert_eq!(round(rounds, watch, "a", [3, 24, 6]), None);
        assert_eq!(round(rounds, watch, "a", [600, 6000, 6]), Some(Assessment::Working));
    }

    #[test]
    fn a_late_failure_ends_the_watch_within_seconds() {
        let (watch, rounds) = (&watch(&[]), &mut Rounds::default());
        let ended = (1..600_u64).find(|second| {
            let totals = [*second, (*second).min(500) * 10, second.saturating_sub(500) * 10];
            round(rounds, watch, "a", totals).is_some()
        });
        assert_eq!(ended, Some(503));
    }

    #[test]
    fn a_peer_that_was_failing_before_does_not_count() {
        let (watch, rounds) = (&watch(&["a"]), &mut Rounds::default());
        assert_eq!(round(rounds, watch, "a", [600, 0, 900]), Some(Assessment::FailedBefore));
        assert_eq!(round(rounds, watch, "b", [600, 0, 9]), Some(Assessment::Failing));
    }

    #[test]
    fn failures_before_a_restart_of_the_count_are_disregarded() {
        let (watch, rounds) = (&watch(&[]), &mut Rounds::default());
        assert_eq!(round(rounds, watch, "a", [2, 0, 20]), None);
        rounds.restart();
        assert_eq!(round(rounds, watch, "a", [600, 20, 20]), Some(Assessment::Working));
    }
}
