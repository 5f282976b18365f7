//! Compares the stored certificates with what is wanted: which names, from which resolver and CA.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::records::Kind;
use pontoon_tls::hosts::Hosts;
use pontoon_tls::selection::Configured;

use super::inventory::{Certificate, Inventory};
use super::policy::Policy;
use super::state::{Place, Record, key_of};
use super::wanted::Wanted;

/// Up to this many names are ordered individually as soon as their wildcard fails. More could exhaust the CA's limit for the
/// domain.
const FEW_NAMES: usize = 20;
/// Larger groups wait for this many failures, which take a quarter of an hour.
const WILDCARD_FAILURES_MAX: u32 = 5;

/// A snapshot of the wanted names and the stored certificates.
pub(crate) struct Coverage<'a> {
    pub inventory: &'a Inventory,
    pub wanted: &'a Wanted,
    /// Names of valid certificates that come from no resolver.
    pub provided: &'a BTreeSet<String>,
    /// The certificates that come from no resolver.
    pub configured: &'a Configured,
    pub hosts: &'a Hosts,
    /// The results of [`Self::is_served`], by the certificate's key and the wildcard.
    pub served_wildcards: RefCell<BTreeMap<(Arc<str>, String), bool>>,
    /// The policies of the resolvers that work on this peer.
    pub policies: &'a BTreeMap<String, Policy>,
    /// Until when resolvers cannot order from any of their CAs.
    pub paused: &'a BTreeMap<String, u64>,
    /// Seconds since 1970.
    pub now: u64,
}

/// A stored certificate with its record.
pub(crate) struct Held<'a> {
    pub certificate: &'a Certificate,
    pub place: Place,
    pub record: Record,
    /// The policy of its own resolver.
    pub policy: Option<&'a Policy>,
    /// The configuration wants one of its names from its resolver, or a router's host is served it.
    pub is_used: bool,
}

impl Held<'_> {
    pub(crate) fn names(&self) -> &[String] {
        &self.certificate.pair.names
    }

    /// Its resolver no longer uses the CA that issued it.
    pub(crate) fn has_wrong_ca(&self) -> bool {
        self.policy.is_some_and(|policy| !self.is_accepted_by(policy))
    }

    /// When another resolver takes over, if its own does not renew it.
    pub(crate) fn handover_time(&self) -> u64 {
        self.certificate.start_of_last(3)
    }

    /// When other names stop waiting for a renewal that fails.
    pub(crate) fn urgency_time(&self) -> u64 {
        self.certificate.start_of_last(10)
    }

    fn is_accepted_by(&self, policy: &Policy) -> bool {
        policy.accepts(&self.record.directory, self.certificate.is_staging())
            && policy.accepts_issuer(self.certificate)
    }
}

impl<'a> Coverage<'a> {
    pub(crate) fn held(&self, certificate: &'a Certificate) -> Held<'a> {
        let place = certificate.place();
        let names = &certificate.pair.names;
        Held {
            certificate,
            record: self.record(&place),
            policy: self.policies.get(&place.0),
            is_used: self.wanted.uses_any(&place.0, names)
                || names.iter().any(|name| self.is_served(certificate, name)),
            place,
        }
    }

    /// The stored record, without failures from before a change of `caServer`.
    pub(crate) fn record(&self, place: &Place) -> Record {
        let (resolver, id) = place;
        let mut record = self.inventory.order(&key_of(resolver, id)).unwrap_or_default();
        if !record.failed_ca_server.is_empty()
            && self
                .policies
                .get(resolver)
                .is_some_and(|it| it.ca_server() != record.failed_ca_server)
        {
            record.clear_failures();
        }
        record
    }

    /// Whether a name that is wanted from `resolver` needs no new order: it has the right certificate, or gets it by a renewal.
    pub(crate) fn is_covered(&self, resolver: &str, name: &str) -> bool {
        let covers = |held: &Held<'_>, listed: &str, is_served: bool| {
            ((is_served && self.is_right(held, resolver, name))
                || self.is_being_replaced(held, resolver))
                && !self.holds_up(held, resolver, listed, name)
        };
        if self.is_provided(name)
            || self.listing(name).iter().any(|held| covers(held, name, self.is_valid(held)))
        {
            return true;
        }
        let Some(wildcard) = certificate_wildcard(name) else { return false };
        // Handshakes get only one of the certificates with this wildcard.
        let all = self.listing(&wildcard);
        let usable =
            all.iter().filter(|held| self.is_usable(held, &wildcard)).map(|held| held.certificate);
        let served =
            usable.min_by_key(|it| (it.is_staging(), Reverse(it.pair.not_after), it.key.clone()));
        all.iter().any(|held| {
            covers(held, &wildcard, served.is_some_and(|it| it.key == held.certificate.key))
        })
    }

