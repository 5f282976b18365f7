//! The source of a request, which is the key of rate limits and allow lists.
//!
//! Traefik v3: `sourceCriterion` and `ipStrategy`.
//!
//! Differs: a host is the same source whatever the case of its letters and the port behind it, as it is for routers. A port behind
//! an address in `X-Forwarded-For` does not count either.

use std::borrow::Cow;
use std::net::IpAddr;

use ::http::{HeaderName, HeaderValue};
use ipnet::Ipv6Net;
use pontoon_http::Request;
use pontoon_http::client_address::{Selected, Strategy};
use pontoon_http::networks::Networks;
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::{BuildContext, BuildError, is_default};

/// What counts as one source; at most one of them.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct SourceCriterion {
    /// Groups by client address.
    pub ip_strategy: Option<IpStrategy>,
    /// Groups by the value of this request header. Default: none.
    pub request_header_name: String,
    /// Groups by the request's host. Default: false.
    pub request_host: bool,
}

/// Which address of a request counts. Default: the connection's.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "IPStrategy")]
pub struct IpStrategy {
    /// Uses the address at this position from the right in `X-Forwarded-For`; overrides `excludedIPs`. Default: 0, not used.
    pub depth: i64,
    /// Uses the rightmost address in `X-Forwarded-For` that is in none of these networks.
    #[serde(rename = "excludedIPs")]
    pub excluded_ips: Vec<String>,
    /// Prefix length, 1 to 128: IPv6 addresses in one such network count as one client. Does not apply to `excludedIPs`.
    #[serde(rename = "ipv6Subnet")]
    pub ipv6_subnet: Option<u8>,
    /// Pontoon extension. `client`: the address that the entry point's trusted proxies vouch for, as in the access log.
    /// `connection`: the connection's address, even behind an HTTP proxy. Cannot be combined with `depth` or `excludedIPs`.
    /// Default: `connection`, as in Traefik; behind a real-IP plugin, the address that it has found.
    pub address: Option<AddressKind>,
}

/// Which address `ipStrategy` selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum AddressKind {
    /// The address that trusted proxies vouch for.
    Client,
    /// The connection's address.
    Connection,
}

impl IpStrategy {
    /// Selects the client's address.
    pub fn client() -> Self {
        Self { address: Some(AddressKind::Client), ..Self::default() }
    }

    /// Whether it selects an entry of `X-Forwarded-For` by itself.
    pub(crate) fn reads_header(&self) -> bool {
        self.depth > 0 || !self.excluded_ips.is_empty()
    }

    /// Warns about options that have no effect.
    pub fn check(&self, context: &BuildContext<'_>) {
        if self.depth < 0 {
            context.warn(
                "`ipStrategy.depth` is negative and ignored: it counts from the right, from 1",
            );
        }
        if self.excluded_ips.is_empty() {
            return;
        }
        if self.depth > 0 {
            context.warn("`ipStrategy.excludedIPs` is ignored beside `depth`: remove one of them");
        } else if self.ipv6_subnet.is_some() {
            context.warn(
                "`ipStrategy.ipv6Subnet` is ignored beside `excludedIPs`: use `address: client` instead of `excludedIPs`",
            );
        }
    }
}

impl SourceCriterion {
    /// Warns about options that have no effect, or that let a client choose its source.
    pub fn check(&self, context: &BuildContext<'_>) {
        if let Some(strategy) = &self.ip_strategy {
            strategy.check(context);
        }
        let name = &self.request_header_name;
        if ["x-forwarded-for", "forwarded"].iter().any(|list| list.eq_ignore_ascii_case(name)) {
            context.warn(format!(
                "`requestHeaderName: {name}` does not tell clients apart, since they choose how the header begins: use \
                 `ipStrategy: {{address: client}}`"
            ));
        }
    }
}

/// The key that a request is counted under.
pub enum Source {
    Address(Address),
    Header(HeaderName),
    Host,
}

