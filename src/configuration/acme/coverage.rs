//! Compares the stored certificates with the names that the configuration wants. The leader's scheduler uses these
//! predicates to decide what to order, renew and delete. `docs/reference/behavior/ORDERS.md` describes the behavior.
//!
//! For example, a router wants `a.example.com` from resolver A, and resolver B has a certificate for `*.example.com`.
//! If A accepts B's CA and B keeps renewing the wildcard, nothing is ordered. If that renewal fails until the wildcard
//! is about to expire, A orders the name itself.
//!
//! - A *resolver* is an entry of `certificatesResolvers`. A name is *wanted from* a resolver if a router requests it
//!   with that resolver. A certificate's *owner* is the resolver under which it is stored.
//! - An *on-demand* resolver also orders the names that handshakes request, if its allow list or `ask` endpoint allows
//!   them.
//! - A certificate *lists* the names that it contains literally. A `listed_name` may be a wildcard that covers `name`.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::records::Kind;
use pontoon_tls::hosts::Hosts;
use pontoon_tls::selection::Configured;

use super::inventory::{Certificate, Inventory};
use super::policy::ResolverPolicy;
use super::state::{OrderRecord, ScopedId, key_of};
use super::wanted::WantedNames;

/// If a wildcard order fails and at most this many wanted names depend on it, they are ordered individually at once.
/// More orders could exhaust the CA's limit for the domain.
const FEW_NAMES: usize = 20;
/// If more names depend on a wildcard, they are ordered individually after this many failures. With the delays between
/// retries, that takes a quarter of an hour.
const WILDCARD_FAILURES_MAX: u32 = 5;

/// A snapshot of the wanted names and the stored certificates.
pub(crate) struct Coverage<'a> {
    pub inventory: &'a Inventory,
    pub wanted: &'a WantedNames,
    /// The names of valid certificates that the configuration provides itself, without a resolver.
    pub provided_names: &'a BTreeSet<String>,
    /// All certificates that the configuration provides itself.
    pub configured: &'a Configured,
    /// The hosts of all routers that terminate TLS.
    pub hosts: &'a Hosts,
    /// Caches the results of [`Self::is_served_to_router_host`], by the certificate's key and the wildcard.
    pub served_wildcards: RefCell<BTreeMap<(Arc<str>, String), bool>>,
    /// The policies of the resolvers that work on this peer.
    pub policies: &'a BTreeMap<String, ResolverPolicy>,
    /// For each resolver that cannot order from any of its CAs, the time until which that lasts.
    pub paused_until: &'a BTreeMap<String, u64>,
    /// The current time, in seconds since 1970.
    pub now: u64,
}

/// A stored certificate with its order record and the policy of its resolver.
pub(crate) struct StoredCertificate<'a> {
    pub certificate: &'a Certificate,
    /// The certificate's resolver and id.
    pub scoped_id: ScopedId,
    /// The replicated state of its orders: its CA, its failures, and whether `onDemand` has rejected its name
    /// (`departed`).
    pub record: OrderRecord,
    /// The policy of its resolver; `None` if that resolver is not configured or does not work on this peer.
    pub policy: Option<&'a ResolverPolicy>,
    /// The configuration wants one of its names from its resolver, or it is served to a router's host.
    pub is_used_by_routers: bool,
}

impl StoredCertificate<'_> {
    /// The name of the resolver under which the certificate is stored.
    pub(crate) fn owner(&self) -> &str {
        let (resolver, _) = &self.scoped_id;
        resolver
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.certificate.pair.names
    }

    /// Whether the certificate's resolver no longer uses the CA that issued it.
    pub(crate) fn has_wrong_ca(&self) -> bool {
        self.policy.is_some_and(|policy| !self.is_accepted_by(policy))
    }

    /// The start of the last third of the lifetime. If its own resolver does not renew the certificate, another
    /// resolver takes its names over then.
    pub(crate) fn start_of_last_third(&self) -> u64 {
        self.certificate.start_of_last_part(3)
    }

    /// The start of the last tenth of the lifetime. If the renewal is still failing then, the names whose validation
    /// has not failed stop waiting for it, and get their own orders.
    pub(crate) fn start_of_last_tenth(&self) -> u64 {
        self.certificate.start_of_last_part(10)
    }

    /// Whether a resolver with this policy accepts the CA that issued the certificate.
    fn is_accepted_by(&self, policy: &ResolverPolicy) -> bool {
        policy.accepts_ca(&self.record.directory, self.certificate.is_staging())
            && policy.accepts_signing_key(self.certificate)
    }
}

