//! Selects the certificates that the leader has to check, so that it does not scan all of them after each change.
//!
//! [`schedule::decide`] checks the certificates that it is given, and returns a [`Decision`]: which to order, renew or
//! delete, and when to check each one again. With many thousands of certificates, passing all of them would be too
//! slow. If a router for `a.example.com` is removed, only the certificates for `a.example.com` and `*.example.com` need
//! a check. So the leader repeats two steps:
//!
//! - [`WorkingSet::adopt_changes`] queues the certificates that a change of the stored state or the configuration
//!   affects.
//! - [`WorkingSet::decide`] has them checked, together with those whose timer has expired or whose renewal is due.
//!
//! A *resolver* is an entry of `certificatesResolvers`. Times are in seconds since 1970.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::records::Kind;

use super::acme_store;
use super::coverage::Coverage;
use super::inventory::{Certificate, Inventory};
use super::policy::ResolverPolicy;
use super::schedule::{self, Decision, Input};
use super::state::{RenewalInfo, ScopedId, key_of, split_key};
use super::wanted::{NameGroup, WantedNames, is_wildcard};

/// The most queued certificates that one decision checks. It bounds the time of a decision; the rest follow in the
/// next ones.
const CHECKS_PER_DECISION_MAX: usize = 2000;
/// The most due renewals that one decision takes from their queue. Only a few of them can start at a time anyway.
const RENEWALS_PER_DECISION_MAX: usize = 100;
/// How long a resolver still counts as paused after its pause has ended.
///
/// While resolver A is paused, resolver B may order names that it would otherwise leave to A. During a long outage, A
/// tries again after each pause, fails, and is paused again. Without this margin, B would discard its own orders during
/// each of those attempts.
const PAUSE_MARGIN_SECONDS: u64 = 60;

/// Identifies a certificate as `RESOLVER/ID`. [`key_of`] and [`split_key`] convert from and to a [`ScopedId`], which is
/// the pair `(resolver, id)`.
type CertificateKey = Arc<str>;

/// The leader's view of the state, with the queues and timers of the certificates that need attention.
#[derive(Default)]
pub(crate) struct WorkingSet {
    /// The scheduling options of each resolver that could be set up on this peer, by the resolver's name.
    policies: BTreeMap<String, ResolverPolicy>,
    /// The stored certificates and the state of their orders, as of the last [`Self::adopt_changes`].
    pub inventory: Arc<Inventory>,
    /// The certificates that the configuration requires, as of the last [`Self::adopt_changes`].
    needs: Arc<acme_store::CertificateNeeds>,
    /// An index of `needs.wanted`, which has the names that routers request from resolvers.
    wanted: WantedNames,
    /// Until when each resolver is paused: none of its CAs takes orders, because of outages or rate limits.
    paused_until: BTreeMap<String, u64>,
    /// The groups with a name that needs a new order. A group has the names that a router wants in one certificate.
    /// `None` means that the result is outdated, so that the next decision examines all groups.
    groups_needing_order: Option<BTreeSet<NameGroup>>,
    /// The certificates to check in the next decision, because something about them has changed.
    queued_checks: BTreeSet<CertificateKey>,
    /// The time of each certificate's next check, earliest first. A timer is not removed when the certificate gets a
    /// new timer, because an outdated timer only causes a harmless extra check.
    check_timers: BTreeSet<(u64, CertificateKey)>,
    /// The renewals that are due, most urgent first.
    due_renewals: BTreeSet<DueRenewal>,
    /// The certificates for which the CA's advice on when to renew (RFC 9773) must be fetched.
    renewal_info_queries: BTreeSet<ByExpiry>,
    /// The advice that has been fetched, but is not stored yet.
    unstored_renewal_infos: BTreeMap<ScopedId, RenewalInfo>,
    /// When the next failed order may be retried, among the orders for names that have no certificate yet.
    new_order_retry_at: Option<u64>,
}

/// A certificate in a queue. The one that expires first sorts first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ByExpiry {
    not_after: i64,
    key: CertificateKey,
}

impl ByExpiry {
    fn new(certificate: &Certificate) -> Self {
        Self { not_after: certificate.pair.not_after, key: certificate.key.clone() }
    }
}

/// A renewal in its queue. Those that have failed sort last, so that they do not starve the others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DueRenewal {
    has_failed: bool,
    certificate: ByExpiry,
}

