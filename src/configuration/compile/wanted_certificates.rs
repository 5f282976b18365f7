//! Collects the certificates that resolvers must obtain.
//!
//! The names follow "Domain definition" in Traefik's documentation of certificate resolvers: a router's `tls.domains`,
//! or else the names of `Host` and `HostSNI` in its rule; and `defaultGeneratedCert` of the store `default`.
//!
//! Terms:
//!
//! - A *local name* is a name that no public CA can validate, such as `app.localhost`.
//! - A *local CA* is a resolver that signs certificates itself. An *automatic* local CA also issues for the local names
//!   of routers that name a public resolver, or none. `local_resolvers` lists the local CAs.
//! - An empty resolver name means that the router names no resolver.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_config::host_pattern::HostPattern;
use pontoon_config::value::Domain;

use super::certificate_names::ascii;
use super::compilation::Compiled;
use super::tls::DEFAULT;

/// A certificate that the configuration requires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    /// The name of the resolver, which may not exist.
    pub resolver: String,
    /// The certificate's names, unique and in lower case, with the main name first.
    pub names: Vec<String>,
}

impl Compiled {
    /// The distinct certificates that routers and stores require. Scans all routers.
    pub fn wanted(&self) -> BTreeSet<Wanted> {
        let mut wanted = BTreeSet::new();
        for router in self.state.routers.iter() {
            let Some(tls) = &router.report.options.tls else { continue };
            let hosts = || router.rule.as_ref().map_or_default(|rule| rule.hosts());
            self.add_wanted(&mut wanted, &tls.cert_resolver, &tls.domains, hosts);
        }

        for router in self.state.streams.tcp.routers.values() {
            let Some(tls) = &router.report.options.tls else { continue };
            // A router that passes TLS through needs no certificate, and gets one only if it names a resolver.
            if !tls.cert_resolver.is_empty() || !tls.passthrough {
                let hosts = || router.server_names();
                self.add_wanted(&mut wanted, &tls.cert_resolver, &tls.domains, hosts);
            }
        }

        for source in self.state.sources.values() {
            let store = source.tls_stores.get(DEFAULT);
            // A configured default certificate takes precedence over a generated one.
            let store = store.filter(|store| store.default_certificate.is_none());
            let generated = store.and_then(|store| store.default_generated_cert.as_ref());
            if let Some(generated) = generated
                && let Some(domain) = &generated.domain
            {
                let domains = std::slice::from_ref(domain);
                self.add_wanted(&mut wanted, &generated.resolver, domains, Vec::new);
            }
        }
        wanted
    }

    /// Returns the resolver that issues the certificate for `host` if its router names the resolver `named`.
    pub fn resolver_for<'a>(&'a self, named: &'a str, host: &str) -> &'a str {
        self.state.local_resolvers.resolver_for(named, host)
    }

    /// Adds the certificates of one router or store. `resolver` is empty if it names none; then only an automatic local
    /// CA can issue for it. `hosts` returns the names in its rule.
    fn add_wanted(
        &self,
        wanted: &mut BTreeSet<Wanted>,
        resolver: &str,
        domains: &[Domain],
        hosts: impl FnOnce() -> Vec<String>,
    ) {
        let local = &self.state.local_resolvers;
        if resolver.is_empty() && !local.has_automatic() {
            return;
        }
        for domain in domains {
            let names = std::iter::once(&domain.main).chain(&domain.sans).cloned().collect();
            wanted.extend(self.split_by_resolver(resolver, names));
        }
        if domains.is_empty() {
            wanted.extend(self.split_by_resolver(resolver, hosts()));
        } else if local.has_automatic() && !local.contains(resolver) {
            // `domains` normally replaces the hosts of the rule. But it may be a public wildcard that the router has
            // inherited from its entry point, which does not cover local names. So the hosts are also offered to the
            // automatic local CAs, as if the router named no resolver.
            wanted.extend(self.split_by_resolver("", hosts()));
        }
    }

    /// Splits the names of one certificate by resolver, so that a local CA gets those that no public CA can validate.
    /// `named` is the resolver that the router names.
    fn split_by_resolver(&self, named: &str, names: Vec<String>) -> Vec<Wanted> {
        // A pattern such as `**.example.com` matches subdomains at any depth. No CA signs it, and the whole order would
        // fail, so no certificate is requested.
        if names.iter().any(|name| HostPattern::parse(name.trim()).is_nested()) {
            return Vec::new();
        }
        let local = &self.state.local_resolvers;
        let default_pair = &self.state.tls.default_pair;
        let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for name in names {
            let mut name = ascii(&name);
            let resolver = local.resolver_for(named, &name);
            if local.contains(resolver)
                && let Ok(address) = name.parse::<IpAddr>()
            {
                // A certificate is found by the canonical form of its address.
                name = address.to_string();
            }
            // If no resolver was asked for, a name that the default certificate covers needs no other certificate.
            let is_covered_by_default =
                named.is_empty() && default_pair.as_ref().is_some_and(|pair| pair.covers(&name));
            // An empty `resolver` means that none issues for this name. `*` matches any host, and is not a name that a
            // certificate can have.
            if resolver.is_empty() || is_covered_by_default || name.is_empty() || name == "*" {
                continue;
            }
            let group = groups.entry(resolver).or_default();
            if !group.contains(&name) {
                group.push(name);
            }
        }
        let wanted = |(resolver, names): (&str, _)| Wanted { resolver: resolver.to_owned(), names };
        groups.into_iter().map(wanted).collect()
    }
}
