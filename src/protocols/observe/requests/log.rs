//! Failures in the log: one line for each cause, now and then, with the number of requests that it stands for.
//!
//! Cores only count. The lines are written by the control plane, so a flood of failures contends for no lock.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use pontoon_base::cores::PerCore;
use pontoon_http::FailureKind;
use tokio::time::{Duration, Instant};
use tracing::{Level, debug, enabled, error, warn};

use super::{Entry, WORK};

/// Warnings with this target are logged at the default level too.
pub(crate) const TARGET: &str = module_path!();
/// Causes that are told apart; failures with further ones are not logged until there is room.
const CAUSES_MAX: usize = 100;
const ERROR_PAUSE: Duration = Duration::from_secs(10);
/// Any public address gets requests that are rejected all day.
const WARNING_PAUSE: Duration = Duration::from_mins(10);

static COUNTED: LazyLock<PerCore<BTreeMap<Cause, Repeated>>> =
    LazyLock::new(|| PerCore::new(BTreeMap::new));

/// A kind of failure, and the middleware or service that has it.
type Cause = (FailureKind, Option<Arc<str>>);

struct Repeated {
    last: Arc<Entry>,
    count: u64,
}

pub(super) fn note(kind: FailureKind, entry: &Arc<Entry>) {
    // A missing page is the application's business.
    if kind == FailureKind::UpstreamRejected {
        return;
    }
    if is_routine(kind, entry) && !enabled!(Level::DEBUG) {
        return;
    }
    let service = entry.service.as_ref().filter(|_| kind >= FailureKind::UpstreamError);
    let source = entry
        .middleware
        .as_ref()
        .or(service)
        .or(entry.router.as_ref().filter(|_| kind.needs_operator()));
    let mut counted = COUNTED.local();
    if counted.is_empty() {
        WORK.notify_one();
    }
    add(&mut counted, (kind, source.cloned()), Repeated { last: entry.clone(), count: 1 });
}

/// Any client can cause it on a healthy peer. Before routing, that includes 501 and 505.
fn is_routine(kind: FailureKind, entry: &Entry) -> bool {
    kind < FailureKind::Rejected
        || kind == FailureKind::Rejected && (entry.status < 500 || entry.router.is_none())
}

/// Errors and warnings are limited apart, so that rejected requests cannot crowd out an error.
fn has_room<T>(all: &BTreeMap<Cause, T>, cause: &Cause) -> bool {
    let alike = all.keys().filter(|(kind, _)| kind.needs_operator() == cause.0.needs_operator());
    all.contains_key(cause) || alike.count() < CAUSES_MAX
}

fn add(all: &mut BTreeMap<Cause, Repeated>, cause: Cause, more: Repeated) {
    if let Some(known) = all.get_mut(&cause) {
        *known = Repeated { count: known.count + more.count, ..more };
    } else if has_room(all, &cause) {
        all.insert(cause, more);
    }
}

#[derive(Default)]
pub(super) struct Throttle {
    waiting: BTreeMap<Cause, Repeated>,
    silent_until: BTreeMap<Cause, Instant>,
}

impl Throttle {
    /// Writes the lines that are due. True if no failure waits for its line.
    pub(super) fn write_due(&mut self) -> bool {
        let mut counted = Vec::new();
        COUNTED.each(|core| counted.extend(std::mem::take(core)));
        for (cause, more) in counted {
            add(&mut self.waiting, cause, more);
        }
        for (kind, repeated) in self.take_due(Instant::now()) {
            write(kind, &repeated);
        }
        self.waiting.is_empty()
    }

    fn take_due(&mut self, now: Instant) -> Vec<(FailureKind, Repeated)> {
        self.silent_until.retain(|_, until| now < *until);
        let is_due = |cause: &Cause, _: &mut Repeated| {
            let is_due =
                !self.silent_until.contains_key(cause) && has_room(&self.silent_until, cause);
            if is_due {
                let pause = if cause.0.needs_operator() { ERROR_PAUSE } else { WARNING_PAUSE };
                self.silent_until.insert(cause.clone(), now + pause);
            }
            is_due
        };
        self.waiting.extract_if(.., is_due).map(|((kind, _), repeated)| (kind, repeated)).collect()
    }
}

fn write(kind: FailureKind, Repeated { last, count }: &Repeated) {
    let (reason, status, host) = (kind.as_str(), last.status, last.host.as_str());
    let left_out = (*count > 1).then(|| count - 1);
    let (router, service) = (last.router.as_deref(), last.service.as_deref());
    let (middleware, error) = (last.middleware.as_deref(), last.message.as_deref());
    if kind.needs_operator() {
        error!(reason, status, router, service, middleware, error, left_out, "request failed");
    } else if is_routine(kind, last) {
        debug!(reason, status, host, router, middleware, error, left_out, "request not served");
    } else {
        warn!(reason, status, host, router, middleware, error, left_out, "request not served");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sample;

    fn fail(throttle: &mut Throttle, kind: FailureKind, source: &str) {
        Sample::default().summary(|summary| {
            let once = Repeated { last: Arc::new(Entry::of(summary)), count: 1 };
            add(&mut throttle.waiting, (kind, Some(source.into())), once);
        });
    }

    fn due(throttle: &mut Throttle, now: Instant) -> Vec<(FailureKind, u64)> {
        throttle.take_due(now).into_iter().map(|(kind, repeated)| (kind, repeated.count)).collect()
    }

    #[test]
    fn a_cause_is_logged_at_once_and_then_after_each_pause() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        fail(&mut throttle, FailureKind::Dns, "a");
        assert_eq!(due(&mut throttle, now), [(FailureKind::Dns, 1)]);
        (0..3).for_each(|_| fail(&mut throttle, FailureKind::Dns, "a"));
        assert_eq!(due(&mut throttle, now + ERROR_PAUSE / 2), []);
        assert_eq!(due(&mut throttle, now + ERROR_PAUSE), [(FailureKind::Dns, 3)]);
    }

    #[test]
    fn rejections_do_not_crowd_out_an_error() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        (0..1000)
            .for_each(|number| fail(&mut throttle, FailureKind::Rejected, &number.to_string()));
        assert_eq!(due(&mut throttle, now).len(), CAUSES_MAX);
        fail(&mut throttle, FailureKind::Tls, "a");
        assert_eq!(due(&mut throttle, now), [(FailureKind::Tls, 1)]);
    }
}
