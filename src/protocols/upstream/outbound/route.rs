//! Decides whether a call uses an egress proxy: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, by the rules of Go's `httpproxy`.
//!
//! hyper-util's matcher follows curl instead: it knows neither ports nor `*.example.com`, and proxies loopback addresses.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use ipnet::IpNet;

use super::Proxy;
use crate::connector::Scheme;
use crate::host_and_port;

const ALIBABA_METADATA: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);

static ENVIRONMENT: LazyLock<Environment> =
    LazyLock::new(|| Environment::read(|name| std::env::var(name).ok()));
static ENVIRONMENT_OR_ALL: LazyLock<Environment> =
    LazyLock::new(|| Environment::read(|name| std::env::var(name).ok()).or_all());

/// How connections reach their server.
#[derive(Debug, Clone, Default)]
pub enum Route {
    /// Through the proxy that the environment names for the server, if any.
    #[default]
    Environment,
    /// Likewise, with `ALL_PROXY` as the default. For DNS providers and Google, like the client of `dns-update`.
    EnvironmentOrAll,
    /// For upstreams, health checks and cloud metadata.
    Direct,
    Via(Arc<Proxy>),
}

impl Route {
    /// `host` has no brackets.
    pub(crate) fn proxy(&self, scheme: Scheme, host: &str, port: u16) -> Option<Arc<Proxy>> {
        match self {
            Self::Environment => ENVIRONMENT.proxy(scheme, host, port),
            Self::EnvironmentOrAll => ENVIRONMENT_OR_ALL.proxy(scheme, host, port),
            Self::Direct => None,
            Self::Via(proxy) => Some(proxy.clone()),
        }
    }
}

struct Environment {
    http: Option<Arc<Proxy>>,
    https: Option<Arc<Proxy>>,
    all: Option<Arc<Proxy>>,
    no_proxy: String,
}

impl Environment {
    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let non_empty = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let value = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_lowercase()));
        let proxy = |name: &'static str| value(name).map(|url| Arc::new(Proxy::new(name, &url)));
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            // It is often meant for other programs, in forms such as `socks://`.
            all: proxy("ALL_PROXY").filter(|proxy| proxy.is_http()),
            no_proxy: value("NO_PROXY").unwrap_or_default().to_ascii_lowercase(),
        }
    }

    fn or_all(self) -> Self {
        Self {
            http: self.http.or(self.all.clone()),
            https: self.https.or(self.all.clone()),
            ..self
        }
    }

    fn proxy(&self, scheme: Scheme, host: &str, port: u16) -> Option<Arc<Proxy>> {
        let proxy = match scheme {
            Scheme::Http => self.http.as_ref()?,
            // gRPC needs a tunnel even without TLS, and Go's client takes it from `HTTPS_PROXY`.
            Scheme::Https | Scheme::H2c => self.https.as_ref()?,
        };
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let is_excluded = self.no_proxy.split(',').any(|entry| excludes(entry.trim(), &host, port));
        (!is_excluded && !is_local(&host)).then(|| proxy.clone())
    }
}

/// Loopback and cloud metadata: a proxy would reach its own, and return the credentials of the wrong machine.
fn is_local(host: &str) -> bool {
    match ip_address(host) {
        Some(ip) if ip.is_loopback() || ip.is_unspecified() => true,
        Some(IpAddr::V4(ip)) => ip.is_link_local() || ip == ALIBABA_METADATA,
        // AWS and Google also serve metadata at unique local addresses.
        Some(IpAddr::V6(ip)) => {
            ip.is_unicast_link_local()
                || matches!(ip.segments(), [0xfd00, 0xec2, ..] | [0xfd20, 0xce, ..])
        }
        None => host.rsplit('.').next() == Some("localhost") || host == "metadata.google.internal",
    }
}

/// Whether one entry of `NO_PROXY` matches.
fn excludes(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    let (name, entry_port) = host_and_port(entry).unwrap_or((entry, port));
    if name.is_empty() || entry_port != port {
        return false;
    }
    if let Some(ip) = ip_address(host) {
        return ip_address(name) == Some(ip)
            || entry.parse::<IpNet>().is_ok_and(|network| network.contains(&ip));
    }
    // A leading dot restricts the entry to subdomains.
    let domain = name.strip_prefix("*.").or_else(|| name.strip_prefix('.')).unwrap_or(name);
    host == name || host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
}