    /// Whether an on-demand name needs no new order.
    pub(crate) fn is_demand_met(&self, resolver: &str, name: &str) -> bool {
        let is_listed =
            |name: &str| self.listing(name).iter().any(|held| self.is_usable(held, name));
        self.is_provided(name)
            || self.inventory.certificates().contains_key(key_of(resolver, name).as_str())
            || is_listed(name)
            || certificate_wildcard(name).is_some_and(|wildcard| is_listed(&wildcard))
    }

    /// Whether a name that the certificate lists should be served by another one.
    pub(crate) fn is_superseded(&self, held: &Held<'_>, name: &str) -> bool {
        let mut resolvers = self.resolvers(name);
        if resolvers.is_empty() {
            resolvers =
                certificate_wildcard(name).map(|it| self.resolvers(&it)).unwrap_or_default();
        }
        if !resolvers.is_empty() {
            return !resolvers.iter().any(|resolver| self.is_right(held, resolver, name));
        }
        let is_wanted = self.wanted.uses_any(&held.place.0, held.names());
        held.has_wrong_ca() || (!is_wanted && self.yields_to_on_demand(held, name))
    }

    /// Whether a handshake should find out which resolver allows the name now.
    fn yields_to_on_demand(&self, held: &Held<'_>, name: &str) -> bool {
        let on_demand = || self.policies.iter().filter(|(_, policy)| policy.is_on_demand);
        let Some(own) = held.policy.filter(|policy| policy.is_on_demand) else {
            let is_ending = !self.is_renewed(held) && held.handover_time() <= self.now;
            return on_demand().next().is_some()
                && (is_ending || !on_demand().all(|(_, policy)| held.is_accepted_by(policy)));
        };
        let has_rival = on_demand().any(|(other, policy)| {
            self.is_allowed(other, name) || (own.is_staging() && !policy.is_staging())
        });
        (held.record.departed || has_rival) && !self.is_allowed(&held.place.0, name)
    }

    /// Whether its own resolver still renews the certificate.
    pub(crate) fn is_renewed(&self, held: &Held<'_>) -> bool {
        let since = Some(held.record.unused_since)
            .filter(|it| *it > 0)
            .map_or(self.now, |it| it.min(self.now));
        let is_kept =
            |it: &Policy| it.is_on_demand || since.saturating_add(it.keep_unused) > self.now;
        held.is_used || (held.policy.is_some_and(is_kept) && !self.has_moved(held))
    }

    /// Whether all of its names are wanted from other resolvers only.
    pub(crate) fn has_moved(&self, held: &Held<'_>) -> bool {
        !held.is_used && held.names().iter().all(|name| !self.resolvers(name).is_empty())
    }

    /// Whether a wanted name has nothing better than this expired certificate.
    pub(crate) fn is_last_resort(&self, held: &Held<'_>) -> bool {
        held.names().iter().any(|name| {
            !self.resolvers(name).is_empty()
                && !self.is_provided(name)
                && !self.inventory.satisfies(name, self.now)
        })
    }

