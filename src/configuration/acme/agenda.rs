//! Selects the certificates that the leader has to look at, so that a decision does not go through all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_state::records::Kind;

use super::book;
use super::inventory::Inventory;
use super::leaf::Leaf;
use super::schedule::{self, Asked, Decision, Facts, Policy, is_covered, is_lasting};
use super::state::{Place, Record, RenewalInfo, key_of, place_of};

/// Changed certificates in one decision.
const CHANGED_MAX: usize = 2000;
/// Renewals in one decision that are waiting for their turn.
const BACKLOG_MAX: usize = 100;

type Key = Arc<str>;
type Wanted = BTreeSet<(String, Vec<String>)>;

/// The leader's working set.
#[derive(Default)]
pub(crate) struct Agenda {
    policies: BTreeMap<String, Policy>,
    pub inventory: Arc<Inventory>,
    configured: Arc<book::Asked>,
    pub asked: Asked,
    /// What the configuration asks for and is not covered; `None`: all of it must be checked.
    uncovered: Option<Wanted>,
    changed: BTreeSet<Key>,
    /// By the time of their next look. One that is out of date only causes a look too many.
    timers: BTreeSet<(u64, Key)>,
    /// Renewals that are due, and queries for renewal information, by the certificate's expiry.
    renewals: BTreeSet<(i64, Key)>,
    queries: BTreeSet<(i64, Key)>,
    answers: BTreeMap<Place, RenewalInfo>,
    /// The next retry of a name without a certificate.
    retry: Option<u64>,
}

impl Agenda {
    pub(crate) fn new(policies: BTreeMap<String, Policy>) -> Self {
        Self { policies, ..Self::default() }
    }

    /// Takes over the current state; false if it is unchanged.
    pub(crate) fn follow(
        &mut self,
        inventory: Arc<Inventory>,
        configured: Arc<book::Asked>,
    ) -> bool {
        let is_changed = !Arc::ptr_eq(&self.inventory, &inventory);
        let before = std::mem::replace(&mut self.inventory, inventory);
        for key in before.changed_certificates(&self.inventory) {
            let [old, new] = [&before, &self.inventory]
                .map(|it| it.certificates().get(&key).map(|it| &it.pair.names));
            if old.is_some() && old != new {
                self.uncovered = None;
            }
            self.changed.insert(key);
        }
        self.changed.append(&mut before.changed_orders(&self.inventory));
        if Arc::ptr_eq(&self.configured, &configured) {
            return is_changed;
        }
        let before = std::mem::replace(&mut self.configured, configured);
        let names = before
            .wanted
            .symmetric_difference(&self.configured.wanted)
            .flat_map(|(_, names)| names);
        self.changed
            .extend(names.flat_map(|name| self.inventory.covering(name)).map(|it| it.key.clone()));
        self.asked = Asked::of(&self.configured.wanted);
        self.uncovered = None;
        true
    }

    /// Looks at everything again, as after a change of the clock.
    pub(crate) fn review_all(&mut self) {
        self.changed.extend(self.inventory.certificates().keys().cloned());
        self.timers.clear();
        self.uncovered = None;
    }

    /// Looks at a certificate in the next decision.
    pub(crate) fn review(&mut self, place: &Place) {
        self.changed.insert(key_of(&place.0, &place.1).into());
    }

    pub(crate) fn answer(&mut self, place: Place, info: RenewalInfo) {
        self.review(&place);
        self.answers.insert(place, info);
    }

    /// Takes a renewal out of the backlog until `time`, so that it does not hide those of other resolvers.
    pub(crate) fn postpone(&mut self, place: &Place, time: u64) {
        if let Some(entry) = self.by_expiry(place) {
            self.renewals.remove(&entry);
            self.timers.insert((time, entry.1));
        }
    }

    /// The most urgent certificate whose CA is to be asked.
    pub(crate) fn next_query(&mut self) -> Option<Place> {
        self.queries.pop_first().map(|(_, key)| place_of(&key))
    }

    pub(crate) fn has_renewals(&self) -> bool {
        !self.renewals.is_empty()
    }

    pub(crate) fn has_queries(&self) -> bool {
        !self.queries.is_empty()
    }

