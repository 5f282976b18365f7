//! Turns the result of an order into its record, a log line and a count.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pontoon_base::clock;
use tracing::{error, info, warn};

use super::lanes::{Cause, Lanes};
use super::order::{Failure, Job, Outcome};
use super::schedule::{pause, soonest};
use super::state::Record;

/// How long a resolver orders nothing after its CA has limited it, if the CA names no time.
const PAUSE: Duration = Duration::from_mins(1);
/// The longest: one order in an hour does no harm, and tells whether the limit is over.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// Orders that have ended, by result.
#[derive(Debug, Default)]
pub struct Counts {
    pub issued: AtomicU64,
    pub renewed: AtomicU64,
    pub failed: AtomicU64,
}

/// The record to store; `None` if the order was only interrupted, and is resumed as by another leader.
pub(crate) fn record(
    job: Job,
    result: Result<Outcome, Failure>,
    lanes: &mut Lanes,
    counts: &Counts,
) -> Option<Record> {
    let (resolver, now) = (job.resolver.name.as_str(), clock::now().as_secs());
    let failure = match result {
        Ok(Outcome::Rehearsed) => {
            return Some(Record { order: None, rehearsed: true, next_try: 0, ..job.record });
        }
        Ok(Outcome::Issued) => {
            lanes.widen(resolver, job.cause);
            let (count, message) = match job.cause {
                Cause::Renewal => (&counts.renewed, "certificate renewed"),
                Cause::Configured | Cause::OnDemand => (&counts.issued, "certificate issued"),
            };
            count.fetch_add(1, Ordering::Relaxed);
            info!(resolver, names = ?job.record.names, "{message}");
            let is_early = job.replaces.is_some_and(|leaf| soonest(&job.record, &leaf, now) > now);
            let Record { names, directory, .. } = job.record;
            let was_early = is_early && !job.is_requested;
            return Some(Record {
                names,
                directory,
                issued_at: now,
                was_early,
                ..Record::default()
            });
        }
        Err(Failure::Book(error)) => {
            warn!(%error, names = ?job.record.names, "certificate order interrupted");
            return None;
        }
        Err(failure) => failure,
    };
    let mut record = job.record;
    let life = job.replaces.map(|leaf| leaf.not_after.saturating_sub(leaf.not_before));
    let wait = if matches!(failure, Failure::NotAllowed) {
        info!(resolver, names = ?record.names, "certificate not renewed: `onDemand` no longer allows it");
        (record.failures, record.requested) = (0, false);
        pause(u32::MAX, None, life)
    } else if failure.is_about_account(&record.names) {
        let wait = failure.after().unwrap_or(PAUSE).clamp(Duration::from_secs(1), PAUSE_MAX);
        lanes.pause(resolver, job.cause, wait);
        let delayed =
            if job.cause == Cause::Renewal { "all orders" } else { "orders for new names" };
        warn!(error = %failure, resolver, next_try_seconds = wait.as_secs(),
            "the CA is rate limiting the account; {delayed} are delayed");
        wait.as_secs()
    } else {
        counts.failed.fetch_add(1, Ordering::Relaxed);
        (record.failures, record.rehearsed) = (record.failures.saturating_add(1), false);
        let wait = pause(record.failures, failure.after().map(|after| after.as_secs()), life);
        // As in Traefik: whoever has not set a level must see it, too.
        error!(
            error = %failure,
            resolver,
            names = ?record.names,
            failures = record.failures,
            next_try_seconds = wait,
            "certificate not issued"
        );
        wait
    };
    Some(Record {
        order: record.order.filter(|order| failure.leaves_order() && !order.url.is_empty()),
        next_try: now.saturating_add(wait),
        failed_at: now,
        unreachable: failure.is_unreachable(),
        last_error: failure.to_string(),
        ..record
    })
}
