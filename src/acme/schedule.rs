//! What is to be ordered, renewed and given up, and when to look again. Pure: time is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use sha2::{Digest as _, Sha256};

use super::leaf::Leaf;
use super::state::{Place, Record, State, WAIT_MAX, id};

/// Exponential backoff after failures: the first pause, in seconds.
const PAUSE: u64 = 60;
/// The longest.
const PAUSE_MAX: u64 = 24 * 3600;

/// Between two renewals of a name that nobody has asked for, in seconds; less for what lives shortly.
const AGAIN: u64 = 24 * 3600;

/// What the decision goes by.
pub(crate) struct Facts<'a> {
    /// Resolver and names of each certificate that is asked for.
    pub wanted: &'a BTreeSet<(String, Vec<String>)>,
    /// What resolvers have got, by resolver and id.
    pub held: &'a BTreeMap<Place, Leaf>,
    /// Names of certificates that are served and come from elsewhere.
    pub others: &'a BTreeSet<String>,
    pub state: &'a State,
    /// When each is renewed, where the authority has said so.
    pub(crate) advised: &'a BTreeMap<Place, u64>,
    /// Those whose authority has still to say so, since this leader began.
    pub(crate) unadvised: &'a BTreeSet<Place>,
    /// Orders that are being carried out.
    pub running: &'a BTreeMap<Place, Vec<String>>,
    /// How long what nobody asks for is renewed, by resolver; only resolvers that work are here.
    pub(crate) keep_unused: &'a BTreeMap<String, u64>,
    /// Resolvers that can prove wildcards.
    pub(crate) wildcards: &'a BTreeSet<String>,
    /// The longest lifetime that is counted with, by resolver.
    pub(crate) lifetimes: &'a BTreeMap<String, u64>,
    /// Seconds since 1970.
    pub now: u64,
}

/// What is to be done.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// To be ordered now, with their names.
    pub due: Vec<(Place, Vec<String>)>,
    /// Records that are to be stored otherwise than they are; `None`: removed.
    pub records: BTreeMap<Place, Option<Record>>,
    /// Certificates that have ended and that nobody has asked for in long.
    pub ended: Vec<Place>,
    /// When something changes by itself, in seconds since 1970.
    pub next: Option<u64>,
}

impl Decision {
    fn at(&mut self, time: u64) {
        self.next = Some(self.next.map_or(time, |next| next.min(time)));
    }
}

/// Names that are asked for, so that it is quickly known whether a certificate is of use.
struct Asked<'a> {
    names: BTreeSet<(&'a str, &'a str)>,
    /// What follows their first label.
    parents: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Asked<'a> {
    fn of(wanted: &'a BTreeSet<(String, Vec<String>)>) -> Self {
        let names = wanted
            .iter()
            .flat_map(|(resolver, names)| names.iter().map(|name| (&**resolver, &**name)));
        let parents = |&(resolver, name): &(&'a str, &'a str)| {
            name.split_once('.').map(|(_, parent)| (resolver, parent))
        };
        let names: BTreeSet<_> = names.collect();
        Self { parents: names.iter().filter_map(parents).collect(), names }
    }

    /// True if somebody asks `resolver` for one of `names`, or for a name that one of them covers.
    fn any(&self, resolver: &str, names: &[String]) -> bool {
        names.iter().any(|name| {
            self.names.contains(&(resolver, name))
                || name
                    .strip_prefix("*.")
                    .is_some_and(|parent| self.parents.contains(&(resolver, parent)))
        })
    }

    /// What a certificate for `names` is renewed for after a failure: a name that nobody asks for any more, and that
    /// cannot be proved, must not end the others.
    fn still(&self, resolver: &str, names: &[String]) -> Vec<String> {
        let still = |name: &&String| self.any(resolver, std::slice::from_ref(*name));
        let asked: Vec<String> = names.iter().filter(still).cloned().collect();
        if asked.is_empty() { names.to_vec() } else { asked }
    }
}

