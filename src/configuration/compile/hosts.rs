//! The hosts that a router names, and what a TLS handshake for one of them gets.

use std::sync::{Arc, LazyLock};

use pontoon_config::host_pattern::HostPattern;
use pontoon_router::HostFilter;
use pontoon_tls::hosts::{Filter, Hosts};
use pontoon_tls::{Certificates, Pair};

use super::compilation::Compiled;
use super::routers::compiled::Kept;
use super::source::{INTERNAL, qualify, split};
use super::tls::Tls;

/// How many ancestors of a router are searched for TLS. Parents may form a cycle.
const ANCESTORS_MAX: usize = 64;

/// The outcome of a TLS handshake.
pub enum Handshake {
    /// This may be the default certificate.
    Serves(Arc<Pair>),
    /// No certificate has the name, and `sniStrict` is set.
    UnknownName,
    /// The TLS options are missing, invalid or in conflict.
    Closed,
}

#[derive(Debug)]
struct RuleFilter(HostFilter);

impl Filter for RuleFilter {
    fn takes(&self, name: &str) -> bool {
        self.0.takes(name)
    }
}

impl Compiled {
    /// What handshakes choose from.
    pub fn handshake_certificates(&self) -> &Certificates {
        static NONE: LazyLock<Certificates> = LazyLock::new(Certificates::default);
        self.memory.tls.certificates.as_deref().unwrap_or(&NONE)
    }

    /// The hosts of all routers that terminate TLS. Disabled routers count, so that an error does not cost their certificates.
    /// The first call scans all routers.
    pub fn tls_hosts(&self) -> &Arc<Hosts> {
        self.memory.tls_hosts.get_or_init(|| {
            let mut hosts = Hosts::default();
            for router in self.memory.routers.iter().filter(|it| it.provider() != INTERNAL) {
                if let Some(rule) = &router.rule
                    && self.terminating(router).is_some()
                {
                    // A child gets only requests that its parents have taken.
                    let is_child = !router.report.options.parent_refs.is_empty();
                    let filters = if is_child { Vec::new() } else { rule.host_filters() };
                    add(&mut hosts, rule.hosts(), filters);
                }
            }
            for router in self.memory.streams.tcp.routers.values() {
                if router.termination().is_some() {
                    add(&mut hosts, router.server_names(), router.host_filters());
                }
            }
            Arc::new(hosts)
        })
    }

    /// The router that terminates TLS for an HTTP router: itself, or an ancestor.
    pub(crate) fn terminating<'a>(&'a self, router: &'a Kept) -> Option<&'a Kept> {
        let mut open = vec![router];
        for _ in 0..ANCESTORS_MAX {
            let router = open.pop()?;
            let options = &router.report.options;
            if options.parent_refs.is_empty() && options.tls.is_some() {
                return Some(router);
            }
            for parent in &options.parent_refs {
                let copies = self.memory.routers.of(&qualify(parent, router.provider()));
                open.extend(copies.into_iter().map(|copy| &**copy));
            }
        }
        None
    }

    /// The names in the rule of an HTTP router.
    pub fn hosts(&self, router: &str) -> Vec<String> {
        let rule = self.memory.routers.get(router).and_then(|it| it.rule.as_ref());
        rule.map(|rule| rule.hosts()).unwrap_or_default()
    }

    /// For HTTPS, where the host selects the TLS options.
    pub fn handshake(&self, entry_point: &str, host: &str) -> Handshake {
        let name = pontoon_plan::near_name(entry_point).map_or(entry_point, |(name, _)| name);
        let tables = self.plan.entry_points.get(name).map(|it| &it.tls);
        let open = tables.filter(|it| it.certificate(host).is_some());
        let options = open.and_then(|it| it.options_of(host));
        options.map_or(Handshake::Closed, |options| self.memory.tls.handshake(options, host))
    }

    /// The certificate that visitors get for `host`, if there is one for that name.
    pub fn certificate_of(&self, host: &str) -> Option<Arc<Pair>> {
        self.memory.tls.certificate_of(host)
    }

    /// The private key of a certificate that a provider has configured, in PEM.
    pub fn configured_key(&self, pair: &Arc<Pair>) -> Option<&str> {
        self.memory.tls.key_of(pair, &self.memory.sources)
    }

    /// For a TCP router that terminates TLS with `options`.
    pub fn tcp_handshake(&self, router: &str, options: &str, host: &str) -> Handshake {
        self.memory.tls.handshake(&Tls::qualify(options, split(router).1), host)
    }
}

fn add(hosts: &mut Hosts, names: Vec<String>, filters: Vec<HostFilter>) {
    // No certificate lists these, so only their filters matter.
    for name in
        names.into_iter().filter(|name| name != "*" && !HostPattern::parse(name).is_nested())
    {
        hosts.add_name(name);
    }
    for filter in filters {
        hosts.add_filter(filter.to_string(), Box::new(RuleFilter(filter)));
    }
}
