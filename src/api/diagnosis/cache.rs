//! The findings that take a pass over all routers or certificates. They are kept until an input changes, or time changes them.

use std::ops::Range;
use std::sync::{Arc, Weak};

use pontoon_acme::inventory::Inventory;
use pontoon_acme::status::impaired;
use pontoon_compile::Compiled;
use pontoon_feature::problems::ClusterProblems;
use pontoon_startup::Startup;

use super::finding::Findings;
use super::{certificates, sites};
use crate::ControlPlane;
use crate::certificates::{now, warning_time};
use crate::health::Health;

/// How long the text of a finding may name a retry that has passed, or a day too many.
const TEXT_TTL_SECONDS: i64 = 600;

#[derive(Default)]
pub(super) struct Cache {
    inputs: (Weak<Compiled>, Weak<Inventory>, Weak<Startup>),
    /// The status of resolvers expires without any change to the state.
    has_impaired_resolver: bool,
    /// In seconds since 1970.
    valid: Range<i64>,
    pub(super) sites: Findings,
    pub(super) certificates: Findings,
}

impl Cache {
    pub(super) fn refresh(&mut self, plane: &ControlPlane, compiled: &Arc<Compiled>) {
        let (inventory, time) = (plane.store.inventory(), now());
        let startup = plane.features.startup.borrow().clone();
        let inputs =
            (Arc::downgrade(compiled), Arc::downgrade(&inventory), Arc::downgrade(&startup));
        let has_impaired_resolver = impaired(&inventory, time.cast_unsigned()).next().is_some();
        let old = &self.inputs;
        let is_same = old.0.ptr_eq(&inputs.0) && old.1.ptr_eq(&inputs.1) && old.2.ptr_eq(&inputs.2);
        if is_same
            && has_impaired_resolver == self.has_impaired_resolver
            && self.valid.contains(&time)
        {
            return;
        }
        let (pairs, mut certificates) = (&compiled.listed_certificates, Findings::default());
        certificates::inspect(compiled, &inventory, &startup, &mut certificates);
        let stored = inventory.certificates().values().map(|it| (it.not_before, it.pair.not_after));
        let configured = pairs.iter().map(|pair| (pair.not_before, pair.not_after));
        let mut end = next_change(configured.chain(stored), time);
        if !certificates.listed.is_empty() {
            end = end.min(time + TEXT_TTL_SECONDS);
        }
        let none = ClusterProblems::default();
        let sites = sites::inspect(compiled, &Health::new(compiled, inventory, startup, &none));
        *self = Self { inputs, has_impaired_resolver, valid: time..end, sites, certificates };
    }
}

/// The first time after `now` at which a certificate becomes valid, begins to expire soon, or expires.
fn next_change(lives: impl Iterator<Item = (i64, i64)>, now: i64) -> i64 {
    let times = lives.flat_map(|(start, end)| [start, warning_time(start, end), end]);
    times.filter(|time| *time > now).min().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::status;

    #[test]
    fn findings_last_exactly_until_the_state_of_a_certificate_changes() {
        let lives = [(10, 50), (20, 100)];
        let states = |time: i64| lives.map(|(start, end)| (start > time, status(start, end, time)));
        for time in 0..110 {
            let change = (time..110).find(|later| states(*later) != states(time));
            assert_eq!(next_change(lives.into_iter(), time), change.unwrap_or(i64::MAX));
        }
    }
}