/// Decides.
pub(crate) fn decide(facts: &Facts<'_>) -> Decision {
    let mut decision = Decision::default();
    let asked = Asked::of(facts.wanted);
    let there = lasting(facts, &asked);
    let mut wanted = missing(facts, &there);
    renewals(facts, &asked, &mut wanted, &mut decision);
    for (place, names) in wanted {
        if facts.running.contains_key(&place) {
            continue;
        }
        let record = facts.state.records.get(&place);
        let not_before = record.map_or(0, |record| record.not_before(facts.now));
        if not_before <= facts.now || facts.state.renewals.contains_key(&place) {
            decision.due.push((place, names));
        } else {
            decision.at(not_before);
        }
    }
    abandoned(facts, &asked, &there, &mut decision);
    decision
}

/// Names whose certificates are there to stay. One that is no longer renewed does not count: its names may be asked of
/// another resolver, and must have their next certificate before it ends.
fn lasting<'a>(facts: &Facts<'a>, asked: &Asked<'_>) -> BTreeSet<&'a str> {
    let held = facts.held.iter().filter(|(place, leaf)| !unused(facts, asked, place, leaf).1);
    let held = held.flat_map(|(_, leaf)| &leaf.names);
    facts.others.iter().chain(held).map(String::as_str).collect()
}

/// Since when nobody asks the resolver for a certificate that it has got (0: somebody does), and whether that is so long
/// that it is not renewed.
fn unused(facts: &Facts<'_>, asked: &Asked<'_>, place: &Place, leaf: &Leaf) -> (u64, bool) {
    let known = facts.state.records.get(place).map_or(0, |record| record.unused_since);
    let since = match (asked.any(&place.0, &leaf.names), known) {
        (true, _) => 0,
        (false, 0) => facts.now,
        // The clock has been put back.
        (false, since) => since.min(facts.now),
    };
    let keep = facts.keep_unused.get(&place.0).copied().unwrap_or_default();
    (since, since > 0 && since.saturating_add(keep) <= facts.now)
}

/// Names that no certificate covers, as the certificates that they will have.
fn missing(facts: &Facts<'_>, there: &BTreeSet<&str>) -> BTreeMap<Place, Vec<String>> {
    let mut there = there.clone();
    there.extend(facts.running.values().flatten().map(String::as_str));
    let mut missing = BTreeMap::new();
    // Wildcards first: what they cover is not ordered by itself.
    let wild = |names: &[String]| names.iter().any(|name| name.starts_with("*."));
    let mut wanted: Vec<_> = facts.wanted.iter().collect();
    wanted.sort_by_key(|(_, names)| !wild(names));
    for (resolver, names) in wanted {
        if !facts.keep_unused.contains_key(resolver) {
            continue;
        }
        let open: Vec<String> =
            names.iter().filter(|name| !is_covered(&there, name)).cloned().collect();
        if open.is_empty() {
            continue;
        }
        let place = (resolver.clone(), id(&open));
        // Who asks for one of them alone does not wait for an order that fails, nor for a wildcard that cannot be proved.
        // For others he does: once they have a provider again, hundreds of orders would use up what the authority allows.
        let fails = facts.state.records.get(&place).is_some_and(|record| record.failures > 0);
        let proves = facts.wildcards.contains(resolver);
        let waits = |name: &&String| if name.starts_with("*.") { proves } else { !fails };
        let coming = names.iter().filter(|name| open.contains(name));
        there.extend(coming.filter(waits).map(String::as_str));
        missing.insert(place, open);
    }
    missing
}

fn is_covered(there: &BTreeSet<&str>, name: &str) -> bool {
    there.contains(name)
        || name
            .split_once('.')
            .is_some_and(|(_, parent)| there.contains(format!("*.{parent}").as_str()))
}