impl WorkingSet {
    pub(crate) fn new(policies: BTreeMap<String, ResolverPolicy>) -> Self {
        Self { policies, ..Self::default() }
    }

    /// Adopts the current state and configuration, and queues the certificates that their changes affect. Returns
    /// whether anything has changed.
    pub(crate) fn adopt_changes(
        &mut self,
        inventory: Arc<Inventory>,
        needs: Arc<acme_store::CertificateNeeds>,
    ) -> bool {
        let is_inventory_changed = !Arc::ptr_eq(&self.inventory, &inventory);
        let old_inventory = std::mem::replace(&mut self.inventory, inventory);
        self.queue_checks_for_stored_changes(&old_inventory);
        if Arc::ptr_eq(&self.needs, &needs) {
            return is_inventory_changed;
        }

        let old_needs = std::mem::replace(&mut self.needs, needs);
        self.queue_checks_for_configuration_changes(&old_needs);
        self.wanted = WantedNames::new(&self.needs.wanted);
        self.groups_needing_order = None;
        true
    }

    /// Queues the certificates that the differences between `old_inventory` and the current inventory affect.
    fn queue_checks_for_stored_changes(&mut self, old_inventory: &Inventory) {
        for key in old_inventory.changed_certificates(&self.inventory) {
            let old_names = old_inventory.certificates().get(&key).map(|old| &old.pair.names);
            let new_names = self.inventory.certificates().get(&key).map(|new| &new.pair.names);
            if old_names.is_some() && old_names != new_names {
                // The certificate was deleted or has other names now, so wanted names may need a new order.
                self.groups_needing_order = None;
            }

            // Queue every certificate that covers one of these names, which includes the changed certificate itself.
            // The others may be affected too: an expired certificate can be deleted once its successor has arrived, and
            // a wildcard certificate may now be served to more or fewer hosts.
            let names = old_names.into_iter().chain(new_names).flatten();
            let affected = names.flat_map(|name| self.inventory.certificates_covering(name));
            self.queued_checks.extend(affected.map(|certificate| certificate.key.clone()));
        }

        // Queue the certificates whose order record or renewal request has changed.
        self.queued_checks.append(&mut old_inventory.changed_orders(&self.inventory));

        // With the option `onDemand`, a TLS handshake can request a certificate for its name (`RequestedNames`), and an
        // allow list can permit the name (`AllowedNames`). If either record changes, queue the name's certificates.
        for kind in [Kind::AllowedNames, Kind::RequestedNames] {
            for key in old_inventory.changed_records(&self.inventory, kind) {
                let (_, name) = split_key(&key);
                let affected = self.inventory.certificates_listing(&name).iter();
                self.queued_checks.extend(affected.map(|certificate| certificate.key.clone()));
            }
        }
    }

    /// Queues the certificates that the differences between `old_needs` and the current configuration affect.
    fn queue_checks_for_configuration_changes(&mut self, old_needs: &acme_store::CertificateNeeds) {
        // Collect the names that were added or removed in three places: the names that routers request from resolvers,
        // the hosts of all routers that terminate TLS, and the certificates that the configuration provides itself.
        let groups = old_needs.wanted.symmetric_difference(&self.needs.wanted);
        let old_hosts = &old_needs.hosts;
        let new_hosts = &self.needs.hosts;
        let hosts = old_hosts.difference(new_hosts).chain(new_hosts.difference(old_hosts));
        let provided = old_needs.provided_names.symmetric_difference(&self.needs.provided_names);
        let changed_names = groups.flat_map(|(_, names)| names).chain(hosts).chain(provided);
        let changed_names: BTreeSet<&str> = changed_names.map(String::as_str).collect();

        // Rules can also match hosts by a pattern. A changed pattern may affect any certificate, so all are queued.
        let has_same_patterns = old_hosts.has_filters_of(new_hosts);
        if !has_same_patterns {
            self.queued_checks.extend(self.inventory.certificates().keys().cloned());
        }

        // Queue the certificates that cover a changed name.
        let affected =
            changed_names.iter().flat_map(|name| self.inventory.certificates_covering(name));
        self.queued_checks.extend(affected.map(|certificate| certificate.key.clone()));

        // If `*.example.com` is among the changed names, also queue the certificates for names such as `a.example.com`.
        if changed_names.iter().any(|name| is_wildcard(name)) {
            let is_below_changed_wildcard = |name: &String| {
                certificate_wildcard(name)
                    .is_some_and(|wildcard| changed_names.contains(wildcard.as_str()))
            };
            for certificate in self.inventory.certificates().values() {
                if certificate.pair.names.iter().any(is_below_changed_wildcard) {
                    self.queued_checks.insert(certificate.key.clone());
                }
            }
        }
    }

