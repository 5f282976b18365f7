//! Normalizes names for certificates, and detects those that no certificate can have.

use pontoon_config::host_pattern::HostPattern;
use pontoon_config::reason::{About, Reason};
use pontoon_config::value::Domain;

/// Why no certificate is requested for a router, if one of its names cannot be in a certificate.
pub(super) fn no_certificate(
    resolver: &str,
    domains: &[Domain],
    names: &[String],
) -> Option<Reason> {
    let requested =
        domains.iter().flat_map(|domain| std::iter::once(&domain.main).chain(&domain.sans));
    let names = names.iter().filter(|_| domains.is_empty());
    let name = requested.chain(names).find(|name| HostPattern::parse(name).is_nested())?;
    (!resolver.is_empty()).then(|| {
        let text = format!(
            "no certificate is requested from `{resolver}`: `{name}` is not a valid domain; list its domains in `tls.domains`"
        );
        Reason::new(text, About::Value(resolver.into()))
    })
}

/// A name as certificates have it: in lower case, and in ASCII (RFC 5890) whatever its letters are.
pub fn ascii(name: &str) -> String {
    let name = name.trim().trim_end_matches('.');
    idna::domain_to_ascii(name).unwrap_or_else(|_error| name.to_ascii_lowercase())
}
