//! Decides from counts whether something still has its successes. It knows no clock, no peers and no configuration.

use std::time::Duration;

use super::counts::{Baseline, Sample};

/// Fewer requests do not show that a site works, and fewer failures among successes do not show that it fails.
const REQUESTS_MIN: u64 = 5;
/// So many failures suffice if nothing succeeds.
pub(super) const FAILURES_MIN: u64 = 3;
/// The share of formerly successful requests that must fail to end a watch early, and at its end.
const EARLY_LOSS: f64 = 0.25;
const FINAL_LOSS: f64 = 0.05;
/// Traffic may grow enough to hide the lost successes, so this share of new 4xx counts at any rate of successes.
const CLEAR_LOSS: f64 = 0.15;
/// So many 4xx for each success, of which none is missing, are a scan.
const SCAN_RATIO: u64 = 3;
/// With no more than this share left, nearly all is lost.
const REMAINDER: f64 = 0.1;
/// Where so many successes are expected, chance does not explain that they are missing.
const USUAL_MIN: f64 = 10.0;
/// A site that has recovered just before the change still has that outage in its baseline.
const EXPECTED_ERRORS_MAX: f64 = 0.7;
/// What chance may explain: in standard deviations, and as a probability.
const DEVIATIONS: f64 = 2.0;
const CHANCE_MIN: f64 = 0.05;

/// What the counts say, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    /// New server errors or hangs.
    Errors,
    /// Nearly all successes have become other failures.
    Outage,
    /// Any other clear loss.
    Loss,
    FailedBefore,
    Quiet,
    Working,
}

/// A part of the watch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) duration: Duration,
    /// It covers the whole watch, which has ended.
    pub(super) is_final: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    pub(super) before: Baseline,
    pub(super) after: Sample,
    pub(super) period: Period,
}

impl Finding {
    pub(super) fn fails(self) -> bool {
        self <= Self::Loss
    }

    pub(super) fn calls_for_rollback(self) -> bool {
        self <= Self::Outage
    }
}

impl Comparison {
    pub(super) fn judge_traffic(&self) -> Finding {
        let (before, after) = (self.before.counts, self.after.counts);
        let expected = plausible_share(before.errors, before.successes).min(EXPECTED_ERRORS_MAX);
        if before.successes == 0 && before.errors > 0 && after.errors > after.successes {
            Finding::FailedBefore
        } else if exceeds(after.errors, after.successes, expected, self.loss()) || self.hangs() {
            Finding::Errors
        } else if self.has_lost_its_pages() && self.has_more_client_errors(0.5) {
            Finding::Outage
        } else if self.has_loss() {
            Finding::Loss
        } else {
            self.judge_few()
        }
    }

    /// Judges one host, which has received `own`, of a group for which `finding` holds. A router is a group of its own.
    pub(super) fn judge_member(&self, finding: Finding, own: Sample) -> Finding {
        let is_involved = own.failures() > 0 || (own.redirects > 0 && own.passes() == 0);
        let is_down = own.failures() >= REQUESTS_MIN && !is_alive(own);
        if finding == Finding::Loss && is_down && self.lacks(EARLY_LOSS) && own.redirects == 0 {
            return Finding::Outage;
        }
        if own == self.after || (finding <= Finding::FailedBefore && is_involved) {
            return finding;
        }
        let before = Baseline { successes_per_second: 0.0, ..self.before };
        match (Self { before, after: own, ..*self }).judge_few() {
            Finding::Loss if self.explains(own) => Finding::FailedBefore,
            finding => finding,
        }
    }

    /// Judges what is expected to get the same every time. A minority of failures may be one peer's own trouble.
    pub(super) fn judge_probe(&self) -> Finding {
        let (before, Sample { counts, redirects, .. }) = (self.before, self.after);
        let worse = counts.errors
            + if before.counts.successes > 0 { counts.rejections } else { 0 }
            + if before.pages() > 0 { redirects } else { 0 };
        let is_most = |failures: u64| failures * 2 >= counts.total();
        let is_frequent =
            worse >= FAILURES_MIN && worse as f64 >= counts.total() as f64 * REMAINDER;
        if counts.errors >= FAILURES_MIN && is_most(counts.errors) {
            Finding::Outage
        } else if (is_frequent && is_most(worse))
            || (self.period.is_final && (is_frequent || worse * 2 > counts.total()))
        {
            Finding::Loss
        } else if counts.successes + counts.rejections > 0 {
            Finding::Working
        } else if counts.client_errors > 0 {
            Finding::FailedBefore
        } else {
            Finding::Quiet
        }
    }

    /// Whether it failed as often before, so that the failures of its `part` have only moved there.
    pub(super) fn explains(&self, part: Sample) -> bool {
        let (before, after) = (self.before.counts, self.after.counts);
        let is_usual = |part: u64, now: u64, then: u64| {
            let expected = plausible_share(then, before.successes);
            // Routers and hosts are not read at the same instant.
            part == 0
                || (then > 0 && now * 2 > part && !exceeds(now, after.successes, expected, 0.0))
        };
        part.loops == 0
            && is_usual(part.counts.errors, after.errors, before.errors)
            && is_usual(part.counts.client_errors, after.client_errors, before.client_errors)
    }