/// Adds what must be renewed, and notes what nobody asks for.
fn renewals(
    facts: &Facts<'_>,
    asked: &Asked<'_>,
    wanted: &mut BTreeMap<Place, Vec<String>>,
    decision: &mut Decision,
) {
    for (place, leaf) in facts.held {
        let Some(keep) = facts.keep_unused.get(&place.0) else { continue };
        let record = facts.state.records.get(place).cloned().unwrap_or_default();
        let (since, dropped) = unused(facts, asked, place, leaf);
        if dropped && leaf.not_after <= facts.now {
            decision.ended.push(place.clone());
            decision.records.insert(place.clone(), None);
            continue;
        }
        let renew_at = renewal(facts, place, leaf).max(soonest(&record, leaf, facts.now));
        let names = if record.names.is_empty() { &leaf.names } else { &record.names };
        let unadvised = facts.unadvised.contains(place);
        let is_time = renew_at <= facts.now && !unadvised;
        let is_requested = record.requested || facts.state.renewals.contains_key(place);
        let due = !dropped && (is_time || is_requested);
        let next = Record {
            names: names.clone(),
            // Its certificate is there, and only the end of the order was not noted.
            order: record.order.clone().filter(|_| due || unadvised),
            unused_since: since,
            renew_at: if dropped { 0 } else { renew_at },
            ..record.clone()
        };
        if next != record && !facts.running.contains_key(place) {
            decision.records.insert(place.clone(), Some(next));
        }
        if dropped {
            decision.at(leaf.not_after);
        } else if due {
            let fails = record.failures > 0;
            let names = if fails { asked.still(&place.0, names) } else { names.clone() };
            wanted.insert(place.clone(), names);
        } else if !unadvised {
            decision.at(renew_at);
        }
        if since > 0 && !dropped {
            decision.at(since.saturating_add(*keep));
        }
    }
}

/// When a certificate is renewed: as the authority says, else after two thirds of its life, a little earlier for some.
fn renewal(facts: &Facts<'_>, place: &Place, leaf: &Leaf) -> u64 {
    let life = leaf.not_after.saturating_sub(leaf.not_before);
    if let Some(advised) = facts.advised.get(place) {
        return (*advised).min(leaf.not_after.saturating_sub(life / 10));
    }
    let life = facts.lifetimes.get(&place.0).map_or(life, |longest| life.min(*longest));
    let early = share(&place.1, life / 20);
    leaf.not_before.saturating_add(life / 3 * 2).saturating_sub(early)
}

/// Before this time nothing is renewed again. Where the clock is months ahead, or an authority names a time that has gone
/// for what it has just issued, a certificate would be ordered for ever.
fn soonest(record: &Record, leaf: &Leaf, now: u64) -> u64 {
    let life = leaf.not_after.saturating_sub(leaf.not_before);
    match record.issued_at {
        // The clock has been put back.
        issued_at if issued_at > now => 0,
        issued_at => issued_at.saturating_add((life / 3).min(AGAIN)),
    }
}

/// A part of `whole` that is always the same for the same name, so that names are spread and peers agree.
pub(crate) fn share(name: &str, whole: u64) -> u64 {
    let digest: [u8; 32] = Sha256::digest(name).into();
    let number = digest.iter().take(4).fold(0, |number, byte| number << 8 | u64::from(*byte));
    // Below 2³², so that the product fits for thousands of years.
    whole.saturating_mul(number) >> 32
}

/// Records of certificates that never came and that nobody asks for any more, or not for these names together: some are in
/// another certificate.
fn abandoned(
    facts: &Facts<'_>,
    asked: &Asked<'_>,
    there: &BTreeSet<&str>,
    decision: &mut Decision,
) {
    let records = facts.state.records.iter().filter(|(place, record)| {
        let over = !asked.any(&place.0, &record.names)
            || record.names.iter().any(|name| is_covered(there, name));
        over && !facts.held.contains_key(*place) && !facts.running.contains_key(*place)
    });
    decision.records.extend(records.map(|(place, _)| (place.clone(), None)));
}

