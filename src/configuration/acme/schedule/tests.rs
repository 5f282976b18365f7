//! Tests of what is ordered, renewed and removed.

use std::sync::Arc;

use pontoon_tls::hosts::{Filter, Hosts};

use super::*;
use crate::acme_store::testing::{Memory, fake};
use crate::acme_store::{AcmeStore as _, Batch, CertificateNeeds};
use crate::state::{ANY_NAME, OrderInProgress, State, id, renewal_request};
use crate::working_set::WorkingSet;

const DAY: u64 = 24 * 3600;
const NOW: u64 = 20_000 * DAY;
const CA: &str = "https://ca.test/directory";
const OTHER_CA: &str = "https://other.test/directory";
const STAGING_CA: &str = "https://staging.ca.test/directory";

/// The state of a test. The default resolver is `le`.
#[derive(Default)]
struct World {
    wanted: BTreeSet<(String, Vec<String>)>,
    held: BTreeMap<ScopedId, Leaf>,
    provided_names: BTreeSet<String>,
    /// The hosts of routers that name no resolver.
    hosts: Vec<String>,
    has_catch_all: bool,
    state: State,
    renewal_infos: BTreeMap<ScopedId, RenewalInfo>,
    is_on_demand: bool,
    /// The issuer of all certificates.
    issuer: &'static str,
    is_revoked: bool,
    running: BTreeMap<ScopedId, Vec<String>>,
}

#[derive(Debug)]
struct CatchAll;

impl Filter for CatchAll {
    fn may_match(&self, _: &str) -> bool {
        true
    }
}

fn names(all: &[&str]) -> Vec<String> {
    all.iter().map(|&name| name.to_owned()).collect()
}

fn place(all: &[&str]) -> ScopedId {
    ("le".to_owned(), id(&names(all)))
}

impl World {
    fn wants(self, all: &[&str]) -> Self {
        self.wants_from("le", all)
    }

    /// `other` has the same CA as `le`, while `private` and `staging` have their own.
    fn wants_from(mut self, resolver: &str, all: &[&str]) -> Self {
        self.wanted.insert((resolver.to_owned(), names(all)));
        self
    }

    fn routes(self, all: &[&str]) -> Self {
        Self { hosts: names(all), ..self }
    }

    /// A certificate of 90 days that is `age` days old.
    fn holds(mut self, all: &[&str], age: u64) -> Self {
        let not_before = NOW - age * DAY;
        let not_after = not_before + 90 * DAY;
        let leaf = Leaf { names: names(all), not_before, not_after, identifier: String::new() };
        self.held.insert(place(all), leaf);
        self
    }

    fn records(mut self, all: &[&str], record: OrderRecord) -> Self {
        self.state
            .legacy_order_records
            .insert(place(all), OrderRecord { names: names(all), ..record });
        self
    }

    /// Its CA has renewal information, and has suggested this time, if any.
    fn advised(mut self, all: &[&str], time: Option<u64>) -> Self {
        self.held.get_mut(&place(all)).unwrap().identifier = "issuer.serial".to_owned();
        let info = time.map(|time| RenewalInfo {
            certificate: renewal_info::identifier_hash("issuer.serial"),
            window: Some((time, time + 1)),
            next_query: NOW + DAY,
            ..RenewalInfo::default()
        });
        self.renewal_infos.extend(info.map(|info| (place(all), info)));
        self
    }

    fn acme_store(&self) -> Memory {
        let (acme_store, mut batch) = (Memory::new(), Batch::default());
        for (place, leaf) in &self.held {
            let (issued, mut packed) = fake(leaf, &format!("Issuer {}", self.issuer));
            if self.is_revoked {
                packed.mark_revoked();
            }
            batch.put_certificate(place.clone(), issued, packed);
        }
        for ((resolver, id), record) in &self.state.legacy_order_records {
            batch.put_order_record(resolver, id, Some(record.clone()));
        }
        for ((resolver, id), time) in &self.state.renewals {
            let (key, value) = renewal_request(resolver, id, *time);
            batch.set_entry(key, Some(value));
        }
        acme_store.store(batch).unwrap();
        acme_store
    }