    /// Whether a busy site has got next to no requests during the whole watch.
    pub(super) fn is_deserted(&self) -> bool {
        self.period.is_final && self.usual() >= USUAL_MIN && self.lacks(1.0 - REMAINDER)
    }

    /// Where statistics have found nothing, failures still count if little else has arrived.
    fn judge_few(&self) -> Finding {
        let (before, after) = (self.before.counts, self.after);
        let (failures, others) = (after.failures(), after.passes() + after.redirects);
        if failures == 0 {
            return if others < REQUESTS_MIN { Finding::Quiet } else { Finding::Working };
        }
        let served = if self.before.redirects > 0 { others } else { after.passes() };
        let prevail = after.counts.errors >= served || (failures >= served && self.lacks(0.5));
        if served >= REQUESTS_MIN || !prevail {
            return Finding::Working;
        }
        let chance = |now: u64, then: u64| {
            (then as f64 / (then + before.successes).max(1) as f64).powf(now as f64)
        };
        let chance = chance(after.counts.errors, before.errors)
            * chance(after.counts.client_errors, before.client_errors);
        if after.loops == 0 && chance >= CHANCE_MIN {
            Finding::FailedBefore
        } else if self.period.is_final {
            Finding::Loss
        } else {
            Finding::Quiet
        }
    }

    /// Long polls and uploads wait too, but cost no successes.
    fn hangs(&self) -> bool {
        let (before, hangs) = (self.before.counts, self.after.hangs);
        let share = hangs as f64 / (hangs + self.after.passes()).max(1) as f64;
        let expected = plausible_share(before.client_errors, before.successes);
        let are_many = hangs >= FAILURES_MIN && self.usual() >= FAILURES_MIN as f64;
        // A single client that waits sends no further request.
        (self.is_deserted() || (are_many && self.lacks(EARLY_LOSS)))
            && share > expected.clamp(REMAINDER, EXPECTED_ERRORS_MAX)
    }

    fn has_loss(&self) -> bool {
        let (before, after) = (self.before.counts, self.after);
        let usual = self.usual() * before.client_errors as f64 / before.successes.max(1) as f64;
        let added = (after.counts.client_errors as f64 - usual).max(0.0);
        // A scanner adds 404s to the successes of a site, whereas a mistake turns successes into 404s.
        let cost_successes = self.is_known()
            && self.missing(after.passes() + after.redirects.min(self.usual_redirects()))
                >= added.min(self.usual()) * EARLY_LOSS;
        let refused = after.counts.client_errors.saturating_sub(after.hangs);
        let expected = plausible_share(before.client_errors, self.before.pages());
        let is_clear = self.period.is_final
            && refused < after.passes() * SCAN_RATIO
            && exceeds(refused, after.passes(), expected, CLEAR_LOSS);
        is_clear
            || (cost_successes && self.has_more_client_errors(self.loss()))
            || (self.has_lost_its_pages() && after.redirects >= REQUESTS_MIN)
            || exceeds(after.loops, after.passes(), 0.0, self.loss())
    }

    fn has_lost_its_pages(&self) -> bool {
        let pages = self.before.pages();
        let usual = self.usual() * pages as f64 / self.before.counts.successes.max(1) as f64;
        pages >= REQUESTS_MIN
            && usual >= FAILURES_MIN as f64
            && self.after.passes() as f64 <= usual * REMAINDER
    }

    fn has_more_client_errors(&self, loss: f64) -> bool {
        let (before, after) = (self.before.counts, self.after);
        let expected = plausible_share(before.client_errors, self.before.pages());
        exceeds(after.counts.client_errors + after.loops, after.passes(), expected, loss)
    }

    /// Whether more than `share` of the usual successes are missing.
    fn lacks(&self, share: f64) -> bool {
        self.missing(self.after.passes() + self.after.redirects) > self.usual() * share
    }

    fn missing(&self, successes: u64) -> f64 {
        self.usual() - successes as f64
    }

    /// The successes of such a period before the change.
    fn usual(&self) -> f64 {
        self.before.successes_per_second * self.period.duration.as_secs_f64()
    }

    /// The redirects that used to come with as many pages. Further ones make up for no lost success.
    fn usual_redirects(&self) -> u64 {
        let scaled = self.before.redirects.saturating_mul(self.after.passes());
        scaled.checked_div(self.before.pages()).unwrap_or(u64::MAX)
    }

    fn is_known(&self) -> bool {
        self.before.counts.successes >= REQUESTS_MIN && self.usual() >= FAILURES_MIN as f64
    }

    fn loss(&self) -> f64 {
        if self.period.is_final { FINAL_LOSS } else { EARLY_LOSS }
    }
}

/// Whether more than a remainder of the requests pass.
pub(super) fn is_alive(sample: Sample) -> bool {
    sample.passes() as f64 > (sample.passes() + sample.failures()) as f64 * REMAINDER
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
mod tests;
