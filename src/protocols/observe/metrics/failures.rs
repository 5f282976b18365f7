//! `pontoon_request_failures_total`: failed requests by reason, router and middleware.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_base::cores::PerCore;
use pontoon_http::{Failure, FailureKind};

use super::{Kind, Number};

/// Reason, router and middleware.
type Labels = (FailureKind, Option<Arc<str>>, Option<Arc<str>>);

pub(super) struct Failures(PerCore<BTreeMap<Labels, u64>>);

impl Failures {
    pub(super) fn new() -> Self {
        Self(PerCore::new(BTreeMap::new))
    }

    #[cold]
    pub(super) fn count(&self, failure: &Failure, router: Option<&Arc<str>>) {
        let labels = (failure.kind, router.cloned(), failure.middleware.clone());
        *self.0.local().entry(labels).or_default() += 1;
    }

    /// The series of routers that no longer exist are reported once more.
    pub(super) fn numbers(&self, has_router: impl Fn(&str) -> bool) -> Vec<Number> {
        let mut sums = BTreeMap::<Labels, u64>::new();
        self.0.each(|core| {
            core.retain(|labels, count| {
                *sums.entry(labels.clone()).or_default() += *count;
                labels.1.as_deref().is_none_or(&has_router)
            });
        });
        let text = |name: Option<Arc<str>>| name.as_deref().unwrap_or_default().to_owned();
        let number = |((kind, router, middleware), count): (Labels, u64)| Number {
            name: "pontoon_request_failures_total",
            help: "Responses that are incomplete or have a status of 400 or more, by reason.",
            kind: Kind::Counter,
            labels: vec![
                ("reason", kind.as_str().to_owned()),
                ("router", text(router)),
                ("middleware", text(middleware)),
            ],
            value: count as f64,
        };
        sums.into_iter().map(number).collect()
    }
}