    pub(crate) fn has_answer(&self, place: &Place) -> bool {
        self.answers.contains_key(place)
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// When something becomes due by itself, in seconds since 1970.
    pub(crate) fn next_time(&self) -> Option<u64> {
        self.timers.first().map(|(time, _)| *time).into_iter().chain(self.retry).min()
    }

    pub(crate) fn decide(&mut self, running: &BTreeMap<Place, Vec<String>>, now: u64) -> Decision {
        let (held, records) = self.select(now);
        let mut uncovered = self.uncovered.take().unwrap_or_else(|| self.configured.wanted.clone());
        let is_listed = |name: &str| self.is_listed(name, now);
        uncovered.retain(|(_, names)| !names.iter().all(|name| is_covered(&is_listed, name)));
        let mut wanted = self.demanded(&records, &held, now);
        wanted.extend(uncovered.iter().cloned());
        // A leader that stops right after storing a certificate leaves the satisfied request behind.
        let mut requests = self.inventory.state().renewals.clone();
        requests.retain(|(resolver, id), _| self.inventory.has_open_request(resolver, id));
        let decision = schedule::decide(&Facts {
            wanted: &wanted,
            asked: &self.asked,
            held: &held,
            records: &records,
            is_listed: &is_listed,
            requests: &requests,
            answers: &self.answers,
            running,
            policies: &self.policies,
            now,
        });
        // The names of a certificate that is no longer renewed may be wanted of another resolver.
        let is_dropped = |(place, record): (&Place, &Option<Record>)| {
            held.contains_key(place) && record.as_ref().is_none_or(|record| record.renew_at == 0)
        };
        self.uncovered = Some(uncovered).filter(|_| !decision.records.iter().any(is_dropped));
        self.file(&held, &decision);
        decision
    }

    fn select(&mut self, now: u64) -> (BTreeMap<Place, Leaf>, BTreeMap<Place, Record>) {
        while self.timers.first().is_some_and(|(time, _)| *time <= now) {
            self.changed.extend(self.timers.pop_first().map(|(_, key)| key));
        }
        let certificates = self.inventory.certificates();
        let mut keys: BTreeSet<Key> =
            std::iter::from_fn(|| self.changed.pop_first()).take(CHANGED_MAX).collect();
        let backlog: Vec<_> =
            std::iter::from_fn(|| self.renewals.pop_first()).take(BACKLOG_MAX).collect();
        keys.extend(backlog.into_iter().map(|(_, key)| key));
        let requests = self.inventory.state().renewals.keys().chain(self.answers.keys());
        keys.extend(requests.map(|(resolver, id)| key_of(resolver, id).into()));
        let (mut held, mut records) = (BTreeMap::new(), BTreeMap::new());
        for certificate in keys.iter().filter_map(|key| certificates.get(key)) {
            let place = certificate.place();
            records.extend(self.inventory.order(&certificate.key).map(|it| (place.clone(), it)));
            held.insert(place, certificate.leaf());
        }
        let pending =
            self.inventory.unsettled().filter(|(key, _)| !certificates.contains_key(*key));
        records.extend(pending.map(|(key, record)| (place_of(key), record)));
        (held, records)
    }

    /// On-demand names that a handshake or an operator has requested, or whose order was interrupted.
    fn demanded(
        &self,
        records: &BTreeMap<Place, Record>,
        held: &BTreeMap<Place, Leaf>,
        now: u64,
    ) -> Wanted {
        let requests = self.inventory.records().of(Kind::RequestedNames).records().iter();
        let live = requests.filter(|(_, request)| request.is_live(now.saturating_mul(1000)));
        let resumed = records.iter().filter(|(place, record)| {
            let is_interrupted = record.order.is_some() && record.failures == 0;
            (is_interrupted || self.inventory.state().renewals.contains_key(*place))
                && !held.contains_key(*place)
                && record.names == [place.1.as_str()]
        });
        let places =
            live.map(|(key, _)| place_of(key)).chain(resumed.map(|(place, _)| place.clone()));
        let places = places
            .filter(|(resolver, _)| self.policies.get(resolver).is_some_and(|it| it.is_on_demand));
        places.map(|(resolver, name)| (resolver, vec![name])).collect()
    }

    fn is_listed(&self, name: &str, now: u64) -> bool {
        self.configured.others.contains(name)
            || self.inventory.listing(name).iter().any(|certificate| {
                let (resolver, _) = certificate.place();
                let is_asked = self.asked.any(&resolver, &certificate.pair.names);
                let record = (!is_asked).then(|| self.inventory.order(&certificate.key)).flatten();
                is_lasting(
                    self.policies.get(&resolver),
                    is_asked,
                    record.map_or(0, |it| it.unused_since),
                    now,
                )
            })
    }

    /// Notes when the certificates of a decision need their next look.
    fn file(&mut self, held: &BTreeMap<Place, Leaf>, decision: &Decision) {
        self.answers.clear();
        self.retry = decision
            .next
            .iter()
            .filter(|(place, _)| !held.contains_key(*place))
            .map(|(_, time)| *time)
            .min();
        for (place, time) in &decision.next {
            self.timers.extend(self.by_expiry(place).map(|(_, key)| (*time, key)));
        }
        for place in held.keys() {
            if let Some(entry) = self.by_expiry(place) {
                self.queries.remove(&entry);
            }
        }
        for place in &decision.queries {
            self.queries.extend(self.by_expiry(place));
        }
        for (place, _) in &decision.due {
            self.renewals.extend(self.by_expiry(place));
        }
    }

    fn by_expiry(&self, place: &Place) -> Option<(i64, Key)> {
        let certificate = self.inventory.certificates().get(key_of(&place.0, &place.1).as_str())?;
        Some((certificate.pair.not_after, certificate.key.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::book::testing::{Memory, issued};
    use crate::book::{Batch, Book as _};

    /// In 2027.
    const NOW: u64 = 1_800_000_000;

    fn agenda() -> Agenda {
        let policy = Policy {
            keep_unused: 1000,
            lifetime_max: u64::MAX,
            proves_wildcards: false,
            is_on_demand: false,
        };
        Agenda::new([("le".to_owned(), policy)].into())
    }

    fn wanting(names: &[&str]) -> Arc<book::Asked> {
        let wanted = names.iter().map(|name| ("le".to_owned(), vec![(*name).to_owned()]));
        Arc::new(book::Asked { wanted: wanted.collect(), ..book::Asked::default() })
    }

    #[tokio::test]
    async fn only_what_has_changed_or_is_due_is_looked_at() {
        let (book, mut agenda, both) = (Memory::new(), agenda(), wanting(&["a.test", "b.test"]));
        book.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        book.add("le", "b.test", &issued(&["b.test"], 2090)).await;
        let mut looked_at = |asked: &Arc<book::Asked>, now: Option<u64>| {
            agenda.follow(book.inventory(), asked.clone());
            let now = now.or(agenda.next_time()).unwrap();
            let decision = agenda.decide(&BTreeMap::new(), now);
            decision.next.into_keys().map(|(_, id)| id).collect::<Vec<_>>()
        };
        assert_eq!(looked_at(&both, Some(NOW)), ["a.test", "b.test"]);
        assert!(looked_at(&both, Some(NOW)).is_empty());
        assert_eq!(looked_at(&both, None), ["a.test"], "its renewal is next");
        assert_eq!(looked_at(&wanting(&["a.test"]), Some(NOW)), ["a.test", "b.test"]);
    }

    #[tokio::test]
    async fn a_request_that_outlives_its_renewal_orders_nothing() {
        let (book, asked) = (Memory::new(), wanting(&["a.test"]));
        let due_for_a_new_leader = || {
            let mut agenda = agenda();
            agenda.follow(book.inventory(), asked.clone());
            agenda.decide(&BTreeMap::new(), NOW).due.len()
        };
        book.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        let (key, value) = crate::state::renewal_wanted("le", "a.test", NOW);
        book.commit(Batch::of_entry(key, Some(value))).await.unwrap();
        assert_eq!(due_for_a_new_leader(), 1);
        book.add("le", "a.test", &issued(&["a.test"], 2090)).await;
        assert_eq!(due_for_a_new_leader(), 0);
    }

    #[tokio::test]
    async fn a_deleted_certificate_is_ordered_again() {
        let (book, mut agenda, asked) = (Memory::new(), agenda(), wanting(&["a.test"]));
        book.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        let mut due = || {
            agenda.follow(book.inventory(), asked.clone());
            agenda.decide(&BTreeMap::new(), NOW).due.len()
        };
        assert_eq!(due(), 0);
        let mut batch = Batch::default();
        batch.delete_certificate("le", "a.test");
        book.commit(batch).await.unwrap();
        assert_eq!(due(), 1);
    }
}
