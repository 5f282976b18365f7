//! Decides from counts whether a site has begun to fail. It knows no clock and no peers.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Fewer requests do not show that a site works, and fewer failures among successes do not show that it fails.
const REQUESTS_MIN: u64 = 5;
/// So many failures suffice if nothing succeeds.
const FAILURES_MIN: u64 = 3;
/// The share of formerly successful requests that must fail to end a watch early, and at its end.
const EARLY_LOSS: f64 = 0.25;
const FINAL_LOSS: f64 = 0.05;
/// Clients cause 4xx all the time, so these must be the majority.
const CLIENT_ERROR_LOSS: f64 = 0.5;
/// A site that has recovered just before the change still has that outage in its baseline.
const EXPECTED_ERRORS_MAX: f64 = 0.7;
/// Standard deviations that chance may explain.
const DEVIATIONS: f64 = 2.0;

/// Requests by their outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "OutcomeCounts")]
pub struct Counts {
    /// Responses below 400.
    pub successes: u64,
    /// Responses of 500 and above, requests that have lost their router, and failed probes and connections.
    pub errors: u64,
    /// Other responses of 400 and above.
    pub client_errors: u64,
    /// Rejections by a guard or by maintenance, which are no failures.
    pub rejections: u64,
}

/// A site before the change. Its client errors include rejections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Baseline {
    pub(super) counts: Counts,
    pub(super) successes_per_second: f64,
}

/// What the counts say about one site or probe.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Assessment {
    Failing,
    FailedBefore,
    TooLittleTraffic,
    Working,
}

/// What a site has received in a part of the watch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) counts: Counts,
    pub(super) duration: Duration,
    /// It covers the whole watch, which has ended.
    pub(super) is_final: bool,
}

impl Counts {
    pub fn total(self) -> u64 {
        [self.errors, self.client_errors, self.rejections]
            .into_iter()
            .fold(self.successes, u64::saturating_add)
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            successes: operation(self.successes, other.successes),
            errors: operation(self.errors, other.errors),
            client_errors: operation(self.client_errors, other.client_errors),
            rejections: operation(self.rejections, other.rejections),
        }
    }
}

impl Baseline {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            counts: self.counts.plus(other.counts),
            successes_per_second: self.successes_per_second + other.successes_per_second,
        }
    }
}

/// Judges the real traffic of a site.
pub(super) fn assess_site(baseline: Baseline, period: Period) -> Assessment {
    let (before, after) = (baseline.counts, period.counts);
    if before.successes == 0 && before.errors > 0 && after.errors > after.successes {
        Assessment::FailedBefore
    } else if has_more_errors(before, period) || has_more_client_errors(baseline, period) {
        Assessment::Failing
    } else if after.successes + after.rejections < REQUESTS_MIN {
        Assessment::TooLittleTraffic
    } else {
        Assessment::Working
    }
}

/// Judges what is expected to succeed every time. A minority of failures may be one peer's own trouble.
pub(super) fn assess_probe(counts: Counts) -> Assessment {
    let passes = counts.successes + counts.rejections;
    if counts.errors >= FAILURES_MIN && counts.errors >= passes {
        Assessment::Failing
    } else if passes > counts.errors {
        Assessment::Working
    } else if counts.client_errors > 0 {
        Assessment::FailedBefore
    } else {
        Assessment::TooLittleTraffic
    }
}

fn has_more_errors(before: Counts, Period { counts, is_final, .. }: Period) -> bool {
    let expected = plausible_share(before.errors, before.successes).min(EXPECTED_ERRORS_MAX);
    let loss = if is_final { FINAL_LOSS } else { EARLY_LOSS };
    exceeds(counts.errors, counts.successes, expected, loss)
}

/// A scanner adds 404s to the successes of a site, whereas a wrong path turns the successes into 404s.
fn has_more_client_errors(baseline: Baseline, Period { counts, duration, .. }: Period) -> bool {
    let before = baseline.counts;
    let usual = baseline.successes_per_second * duration.as_secs_f64();
    let passes = counts.successes + counts.rejections;
    let expected = plausible_share(before.client_errors, before.successes);
    before.successes >= REQUESTS_MIN
        && usual >= FAILURES_MIN as f64
        && (passes as f64) < usual / 2.0
        && exceeds(counts.client_errors, passes, expected, CLIENT_ERROR_LOSS)
}

