//! The load of one server address (endpoint): its requests in flight, and moving averages of its latency and failures.
//!
//! A request is in flight until its response body has ended. Only the strategy `leasttime` also times requests, up to
//! their response headers.
//!
//! Cores may overwrite each other's updates of an average, which only thins out the samples.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::timestamp::Timestamp;

/// The estimated latency of an unused endpoint halves in this time. So a slow endpoint eventually looks fast enough to
/// get a request, and is measured again.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// The least weight of a new sample in the average latency. A sample weighs more the older the previous one is.
const SAMPLE_WEIGHT: f64 = 0.2;
/// The latency that is assumed until the first response arrives, in seconds. It is high so that an unmeasured
/// endpoint does not attract all requests.
const UNKNOWN_LATENCY: f64 = 10.0;
/// The weight of one outcome in the failure rate. A higher value reacts sooner, but also more to a single failure.
const OUTCOME_WEIGHT: f64 = 0.35;
/// This long after its last failure, an endpoint is offered an equal share again.
const FAILURE_TTL: Duration = Duration::from_secs(10);

/// The load of one endpoint. It survives changes of the configuration, since requests in flight do too.
#[derive(Debug, Default)]
pub struct Load {
    in_flight: AtomicUsize,
    /// The number of timed requests that have no response headers yet.
    awaiting_headers: AtomicUsize,
    /// Since when timed requests have been waiting without any response.
    stalled_since: Timestamp,
    /// When a timed request last began, or gave a sample.
    last_used_at: Timestamp,
    /// When the last latency sample was taken.
    last_sampled_at: Timestamp,
    latency_seconds: Average,
    /// When the last request failed.
    last_failed_at: Timestamp,
    failure_rate: Average,
}

/// An exponentially weighted moving average, stored as the bits of an `f64`.
#[derive(Debug, Default)]
struct Average(AtomicU64);

impl Average {
    fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }

    fn add(&self, sample: f64, weight: f64) {
        self.0.store((self.get() * (1.0 - weight) + sample * weight).to_bits(), Relaxed);
    }
}

impl Load {
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Relaxed)
    }

    /// Counts a request as in flight and returns true, unless `limit` are in flight already.
    pub(crate) fn try_add_in_flight(&self, limit: usize) -> bool {
        let increment = |count: usize| (count < limit).then(|| count + 1);
        self.in_flight.try_update(Relaxed, Relaxed, increment).is_ok()
    }

    pub(crate) fn remove_in_flight(&self) {
        self.in_flight.fetch_sub(1, Relaxed);
    }

    pub(crate) fn start_timing(&self, now: Instant) {
        self.last_used_at.set(now);
        if self.awaiting_headers.fetch_add(1, Relaxed) == 0 {
            self.stalled_since.set(now);
        }
    }

    /// Adds a request's latency to the average. A request that has failed or was canceled gives only a lower bound, so
    /// it can raise the average but not lower it.
    pub(crate) fn stop_timing(&self, started: Instant, now: Instant, has_succeeded: bool) {
        self.awaiting_headers.fetch_sub(1, Relaxed);
        let sample = now.duration_since(started).as_secs_f64();
        if !has_succeeded && sample <= self.latency_seconds.get() {
            return;
        }
        // The old average keeps less of its weight the older the previous sample is, and none if there was no sample.
        let retained =
            self.last_sampled_at.get().map_or(0.0, |at| decay(now.duration_since(at)).powi(2));
        self.latency_seconds.add(sample, SAMPLE_WEIGHT.max(1.0 - retained));
        for timestamp in [&self.last_sampled_at, &self.stalled_since, &self.last_used_at] {
            timestamp.set(now);
        }
    }

    /// The expected seconds until response headers arrive. For an idle endpoint without a sample this is 0, so that it
    /// gets a first request. While that request waits, [`UNKNOWN_LATENCY`] is assumed.
    pub(crate) fn latency(&self, now: Instant) -> f64 {
        let mut latency = self.latency_seconds.get();

        // An endpoint that hangs gives no samples, so the time that it has been stalling counts instead.
        if self.awaiting_headers.load(Relaxed) > 0 {
            let known =
                if self.last_sampled_at.get().is_some() { latency } else { UNKNOWN_LATENCY };
            latency = known.max(self.stalled_since.age(now).as_secs_f64());
        }
        latency * decay(self.last_used_at.age(now))
    }

    pub(crate) fn record_failure(&self, now: Instant) {
        self.failure_rate.add(1.0, OUTCOME_WEIGHT);
        self.last_failed_at.set(now);
    }

    pub(crate) fn record_success(&self) {
        if self.has_failures() {
            self.failure_rate.add(0.0, OUTCOME_WEIGHT);
        }
    }

    /// Whether the failure rate is high enough to matter. A moving average never returns to exactly 0.
    pub(crate) fn has_failures(&self) -> bool {
        self.failure_rate.get() > 0.01
    }

    /// The fraction of requests for which this endpoint competes, given its failure rate and the number of `endpoints`.
    /// An endpoint that fails quickly looks idle and fast, and would otherwise attract most requests.
    pub(crate) fn share_after_failures(&self, endpoints: usize, now: Instant) -> f64 {
        // The share is the success rate to the fourth power, so it falls steeply with the first failures. It has a
        // lower bound, so that the endpoint gets requests with which to recover. That bound grows from 5% of an equal
        // share to a whole equal share as the last failure ages.
        let forgotten = self.last_failed_at.age(now).div_duration_f64(FAILURE_TTL).clamp(0.05, 1.0);
        (1.0 - self.failure_rate.get()).powi(4).max(forgotten / endpoints as f64)
    }
}

/// The factor by which a value of this `age` has decayed; see [`HALF_LIFE`].
fn decay(age: Duration) -> f64 {
    (-age.div_duration_f64(HALF_LIFE)).exp2()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_reduce_the_share_until_time_passes_or_requests_succeed() {
        let (load, now) = (Load::default(), Instant::now());
        (0..5).for_each(|_| load.record_failure(now));
        assert!(load.share_after_failures(2, now) < 0.03);
        assert!((load.share_after_failures(2, now + 9 * FAILURE_TTL) - 0.5).abs() < 1e-9);
        (0..12).for_each(|_| load.record_success());
        assert!(!load.has_failures());
    }
}