    /// Whether a router depends on the certificate for a name that it lists: no newer one has taken the name over.
    pub(crate) fn is_needed(&self, held: &Held<'_>, name: &str) -> bool {
        let is_own = self.wanted.uses(&held.place.0, name);
        let is_shared =
            || self.wanted.groups(name).next().is_some() && !self.is_superseded(held, name);
        let is_successor = |other: &Held<'_>| {
            (other.place.0 == held.place.0 || !is_own)
                && other.certificate.revision > held.certificate.revision
                && self.is_usable(other, name)
        };
        ((is_own || is_shared()) && !self.listing(name).iter().any(is_successor))
            || self.is_served(held.certificate, name)
    }

    /// Whether the names below a wildcard stop waiting for its order.
    pub(crate) fn abandons_wildcard(&self, wildcard: &str, failures: u32) -> bool {
        failures >= WILDCARD_FAILURES_MAX
            || (failures > 0 && self.wanted.count_below(wildcard) <= FEW_NAMES)
    }

    /// The failures of an order of `owner`, as they count for `resolver`, which may be able to order while `owner` is not.
    pub(crate) fn failures_for(&self, resolver: &str, owner: &str, failures: u32) -> u32 {
        let is_paused =
            owner != resolver && self.paused.get(owner).is_some_and(|it| *it > self.now);
        failures.max(is_paused.into())
    }

    /// Whether the name is on the resolver's allow list.
    pub(crate) fn is_allowed(&self, resolver: &str, name: &str) -> bool {
        self.policies.get(resolver).is_some_and(|policy| policy.has_allow_list)
            && self
                .inventory
                .records()
                .of(Kind::AllowedNames)
                .get(&key_of(resolver, name))
                .is_some()
    }

    /// Whether a handshake has just requested the name.
    pub(crate) fn is_demanded(&self, place: &Place) -> bool {
        let (resolver, name) = place;
        let request =
            self.inventory.records().of(Kind::RequestedNames).get(&key_of(resolver, name));
        request.is_some_and(|it| it.is_live(self.now.saturating_mul(1000)))
    }

    /// Whether the certificate's resolver and CA suit a name that is wanted from `resolver`.
    fn is_right(&self, held: &Held<'_>, resolver: &str, name: &str) -> bool {
        let Some(policy) = self.policies.get(resolver) else { return false };
        let ((owner, id), has_right_ca) = (&held.place, !held.has_wrong_ca());
        if owner == resolver {
            return has_right_ca;
        }
        if held.policy.is_none() && held.handover_time() <= self.now {
            return false;
        }
        // Routers disagree about the resolver, and only one certificate can be served.
        if has_right_ca && self.wanted.has(owner, name) && !held.certificate.is_staging() {
            return true;
        }
        let is_accepted = held.is_accepted_by(policy)
            || (has_right_ca && held.policy.is_some_and(|own| policy.accepts_resolver(own)));
        // Traefik never moves a certificate, so its file may have all of them under a resolver that no router names.
        let is_imported = held.policy.is_some()
            && held.record.issued_at == 0
            && held.handover_time() > self.now
            && !self.inventory.has_open_request(owner, id);
        is_accepted && (is_imported || (self.is_renewed(held) && !held.record.departed))
    }

    /// Whether the certificate is about to be replaced by one that suits `resolver`.
    fn is_being_replaced(&self, held: &Held<'_>, resolver: &str) -> bool {
        let policies = self.policies.get(resolver).zip(held.policy);
        held.is_used
            && (!self.is_valid(held) || held.has_wrong_ca())
            && policies.is_some_and(|(policy, own)| policy.accepts_resolver(own))
    }

    /// Whether the renewal fails for a reason that an order without the other names may avoid. `listed` covers `name`.
    fn holds_up(&self, held: &Held<'_>, resolver: &str, listed: &str, name: &str) -> bool {
        let (owner, failed) = (&held.place.0, &held.record.failed_names);
        let failures = self.failures_for(resolver, owner, held.record.failures);
        let is_urgent =
            !self.is_valid(held) || held.has_wrong_ca() || held.urgency_time() <= self.now;
        // The retry omits unused names by itself.
        let is_bystander = if held.record.suspects_any_name() {
            let mut others = held.record.names.iter().filter(|it| *it != name);
            listed == name && others.any(|it| self.is_needed(held, it))
        } else {
            !failed.iter().any(|it| it == listed)
                && failed.iter().any(|it| self.is_needed(held, it))
        };
        if is_bystander && (is_urgent || failures > 1) {
            return true;
        }
        if listed == name {
            is_urgent && failures > 0 && owner != resolver
        } else {
            is_urgent && self.abandons_wildcard(listed, failures)
        }
    }

    fn is_valid(&self, held: &Held<'_>) -> bool {
        !held.certificate.is_expired(self.now) && !held.certificate.is_revoked()
    }

    fn is_usable(&self, held: &Held<'_>, listed: &str) -> bool {
        self.is_valid(held) && !self.is_superseded(held, listed)
    }

    fn is_provided(&self, name: &str) -> bool {
        self.provided.contains(name)
            || certificate_wildcard(name).is_some_and(|it| self.provided.contains(&it))
    }

    fn listing(&self, name: &str) -> Vec<Held<'a>> {
        self.inventory.listing(name).iter().map(|certificate| self.held(certificate)).collect()
    }

    /// The working resolvers that exactly this name is wanted from.
    pub(crate) fn resolvers(&self, name: &str) -> Vec<&'a str> {
        self.wanted.resolvers(name).filter(|it| self.policies.contains_key(*it)).collect()
    }
}
