//! The names and addresses that no public CA can validate, and which resolver issues their certificates.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::name::is_dns_name;

/// RFC 6761, ICANN's reservation for private use, RFC 8375, RFC 6762, and the default of many home routers.
const LOCAL_DOMAINS: [&str; 5] = ["localhost", "internal", "home.arpa", "local", "lan"];

/// Whether a name in lower case is in a local domain, has only one label, or is a private address.
pub fn is_local(name: &str) -> bool {
    match name.parse() {
        Ok(IpAddr::V4(address)) => {
            // RFC 6598, for carrier-grade NAT and overlay networks.
            let is_shared = matches!(address.octets(), [100, 64..128, _, _]);
            address.is_private() || address.is_loopback() || address.is_link_local() || is_shared
        }
        Ok(IpAddr::V6(address)) => {
            address.is_unique_local() || address.is_loopback() || address.is_unicast_link_local()
        }
        Err(_) => !name.contains('.') || LOCAL_DOMAINS.iter().any(|domain| is_within(name, domain)),
    }
}

/// As in X.509, an empty domain has all names, and one that begins with a dot has only its subdomains.
fn is_within(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| {
        rest.is_empty() || rest.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    })
}

/// A domain with all its subdomains, or a network (RFC 5280, 4.2.1.10).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subtree {
    Domain(String),
    Network(IpNet),
}

#[derive(Debug, thiserror::Error)]
#[error(
    "`{0}` is neither a domain in ASCII, such as `home.arpa`, nor a network, such as `10.0.0.0/8`"
)]
pub struct SubtreeError(String);

impl Subtree {
    /// `name` is a name in lower case, a wildcard or an address.
    pub fn contains(&self, name: &str) -> bool {
        match (self, name.parse::<IpAddr>()) {
            (Self::Domain(domain), Err(_)) => is_within(name, domain),
            (Self::Network(network), Ok(address)) => network.contains(&address),
            (Self::Domain(_), Ok(_)) | (Self::Network(_), Err(_)) => false,
        }
    }
}

impl FromStr for Subtree {
    type Err = SubtreeError;

    fn from_str(text: &str) -> Result<Self, SubtreeError> {
        let text = text.trim();
        if let Ok(network) = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
            return Ok(Self::Network(network.trunc()));
        }
        let domain = text.strip_prefix("*.").unwrap_or(text).trim_matches('.');
        // An incomplete address, such as `192.168.1`, would pass as a name.
        if !is_dns_name(domain) || domain.chars().all(|it| it.is_ascii_digit() || it == '.') {
            return Err(SubtreeError(text.to_owned()));
        }
        Ok(Self::Domain(domain.to_ascii_lowercase()))
    }
}

impl fmt::Display for Subtree {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Domain(domain) => domain.fmt(formatter),
            Self::Network(network) => network.fmt(formatter),
        }
    }
}

/// A resolver with `localCA`.
#[derive(Debug, Clone)]
pub struct LocalResolver {
    pub name: String,
    /// It takes the local names of routers that do not name it.
    pub is_automatic: bool,
    /// Empty if it may issue for any name.
    pub domains: Vec<Subtree>,
}

/// All resolvers with `localCA`, by name.
#[derive(Debug, Clone, Default)]
pub struct LocalResolvers(pub Vec<LocalResolver>);

impl LocalResolvers {
    pub fn contains(&self, resolver: &str) -> bool {
        self.0.iter().any(|it| it.name == resolver)
    }

    pub fn has_automatic(&self) -> bool {
        self.0.iter().any(|it| it.is_automatic)
    }

    /// The resolver that issues for `name` if its router names the resolver `named`, which is empty for none.
    pub fn resolver_for<'a>(&'a self, named: &'a str, name: &str) -> &'a str {
        if self.contains(named) || !is_local(name) {
            return named;
        }
        let automatic = || self.0.iter().filter(|it| it.is_automatic);
        let permitted = automatic().find(|it| {
            it.domains.is_empty() || it.domains.iter().any(|domain| domain.contains(name))
        });
        // A public CA would learn the name and reject it for ever. The local CA's refusal names `domains` as the cause.
        let refusing = if named.is_empty() { None } else { automatic().next() };
        permitted.or(refusing).map_or(named, |it| &it.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_public_ca_validates_are_local() {
        let local = "localhost a.localhost nas a.b.internal *.x.home.arpa pi.local tv.lan 10.1.2.3 \
                     172.31.0.1 192.168.0.1 127.0.0.1 169.254.1.1 100.64.0.1 ::1 fd00::1 fe80::1";
        let public = "a.example lan.example a.plan myhome.arpa a.notlocal 172.32.0.1 100.128.0.1 \
                      192.0.2.1 2001:db8::1";
        for name in local.split(' ') {
            assert!(is_local(name), "{name}");
        }
        for name in public.split(' ') {
            assert!(!is_local(name), "{name}");
        }
    }

    #[test]
    fn a_subtree_has_its_subdomains_or_addresses() {
        let contains = |subtree: &str, name| subtree.parse::<Subtree>().unwrap().contains(name);
        for subtree in ["a.lan", ".A.lan.", "*.a.lan "] {
            let found = ["a.lan", "b.a.lan", "*.a.lan", "xa.lan"].map(|it| contains(subtree, it));
            assert_eq!(found, [true, true, true, false], "{subtree}");
        }
        assert!(contains("10.1.2.3/8", "10.9.9.9") && !contains("10.1.2.3", "10.1.2.4"));
        for wrong in ["", "*", "10.0.0.0/33", "192.168.1", "a b", "https://a.lan"] {
            assert!(wrong.parse::<Subtree>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_local_name_goes_to_an_automatic_resolver_and_never_to_the_public_ca() {
        let resolver = |name: &str, is_automatic, domain: &str| LocalResolver {
            name: name.to_owned(),
            is_automatic,
            domains: Vec::from_iter(domain.parse().ok()),
        };
        let all = LocalResolvers(vec![resolver("manual", false, ""), resolver("lan", true, "lan")]);
        for (named, name, expected) in [
            ("le", "a.lan", "lan"),
            ("", "a.lan", "lan"),
            ("manual", "a.lan", "manual"),
            ("le", "a.internal", "lan"),
            ("", "a.internal", ""),
            ("le", "a.example", "le"),
            ("", "a.example", ""),
        ] {
            assert_eq!(all.resolver_for(named, name), expected, "{named} {name}");
        }
    }
}
