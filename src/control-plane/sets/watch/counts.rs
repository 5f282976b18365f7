//! What is counted before and after a change. Peers of 0.3.0 know only [`Counts`], so finer classes are parts of its fields.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const PATIENCE_MIN: Duration = Duration::from_secs(3);

/// Requests by their outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "OutcomeCounts")]
pub struct Counts {
    /// Responses below 400.
    pub successes: u64,
    /// Responses of 500 and above, redirects that loop or lead nowhere, requests that have lost their router, and failed probes and connections.
    pub errors: u64,
    /// Other responses of 400 and above, requests without a response, and failed handshakes.
    pub client_errors: u64,
    /// Rejections by a guard or by maintenance, and 410, which are no failures.
    pub rejections: u64,
}

/// What a request has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Page,
    /// Only the next request shows whether it was a success.
    Redirect,
    /// A redirect that never ends at a page: it loops, or its target has no router.
    Loop,
    Rejection,
    ClientError,
    Hang,
    Error,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Sample {
    pub(super) counts: Counts,
    /// These two are among the successes.
    pub(super) redirects: u64,
    pub(super) loops: u64,
    /// Among the client errors.
    pub(super) hangs: u64,
}

/// A site before the change. Its client errors include rejections, and its redirects include 304.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Baseline {
    pub(super) counts: Counts,
    pub(super) successes_per_second: f64,
    pub(super) redirects: u64,
    pub(super) duration_ms_p99: f64,
}

impl Counts {
    pub fn total(self) -> u64 {
        [self.errors, self.client_errors, self.rejections]
            .into_iter()
            .fold(self.successes, u64::saturating_add)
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

impl From<Outcome> for Sample {
    fn from(outcome: Outcome) -> Self {
        let one = |wanted| u64::from(outcome == wanted);
        let [redirects, loops, hangs] = [Outcome::Redirect, Outcome::Loop, Outcome::Hang].map(one);
        let counts = Counts {
            successes: one(Outcome::Page) + redirects + loops,
            errors: one(Outcome::Error),
            client_errors: one(Outcome::ClientError) + hangs,
            rejections: one(Outcome::Rejection),
        };
        Self { counts, redirects, loops, hangs }
    }
}

impl Sample {
    /// Requests that have got a page, or were meant to get none.
    pub(super) fn passes(self) -> u64 {
        self.counts.successes.saturating_sub(self.redirects + self.loops) + self.counts.rejections
    }

    pub(super) fn failures(self) -> u64 {
        self.counts.errors + self.counts.client_errors + self.loops
    }

    /// As the API reports it.
    pub(super) fn reported(self) -> Counts {
        let Self { counts, loops, .. } = self;
        let successes = counts.successes.saturating_sub(loops);
        Counts { successes, errors: counts.errors + loops, ..counts }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            counts: self.counts.combine(other.counts, operation),
            redirects: operation(self.redirects, other.redirects),
            loops: operation(self.loops, other.loops),
            hangs: operation(self.hangs, other.hangs),
        }
    }
}

impl Baseline {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            counts: self.counts.combine(other.counts, u64::saturating_add),
            successes_per_second: self.successes_per_second + other.successes_per_second,
            redirects: self.redirects.saturating_add(other.redirects),
            duration_ms_p99: self.duration_ms_p99.max(other.duration_ms_p99),
        }
    }

    pub(super) fn pages(self) -> u64 {
        self.counts.successes.saturating_sub(self.redirects)
    }

    /// A request hangs if it has no response after this time.
    pub(super) fn patience(self) -> Duration {
        let usual = Duration::try_from_secs_f64(self.duration_ms_p99 / 1000.0).unwrap_or_default();
        usual.saturating_mul(2).max(PATIENCE_MIN)
    }
}
