//! Queries about the hosts of a compiled plan: which ones routers name, and which certificate a TLS handshake for one
//! of them gets.
//!
//! Terms:
//!
//! - A *child* router names its *parents* in `parentRefs`, and is matched after their middlewares have run. A *root*
//!   router has no parents, and only root routers have entry points and TLS.
//! - A *pair* is a certificate with its private key.
//! - A *filter* is a part of a rule that matches hosts without listing them, such as a `HostRegexp`.

use std::sync::{Arc, LazyLock};

use pontoon_config::host_pattern::HostPattern;
use pontoon_router::HostFilter;
use pontoon_tls::hosts::{Filter, Hosts};
use pontoon_tls::{Certificates, Pair};

use super::compilation::Compiled;
use super::routers::compiled::CompiledRouter;
use super::source::{INTERNAL, provider_of, qualify};
use super::tls::Tls;

/// The number of ancestors of a router that are searched for TLS. A limit is needed because parents may form a cycle.
const ANCESTORS_MAX: usize = 64;

/// The outcome of a TLS handshake.
pub enum Handshake {
    /// The client gets this certificate, which may be the default one.
    Serves(Arc<Pair>),
    /// No certificate has the name, and `sniStrict` is set.
    UnknownName,
    /// The TLS options are missing, invalid or in conflict.
    Closed,
}

/// Adapts a rule's filter, such as a `HostRegexp`, to the trait of the TLS crate.
#[derive(Debug)]
struct RuleFilter(HostFilter);

impl Filter for RuleFilter {
    fn may_match(&self, name: &str) -> bool {
        self.0.takes(name)
    }
}

impl Compiled {
    /// Returns the certificates that handshakes choose from.
    pub fn handshake_certificates(&self) -> &Certificates {
        static NONE: LazyLock<Certificates> = LazyLock::new(Certificates::default);
        self.state.tls.certificates.as_deref().unwrap_or(&NONE)
    }

    /// Returns the hosts of all routers that terminate TLS. Disabled routers count, so that a configuration error does
    /// not cause their certificates to be dropped. The first call scans all routers.
    pub fn tls_hosts(&self) -> &Arc<Hosts> {
        self.state.tls_hosts.get_or_init(|| {
            let mut hosts = Hosts::default();
            for router in self.state.routers.iter().filter(|router| router.provider() != INTERNAL) {
                if let Some(rule) = &router.rule
                    && self.tls_terminating_router(router).is_some()
                {
                    // A child gets only requests that its parents have matched, so its filters admit no new hosts.
                    let is_child = router.is_child();
                    let filters = if is_child { Vec::new() } else { rule.host_filters() };
                    add_hosts(&mut hosts, rule.hosts(), filters);
                }
            }
            for router in self.state.streams.tcp.routers.values() {
                if router.terminating_tls().is_some() {
                    add_hosts(&mut hosts, router.server_names(), router.host_filters());
                }
            }
            Arc::new(hosts)
        })
    }

    /// Returns the router that terminates TLS for an HTTP router: itself, or an ancestor.
    pub(crate) fn tls_terminating_router<'a>(
        &'a self,
        router: &'a CompiledRouter,
    ) -> Option<&'a CompiledRouter> {
        let mut pending = vec![router];
        for _ in 0..ANCESTORS_MAX {
            let router = pending.pop()?;
            let options = &router.report.options;
            if options.parent_refs.is_empty() && options.tls.is_some() {
                return Some(router);
            }
            for parent in &options.parent_refs {
                // A parent on several entry points may have been compiled into one copy for each.
                let copies = self.state.routers.copies_of(&qualify(parent, router.provider()));
                pending.extend(copies.into_iter().map(|copy| &**copy));
            }
        }
        None
    }

    /// Returns the hosts in the rule of the HTTP router with this name.
    pub fn hosts(&self, router: &str) -> Vec<String> {
        let rule = self.state.routers.get(router).and_then(|router| router.rule.as_ref());
        rule.map_or_default(|rule| rule.hosts())
    }

    /// Returns the outcome of an HTTPS handshake for `host`, whose name selects the TLS options.
    pub fn handshake(&self, entry_point: &str, host: &str) -> Handshake {
        // An entry point's name may be followed by one of its local addresses, as in `web@192.0.2.7`. Strip that.
        let name =
            pontoon_plan::split_local_address(entry_point).map_or(entry_point, |(name, _)| name);
        let tables = self.plan.entry_points.get(name).map(|entry_point| &entry_point.tls);
        // `tables` maps host names to their TLS settings. The outcome is `Closed` if the entry point does not exist, or
        // if it has no certificate to present for `host`.
        let tables = tables.filter(|tables| tables.certificate(host).is_some());
        let options = tables.and_then(|tables| tables.options_of(host));
        options.map_or(Handshake::Closed, |options| self.state.tls.handshake(options, host))
    }

    /// The certificate that visitors get for `host`, if there is one for that name.
    pub fn certificate_of(&self, host: &str) -> Option<Arc<Pair>> {
        self.state.tls.certificate_of(host)
    }

    /// The private key of a certificate that a provider has configured, in PEM.
    pub fn configured_key(&self, pair: &Arc<Pair>) -> Option<&str> {
        self.state.tls.key_of(pair, &self.state.sources)
    }

    /// Returns the outcome of a handshake for `host` with a TCP router that terminates TLS with `options`.
    pub fn tcp_handshake(&self, router: &str, options: &str, host: &str) -> Handshake {
        self.state.tls.handshake(&Tls::qualify(options, provider_of(router)), host)
    }
}

fn add_hosts(hosts: &mut Hosts, names: Vec<String>, filters: Vec<HostFilter>) {
    // No certificate can list `*` or a `**.` pattern, so such names are skipped. The hosts that they match are covered
    // by `filters` alone.
    for name in
        names.into_iter().filter(|name| name != "*" && !HostPattern::parse(name).is_nested())
    {
        hosts.add_name(name);
    }
    for filter in filters {
        hosts.add_filter(filter.to_string(), Box::new(RuleFilter(filter)));
    }
}