    fn decide(&self) -> Decision {
        let policy = |name: &str, ca: &str| ResolverPolicy {
            directories: vec![ca.to_owned()],
            keep_unused: 30 * DAY,
            lifetime_max: 90 * DAY,
            can_issue_wildcards: name == "le",
            is_on_demand: self.is_on_demand && name == "le",
            ..ResolverPolicy::default()
        };
        let resolvers = [("le", CA), ("other", CA), ("private", OTHER_CA), ("staging", STAGING_CA)];
        let mut working_set =
            WorkingSet::new(resolvers.map(|(name, ca)| (name.to_owned(), policy(name, ca))).into());
        let mut hosts = Hosts::default();
        for host in self.wanted.iter().flat_map(|(_, names)| names).chain(&self.hosts) {
            hosts.add_name(host.clone());
        }
        if self.has_catch_all {
            hosts.add_filter("*".to_owned(), Box::new(CatchAll));
        }
        let needs = CertificateNeeds {
            wanted: self.wanted.clone(),
            provided_names: self.provided_names.clone(),
            hosts: Arc::new(hosts),
            ..CertificateNeeds::default()
        };
        working_set.adopt_changes(self.acme_store().inventory(), Arc::new(needs));
        for (place, info) in &self.renewal_infos {
            working_set.set_renewal_info(place.clone(), info.clone());
        }
        working_set.decide(&self.running, NOW)
    }

    fn ordering_resolvers(&self) -> Vec<String> {
        self.decide().due.into_iter().map(|((resolver, _), _)| resolver).collect()
    }

    fn next(&self) -> Option<u64> {
        self.decide().next_checks.into_values().min()
    }

    fn record(&self, all: &[&str]) -> OrderRecord {
        self.decide().record_updates[&place(all)].clone().unwrap()
    }

    fn due(&self) -> Vec<Vec<String>> {
        self.decide().due.into_iter().map(|(_, record)| record.names).collect()
    }
}

#[test]
fn only_names_without_a_certificate_are_ordered() {
    let world = World::default().wants(&["a.test", "b.test"]).wants(&["c.test"]);
    assert_eq!(world.due(), [names(&["a.test", "b.test"]), names(&["c.test"])]);
    let world = world.holds(&["b.test"], 1);
    assert_eq!(world.due(), [names(&["a.test"]), names(&["c.test"])]);
    let mut world = world.holds(&["*.test"], 1);
    assert!(world.due().is_empty(), "the wildcard covers them");
    world.held.clear();
    world.provided_names.insert("c.test".to_owned());
    assert_eq!(world.due(), [names(&["a.test", "b.test"])], "a file has one for c.test");
}

#[test]
fn a_wildcard_that_is_asked_for_spares_orders_and_no_name_is_ordered_twice() {
    let world = World::default().wants(&["x.a.test"]).wants(&["*.a.test", "a.test"]);
    assert_eq!(world.due(), [names(&["*.a.test", "a.test"])]);
    let world = World::default().wants(&["a.test", "b.test"]).wants(&["b.test", "c.test"]);
    assert_eq!(world.due(), [names(&["a.test", "b.test"]), names(&["c.test"])]);
    let mut world = World::default().wants(&["a.test"]);
    world.running.insert(place(&["a.test"]), names(&["a.test"]));
    assert!(world.due().is_empty(), "it is on its way");
    world.wanted = BTreeSet::from([("nobody".to_owned(), names(&["a.test"]))]);
    assert!(world.due().is_empty(), "no such resolver");
}

/// A wildcard without `dnsChallenge`, or a name without an address, must not delay certificates that share a name.
#[test]
fn an_order_that_fails_keeps_no_other_waiting() {
    let failed = || OrderRecord { failures: 1, next_try: NOW + 60, ..OrderRecord::default() };
    let mut world = World::default();
    for name in ["*.a.test", "x.a.test"] {
        world.wanted.insert(("other".to_owned(), names(&[name])));
    }
    assert_eq!(world.due(), [names(&["*.a.test"]), names(&["x.a.test"])]);
    let world = World::default().wants(&["*.a.test"]).records(&["*.a.test"], failed());
    let world = world.wants(&["x.a.test"]);
    assert_eq!(world.due(), [["x.a.test"]]);
    let world = (0..20).fold(world, |world, number| world.wants(&[&format!("{number}.a.test")]));
    assert!(world.due().is_empty(), "so many could use up the limits of the CA");
    assert_eq!(
        world.records(&["*.a.test"], OrderRecord { failures: 5, ..failed() }).due().len(),
        21
    );
    let both = ["bad.test", "good.test"];
    let world = World::default().wants(&both).records(&both, failed()).wants(&["good.test"]);
    assert_eq!(world.due(), [names(&["good.test"])]);
    let records = world.holds(&["good.test"], 1).decide().record_updates;
    assert_eq!(records[&place(&both)], None, "`bad.test` goes on alone");
}