impl<'a> Coverage<'a> {
    /// Looks up the record, the policy and the use of a certificate.
    pub(crate) fn load_details(&self, certificate: &'a Certificate) -> StoredCertificate<'a> {
        let scoped_id = certificate.scoped_id();
        let (owner, _) = &scoped_id;
        let names = &certificate.pair.names;
        StoredCertificate {
            certificate,
            record: self.order_record(&scoped_id),
            policy: self.policies.get(owner),
            is_used_by_routers: self.wanted.covers_any_wanted_name(owner, names)
                || names.iter().any(|name| self.is_served_to_router_host(certificate, name)),
            scoped_id,
        }
    }

    /// Returns the stored order record, or an empty one. Failures from before a change of `caServer` are cleared.
    pub(crate) fn order_record(&self, scoped_id: &ScopedId) -> OrderRecord {
        let (resolver, id) = scoped_id;
        let mut record = self.inventory.order_record(&key_of(resolver, id)).unwrap_or_default();
        let is_failure_outdated = !record.failed_ca_server.is_empty()
            && self
                .policies
                .get(resolver)
                .is_some_and(|policy| policy.ca_server() != record.failed_ca_server);
        if is_failure_outdated {
            record.clear_failures();
        }
        record
    }

    /// Whether a name that is wanted from `resolver` needs no new order: it has a suitable certificate, or will get one
    /// through a renewal.
    pub(crate) fn is_covered(&self, resolver: &str, name: &str) -> bool {
        // Whether the certificate `stored` covers `name` through its entry `listed_name`. `is_served` is whether
        // handshakes can get that certificate now.
        let covers = |stored: &StoredCertificate<'_>, listed_name: &str, is_served: bool| {
            let is_or_will_be_suitable = (is_served && self.suits_resolver(stored, resolver, name))
                || self.is_being_replaced(stored, resolver);
            is_or_will_be_suitable
                && !self.is_blocked_by_failing_renewal(stored, resolver, listed_name, name)
        };

        // First try the certificates that list the name itself.
        if self.is_provided_by_configuration(name)
            || self
                .certificates_listing(name)
                .iter()
                .any(|stored| covers(stored, name, self.is_valid(stored)))
        {
            return true;
        }

        // Then try those that list its wildcard.
        let Some(wildcard) = certificate_wildcard(name) else { return false };

        // Handshakes get only one of the certificates with this wildcard: one from a production CA if possible, and of
        // those the one that expires last.
        let candidates = self.certificates_listing(&wildcard);
        let usable = candidates
            .iter()
            .filter(|stored| self.is_usable(stored, &wildcard))
            .map(|stored| stored.certificate);
        let served = usable.min_by_key(|certificate| {
            (certificate.is_staging(), Reverse(certificate.pair.not_after), certificate.key.clone())
        });
        candidates.iter().any(|stored| {
            let is_served = served.is_some_and(|served| served.key == stored.certificate.key);
            covers(stored, &wildcard, is_served)
        })
    }

    /// Whether an on-demand name needs no new order, because it has a certificate that is usable or will be renewed.
    pub(crate) fn covers_on_demand_name(&self, resolver: &str, name: &str) -> bool {
        let has_usable_certificate = |name: &str| {
            self.certificates_listing(name).iter().any(|stored| self.is_usable(stored, name))
        };
        self.is_provided_by_configuration(name)
            // The name has its own certificate from this resolver. Even if that is expired, it is renewed instead.
            || self.inventory.certificates().contains_key(key_of(resolver, name).as_str())
            || has_usable_certificate(name)
            || certificate_wildcard(name).is_some_and(|wildcard| has_usable_certificate(&wildcard))
    }