/// How long to wait after so many failures: a minute, doubling, a day at most; longer where the authority wants it. What
/// lives for a day only, as `life` says of the certificate that is there, must not end between two tries.
pub(crate) fn pause(failures: u32, after: Option<u64>, life: Option<u64>) -> u64 {
    let longest = life.map_or(PAUSE_MAX, |life| (life / 24).clamp(PAUSE, PAUSE_MAX));
    let backoff = Backoff::new(Duration::from_secs(PAUSE), Duration::from_secs(longest));
    backoff
        .base_delay(failures.saturating_sub(1))
        .as_secs()
        .max(after.unwrap_or_default().min(WAIT_MAX))
}

#[cfg(test)]
mod tests {
    use super::super::state::Order;
    use super::*;

    const DAY: u64 = 24 * 3600;
    const NOW: u64 = 20_000 * DAY;

    /// What there is in a test; resolver `le` unless said otherwise.
    #[derive(Default)]
    struct World {
        wanted: BTreeSet<(String, Vec<String>)>,
        held: BTreeMap<Place, Leaf>,
        others: BTreeSet<String>,
        state: State,
        advised: BTreeMap<Place, u64>,
        unadvised: BTreeSet<Place>,
        running: BTreeMap<Place, Vec<String>>,
    }

    fn names(all: &[&str]) -> Vec<String> {
        all.iter().map(|&name| name.to_owned()).collect()
    }

    fn place(all: &[&str]) -> Place {
        ("le".to_owned(), id(&names(all)))
    }

    impl World {
        fn wants(mut self, all: &[&str]) -> Self {
            self.wanted.insert(("le".to_owned(), names(all)));
            self
        }

        /// A certificate of 90 days that is `age` days old.
        fn holds(mut self, all: &[&str], age: u64) -> Self {
            let not_before = NOW - age * DAY;
            let not_after = not_before + 90 * DAY;
            let leaf = Leaf { names: names(all), not_before, not_after, identifier: String::new() };
            self.held.insert(place(all), leaf);
            self
        }

        fn records(mut self, all: &[&str], record: Record) -> Self {
            self.state.records.insert(place(all), Record { names: names(all), ..record });
            self
        }

        fn decide(&self) -> Decision {
            decide(&Facts {
                wanted: &self.wanted,
                held: &self.held,
                others: &self.others,
                state: &self.state,
                advised: &self.advised,
                unadvised: &self.unadvised,
                running: &self.running,
                keep_unused: &["le", "other"].map(|name| (name.to_owned(), 30 * DAY)).into(),
                wildcards: &BTreeSet::from(["le".to_owned()]),
                lifetimes: &BTreeMap::from([("le".to_owned(), 90 * DAY)]),
                now: NOW,
            })
        }