#[test]
fn a_failure_is_retried_when_due_or_on_request() {
    let later = OrderRecord { failures: 1, next_try: NOW + 60, ..OrderRecord::default() };
    let mut world = World::default().wants(&["a.test"]).records(&["a.test"], later);
    assert_eq!((world.due().len(), world.next()), (0, Some(NOW + 60)));
    world.state.renewals.insert(place(&["a.test"]), NOW);
    assert_eq!(world.due().len(), 1);
    assert_eq!([1, 2, 3, 12, 99].map(|n| backoff_seconds(n, None, None)), [60, 120, 240, DAY, DAY]);
    assert_eq!(backoff_seconds(1, Some(7200), None), 7200);
}

#[test]
fn a_requested_renewal_that_failed_is_retried_after_its_backoff() {
    let decide = |requested, next_try| {
        let record = OrderRecord { requested, failures: 1, next_try, ..OrderRecord::default() };
        let world = World::default().wants(&["a.test"]).holds(&["a.test"], 1);
        let world = world.records(&["a.test"], record);
        (world.due().len(), world.next() == Some(next_try))
    };
    assert_eq!(decide(true, NOW + 60), (0, true));
    assert_eq!(decide(true, NOW), (1, false));
    assert_eq!(decide(false, NOW), (0, false));
}

/// A backoff that was stored while the clock was ahead would delay the retry by the same offset.
#[test]
fn a_pause_that_a_wrong_clock_has_stored_does_not_count() {
    let due = |failed_at, next_try| {
        let record = OrderRecord { failures: 1, failed_at, next_try, ..OrderRecord::default() };
        !World::default().wants(&["a.test"]).records(&["a.test"], record).due().is_empty()
    };
    assert!(due(NOW + 60 * DAY, NOW + 60 * DAY + 60));
    assert!(due(NOW + 90, NOW + 150), "also where it was ahead for less than a pause");
    assert!(!due(NOW - 30, NOW + 30));
    assert!(due(0, NOW + 8 * DAY), "an earlier release has not noted when it failed");
    assert!(!due(0, NOW + 6 * DAY), "an authority may have wanted that");
    let record = OrderRecord { unused_since: NOW + 900 * DAY, ..OrderRecord::default() };
    let world = World::default().holds(&["a.test"], 1).records(&["a.test"], record);
    let noted = world.decide().record_updates[&place(&["a.test"])].clone().unwrap();
    assert_eq!(noted.unused_since, NOW, "else it would be kept for years");
}

/// A one-day certificate must not expire during the backoff that follows an outage of its CA.
#[test]
fn what_lives_shortly_is_tried_again_soon() {
    assert_eq!([1, 9, 99].map(|n| backoff_seconds(n, None, Some(DAY))), [60, 3600, 3600]);
    assert_eq!(backoff_seconds(99, None, Some(90 * DAY)), DAY);
    assert_eq!(backoff_seconds(9, Some(7200), Some(DAY)), 7200);
}

#[test]
fn renewal_comes_after_two_thirds_of_the_life_or_when_the_authority_says() {
    let world = |age| World::default().wants(&["a.test"]).holds(&["a.test"], age);
    assert_eq!(world(50).due(), Vec::<Vec<String>>::new());
    let next = world(50).next().unwrap();
    assert!((NOW + 5 * DAY..=NOW + 10 * DAY).contains(&next));
    assert_eq!(world(60).due().len(), 1);
    let advised = world(60).advised(&["a.test"], Some(NOW + 7));
    assert_eq!((advised.due().len(), advised.next()), (0, Some(NOW + 7)));
    let advised = world(60).advised(&["a.test"], Some(NOW + 900 * DAY));
    assert_eq!(advised.record(&["a.test"]).renew_at, NOW + 21 * DAY, "not after its end");
    let mut long = world(60);
    long.held.values_mut().next().unwrap().not_after += 5 * 365 * DAY;
    assert_eq!(long.due().len(), 1, "only 90 days are counted with");
    let mut needs = world(1);
    needs.state.renewals.insert(place(&["a.test"]), NOW);
    assert_eq!(needs.due().len(), 1);
}

