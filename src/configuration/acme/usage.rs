//! Which stored certificates visitors get, whatever resolver their routers name. The handshake's [`Selector`] decides that.

use pontoon_tls::selection::Selector;

use super::coverage::{Coverage, Held};
use super::inventory::Certificate;
use super::state::place_of;
use super::wanted::{Group, is_wildcard};

impl Coverage<'_> {
    /// Whether a router's host gets the certificate for a name that it lists, and relies on its renewal.
    pub(crate) fn is_served(&self, certificate: &Certificate, listed: &str) -> bool {
        if !is_wildcard(listed) {
            return self.has_visitors(certificate, listed);
        }
        // A wildcard may cover thousands of hosts, and is looked at for each of them.
        let key = (certificate.key.clone(), listed.to_owned());
        let mut known = self.served_wildcards.borrow_mut();
        *known.entry(key).or_insert_with(|| self.has_visitors(certificate, listed))
    }

    /// Whether only a pattern or a rule without hosts uses the certificate. Such a rule also takes domains that have left.
    pub(crate) fn is_only_matched(&self, held: &Held<'_>) -> bool {
        held.is_used
            && !self.wanted.uses_any(&held.place.0, held.names())
            && !self.hosts.has_named_user(self.selector(), &held.certificate.pair)
    }

    /// Whether visitors get `name` from a certificate of `resolver`.
    pub(crate) fn is_served_by(&self, resolver: &str, name: &str) -> bool {
        let mut all = self.inventory.listing(name).iter();
        all.any(|it| place_of(&it.key).0 == resolver && self.is_served(it, name))
    }

    /// The served names of each certificate whose renewal fails, unless a router requests them from its resolver. They are
    /// treated as wanted, so that one of them can be ordered without another that fails.
    pub(crate) fn endangered(&self) -> Vec<Group> {
        let mut groups = Vec::new();
        for (key, _) in self.inventory.unsettled() {
            let shared =
                self.inventory.certificates().get(key).filter(|it| it.pair.names.len() > 1);
            let Some(certificate) = shared else { continue };
            let resolver = place_of(key).0;
            let mut names = certificate.leaf().names;
            names.retain(|it| !self.wanted.has(&resolver, it) && self.is_served(certificate, it));
            if !names.is_empty() {
                groups.push((resolver, names));
            }
        }
        groups
    }

    fn has_visitors(&self, certificate: &Certificate, listed: &str) -> bool {
        // A host that is wanted from a resolver relies on that one, unless it has still not delivered shortly before the expiry.
        let is_last_chance =
            certificate.start_of_last(10) <= self.now && !certificate.is_expired(self.now);
        let relies = |host: &str| is_last_chance || self.resolvers(host).is_empty();
        if self.hosts.served(self.selector(), &certificate.pair, listed).any(relies) {
            return true;
        }
        // The pattern in front of on-demand names also takes customers who have left, so their permission decides.
        let policy = self.policies.get(&place_of(&certificate.key).0);
        let needs_permission = !is_wildcard(listed) && policy.is_some_and(|it| it.is_on_demand);
        !needs_permission
            && relies(listed)
            && self.hosts.is_matched(self.selector(), &certificate.pair, listed)
    }

    fn selector(&self) -> Selector<'_> {
        self.inventory.selector(self.configured, self.now)
    }
}