impl Source {
    /// The criterion of `options`, or `default` where they name none.
    pub fn new(
        options: Option<&SourceCriterion>,
        default: &SourceCriterion,
    ) -> Result<Self, BuildError> {
        let given = options.filter(|options| !is_default(*options)).unwrap_or(default);
        let several = BuildError::option(
            "sourceCriterion",
            "ipStrategy, requestHeaderName and requestHost are mutually exclusive",
        );
        match (&given.ip_strategy, given.request_header_name.as_str(), given.request_host) {
            (Some(strategy), "", false) => Ok(Self::Address(Address::new(Some(strategy))?)),
            (None, "", true) => Ok(Self::Host),
            (None, "", false) => Ok(Self::Address(Address::new(None)?)),
            (None, name, false) => HeaderName::try_from(name).map(Self::Header).map_err(|error| {
                BuildError::option(
                    "sourceCriterion.requestHeaderName",
                    format!("`{name}`: {error}"),
                )
            }),
            _ => Err(several),
        }
    }

    /// The source of `request`; empty where it has none.
    pub fn of<'a>(&self, request: &'a Request) -> Cow<'a, [u8]> {
        match self {
            Self::Address(address) => match address.of(request) {
                Some(Selected::Ip(ip)) => request.exchange().address_text(ip),
                Some(Selected::Text(text)) => Cow::Borrowed(text),
                None => Cow::Borrowed(b""),
            },
            Self::Header(name) => Cow::Borrowed(
                request.headers().get(name).map_or(b"".as_slice(), HeaderValue::as_bytes),
            ),
            Self::Host => Cow::Owned(plain_host(request.host().unwrap_or_default()).into_bytes()),
        }
    }
}

/// Lowercases the host and removes its port and trailing dot, so that spellings of one host count as one source.
pub fn plain_host(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        // A colon inside brackets belongs to an address.
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

/// Which address of a request counts.
pub struct Address {
    strategy: Strategy,
    /// Prefix length of the IPv6 networks that count as one address.
    subnet: Option<u8>,
}

impl Address {
    pub(super) fn new(options: Option<&IpStrategy>) -> Result<Self, BuildError> {
        let Some(options) = options else {
            return Ok(Self { strategy: Strategy::Default, subnet: None });
        };
        let mut subnet = options.ipv6_subnet;
        if subnet.is_some_and(|bits| bits == 0 || bits > 128) {
            return Err(BuildError::option("ipStrategy.ipv6Subnet", "must be from 1 to 128"));
        }
        let strategy = match (options.address, usize::try_from(options.depth)) {
            (Some(_), _) if options.reads_header() => {
                let problem = "cannot be combined with `depth` or `excludedIPs`";
                return Err(BuildError::option("ipStrategy.address", problem));
            }
            (Some(AddressKind::Client), _) => Strategy::Client,
            (None, Ok(depth @ 1..)) => Strategy::Depth(depth),
            (None, _) if !options.excluded_ips.is_empty() => {
                subnet = None;
                Strategy::Excluding(networks("ipStrategy.excludedIPs", &options.excluded_ips)?)
            }
            (Some(AddressKind::Connection), _) => Strategy::Connection,
            (None, _) => Strategy::Default,
        };
        Ok(Self { strategy, subnet })
    }

    /// The address of `request`; `None` where the header that should hold it is too short.
    pub(super) fn of<'a>(&self, request: &'a Request) -> Option<Selected<'a>> {
        Some(match self.strategy.select(request)? {
            Selected::Ip(ip) => Selected::Ip(masked(ip, self.subnet)),
            text @ Selected::Text(_) => text,
        })
    }
}

/// `ip` with all but the first bits cleared, for IPv6.
fn masked(ip: IpAddr, subnet: Option<u8>) -> IpAddr {
    let (IpAddr::V6(address), Some(bits)) = (ip, subnet) else { return ip };
    Ipv6Net::new(address, bits).map_or(ip, |network| IpAddr::V6(network.network()))
}

