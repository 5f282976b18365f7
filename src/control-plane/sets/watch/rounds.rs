//! Adds up the counts that the leader gathers, and turns them into evidence. A new leader starts afresh and loses nothing,
//! because each peer reports its totals.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::findings::{Judged, judge};
use super::judgement::{Finding, Period};
use super::record::Watch;
use super::tally::{PeerCounts, SiteCounts};

/// Connections and health checks settle within this time, so no watch ends earlier unless it is shorter.
const SETTLING: Duration = Duration::from_secs(3);
/// A loss ends no watch earlier than this, because it may yet turn out to call for a rollback.
const LOSS_SETTLING: Duration = Duration::from_secs(10);
/// The last rounds are also judged alone, so that a long watch notices a late failure as soon as a short one.
const RECENT_ROUNDS: usize = 10;

#[derive(Default)]
pub(super) struct Rounds {
    /// The last report of each peer, which outlives it.
    peers: BTreeMap<String, PeerCounts>,
    /// What was counted up to here is not judged.
    origin: PeerCounts,
    /// The totals of all peers, oldest first.
    recent: VecDeque<PeerCounts>,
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
        let mut totals = PeerCounts { sites, ..PeerCounts::default() };
        for (peer, report) in &self.peers {
            totals.elapsed_ms = totals.elapsed_ms.max(report.elapsed_ms);
            for ((sum, site), own) in totals.sites.iter_mut().zip(&watch.sites).zip(&report.sites) {
                let counts = own.sample.counts;
                if !site.failing_peers.contains(peer) || counts.errors < counts.successes {
                    sum.add(own.sample, || own.example.clone());
                }
            }
            for (host, own) in &report.hosts {
                totals
                    .hosts
                    .entry(host.clone())
                    .or_default()
                    .add(own.sample, || own.example.clone());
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

    /// The evidence, with the worst first, once something fails or the time is over.
    pub(super) fn verdict(&self, watch: &Watch) -> Option<Vec<Judged>> {
        let (oldest, now) = (self.recent.front()?, self.recent.back()?);
        let is_over = now.elapsed_ms >= watch.duration_ms;
        let since = |start, is_final| {
            let counts = difference(now, start);
            let duration = Duration::from_millis(counts.elapsed_ms);
            let all = judge(watch, &counts, Period { duration, is_final });
            (all.first().map_or(Finding::Quiet, |it| it.finding), duration, all)
        };
        let (worst, duration, whole) = since(&self.origin, is_over);
        if worst.calls_for_rollback() && duration >= SETTLING {
            return Some(whole);
        }
        let (worst_lately, recent_duration, recent) = since(oldest, false);
        if worst_lately.calls_for_rollback() && recent_duration >= SETTLING {
            return Some(recent);
        }
        (is_over || (worst.fails() && duration >= LOSS_SETTLING)).then_some(whole)
    }
}

fn difference(now: &PeerCounts, start: &PeerCounts) -> PeerCounts {
    let mut counts = now.clone();
    counts.elapsed_ms = now.elapsed_ms.saturating_sub(start.elapsed_ms);
    let hosts =
        counts.hosts.iter_mut().filter_map(|(name, own)| Some((own, start.hosts.get(name)?)));
    for (own, earlier) in counts.sites.iter_mut().zip(&start.sites).chain(hosts) {
        own.sample = own.sample.minus(earlier.sample);
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::super::counts::{Baseline, Counts, Sample};
    use super::super::record::{Assessment, Site, Subject};
    use super::*;

    fn watch(failing_peers: &[&str]) -> Watch {
        let counts = Counts { successes: 100, ..Counts::default() };
        let site = Site {
            subject: Subject::Router { name: "shop@cluster".into(), router: Default::default() },
            baseline: Baseline { counts, successes_per_second: 10.0, ..Baseline::default() },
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
        let sites =
            vec![SiteCounts { sample: Sample { counts, ..Sample::default() }, example: None }];
        let report = PeerCounts { elapsed_ms: second * 1000, sites, hosts: BTreeMap::new() };
        rounds.add(watch, vec![(peer.to_owned(), report)]);
        rounds.verdict(watch).map(|all| all[0].evidence.assessment)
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