fn ip_address(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> Environment {
        Environment::read(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
    }

    fn is_direct(no_proxy: &str, host: &str) -> bool {
        let environment = environment(&[("HTTPS_PROXY", "proxy.test"), ("no_proxy", no_proxy)]);
        environment.proxy(Scheme::Https, host, 443).is_none()
    }

    #[test]
    fn no_proxy_is_read_as_in_go() {
        for (entry, direct, proxied) in [
            ("*", "a.test 10.0.0.1", ""),
            (" , .", "", "a.test 10.0.0.1"),
            ("b.test, A.test", "a.test x.A.test a.test.", "xa.test a.test.x"),
            (".a.test", "x.a.test", "a.test"),
            ("*.a.test", "x.y.a.test", "a.test"),
            ("a.test:443,b.test:80", "a.test x.a.test", "b.test"),
            ("10.0.0.0/8,2001:db8::/32", "10.1.2.3 2001:db8::1", "11.0.0.1 a.test"),
            ("10.0.0.1,10.0.0.2:443,10.0.0.3:80,0.4", "10.0.0.1 10.0.0.2", "10.0.0.3 10.0.0.4"),
            ("2001:db8::1,[2001:db8::2]:443", "2001:db8::1 2001:db8::2", "2001:db8::3"),
        ] {
            assert!(direct.split_whitespace().all(|host| is_direct(entry, host)), "{entry}");
            assert!(!proxied.split_whitespace().any(|host| is_direct(entry, host)), "{entry}");
        }
    }

    #[test]
    fn loopback_and_cloud_metadata_bypass_the_proxy() {
        let hosts = "localhost a.localhost 127.0.0.2 ::1 ::ffff:127.0.0.1 0.0.0.0 169.254.169.254 \
            169.254.170.2 fd00:ec2::254 fd20:ce::254 100.100.100.200 metadata.google.internal.";
        for host in hosts.split(' ') {
            assert!(is_direct("", host), "{host}");
        }
        for host in ["localhost.test", "10.0.0.1", "fd00::1"] {
            assert!(!is_direct("", host), "{host}");
        }
    }

    #[test]
    fn each_scheme_has_its_variable_and_upper_case_wins() {
        let chosen = |variables: &[(&str, &str)], scheme| {
            environment(variables).proxy(scheme, "a.test", 1).map(|proxy| proxy.to_string())
        };
        let all = [
            ("HTTPS_PROXY", "a:1"),
            ("https_proxy", "b:1"),
            ("HTTP_PROXY", ""),
            ("http_proxy", "c:1"),
        ];
        assert_eq!(chosen(&all, Scheme::Https).unwrap(), "proxy a:1 (HTTPS_PROXY)");
        assert_eq!(chosen(&all, Scheme::H2c).unwrap(), "proxy a:1 (HTTPS_PROXY)");
        assert_eq!(chosen(&all, Scheme::Http).unwrap(), "proxy c:1 (HTTP_PROXY)");
        assert_eq!(chosen(&[("HTTP_PROXY", "a:1"), ("ALL_PROXY", "a:1")], Scheme::Https), None);
    }

    #[test]
    fn all_proxy_is_a_default_if_it_names_an_http_proxy() {
        for (more, expected) in [
            (("NO_PROXY", ""), Some("proxy a:1 (ALL_PROXY)")),
            (("HTTPS_PROXY", "b:1"), Some("proxy b:1 (HTTPS_PROXY)")),
            (("NO_PROXY", "a.test"), None),
            (("ALL_PROXY", "socks5://a:1"), None),
        ] {
            let proxy = environment(&[("all_proxy", "a:1"), more]).or_all().proxy(
                Scheme::Https,
                "a.test",
                1,
            );
            assert_eq!(proxy.map(|it| it.to_string()).as_deref(), expected);
        }
    }
}