/// The networks that an option lists.
pub fn networks(option: &'static str, entries: &[String]) -> Result<Networks, BuildError> {
    Networks::parse(entries).map_err(|error| BuildError::option(option, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::request;

    fn found(strategy: &IpStrategy, forwarded_for: &[&str]) -> String {
        let headers: Vec<_> = forwarded_for.iter().map(|line| ("x-forwarded-for", *line)).collect();
        let criterion =
            SourceCriterion { ip_strategy: Some(strategy.clone()), ..Default::default() };
        let source = Source::new(Some(&criterion), &criterion).unwrap();
        String::from_utf8(source.of(&request("GET", "/", &headers)).into_owned()).unwrap()
    }

    #[test]
    fn depth_counts_from_the_right() {
        let depth = |depth| IpStrategy { depth, ..Default::default() };
        let chain = ["10.0.0.1, 10.0.0.2", "10.0.0.3"];
        assert_eq!(found(&depth(1), &chain), "10.0.0.3");
        assert_eq!(found(&depth(3), &chain), "10.0.0.1");
        assert_eq!(found(&depth(4), &chain), "");
        assert_eq!(found(&depth(0), &chain), "192.0.2.1");
        assert_eq!(found(&depth(1), &["unknown"]), "unknown");
    }

    #[test]
    fn excluded_addresses_are_passed_over() {
        let excluding = |list: &[&str]| IpStrategy {
            excluded_ips: list.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        let chain = ["10.0.0.1, 10.0.0.2,, 10.0.0.3"];
        assert_eq!(found(&excluding(&["10.0.0.3", "::1"]), &chain), "10.0.0.2");
        assert_eq!(found(&excluding(&["10.0.0.0/8"]), &chain), "");
        assert_eq!(found(&excluding(&["10.0.0.0/8"]), &[]), "");
        let both = IpStrategy { depth: 1, ..excluding(&["10.0.0.3"]) };
        assert_eq!(found(&both, &chain), "10.0.0.3");
    }

    #[test]
    fn a_subnet_masks_ipv6_only() {
        let masking = IpStrategy { depth: 1, ipv6_subnet: Some(64), ..Default::default() };
        assert_eq!(found(&masking, &["2001:db8:1:2:3:4:5:6"]), "2001:db8:1:2::");
        assert_eq!(found(&masking, &["10.1.2.3"]), "10.1.2.3");
        assert_eq!(found(&masking, &["::ffff:10.1.2.3"]), "10.1.2.3");
    }

    /// A client that wrote the host otherwise, or put a port behind it, was another source each time.
    #[test]
    fn a_host_is_one_source_however_it_is_written() {
        let by_host = SourceCriterion { request_host: true, ..Default::default() };
        let source = Source::new(None, &by_host).unwrap();
        for (host, same) in [
            ("A.Test", "a.test"),
            ("a.test:8080", "a.test"),
            ("a.test.:1", "a.test"),
            ("[::1]", "[::1]"),
            ("[::1]:80", "[::1]"),
        ] {
            let request = request("GET", "/", &[("host", host)]);
            assert_eq!(source.of(&request).into_owned(), same.as_bytes(), "{host}");
        }
    }

    #[test]
    fn headers_and_hosts_can_be_sources() {
        let by_header =
            SourceCriterion { request_header_name: "X-User".to_owned(), ..Default::default() };
        let by_host = SourceCriterion { request_host: true, ..Default::default() };
        let request = request("GET", "/", &[("x-user", "ann"), ("host", "a.test")]);
        let of =
            |criterion| Source::new(Some(criterion), &by_host).unwrap().of(&request).into_owned();
        assert_eq!(of(&by_header), b"ann");
        assert_eq!(of(&by_host), b"a.test");
        assert_eq!(of(&SourceCriterion::default()), b"a.test");
        let two = SourceCriterion { request_host: true, ..by_header.clone() };
        assert!(Source::new(Some(&two), &by_host).is_err());
    }

    #[test]
    fn a_port_does_not_make_another_source() {
        let last = IpStrategy { depth: 1, ..Default::default() };
        assert_eq!(found(&last, &["203.0.113.9:5000"]), "203.0.113.9");
        assert_eq!(found(&last, &["\u{e9}, 203.0.113.9"]), "203.0.113.9");
    }

    #[test]
    fn an_address_kind_excludes_the_other_selectors() {
        assert!(Address::new(Some(&IpStrategy::client())).is_ok());
        assert!(Address::new(Some(&IpStrategy { depth: 1, ..IpStrategy::client() })).is_err());
    }
}