#[test]
fn what_has_just_been_issued_is_not_ordered_again_whatever_the_clock_says() {
    let due = |issued_at, age| {
        let record = OrderRecord { issued_at, ..OrderRecord::default() };
        let world = World::default().wants(&["a.test"]).holds(&["a.test"], age);
        !world.records(&["a.test"], record).due().is_empty()
    };
    assert!(!due(NOW - 60, 80) && due(NOW - DAY, 80));
    assert!(due(NOW + 90 * DAY, 80), "the clock was ahead when it was issued");
}

/// A leader may end between a certificate and the note of it: at the next renewal its order would bring the old one.
#[test]
fn an_order_whose_certificate_is_there_is_over() {
    let record =
        || OrderRecord { order: Some(OrderInProgress::default()), ..OrderRecord::default() };
    let order = |age| {
        let world = World::default().wants(&["a.test"]).holds(&["a.test"], age);
        let world = world.records(&["a.test"], record());
        world.decide().record_updates[&place(&["a.test"])].clone().unwrap().order
    };
    assert_eq!((order(1), order(60)), (None, Some(OrderInProgress::default())));
}

#[test]
fn the_ca_is_asked_once_before_a_renewal() {
    let world = |record| {
        World::default().wants(&["a.test"]).holds(&["a.test"], 70).records(&["a.test"], record)
    };
    let ordered = OrderRecord { order: Some(OrderInProgress::default()), ..OrderRecord::default() };
    let unasked = world(ordered.clone()).advised(&["a.test"], None);
    assert_eq!((unasked.due().len(), unasked.decide().renewal_info_queries.len()), (0, 1));
    assert!(unasked.record(&["a.test"]).order.is_some(), "it may be that of an earlier leader");
    assert_eq!(world(ordered).advised(&["a.test"], Some(NOW - 1)).due().len(), 1);
    let stored =
        world(OrderRecord::default()).advised(&["a.test"], Some(NOW + 2 * DAY)).record(&["a.test"]);
    let next_leader = world(stored).advised(&["a.test"], None);
    let next = BTreeMap::from([(place(&["a.test"]), NOW + DAY)]);
    assert_eq!(next_leader.decide(), Decision { next_checks: next, ..Decision::default() });
}

#[test]
fn the_ca_is_not_asked_about_an_expired_certificate() {
    let world =
        World::default().wants(&["a.test"]).holds(&["a.test"], 91).advised(&["a.test"], None);
    assert_eq!((world.due().len(), world.decide().renewal_info_queries.len()), (1, 0));
}

#[test]
fn renew_now_is_obeyed_once_for_a_new_certificate() {
    let due = |was_early| {
        let record = OrderRecord { issued_at: NOW - 60, was_early, ..OrderRecord::default() };
        let world = World::default().wants(&["a.test"]).holds(&["a.test"], 0);
        world.records(&["a.test"], record).advised(&["a.test"], Some(NOW - 9)).due().len()
    };
    assert_eq!((due(false), due(true)), (1, 0));
}

#[test]
fn a_short_lived_certificate_is_renewed_after_half_of_its_lifetime() {
    let mut world = World::default().wants(&["a.test"]).holds(&["a.test"], 3);
    world.held.values_mut().next().unwrap().not_after = NOW + 3 * DAY;
    assert_eq!(world.due().len(), 1);
}

#[test]
fn what_expires_first_is_ordered_first_and_new_names_last() {
    let world = World::default().wants(&["a.test"]).wants(&["b.test"]).wants(&["c.test"]);
    let world = world.holds(&["b.test"], 70).holds(&["c.test"], 89);
    assert_eq!(world.due(), [["c.test"], ["b.test"], ["a.test"]]);
}

#[test]
fn a_name_is_left_out_of_an_order_with_its_wildcard() {
    let world = World::default().wants(&["a.test", "*.a.test", "www.a.test", "x.y.a.test"]);
    assert_eq!(world.due(), [["a.test", "*.a.test", "x.y.a.test"]]);
}