        fn due(&self) -> Vec<Vec<String>> {
            self.decide().due.into_iter().map(|(_, names)| names).collect()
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
        world.others.insert("c.test".to_owned());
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

    /// A wildcard without `dnsChallenge`, or one name without an address, kept all certificates back that share a name.
    #[test]
    fn an_order_that_fails_keeps_no_other_waiting() {
        let failed = || Record { failures: 1, next_try: NOW + 60, ..Record::default() };
        let mut world = World::default();
        for name in ["*.a.test", "x.a.test"] {
            world.wanted.insert(("other".to_owned(), names(&[name])));
        }
        assert_eq!(world.due(), [names(&["*.a.test"]), names(&["x.a.test"])]);
        let world = World::default().wants(&["*.a.test"]).records(&["*.a.test"], failed());
        assert!(world.wants(&["x.a.test"]).due().is_empty(), "it may still come");
        let both = ["bad.test", "good.test"];
        let world = World::default().wants(&both).records(&both, failed()).wants(&["good.test"]);
        assert_eq!(world.due(), [names(&["good.test"])]);
        let records = world.holds(&["good.test"], 1).decide().records;
        assert_eq!(records[&place(&both)], None, "`bad.test` goes on alone");
    }

    #[test]
    fn a_failure_is_tried_again_when_its_time_has_come_or_somebody_asks() {
        let later = Record { failures: 1, next_try: NOW + 60, ..Record::default() };
        let mut world = World::default().wants(&["a.test"]).records(&["a.test"], later);
        let decision = world.decide();
        assert_eq!((decision.due.len(), decision.next), (0, Some(NOW + 60)));
        world.state.renewals.insert(place(&["a.test"]), NOW);
        assert_eq!(world.due().len(), 1);
        assert_eq!([1, 2, 3, 12, 99].map(|n| pause(n, None, None)), [60, 120, 240, DAY, DAY]);
        assert_eq!(pause(1, Some(7200), None), 7200);
    }

    #[test]
    fn a_requested_renewal_that_failed_is_retried_after_its_backoff() {
        let decide = |requested, next_try| {
            let record = Record { requested, failures: 1, next_try, ..Record::default() };
            let world = World::default().wants(&["a.test"]).holds(&["a.test"], 1);
            let decision = world.records(&["a.test"], record).decide();
            (decision.due.len(), decision.next == Some(next_try))
        };
        assert_eq!(decide(true, NOW + 60), (0, true));
        assert_eq!(decide(true, NOW), (1, false));
        assert_eq!(decide(false, NOW), (0, false));
    }

    /// A leader whose clock was ahead for seconds had stored its pause: nobody tried again for as long as it was ahead.
    #[test]
    fn a_pause_that_a_wrong_clock_has_stored_does_not_count() {
        let due = |failed_at, next_try| {
            let record = Record { failures: 1, failed_at, next_try, ..Record::default() };
            !World::default().wants(&["a.test"]).records(&["a.test"], record).due().is_empty()
        };
        assert!(due(NOW + 60 * DAY, NOW + 60 * DAY + 60));
        assert!(due(NOW + 90, NOW + 150), "also where it was ahead for less than a pause");
        assert!(!due(NOW - 30, NOW + 30));
        assert!(due(0, NOW + 8 * DAY), "an earlier release has not noted when it failed");
        assert!(!due(0, NOW + 6 * DAY), "an authority may have wanted that");
        let record = Record { unused_since: NOW + 900 * DAY, ..Record::default() };
        let world = World::default().holds(&["a.test"], 1).records(&["a.test"], record);
        let noted = world.decide().records[&place(&["a.test"])].clone().unwrap();
        assert_eq!(noted.unused_since, NOW, "else it would be kept for years");
    }

    /// After some hours without an authority a certificate of a day ended, though the authority was there again.
    #[test]
    fn what_lives_shortly_is_tried_again_soon() {
        assert_eq!([1, 9, 99].map(|n| pause(n, None, Some(DAY))), [60, 3600, 3600]);
        assert_eq!(pause(99, None, Some(90 * DAY)), DAY);
        assert_eq!(pause(9, Some(7200), Some(DAY)), 7200);
    }

    #[test]
    fn renewal_comes_after_two_thirds_of_the_life_or_when_the_authority_says() {
        let world = |age| World::default().wants(&["a.test"]).holds(&["a.test"], age);
        assert!(world(50).due().is_empty());
        let next = world(50).decide().next.unwrap();
        assert!((NOW + 5 * DAY..=NOW + 10 * DAY).contains(&next));
        assert_eq!(world(60).due().len(), 1);
        let mut advised = world(60);
        advised.advised.insert(place(&["a.test"]), NOW + 7);
        assert_eq!((advised.due().len(), advised.decide().next), (0, Some(NOW + 7)));
        advised.advised.insert(place(&["a.test"]), NOW + 900 * DAY);
        assert_eq!(advised.decide().next, Some(NOW + 21 * DAY), "not after its end");
        let mut long = world(60);
        long.held.values_mut().next().unwrap().not_after += 5 * 365 * DAY;
        assert_eq!(long.due().len(), 1, "only 90 days are counted with");
        let mut asked = world(1);
        asked.state.renewals.insert(place(&["a.test"]), NOW);
        assert_eq!(asked.due().len(), 1);
    }

    #[test]
    fn what_has_just_been_issued_is_not_ordered_again_whatever_the_clock_says() {
        let due = |issued_at, age| {
            let record = Record { issued_at, ..Record::default() };
            let world = World::default().wants(&["a.test"]).holds(&["a.test"], age);
            !world.records(&["a.test"], record).due().is_empty()
        };
        assert!(!due(NOW - 60, 80) && due(NOW - DAY, 80));
        assert!(due(NOW + 90 * DAY, 80), "the clock was ahead when it was issued");
    }

    /// A leader may end between a certificate and the note of it: at the next renewal its order would bring the old one.
    #[test]
    fn an_order_whose_certificate_is_there_is_over() {
        let record = || Record { order: Some(Order::default()), ..Record::default() };
        let order = |age| {
            let world = World::default().wants(&["a.test"]).holds(&["a.test"], age);
            let world = world.records(&["a.test"], record());
            world.decide().records[&place(&["a.test"])].clone().unwrap().order
        };
        assert_eq!((order(1), order(60)), (None, Some(Order::default())));
    }

    /// Else each new leader would renew what the authority wants to be renewed later.
    #[test]
    fn a_new_leader_asks_the_authority_before_it_renews() {
        let record = Record { order: Some(Order::default()), ..Record::default() };
        let mut world = World::default().wants(&["a.test"]).holds(&["a.test"], 70);
        world = world.records(&["a.test"], record);
        world.unadvised.insert(place(&["a.test"]));
        let decision = world.decide();
        assert_eq!((decision.due.len(), decision.next), (0, None));
        let noted = decision.records[&place(&["a.test"])].as_ref().unwrap();
        assert!(noted.order.is_some(), "it may be that of an earlier leader");
        world.unadvised.clear();
        assert_eq!(world.due().len(), 1);
    }

    #[test]
    fn what_nobody_asks_for_is_renewed_for_thirty_days_and_goes_when_it_ends() {
        let unused = |since: u64, age| {
            let unused_since = if since == 0 { 0 } else { NOW - since * DAY };
            let record = Record { unused_since, ..Record::default() };
            World::default().holds(&["a.test"], age).records(&["a.test"], record)
        };
        let first = unused(0, 1).decide().records[&place(&["a.test"])].clone().unwrap();
        assert_eq!(first.unused_since, NOW);
        assert_eq!(unused(29, 60).due().len(), 1);
        assert!(unused(30, 60).due().is_empty());
        assert!(unused(30, 60).decide().ended.is_empty(), "it is still good");
        let over = unused(40, 90).decide();
        assert_eq!(over.ended, [place(&["a.test"])]);
        assert_eq!(over.records, BTreeMap::from([(place(&["a.test"]), None)]));
    }

    /// Whoever had gone over to another resolver got no certificate from it before the old one had ended.
    #[test]
    fn another_resolver_takes_over_before_the_certificate_ends() {
        let unused = |days: u64| {
            let record = Record { unused_since: NOW - days * DAY, ..Record::default() };
            let mut world = World::default().holds(&["a.test"], 50).records(&["a.test"], record);
            world.wanted.insert(("other".to_owned(), names(&["a.test"])));
            world.decide().due
        };
        assert!(unused(29).is_empty());
        assert_eq!(unused(30), [(("other".to_owned(), "a.test".to_owned()), names(&["a.test"]))]);
    }

    /// One that had been sold, say, was asked for with the others until their certificate had ended.
    #[test]
    fn a_name_that_nobody_asks_for_does_not_end_the_others() {
        let due = |failures| {
            let record = Record { failures, ..Record::default() };
            let both = ["keep.test", "sold.test"];
            World::default().wants(&["keep.test"]).holds(&both, 70).records(&both, record).due()
        };
        assert_eq!(due(0), [names(&["keep.test", "sold.test"])]);
        assert_eq!(due(1), [names(&["keep.test"])]);
    }

    #[test]
    fn a_failure_is_forgotten_with_the_router_that_caused_it() {
        let record = Record { failures: 3, next_try: NOW + 60, ..Record::default() };
        let world = World::default().records(&["a.test"], record);
        assert_eq!(world.decide().records, BTreeMap::from([(place(&["a.test"]), None)]));
        let still = world.wants(&["a.test"]);
        assert!(still.decide().records.is_empty());
    }
}