/// The highest share of failures that a sample plausibly stands for: one half for an empty one.
fn plausible_share(failures: u64, successes: u64) -> f64 {
    let size = failures as f64 + successes as f64;
    let share = failures as f64 / size.max(1.0);
    let deviation = (share * (1.0 - share) / size.max(1.0)).sqrt();
    share + DEVIATIONS * deviation + 1.0 / (size + 2.0)
}

/// Whether more requests have failed than the `expected` share, a `loss` of the others, and chance explain.
fn exceeds(failures: u64, successes: u64, expected: f64, loss: f64) -> bool {
    let failures_min = if successes == 0 { FAILURES_MIN } else { REQUESTS_MIN };
    if failures < failures_min || expected >= 1.0 {
        return false;
    }
    let size = failures as f64 + successes as f64;
    let chance = DEVIATIONS * (size * expected * (1.0 - expected)).sqrt();
    failures as f64 >= size * (expected + (1.0 - expected) * loss) + chance
}

#[cfg(test)]
mod tests {
    use super::Assessment::{FailedBefore, Failing, TooLittleTraffic, Working};
    use super::*;

    fn counts([successes, errors, client_errors, rejections]: [u64; 4]) -> Counts {
        Counts { successes, errors, client_errors, rejections }
    }

    /// Both periods last a minute. Returns the assessments during the watch and at its end.
    fn assess(before: [u64; 4], after: [u64; 4]) -> [Assessment; 2] {
        let baseline =
            Baseline { counts: counts(before), successes_per_second: before[0] as f64 / 60.0 };
        let (counts, duration) = (counts(after), Duration::from_mins(1));
        [false, true].map(|is_final| assess_site(baseline, Period { counts, duration, is_final }))
    }

    #[test]
    fn a_site_is_judged_against_the_time_before() {
        for (case, before, after, expected) in [
            ("a wrong port", [100, 0, 0, 0], [0, 20, 0, 0], Failing),
            ("a wrong port, sparse traffic", [4, 0, 0, 0], [0, 3, 0, 0], Failing),
            ("a wrong port, a new site", [0, 0, 0, 0], [0, 8, 0, 0], Failing),
            ("a wrong port behind a rate limit", [20, 0, 900, 0], [0, 20, 0, 900], Failing),
            ("a wrong port after a recovery", [10, 90, 0, 0], [0, 20, 0, 0], Failing),
            ("one of two servers", [100, 0, 0, 0], [50, 50, 0, 0], Failing),
            ("a wrong path", [100, 0, 5, 0], [0, 0, 100, 0], Failing),
            ("as unreliable as before", [70, 30, 0, 0], [620, 380, 0, 0], Working),
            ("a few errors", [1000, 0, 0, 0], [10, 4, 0, 0], Working),
            ("a new guard", [100, 0, 9, 0], [0, 0, 9, 100], Working),
            ("a scanner", [100, 0, 0, 0], [90, 0, 5000, 0], Working),
            ("a repair", [0, 50, 0, 0], [50, 0, 0, 0], Working),
            ("an outage that goes on", [0, 2, 0, 0], [0, 500, 0, 0], FailedBefore),
            ("no traffic", [100, 0, 0, 0], [0, 0, 0, 0], TooLittleTraffic),
            ("two failures", [100, 0, 0, 0], [0, 2, 0, 0], TooLittleTraffic),
            ("a scanner at a new site", [0, 0, 0, 0], [0, 0, 500, 0], TooLittleTraffic),
        ] {
            assert_eq!(assess(before, after), [expected; 2], "{case}");
        }
    }

    #[test]
    fn a_small_loss_counts_only_if_it_lasts() {
        assert_eq!(assess([1000, 0, 0, 0], [900, 100, 0, 0]), [Working, Failing]);
        assert_eq!(assess([1000, 0, 0, 0], [980, 20, 0, 0]), [Working, Working]);
    }

    #[test]
    fn an_unchanged_share_of_failures_never_fails() {
        for percent in 0..=70 {
            for scale in [1, 10, 100_000] {
                let sample = [(100 - percent) * scale, percent * scale, percent * scale, 0];
                assert_eq!(assess(sample, sample), [Working; 2], "{sample:?}");
            }
        }
    }

    #[test]
    fn a_probe_fails_if_half_of_its_requests_do() {
        for (after, expected) in [
            ([0, 3, 0, 0], Failing),
            ([20, 10, 0, 0], Working),
            ([0, 0, 0, 1], Working),
            ([0, 0, 9, 0], FailedBefore),
            ([0, 2, 0, 0], TooLittleTraffic),
        ] {
            assert_eq!(assess_probe(counts(after)), expected, "{after:?}");
        }
    }
}