#[test]
fn on_demand_certificates_are_renewed_while_allowed_and_failures_are_remembered() {
    let world = || World { is_on_demand: true, ..World::default() };
    assert_eq!(world().holds(&["a.test"], 89).due().len(), 1);
    let expired = world().holds(&["a.test"], 90);
    assert_eq!((expired.due().len(), expired.decide().to_delete.len()), (1, 0));
    let departed = OrderRecord { departed: true, ..OrderRecord::default() };
    assert_eq!(expired.records(&["a.test"], departed).decide().to_delete.len(), 1);
    let retries = |failures| {
        world().records(&["a.test"], OrderRecord { failures, ..OrderRecord::default() }).due().len()
    };
    assert_eq!([0, 16, 17].map(retries), [1, 1, 0]);
    let is_kept = |days: u64| {
        let record =
            OrderRecord { failures: 17, failed_at: NOW - days * DAY, ..OrderRecord::default() };
        world().records(&["a.test"], record).decide().record_updates.is_empty()
    };
    assert!(is_kept(6) && !is_kept(7));
}

#[test]
fn an_unused_certificate_is_renewed_for_thirty_days_and_removed_on_expiry() {
    let unused = |since: u64, age| {
        let unused_since = if since == 0 { 0 } else { NOW - since * DAY };
        let record = OrderRecord { unused_since, ..OrderRecord::default() };
        World::default().holds(&["a.test"], age).records(&["a.test"], record)
    };
    let first = unused(0, 1).decide().record_updates[&place(&["a.test"])].clone().unwrap();
    assert_eq!(first.unused_since, NOW);
    assert_eq!(unused(29, 60).due().len(), 1);
    assert_eq!(unused(30, 60).due(), Vec::<Vec<String>>::new());
    assert!(unused(30, 60).decide().to_delete.is_empty(), "it is still good");
    let over = unused(40, 90).decide();
    assert_eq!(over.to_delete, [place(&["a.test"])]);
    assert_eq!(over.record_updates, BTreeMap::from([(place(&["a.test"]), None)]));
}

/// The record of a certificate that was ordered here yesterday.
fn issued_by(directory: &str) -> OrderRecord {
    OrderRecord { directory: directory.to_owned(), issued_at: NOW - DAY, ..OrderRecord::default() }
}

/// The record of an order that is in backoff.
fn failed_for(name: &str, failures: u32) -> OrderRecord {
    OrderRecord {
        failures,
        next_try: NOW + 60,
        failed_names: names(&[name]),
        ..OrderRecord::default()
    }
}

#[test]
fn an_on_demand_name_that_fails_does_not_block_the_renewal_of_the_others() {
    for (all, renewed) in [(&["a.test", "gone.test"][..], "a.test"), (&["gone.test"], "gone.test")]
    {
        let world = World { is_on_demand: true, ..World::default() }.holds(all, 80);
        let record = OrderRecord { next_try: 0, ..failed_for("gone.test", 1) };
        assert_eq!(world.records(all, record).due(), [[renewed]]);
    }
}

#[test]
fn a_name_that_moves_is_ordered_at_once_and_only_by_its_new_resolver() {
    for resolver in ["other", "private", "staging"] {
        for (is_on_demand, age) in [(false, 1), (true, 1), (true, 80), (false, 91)] {
            let world = World { is_on_demand, ..World::default() }.holds(&["a.test"], age);
            let world = world.records(&["a.test"], issued_by(CA)).wants_from(resolver, &["a.test"]);
            assert_eq!(world.ordering_resolvers(), [resolver]);
            assert_eq!(world.record(&["a.test"]).superseded, ["a.test"]);
        }
    }
    let late = World::default().holds(&["a.test"], 89).records(&["a.test"], issued_by(CA));
    let resolvers = late.wants_from("private", &["a.test"]).ordering_resolvers();
    assert_eq!(resolvers, ["le", "private"], "visitors still get it shortly before its expiry");
    let both = ["a.test", "b.test"];
    let world = World::default()
        .holds(&both, 1)
        .records(&both, issued_by(CA))
        .wants(&["a.test"])
        .wants_from("private", &["b.test"]);
    assert_eq!(world.due(), [["b.test"]]);
    assert_eq!(world.record(&both).superseded, ["b.test"]);
}