    /// Whether handshakes should prefer another certificate for `name`, which this certificate lists.
    pub(crate) fn is_superseded(&self, stored: &StoredCertificate<'_>, name: &str) -> bool {
        // If the name or its wildcard is wanted from resolvers, the certificate must suit one of them.
        let mut resolvers = self.resolvers_requested_for(name);
        if resolvers.is_empty() {
            resolvers = certificate_wildcard(name)
                .map_or_default(|wildcard| self.resolvers_requested_for(&wildcard));
        }
        if !resolvers.is_empty() {
            return !resolvers.iter().any(|resolver| self.suits_resolver(stored, resolver, name));
        }

        // No router requests the name. The certificate is still superseded if its owner has changed to another CA, or
        // if the owner has no use for it and an on-demand resolver should take the name over.
        let is_wanted = self.wanted.covers_any_wanted_name(stored.owner(), stored.names());
        stored.has_wrong_ca() || (!is_wanted && self.yields_to_on_demand(stored, name))
    }

    /// Whether the certificate should give way for `name`, so that the next handshake finds out which on-demand
    /// resolver allows the name now.
    fn yields_to_on_demand(&self, stored: &StoredCertificate<'_>, name: &str) -> bool {
        let on_demand_resolvers = || self.policies.iter().filter(|(_, policy)| policy.is_on_demand);
        let Some(owner_policy) = stored.policy.filter(|policy| policy.is_on_demand) else {
            // The owner is missing or not on-demand. The certificate gives way only if there is an on-demand resolver,
            // and either the certificate is about to run out without a renewal, or some on-demand resolver does not
            // accept its CA.
            let is_ending =
                !self.is_still_renewed(stored) && stored.start_of_last_third() <= self.now;
            return on_demand_resolvers().next().is_some()
                && (is_ending
                    || !on_demand_resolvers().all(|(_, policy)| stored.is_accepted_by(policy)));
        };

        // The owner is on-demand. A name on the owner's allow list stays with this certificate. Otherwise, the
        // certificate gives way if the owner has rejected the name, or if the owner has a rival: an on-demand resolver
        // that has the name on its allow list, or that uses a production CA while the owner uses staging.
        let has_rival = on_demand_resolvers().any(|(other, policy)| {
            self.is_on_allow_list(other, name)
                || (owner_policy.is_staging() && !policy.is_staging())
        });
        (stored.record.departed || has_rival) && !self.is_on_allow_list(stored.owner(), name)
    }

    /// Whether its owner still renews the certificate. If no router uses it, it is renewed until the duration
    /// `keepUnused` has passed, or indefinitely if its owner is on-demand. In both cases, renewal stops once
    /// all its names are wanted from other resolvers.
    pub(crate) fn is_still_renewed(&self, stored: &StoredCertificate<'_>) -> bool {
        // A stored 0 means that the certificate was in use at its last check. A time in the future means that the clock
        // was put back. In both cases, `keepUnused` counts from now.
        let unused_since = match stored.record.unused_since {
            0 => self.now,
            since => since.min(self.now),
        };
        let is_kept = |policy: &ResolverPolicy| {
            policy.is_on_demand || unused_since.saturating_add(policy.keep_unused) > self.now
        };
        stored.is_used_by_routers
            || (stored.policy.is_some_and(is_kept) && !self.has_moved_to_other_resolvers(stored))
    }

    /// Whether the certificate is unused, and all of its names are wanted from other resolvers.
    pub(crate) fn has_moved_to_other_resolvers(&self, stored: &StoredCertificate<'_>) -> bool {
        !stored.is_used_by_routers
            && stored.names().iter().all(|name| !self.resolvers_requested_for(name).is_empty())
    }

    /// Whether this expired certificate lists a wanted name that has no better certificate.
    pub(crate) fn is_last_resort(&self, stored: &StoredCertificate<'_>) -> bool {
        stored.names().iter().any(|name| {
            !self.resolvers_requested_for(name).is_empty()
                && !self.is_provided_by_configuration(name)
                && !self.inventory.has_usable_certificate(name, self.now)
        })
    }