    /// Schedules a check of all certificates, for example after a change of the clock.
    pub(crate) fn queue_all_checks(&mut self) {
        self.queued_checks.extend(self.inventory.certificates().keys().cloned());
        self.check_timers.clear();
        self.groups_needing_order = None;
    }

    /// Includes a certificate in the next decision.
    pub(crate) fn queue_check(&mut self, scoped_id: &ScopedId) {
        let (resolver, id) = scoped_id;
        self.queued_checks.insert(key_of(resolver, id).into());
    }

    /// Holds fetched renewal information until the next decision, which writes it into the certificate's order record.
    pub(crate) fn set_renewal_info(&mut self, scoped_id: ScopedId, info: RenewalInfo) {
        self.queue_check(&scoped_id);
        self.unstored_renewal_infos.insert(scoped_id, info);
    }

    /// Takes a renewal that cannot start out of its queue until `time`. Otherwise, such renewals could fill the front
    /// of the queue, and starve the renewals of other resolvers.
    pub(crate) fn postpone_renewal(&mut self, scoped_id: &ScopedId, time: u64) {
        let Some(certificate) = self.find_certificate(scoped_id) else { return };
        // It is not known whether the renewal was queued as failed, so both possible entries are removed.
        for has_failed in [false, true] {
            self.due_renewals.remove(&DueRenewal { has_failed, certificate: certificate.clone() });
        }
        self.check_timers.insert((time, certificate.key));
    }

    /// Notes that a resolver cannot order until `time`, so that other resolvers do not wait for its orders. Returns
    /// `true` if this begins a pause, and `false` if the resolver was paused already.
    pub(crate) fn note_resolver_pause(&mut self, resolver: &str, time: u64, now: u64) -> bool {
        let until = self.paused_until.entry(resolver.to_owned()).or_default();
        let is_new = *until <= now;
        *until = time.saturating_add(PAUSE_MARGIN_SECONDS).max(*until);
        // Names that have relied on this resolver's renewals may now need an order from another resolver.
        if is_new {
            self.groups_needing_order = None;
        }
        is_new
    }

    /// Takes the next certificate whose renewal information must be fetched. It is the one that expires first.
    pub(crate) fn pop_renewal_info_query(&mut self) -> Option<ScopedId> {
        self.renewal_info_queries.pop_first().map(|certificate| split_key(&certificate.key))
    }

    pub(crate) fn has_due_renewals(&self) -> bool {
        !self.due_renewals.is_empty()
    }

    pub(crate) fn has_renewal_info_queries(&self) -> bool {
        !self.renewal_info_queries.is_empty()
    }

    /// Whether fetched renewal information for this certificate is waiting to be stored.
    pub(crate) fn has_unstored_renewal_info(&self, scoped_id: &ScopedId) -> bool {
        self.unstored_renewal_infos.contains_key(scoped_id)
    }

    pub(crate) fn has_queued_checks(&self) -> bool {
        !self.queued_checks.is_empty()
    }

    /// When the next timer or retry is due, in seconds since 1970.
    pub(crate) fn next_timer(&self) -> Option<u64> {
        let next_check_at = self.check_timers.first().map(|(time, _)| *time);
        next_check_at.into_iter().chain(self.new_order_retry_at).min()
    }