#[test]
fn a_wildcard_spares_the_orders_of_resolvers_that_accept_its_ca() {
    let due = |resolver| {
        let world = World::default().wants(&["*.a.test"]).holds(&["*.a.test"], 1);
        world.records(&["*.a.test"], issued_by(CA)).wants_from(resolver, &["x.a.test"]).due().len()
    };
    assert_eq!(["le", "other", "staging", "private"].map(due), [0, 0, 0, 1]);
}

#[test]
fn a_certificate_that_is_revoked_or_from_another_ca_is_replaced() {
    let world = |ca| {
        World::default()
            .wants(&["a.test"])
            .holds(&["a.test"], 1)
            .records(&["a.test"], issued_by(ca))
    };
    let cas = [CA, "https://CA.test/directory/", "https://ca.test", OTHER_CA, STAGING_CA];
    assert_eq!(cas.map(|ca| world(ca).due().len()), [0, 0, 0, 1, 1]);
    assert_eq!(World { is_revoked: true, ..world(CA) }.due().len(), 1);
    let due = |ca| World { issuer: "(STAGING)", ..world(ca) }.due().len();
    assert_eq!(["", CA].map(due), [1, 0], "the configured CA would issue the same again");
}

#[test]
fn an_imported_certificate_is_kept_until_its_renewal() {
    for resolver in ["le", "other"] {
        let world =
            |age| World::default().holds(&["a.test"], age).wants_from(resolver, &["a.test"]);
        let record = world(1).record(&["a.test"]);
        assert_eq!(record.directory, CA);
        assert!(
            world(1).due().is_empty() && world(1).records(&["a.test"], record).due().is_empty()
        );
        assert_eq!(world(60).ordering_resolvers(), [resolver]);
    }
}

#[test]
fn a_change_of_the_ca_ends_the_backoff() {
    let due = |ca: &str| {
        let record = OrderRecord { failed_ca_server: ca.to_owned(), ..failed_for("a.test", 9) };
        World::default().wants(&["a.test"]).records(&["a.test"], record).due().len()
    };
    assert_eq!([CA, STAGING_CA].map(due), [0, 1]);
}

#[test]
fn the_other_names_of_a_failing_order_go_on_without_it() {
    let all = ["a.test", "b.test", "c.test"];
    let world =
        |failures| World::default().wants(&all).records(&all, failed_for("a.test", failures));
    assert_eq!(world(1).due(), [["b.test", "c.test"]]);
    let rest = |failures| world(1).records(&all[1..], failed_for("b.test", failures)).due();
    assert!(rest(1).is_empty(), "all names may be failing");
    assert_eq!(rest(2), [["c.test"]]);
    assert!(world(1).holds(&all, 70).due().is_empty(), "there is time for a retry");
    for (failures, age) in [(2, 70), (1, 85), (1, 95)] {
        assert_eq!(world(failures).holds(&all, age).due(), [["b.test", "c.test"]]);
    }
}

#[test]
fn an_order_is_halved_if_no_name_is_known_to_be_at_fault() {
    let all = ["a.test", "b.test", "c.test", "d.test"];
    let failed = |failures, failed_at| OrderRecord { failed_at, ..failed_for(ANY_NAME, failures) };
    let world = |failures| World::default().wants(&all).records(&all, failed(failures, NOW - 9));
    assert_eq!(world(1).due(), [&all[..2], &all[2..]]);
    assert_eq!(world(2).due(), all.map(|name| [name]));
    let mut half_failed =
        world(1).records(&all[..2], OrderRecord { next_try: 0, ..failed(1, NOW) });
    assert_eq!(half_failed.due(), [&all[2..]], "a part is tried once for each failure");
    half_failed.running.insert(place(&all[2..]), names(&all[2..]));
    assert_eq!(half_failed.due(), Vec::<Vec<String>>::new());
    let half_issued = world(1).records(&all[..2], failed(1, NOW)).holds(&all[2..], 0);
    assert_eq!(half_issued.due(), [["a.test"], ["b.test"]]);
    assert!(world(1).holds(&all, 70).due().is_empty(), "there is time for a retry");
    assert_eq!(world(2).holds(&all, 70).due(), [&all[..2], &all[2..]]);
}

