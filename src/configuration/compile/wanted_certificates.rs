//! Collects the certificates that resolvers must obtain.
//!
//! Traefik: certificate resolvers, "Domain definition": `tls.domains` of a router, else the names of `Host`
//! and `HostSNI` in its rule; and `defaultGeneratedCert` of the store `default`.

use std::collections::BTreeSet;

use pontoon_config::value::Domain;

use super::certificate_names::ascii;
use super::compilation::Compiled;
use super::tls::DEFAULT;

/// A certificate that the configuration requires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    /// Name of the resolver; there may be none of that name.
    pub resolver: String,
    /// Unique and in lower case, the main name first.
    pub names: Vec<String>,
}

impl Compiled {
    /// The distinct certificates that routers and stores require. Scans all routers.
    pub fn wanted(&self) -> BTreeSet<Wanted> {
        let mut wanted = BTreeSet::new();
        for router in self.memory.routers.iter() {
            let Some(tls) = &router.report.options.tls else { continue };
            if !tls.cert_resolver.is_empty() {
                let hosts = || router.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default();
                add(&mut wanted, &tls.cert_resolver, &tls.domains, hosts);
            }
        }
        for router in self.memory.streams.tcp.routers.values() {
            let Some(tls) = &router.report.options.tls else { continue };
            if !tls.cert_resolver.is_empty() {
                add(&mut wanted, &tls.cert_resolver, &tls.domains, || router.server_names());
            }
        }
        for source in self.memory.sources.values() {
            let store = source.tls_stores.get(DEFAULT);
            // A default certificate that is given wins.
            let store = store.filter(|store| store.default_certificate.is_none());
            let generated = store.and_then(|store| store.default_generated_cert.as_ref());
            if let Some((generated, domain)) =
                generated.and_then(|generated| Some((generated, generated.domain.as_ref()?)))
            {
                let domains = std::slice::from_ref(domain);
                add(&mut wanted, &generated.resolver, domains, Vec::new);
            }
        }
        wanted
    }
}

fn add(
    wanted: &mut BTreeSet<Wanted>,
    resolver: &str,
    domains: &[Domain],
    names: impl FnOnce() -> Vec<String>,
) {
    let mut add = |names: Vec<String>| {
        let mut unique: Vec<String> = Vec::with_capacity(names.len());
        for name in names {
            let name = ascii(&name);
            // Any name at all is no name of a certificate.
            if !name.is_empty() && name != "*" && !unique.contains(&name) {
                unique.push(name);
            }
        }
        // No CA signs such a name, so it would fail the whole order.
        if !unique.is_empty() && !unique.iter().any(|name| name.starts_with("**.")) {
            wanted.insert(Wanted { resolver: resolver.to_owned(), names: unique });
        }
    };
    if domains.is_empty() {
        add(names());
    }
    for domain in domains {
        add(std::iter::once(&domain.main).chain(&domain.sans).cloned().collect());
    }
}