    /// Whether a router depends on the certificate for `name`, which it lists: the name is wanted and no newer
    /// certificate has taken it over, or a host is served the certificate for it.
    pub(crate) fn is_needed_for_name(&self, stored: &StoredCertificate<'_>, name: &str) -> bool {
        let is_wanted_from_owner = self.wanted.covers_wanted_name(stored.owner(), name);
        let is_wanted_from_other = || {
            self.wanted.groups_covered_by(name).next().is_some()
                && !self.is_superseded(stored, name)
        };

        // A successor is a usable certificate that was stored later. If the name is wanted from this certificate's
        // owner, the successor must have the same owner.
        let is_successor = |other: &StoredCertificate<'_>| {
            (other.owner() == stored.owner() || !is_wanted_from_owner)
                && other.certificate.revision > stored.certificate.revision
                && self.is_usable(other, name)
        };
        let is_wanted = is_wanted_from_owner || is_wanted_from_other();
        (is_wanted && !self.certificates_listing(name).iter().any(is_successor))
            || self.is_served_to_router_host(stored.certificate, name)
    }

    /// Whether a wildcard's order has failed so often that the names below it should be ordered individually.
    pub(crate) fn should_abandon_wildcard(&self, wildcard: &str, failures: u32) -> bool {
        failures >= WILDCARD_FAILURES_MAX
            || (failures > 0 && self.wanted.count_covered_by(wildcard) <= FEW_NAMES)
    }

    /// Returns the number of failures that `resolver` should assume for an order of `owner` that has failed `failures`
    /// times. If `owner` is another resolver and is paused (none of its CAs takes orders), the result is at least 1.
    /// `resolver` then treats the order as failing, and may order the names itself.
    pub(crate) fn assumed_failures(&self, resolver: &str, owner: &str, failures: u32) -> u32 {
        let is_paused = owner != resolver
            && self.paused_until.get(owner).is_some_and(|until| *until > self.now);
        let failures_min = u32::from(is_paused);
        failures.max(failures_min)
    }

    /// Whether the name is on the resolver's allow list.
    pub(crate) fn is_on_allow_list(&self, resolver: &str, name: &str) -> bool {
        self.policies.get(resolver).is_some_and(|policy| policy.has_allow_list)
            && self
                .inventory
                .records()
                .table(Kind::AllowedNames)
                .get(&key_of(resolver, name))
                .is_some()
    }

    /// Whether a handshake has requested the name, and that request has not expired.
    pub(crate) fn has_handshake_request(&self, scoped_id: &ScopedId) -> bool {
        let (resolver, name) = scoped_id;
        let request =
            self.inventory.records().table(Kind::RequestedNames).get(&key_of(resolver, name));
        request.is_some_and(|request| request.is_live(self.now.saturating_mul(1000)))
    }

    /// Whether the certificate can stand in for one that `resolver` would order for `name`, judging by its owner and
    /// CA.
    fn suits_resolver(&self, stored: &StoredCertificate<'_>, resolver: &str, name: &str) -> bool {
        let Some(policy) = self.policies.get(resolver) else { return false };
        let (owner, id) = &stored.scoped_id;
        let has_right_ca = !stored.has_wrong_ca();
        if owner == resolver {
            return has_right_ca;
        }

        // The certificate belongs to another resolver. If that owner is no longer configured or does not work, nobody
        // renews the certificate, so it is suitable only until the last third of its lifetime.
        if stored.policy.is_none() && stored.start_of_last_third() <= self.now {
            return false;
        }

        // If routers want the name from both resolvers, the owner's certificate suits both unless it is from a staging
        // CA, because only one can be served.
        if has_right_ca
            && self.wanted.is_wanted_from(owner, name)
            && !stored.certificate.is_staging()
        {
            return true;
        }

        // Otherwise, `resolver` must accept the CA, and the certificate must be recently imported or still renewed.
        let is_accepted = stored.is_accepted_by(policy)
            || (has_right_ca
                && stored.policy.is_some_and(|owner_policy| policy.accepts_ca_of(owner_policy)));

        // Traefik never moves a certificate between resolvers, so an imported `acme.json` may have its certificates
        // under a resolver that no router names any more. Such a certificate (its `issued_at` is 0) stays suitable
        // until the last third of its lifetime, or until an operator requests its renewal.
        let is_imported = stored.policy.is_some()
            && stored.record.issued_at == 0
            && stored.start_of_last_third() > self.now
            && !self.inventory.has_renewal_request(owner, id);
        let is_maintained =
            is_imported || (self.is_still_renewed(stored) && !stored.record.departed);
        is_accepted && is_maintained
    }

    /// Whether the certificate is about to be replaced by one that suits `resolver`. Its owner replaces it at once if
    /// routers use it and it is either invalid or from the wrong CA. The replacement suits `resolver` if `resolver`
    /// accepts the owner's CA.
    fn is_being_replaced(&self, stored: &StoredCertificate<'_>, resolver: &str) -> bool {
        let policies = self.policies.get(resolver).zip(stored.policy);
        stored.is_used_by_routers
            && (!self.is_valid(stored) || stored.has_wrong_ca())
            && policies.is_some_and(|(policy, owner_policy)| policy.accepts_ca_of(owner_policy))
    }

    /// Whether `name` should stop waiting for this certificate's renewal, because that fails for a reason that a
    /// separate order may avoid. `listed_name` is the certificate's name that covers `name`.
    fn is_blocked_by_failing_renewal(
        &self,
        stored: &StoredCertificate<'_>,
        resolver: &str,
        listed_name: &str,
        name: &str,
    ) -> bool {
        let (owner, _) = &stored.scoped_id;
        let failed_names = &stored.record.failed_names;
        let failures = self.assumed_failures(resolver, owner, stored.record.failures);
        let is_urgent = !self.is_valid(stored)
            || stored.has_wrong_ca()
            || stored.start_of_last_tenth() <= self.now;

        // Find out whether the renewal fails, or may fail, because of another name that is still needed. Names that are
        // not needed do not count, because the retry omits them anyway.
        let fails_because_of_other_name = if stored.record.is_failing_name_unknown() {
            // It is unknown which name fails, so any other needed name of the order may be the cause.
            let mut others = stored.record.names.iter().filter(|other| *other != name);
            listed_name == name && others.any(|other| self.is_needed_for_name(stored, other))
        } else {
            // The failing names are known. `listed_name` is not among them, but a needed name is.
            !failed_names.iter().any(|other| other == listed_name)
                && failed_names.iter().any(|other| self.is_needed_for_name(stored, other))
        };

        // A renewal with time to spare is retried once before `name` gets its own order.
        if fails_because_of_other_name && (is_urgent || failures > 1) {
            return true;
        }

        // Otherwise, `name` waits until the renewal is urgent. From then on, a name that the certificate lists is
        // ordered separately if it is wanted from another resolver than the failing owner. A name below a failing
        // wildcard gets its own certificate.
        if listed_name == name {
            is_urgent && failures > 0 && owner != resolver
        } else {
            is_urgent && self.should_abandon_wildcard(listed_name, failures)
        }
    }

    fn is_valid(&self, stored: &StoredCertificate<'_>) -> bool {
        !stored.certificate.is_expired(self.now) && !stored.certificate.is_revoked()
    }

    /// Whether the certificate is valid, and not superseded for its name `listed_name`.
    fn is_usable(&self, stored: &StoredCertificate<'_>, listed_name: &str) -> bool {
        self.is_valid(stored) && !self.is_superseded(stored, listed_name)
    }

    /// Whether a certificate that the configuration provides itself covers `name`.
    fn is_provided_by_configuration(&self, name: &str) -> bool {
        self.provided_names.contains(name)
            || certificate_wildcard(name)
                .is_some_and(|wildcard| self.provided_names.contains(&wildcard))
    }

    /// The stored certificates that list exactly `name`.
    fn certificates_listing(&self, name: &str) -> Vec<StoredCertificate<'a>> {
        self.inventory
            .certificates_listing(name)
            .iter()
            .map(|certificate| self.load_details(certificate))
            .collect()
    }

    /// The resolvers that exactly this name is wanted from, without those that do not work on this peer.
    pub(crate) fn resolvers_requested_for(&self, name: &str) -> Vec<&'a str> {
        self.wanted
            .resolvers(name)
            .filter(|resolver| self.policies.contains_key(*resolver))
            .collect()
    }
}