#[test]
fn an_on_demand_renewal_is_halved_and_then_omits_the_name_at_fault() {
    let all = ["a.test", "b.test", "c.test"];
    let due = |tried: &[&str], suspect| {
        let mut world = World { is_on_demand: true, ..World::default() }.holds(&all, 80);
        let record = OrderRecord { names: names(tried), next_try: 0, ..failed_for(suspect, 1) };
        world.state.legacy_order_records.insert(place(&all), record);
        world.due()
    };
    assert_eq!(due(&all, ANY_NAME), [&all[..2]]);
    assert_eq!(due(&all[..1], "a.test"), [&all[1..]]);
}

/// A name that can no longer be validated, such as a sold domain, would fail each renewal.
#[test]
fn an_unused_name_does_not_end_the_others() {
    let due = |failures| {
        let record = OrderRecord { failures, ..OrderRecord::default() };
        let both = ["keep.test", "sold.test"];
        World::default().wants(&["keep.test"]).holds(&both, 70).records(&both, record).due()
    };
    assert_eq!(due(0), [names(&["keep.test", "sold.test"])]);
    assert_eq!(due(1), [names(&["keep.test"])]);
}

#[test]
fn a_failure_is_forgotten_with_the_router_that_caused_it() {
    let record = OrderRecord { failures: 3, next_try: NOW + 60, ..OrderRecord::default() };
    let world = World::default().records(&["a.test"], record);
    assert_eq!(world.decide().record_updates, BTreeMap::from([(place(&["a.test"]), None)]));
    let still = world.wants(&["a.test"]);
    assert!(still.decide().record_updates.is_empty());
}

/// A certificate that no router has requested for 40 days.
fn unrequested(all: &[&str], age: u64, record: OrderRecord) -> World {
    World::default()
        .holds(all, age)
        .records(all, OrderRecord { unused_since: NOW - 40 * DAY, ..record })
}

#[test]
fn a_certificate_is_renewed_while_a_host_gets_it() {
    for listed in ["a.test", "*.test"] {
        let world = |age| unrequested(&[listed], age, OrderRecord::default());
        assert_eq!(world(70).routes(&["x.y.test"]).due(), Vec::<Vec<String>>::new());
        assert_eq!(world(70).routes(&["a.test"]).due(), [[listed]]);
        assert_eq!(world(70).routes(&["a.test"]).record(&[listed]).unused_since, 0);
        assert_eq!(World { has_catch_all: true, ..world(70) }.due(), [[listed]]);
        let expired = world(95).routes(&["a.test"]).decide();
        assert_eq!((expired.due.len(), expired.to_delete.len()), (1, 0));
    }
    let hidden = unrequested(&["*.test"], 70, OrderRecord::default()).holds(&["a.test"], 1);
    assert!(hidden.routes(&["a.test"]).due().is_empty(), "its only host gets another one");
}

#[test]
fn a_catch_all_keeps_neither_a_former_customer_nor_a_domain_that_has_left() {
    let departed = || {
        let record = OrderRecord { departed: true, ..OrderRecord::default() };
        World { is_on_demand: true, has_catch_all: true, ..unrequested(&["a.test"], 91, record) }
    };
    assert_eq!(departed().decide().to_delete.len(), 1);
    assert_eq!(departed().routes(&["a.test"]).due().len(), 1, "a router names it");
    let failing = |failures| World {
        has_catch_all: true,
        ..unrequested(&["a.test"], 91, failed_for("a.test", failures))
    };
    assert_eq!([1, 17].map(|failures| failing(failures).decide().to_delete.len()), [0, 1]);
    assert_eq!(failing(17).routes(&["a.test"]).decide().to_delete, []);
}

#[test]
fn a_served_name_is_ordered_without_another_that_fails() {
    let both = ["a.test", "sold.test"];
    let world = |failures| unrequested(&both, 70, failed_for("sold.test", failures)).routes(&both);
    assert!(world(1).due().is_empty(), "there is time for a retry");
    assert_eq!(world(2).due(), [["a.test"]]);
    let retry = OrderRecord { next_try: 0, ..failed_for("sold.test", 2) };
    let split = unrequested(&both, 70, retry).routes(&both).holds(&["a.test"], 0);
    assert_eq!(split.due(), [["sold.test"]]);
}
