//! `ipDenyList`: rejects listed addresses.

use ::http::StatusCode;
use pontoon_http::client_address::Selected;
use pontoon_http::networks::Ranges;
use pontoon_http::{Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::guard::Access;
use super::source::{self, Address, AddressKind, IpStrategy};
use super::{
    Build, BuildContext, BuildError, Inline, Origin, Shared, because, inline, reject_status,
    status_response,
};

/// Rejects clients from the listed IP addresses. Pontoon extension.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "IPDenyList")]
pub struct IpDenyList {
    /// Rejected addresses and networks (CIDR). Required. Pontoon extension.
    pub source_range: Vec<String>,
    /// Which address is checked; a request without it is rejected. Default: the client's, also behind a trusted proxy. Pontoon extension.
    pub ip_strategy: Option<IpStrategy>,
    /// Status of rejected requests. Default: 0, which means 403. Pontoon extension.
    pub reject_status_code: u16,
}

impl IpDenyList {
    /// With the connection's address as the default, every client behind a proxy would pass.
    pub(crate) fn strategy(&self) -> IpStrategy {
        let mut strategy = self.ip_strategy.clone().unwrap_or_default();
        if !strategy.reads_header() {
            strategy.address.get_or_insert(AddressKind::Client);
        }
        strategy
    }
}

impl Build for IpDenyList {
    const SPAN: Option<&'static str> = Some("IPDenyLister");

    fn access(&self) -> Access {
        Access::Restricted
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if self.source_range.is_empty() {
            return Err(BuildError::option("sourceRange", "must list an address or a network"));
        }
        let strategy = self.strategy();
        strategy.check(context);
        let denied = source::networks("sourceRange", &self.source_range)?;
        // Addresses are compared without their last bits, so the entries must lose them too.
        let bits = strategy.ipv6_subnet.unwrap_or(128);
        let denied = denied.as_slice().iter().map(|network| match network {
            ipnet::IpNet::V6(it) if it.prefix_len() > bits => {
                ipnet::IpNet::new_assert(it.addr().into(), bits)
            }
            _ => *network,
        });
        Ok(inline(Checker {
            denied: denied.collect(),
            address: Address::new(Some(&strategy))?,
            status: reject_status(self.reject_status_code)?,
        }))
    }
}

struct Checker {
    denied: Ranges,
    address: Address,
    status: StatusCode,
}

impl Inline for Checker {
    /// Nothing is deferred for a request that arrives with a trusted `X-Forwarded-For`.
    fn reads_forwarded(&self) -> bool {
        false
    }

    fn request(&self, request: &mut Request, _: &Origin) -> Option<Response> {
        let reason = match self.address.of(request) {
            Some(Selected::Ip(ip)) => {
                self.denied.contains(ip).then_some("the address is on the deny list")
            }
            Some(Selected::Text(_)) | None => {
                Some("`ipStrategy` finds no address in X-Forwarded-For")
            }
        };
        reason.map(|reason| because(reason, status_response(self.status)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{request, response};

    #[tokio::test]
    async fn listed_and_missing_addresses_are_rejected() {
        let list = IpDenyList {
            source_range: vec!["10.0.0.0/8".to_owned(), "2001:db8::1".to_owned()],
            ip_strategy: Some(IpStrategy { depth: 1, ipv6_subnet: Some(64), ..Default::default() }),
            reject_status_code: 0,
        };
        for (entry, status) in [
            ("10.1.2.3", 403),
            ("11.0.0.1", 200),
            ("unknown", 403),
            ("2001:db8::2", 403),
            ("2001:db9::1", 200),
        ] {
            let incoming = request("GET", "/", &[("x-forwarded-for", entry)]);
            assert_eq!(response(&list, incoming).await.status(), status, "{entry}");
        }
        assert_eq!(response(&list, request("GET", "/", &[])).await.status(), 403);
    }

    #[tokio::test]
    async fn excluded_proxies_are_skipped() {
        let strategy =
            IpStrategy { excluded_ips: vec!["172.16.0.0/12".to_owned()], ..Default::default() };
        let list = IpDenyList {
            source_range: vec!["10.0.0.0/8".to_owned()],
            ip_strategy: Some(strategy),
            reject_status_code: 0,
        };
        for (entries, status) in
            [("10.1.2.3, 172.16.0.1", 403), ("10.1.2.3, 11.0.0.1, 172.16.0.1", 200)]
        {
            let incoming = request("GET", "/", &[("x-forwarded-for", entries)]);
            assert_eq!(response(&list, incoming).await.status(), status, "{entries}");
        }
    }
}
