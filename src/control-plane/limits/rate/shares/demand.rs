//! Estimates how many requests of a source a peer has.
//!
//! While a share moves, neither its old nor its new holder can use it, so shares must not follow chance. The estimate is a long
//! average that starts again when a short one differs from it by more than chance explains. At low rates a short average has too
//! few requests to tell, so evidence of a halved or doubled rate is also added up over time.

/// The short average covers the time in which all peers together have so many requests.
const SHORT_REQUESTS: f64 = 30.0;
/// Bounds of that time, in seconds.
const SHORT_MIN: f64 = 0.2;
const SHORT_MAX: f64 = 1.0;
/// The long average covers at most so many times as much.
const LONG_FACTOR: f64 = 20.0;
/// Standard deviations of the short average that count as a change.
const DEVIATIONS: f64 = 4.0;
/// A silence in which so many requests were due is no chance either.
const MISSED_MAX: f64 = 6.0;
/// The log-likelihood ratio at which a halved or doubled rate counts as a change.
const EVIDENCE_MAX: f64 = 7.0;
/// A lower rate is no request, but a bucket that refills.
const RATE_MIN: f64 = 0.01;

/// The recent past that speaks for a changed rate (a CUSUM test).
#[derive(Debug, Clone, Copy, Default)]
struct Shift {
    evidence: f64,
    requests: f64,
    seconds: f64,
}

impl Shift {
    /// Whether the rate is `factor` times `assumed` by now.
    fn update(&mut self, factor: f64, assumed: f64, rate: f64, seconds: f64) -> bool {
        self.evidence += (rate * factor.ln() - (factor - 1.0) * assumed) * seconds;
        self.requests += rate * seconds;
        self.seconds += seconds;
        if self.evidence <= 0.0 {
            *self = Self::default();
        }
        self.evidence > EVIDENCE_MAX
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Demand {
    short: f64,
    long: f64,
    /// Seconds that the long average covers.
    covered: f64,
    /// Requests that were due since the last one.
    missed: f64,
    fall: Shift,
    rise: Shift,
}

impl Demand {
    pub(super) fn get(self) -> f64 {
        self.long
    }

    /// The peer had `rate` in the last `seconds`; all peers together have `total`.
    pub(super) fn update(&mut self, rate: f64, seconds: f64, total: f64) {
        self.missed = if rate < RATE_MIN { self.missed + self.long * seconds } else { 0.0 };
        if self.missed > MISSED_MAX || self.long < RATE_MIN {
            self.covered = self.covered.min(SHORT_MIN);
        }
        let short = (SHORT_REQUESTS / total.max(1e-9)).clamp(SHORT_MIN, SHORT_MAX);
        self.covered = (self.covered + seconds).clamp(1e-9, LONG_FACTOR * short);
        self.short += (rate - self.short) * (seconds / short.min(self.covered)).min(1.0);
        self.long += (rate - self.long) * (seconds / self.covered).min(1.0);
        // That of an exponential average over a Poisson process.
        let variance = self.long / (2.0 * short);
        if (self.short - self.long).powi(2) > DEVIATIONS * DEVIATIONS * variance {
            self.restart(self.short, short);
        } else if self.fall.update(0.5, self.long, rate, seconds) {
            self.restart(self.fall.requests / self.fall.seconds, self.fall.seconds);
        } else if self.rise.update(2.0, self.long, rate, seconds) {
            self.restart(self.rise.requests / self.rise.seconds, self.rise.seconds);
        }
    }

    fn restart(&mut self, rate: f64, covered: f64) {
        (self.long, self.covered) = (rate, covered);
        (self.fall, self.rise) = Default::default();
    }
}
