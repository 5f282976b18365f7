//! Groups the names without a certificate into orders, so that none is ordered twice and none waits for another's failure.

use std::collections::BTreeMap;

use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::records::Kind;

use super::{Facts, ON_DEMAND_FAILURES_MAX};
use crate::coverage::Coverage;
use crate::on_demand::is_host_name;
use crate::policy::Policy;
use crate::state::{Place, Record, id, place_of};
use crate::suspects;
use crate::wanted::{is_wildcard, without_redundant};

/// The orders so far.
struct Orders<'a> {
    coverage: &'a Coverage<'a>,
    by_name: BTreeMap<String, Vec<Planned>>,
    missing: BTreeMap<Place, Record>,
}

#[derive(Clone)]
struct Planned {
    resolver: String,
    failures: u32,
    /// It is not in its backoff.
    is_active: bool,
}

/// The certificates to order, now or after their backoff. `pending` are the records without a certificate.
pub(super) fn orders(
    facts: &Facts<'_>,
    pending: &BTreeMap<Place, Record>,
    failing_renewals: &BTreeMap<Place, Record>,
) -> BTreeMap<Place, Record> {
    let coverage = facts.coverage;
    let mut orders = Orders { coverage, by_name: BTreeMap::new(), missing: BTreeMap::new() };
    for (place, names) in facts.running {
        let failures = coverage.record(place).failures;
        orders.index(names, &Planned { resolver: place.0.clone(), failures, is_active: true });
    }
    // While a part of a split order runs, its other names wait. Otherwise each remainder would be a new order without a backoff.
    for ((resolver, _), whole) in pending.iter().chain(failing_renewals) {
        let is_part = |(place, names): (&Place, &Vec<String>)| {
            place.0 == *resolver && names.iter().all(|name| whole.names.contains(name))
        };
        if whole.suspects_any_name() && facts.running.iter().any(is_part) {
            let failures = whole.failures;
            let planned = Planned { resolver: resolver.clone(), failures, is_active: true };
            orders.index(&whole.names, &planned);
        }
    }
    let endangered = coverage.endangered();
    // Groups that may make other orders unnecessary come first.
    let mut groups: Vec<_> = facts.uncovered.iter().chain(&endangered).collect();
    groups.sort_by_cached_key(|(resolver, names)| {
        let is_staging = coverage.policies.get(resolver).is_some_and(Policy::is_staging);
        (is_staging, !names.iter().any(|name| is_wildcard(name)))
    });
    for (resolver, names) in groups {
        let Some(policy) = coverage.policies.get(resolver) else { continue };
        let is_open = |name: &&String| {
            !coverage.is_covered(resolver, name) && !orders.is_awaited(resolver, Some(policy), name)
        };
        let open = names.iter().filter(is_open).cloned().collect();
        orders.add(resolver, open);
    }
    for (resolver, name) in demanded(coverage, pending) {
        if !coverage.is_demand_met(&resolver, &name) && !orders.is_awaited(&resolver, None, &name) {
            orders.add(&resolver, vec![name]);
        }
    }
    orders.missing
}

/// Whether a record without a certificate is that of an on-demand name that was allowed when last checked.
pub(super) fn is_on_demand(coverage: &Coverage<'_>, place: &Place, record: &Record) -> bool {
    let (resolver, id) = place;
    coverage.policies.get(resolver).is_some_and(|policy| policy.is_on_demand)
        && record.names == [id.as_str()]
        && is_host_name(id)
        && !record.departed
}

/// On-demand names that a handshake or an operator has requested, now or earlier.
fn demanded(coverage: &Coverage<'_>, pending: &BTreeMap<Place, Record>) -> Vec<Place> {
    let requests = coverage.inventory.records().of(Kind::RequestedNames).records().keys();
    let requests = requests.map(|key| place_of(key)).filter(|place| {
        coverage.is_demanded(place)
            && coverage.policies.get(&place.0).is_some_and(|it| it.is_on_demand)
    });
    let retries = pending.iter().filter(|(place, record)| {
        is_on_demand(coverage, place, record)
            && (record.failures < ON_DEMAND_FAILURES_MAX
                || coverage.inventory.has_open_request(&place.0, &place.1))
    });
    requests.chain(retries.map(|(place, _)| place.clone())).collect()
}

impl Orders<'_> {
    /// Plans an order and, during its backoff, others without the names that it may have failed for.
    fn add(&mut self, resolver: &str, mut open: Vec<String>) {
        let (now, mut failures_min) = (self.coverage.now, 1);
        while !open.is_empty() {
            let names = without_redundant(&open);
            let place = (resolver.to_owned(), id(&names));
            let mut record = self.coverage.record(&place).with_names(names);
            if record.departed {
                record.clear_failures();
            }
            let (failures, count) = (record.failures, open.len());
            let is_active = failures == 0 || record.not_before(now) <= now;
            self.index(
                &record.names,
                &Planned { resolver: resolver.to_owned(), failures, is_active },
            );
            if record.suspects_any_name() && record.not_before(now) > now {
                self.add_parts(&place, &record);
            }
            open.retain(|name| !record.failed_names.contains(name));
            self.missing.insert(place, record);
            if is_active || failures < failures_min || open.len() == count {
                return;
            }
            // If all names fail, as behind a closed port, a burst of orders would use up the CA's limit on failures.
            failures_min = 2;
        }
    }

    /// Plans one attempt for each part of an order that has failed. A part that succeeds leaves a smaller order, which is split
    /// in turn.
    fn add_parts(&mut self, place: &Place, whole: &Record) {
        // A renewal is retried once before it is split.
        let is_renewal = self.coverage.inventory.at(place).is_some();
        let failures = whole.failures.saturating_sub(is_renewal.into());
        for names in suspects::parts(&whole.names, failures) {
            let place = (place.0.clone(), id(names));
            let record = self.coverage.record(&place).with_names(names.to_vec());
            if record.failed_at < whole.failed_at {
                let (resolver, failures) = (place.0.clone(), record.failures);
                let is_active = record.not_before(self.coverage.now) <= self.coverage.now;
                self.index(names, &Planned { resolver, failures, is_active });
                self.missing.insert(place, record);
            }
        }
    }

    fn index(&mut self, names: &[String], planned: &Planned) {
        for name in names {
            self.by_name.entry(name.clone()).or_default().push(planned.clone());
        }
    }

    /// Whether another order is likely to cover the name. Without a `policy`, any CA will do.
    fn is_awaited(&self, resolver: &str, policy: Option<&Policy>, name: &str) -> bool {
        let coverage = self.coverage;
        let wildcard = certificate_wildcard(name);
        std::iter::once(name).chain(wildcard.as_deref()).any(|listed| {
            self.by_name.get(listed).into_iter().flatten().any(|order| {
                let Some(other) = coverage.policies.get(&order.resolver) else { return false };
                let failures = coverage.failures_for(resolver, &order.resolver, order.failures);
                let is_accepted = policy.is_none_or(|it| it.accepts_resolver(other))
                    || (coverage.wanted.has(&order.resolver, name) && !other.is_staging());
                if listed != name {
                    is_accepted
                        && other.proves_wildcards
                        && !coverage.abandons_wildcard(listed, failures)
                } else if order.resolver == resolver {
                    order.is_active
                } else {
                    is_accepted && failures == 0
                }
            })
        })
    }
}