    /// Returns a view that compares the stored certificates with the wanted names at the time `now`.
    pub(crate) fn coverage(&self, now: u64) -> Coverage<'_> {
        Coverage {
            inventory: &self.inventory,
            wanted: &self.wanted,
            provided_names: &self.needs.provided_names,
            configured: &self.needs.configured,
            hosts: &self.needs.hosts,
            served_wildcards: RefCell::default(),
            policies: &self.policies,
            paused_until: &self.paused_until,
            now,
        }
    }

    /// Makes one decision about the queued certificates and the wanted names that lack one. `running_orders` has the
    /// names of each running order.
    pub(crate) fn decide(
        &mut self,
        running_orders: &BTreeMap<ScopedId, Vec<String>>,
        now: u64,
    ) -> Decision {
        let selected = self.take_certificates_to_check(now);

        // Find the groups that need an order. The candidates are the groups that needed one before (or all groups), and
        // the groups that share a name with a selected certificate, because that certificate may have expired or been
        // revoked.
        let mut groups_needing_order =
            self.groups_needing_order.take().unwrap_or_else(|| self.needs.wanted.clone());
        let names = selected.iter().flat_map(|certificate| &certificate.pair.names);
        groups_needing_order
            .extend(names.flat_map(|name| self.wanted.groups_covered_by(name)).cloned());
        let coverage = self.coverage(now);
        groups_needing_order.retain(|(resolver, names)| {
            !names.iter().all(|name| coverage.is_covered(resolver, name))
        });

        // Look up the order record of each selected certificate, and decide.
        let stored: Vec<_> =
            selected.iter().map(|certificate| coverage.load_details(certificate)).collect();
        let decision = schedule::decide(&Input {
            coverage: &coverage,
            groups_needing_order: &groups_needing_order,
            selected: &stored,
            unstored_renewal_infos: &self.unstored_renewal_infos,
            running_orders,
        });
        drop(stored);

        self.groups_needing_order = Some(groups_needing_order);
        self.requeue(&selected, &decision);
        decision
    }

    /// Takes the certificates for one decision from the queues: the changed certificates, those whose timer has
    /// expired, and the most urgent renewals. It adds all certificates whose renewal an operator has requested, or that
    /// have new renewal information.
    fn take_certificates_to_check(&mut self, now: u64) -> Vec<Arc<Certificate>> {
        while self.check_timers.first().is_some_and(|(time, _)| *time <= now) {
            self.queued_checks.extend(self.check_timers.pop_first().map(|(_, key)| key));
        }
        let changed = std::iter::from_fn(|| self.queued_checks.pop_first());
        let mut keys: BTreeSet<CertificateKey> = changed.take(CHECKS_PER_DECISION_MAX).collect();

        let renewals = std::iter::from_fn(|| self.due_renewals.pop_first());
        keys.extend(renewals.take(RENEWALS_PER_DECISION_MAX).map(|due| due.certificate.key));

        let requested_by_operator = self.inventory.state().renewals.keys();
        let scoped_ids = requested_by_operator.chain(self.unstored_renewal_infos.keys());
        keys.extend(scoped_ids.map(|(resolver, id)| key_of(resolver, id).into()));
        keys.iter().filter_map(|key| self.inventory.certificates().get(key)).cloned().collect()
    }

    /// Puts the certificates of a decision back into the queues, according to what each has to wait for.
    fn requeue(&mut self, selected: &[Arc<Certificate>], decision: &Decision) {
        // The decision has copied the fetched renewal information into the order records.
        self.unstored_renewal_infos.clear();

        // Orders that have no certificate yet share one timer, because each decision looks at all of them.
        let new_orders = decision
            .next_checks
            .iter()
            .filter(|(scoped_id, _)| self.inventory.certificate_at(scoped_id).is_none());
        self.new_order_retry_at = new_orders.map(|(_, time)| *time).min();

        // Each certificate gets its own timer.
        for (scoped_id, time) in &decision.next_checks {
            if let Some(certificate) = self.find_certificate(scoped_id) {
                self.check_timers.insert((*time, certificate.key));
            }
        }

        // A selected certificate is queued for fetching renewal information only if this decision asks for that.
        for certificate in selected {
            self.renewal_info_queries.remove(&ByExpiry::new(certificate));
        }
        for scoped_id in &decision.renewal_info_queries {
            if let Some(certificate) = self.find_certificate(scoped_id) {
                self.renewal_info_queries.insert(certificate);
            }
        }

        // Put each due renewal back into its queue, because the limit on concurrent orders may keep it from starting
        // now. `decision.due` also has orders for new certificates, which are skipped here.
        for (scoped_id, record) in &decision.due {
            if let Some(certificate) = self.find_certificate(scoped_id) {
                let has_failed = record.failures > 0;
                self.due_renewals.insert(DueRenewal { has_failed, certificate });
            }
        }
    }

    /// Looks up a stored certificate, and returns it in the form that the queues hold.
    fn find_certificate(&self, scoped_id: &ScopedId) -> Option<ByExpiry> {
        let certificate = self.inventory.certificate_at(scoped_id)?;
        Some(ByExpiry::new(certificate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acme_store::testing::{Memory, issued};
    use crate::acme_store::{AcmeStore as _, Batch};

    /// In 2027.
    const NOW: u64 = 1_800_000_000;

    fn working_set() -> WorkingSet {
        let policy = ResolverPolicy {
            keep_unused: 1000,
            lifetime_max: u64::MAX,
            ..ResolverPolicy::default()
        };
        WorkingSet::new([("le".to_owned(), policy)].into())
    }

    fn wanting(names: &[&str]) -> Arc<acme_store::CertificateNeeds> {
        let wanted = names.iter().map(|name| ("le".to_owned(), vec![(*name).to_owned()]));
        Arc::new(acme_store::CertificateNeeds {
            wanted: wanted.collect(),
            ..acme_store::CertificateNeeds::default()
        })
    }

    #[tokio::test]
    async fn only_changed_or_due_entries_are_visited() {
        let (acme_store, mut working_set, both) =
            (Memory::new(), working_set(), wanting(&["a.test", "b.test"]));
        acme_store.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        acme_store.add("le", "b.test", &issued(&["b.test"], 2090)).await;
        let mut checked = |needs: &Arc<acme_store::CertificateNeeds>, now: Option<u64>| {
            working_set.adopt_changes(acme_store.inventory(), needs.clone());
            let now = now.or(working_set.next_timer()).unwrap();
            let decision = working_set.decide(&BTreeMap::new(), now);
            decision.next_checks.into_keys().map(|(_, id)| id).collect::<Vec<_>>()
        };
        assert_eq!(checked(&both, Some(NOW)), ["a.test", "b.test"]);
        assert_eq!(checked(&both, Some(NOW)), [""; 0]);
        assert_eq!(checked(&both, None), ["a.test"], "its renewal is next");
        assert_eq!(checked(&wanting(&["a.test"]), Some(NOW)), ["a.test", "b.test"]);
    }

    #[tokio::test]
    async fn a_new_host_brings_its_certificate_back_into_use() {
        let (acme_store, mut working_set) = (Memory::new(), working_set());
        acme_store.add("le", "wildcard", &issued(&["*.test"], 2080)).await;
        let mut unused_since = |names: &[&str]| {
            let mut hosts = pontoon_tls::hosts::Hosts::default();
            for name in names {
                hosts.add_name((*name).to_owned());
            }
            let needs = acme_store::CertificateNeeds {
                hosts: Arc::new(hosts),
                ..acme_store::CertificateNeeds::default()
            };
            working_set.adopt_changes(acme_store.inventory(), Arc::new(needs));
            let records = working_set.decide(&BTreeMap::new(), NOW).record_updates;
            records.into_values().flatten().next().map(|record| record.unused_since)
        };
        assert_eq!(unused_since(&[]), Some(NOW));
        assert_eq!(unused_since(&["a.test"]), Some(0));
        assert_eq!(unused_since(&[]), Some(NOW));
    }

    #[tokio::test]
    async fn a_request_that_outlives_its_renewal_orders_nothing() {
        let (acme_store, needs) = (Memory::new(), wanting(&["a.test"]));
        let due_for_a_new_leader = || {
            let mut working_set = working_set();
            working_set.adopt_changes(acme_store.inventory(), needs.clone());
            working_set.decide(&BTreeMap::new(), NOW).due.len()
        };
        acme_store.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        let (key, value) = crate::state::renewal_request("le", "a.test", NOW);
        acme_store.commit(Batch::of_entry(key, Some(value))).await.unwrap();
        assert_eq!(due_for_a_new_leader(), 1);
        acme_store.add("le", "a.test", &issued(&["a.test"], 2090)).await;
        assert_eq!(due_for_a_new_leader(), 0);
    }

    #[tokio::test]
    async fn a_deleted_certificate_is_ordered_again() {
        let (acme_store, mut working_set, needs) =
            (Memory::new(), working_set(), wanting(&["a.test"]));
        acme_store.add("le", "a.test", &issued(&["a.test"], 2080)).await;
        let mut due = || {
            working_set.adopt_changes(acme_store.inventory(), needs.clone());
            working_set.decide(&BTreeMap::new(), NOW).due.len()
        };
        assert_eq!(due(), 0);
        let mut batch = Batch::default();
        batch.delete_certificate("le", "a.test");
        acme_store.commit(batch).await.unwrap();
        assert_eq!(due(), 1);
    }
}
