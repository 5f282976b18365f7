//! Which TLS options a handshake gets, by the server name.
//!
//! Traefik: names come from the `Host()` rules of the entry point's TLS routers.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_base::parent_domains::Depths;
use pontoon_config::host_pattern::{HostPattern, wildcard_parent};
use rustls::ServerConfig;

use super::certificate::Pair;
use super::config::Acceptance;
use super::issued::Pending;
use super::selection::limited_addresses;

/// How to go on with a handshake.
pub enum Choice {
    /// Shake hands with this configuration; `options` is the qualified name of the TLS options (`default` for the
    /// default).
    Accept { config: Arc<ServerConfig>, options: Arc<str> },
    /// The options of this name could not be built: close the connection.
    Close,
}

/// What handshakes need, for one entry point.
#[derive(Debug, Clone, Default)]
pub struct Tables {
    exact: HashMap<String, Arc<Acceptance>>,
    /// By what stands behind `*.`.
    wildcard: HashMap<String, Arc<Acceptance>>,
    /// By what stands behind `**.`.
    nested: HashMap<String, Arc<Acceptance>>,
    depths: Depths,
    /// IP addresses among the names of routers.
    addresses: Vec<IpAddr>,
    /// For all other names; `None` only in the empty plan.
    default: Option<Arc<Acceptance>>,
}

impl Tables {
    /// `hosts` are names of routers in lower case, wildcards as `*.parent` and `**.parent`, each with its options. Those
    /// of `*` are for all names that have none of their own, and `default` for no name then.
    pub fn new(
        hosts: impl IntoIterator<Item = (String, Arc<Acceptance>)>,
        default: Arc<Acceptance>,
    ) -> Self {
        let mut tables = Self { default: Some(default), ..Self::default() };
        for (host, acceptance) in hosts {
            match HostPattern::parse(&host) {
                HostPattern::Any => tables.default = Some(acceptance),
                HostPattern::Nested(parent) => {
                    tables.depths.add(parent);
                    tables.nested.insert(parent.to_owned(), acceptance);
                }
                HostPattern::Wildcard(parent) => {
                    tables.wildcard.insert(parent.to_owned(), acceptance);
                }
                HostPattern::Exact(_) => drop(tables.exact.insert(host, acceptance)),
            }
        }
        tables.addresses = limited_addresses(tables.exact.keys().map(String::as_str));
        tables
    }

    /// Gives those of `hosts` that have no options of their own the ones that they had in `earlier`.
    pub fn keep_options(&mut self, earlier: &Self, hosts: &[String]) {
        for (host, acceptance) in hosts.iter().filter_map(|host| earlier.exact.get_key_value(host))
        {
            self.exact.entry(host.clone()).or_insert_with(|| acceptance.clone());
        }
    }

    /// Chooses by SNI (any case; `None` where the client sent none). The address that the client has dialed stands in for a
    /// missing name; `local` is that of the socket.
    pub fn choose(&self, server_name: Option<&str>, local: IpAddr) -> Choice {
        let address = if server_name.is_some() { local } else { self.dialed(local.to_canonical()) };
        let name = match server_name {
            Some(name) => name.trim_end_matches('.').to_ascii_lowercase(),
            None if self.exact.is_empty() => String::new(),
            None => address.to_string(),
        };
        let Some(acceptance) = self.find(&name) else { return Choice::Close };
        match acceptance.config_for(server_name, address) {
            Some(config) => Choice::Accept { config, options: acceptance.options.clone() },
            None => Choice::Close,
        }
    }

    /// The options that a request for `host` (lower case, no port) would have been shaken with.
    pub fn options_of(&self, host: &str) -> Option<&Arc<str>> {
        self.find(host).map(|acceptance| &acceptance.options)
    }

    /// The certificate that who asks for `host` (lower case, no port) is shown; `None` where the handshake fails.
    pub fn certificate(&self, host: &str) -> Option<Arc<Pair>> {
        let acceptance = self.find(host)?;
        acceptance.config.as_ref()?;
        acceptance.certificates.as_ref()?.selector().shown(host)
    }

    /// Whether a handshake may wait for an on-demand certificate.
    pub fn is_on_demand(&self) -> bool {
        let certificates = self.default.as_ref().and_then(|default| default.certificates.as_ref());
        certificates.is_some_and(|all| all.is_on_demand())
    }

    /// See [`Acceptance::demand`].
    pub(super) fn demand(&self, server_name: &str) -> Option<Pending> {
        self.is_on_demand().then(|| self.find(server_name)?.demand(server_name))?
    }

    /// Behind NAT, the socket has another address than the one that routers and certificates name.
    fn dialed(&self, local: IpAddr) -> IpAddr {
        let certificates = self
            .addresses
            .iter()
            .find_map(|address| self.exact.get(&address.to_string())?.certificates.as_ref());
        let Some(selector) = certificates.map(|all| all.selector()) else { return local };
        let name = local.to_string();
        if self.exact.contains_key(&name) || selector.find(&name).is_some() {
            return local;
        }
        selector.translated(local, &self.addresses).unwrap_or(local)
    }

    /// The nearest name wins: itself, then `*.`, then `**.` with the longest parent.
    fn find(&self, name: &str) -> Option<&Arc<Acceptance>> {
        self.exact
            .get(name)
            .or_else(|| self.wildcard.get(wildcard_parent(name)?))
            .or_else(|| self.depths.above(name).find_map(|parent| self.nested.get(parent)))
            .or(self.default.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Certificates;
    use crate::selection::tests::{configured, pair};

    #[test]
    fn behind_nat_the_address_of_a_router_stands_in_for_that_of_the_socket() {
        let certified = ["192.0.2.1", "192.0.2.9", "2001:db8::1", "10.0.0.3"];
        let configured = Arc::new(configured(&certified.map(|name| pair(name, 2020, 3000))));
        let certificates = Some(Arc::new(Certificates { configured, issued: None }));
        let acceptance = Arc::new(Acceptance { options: "".into(), config: None, certificates });
        let routed = ["192.0.2.5", "192.0.2.9", "2001:db8::1", "10.0.0.2"];
        let hosts = routed.map(|name| (name.to_owned(), acceptance.clone()));
        let tables = Tables::new(hosts, acceptance);
        for (local, dialed) in [
            ("10.0.0.1", "192.0.2.9"),
            ("fd00::1", "2001:db8::1"),
            ("10.0.0.2", "10.0.0.2"),
            ("10.0.0.3", "10.0.0.3"),
        ] {
            assert_eq!(tables.dialed(local.parse().unwrap()).to_string(), dialed);
        }
    }

    #[test]
    fn the_nearest_name_says_which_options_there_are() {
        let acceptance = |options: &str| {
            Arc::new(Acceptance { options: options.into(), config: None, certificates: None })
        };
        let names = ["a.x.test", "*.x.test", "**.x.test", "**.test", "*"];
        let hosts = names.map(|name| (name.to_owned(), acceptance(name)));
        let tables = Tables::new(hosts, acceptance("default"));
        for (host, options) in [
            ("a.x.test", "a.x.test"),
            ("b.x.test", "*.x.test"),
            ("a.b.x.test", "**.x.test"),
            ("a.b.c.x.test", "**.x.test"),
            ("x.test", "**.test"),
            ("test", "*"),
            ("other", "*"),
            ("", "*"),
        ] {
            assert_eq!(tables.options_of(host).map(|found| &**found), Some(options), "{host}");
        }
    }
}
