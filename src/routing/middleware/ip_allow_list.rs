//! `ipAllowList`: lets only listed addresses pass.
//!
//! Traefik v3: HTTP middlewares, `IPAllowList`; its old name `ipWhiteList` lives here too.

use ::http::StatusCode;
use pontoon_http::client_address::Selected;
use pontoon_http::networks::Networks;
use pontoon_http::{Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::guard::Access;
use super::source::{self, Address, IpStrategy};
use super::{
    Build, BuildContext, BuildError, Inline, Origin, Shared, because, inline, reject_status,
    status_response,
};

/// Allows only clients from the listed IP addresses.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "IPAllowList")]
pub struct IpAllowList {
    /// Allowed addresses and networks (CIDR). Required.
    pub source_range: Vec<String>,
    /// Which address is checked; behind an HTTP proxy, use `address: client`. Default: the connection's address.
    pub ip_strategy: Option<IpStrategy>,
    /// Status of rejected requests. Default: 0, which means 403.
    pub(crate) reject_status_code: u16,
}

/// Deprecated: use `ipAllowList`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "IPWhiteList")]
pub struct IpWhiteList {
    /// Allowed addresses and networks (CIDR). Required.
    pub source_range: Vec<String>,
    /// Which address is checked; behind an HTTP proxy, use `address: client`. Default: the connection's address.
    pub ip_strategy: Option<IpStrategy>,
}

impl Build for IpAllowList {
    const SPAN: Option<&'static str> = Some("IPAllowLister");

    fn access(&self) -> Access {
        Access::Restricted
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let status = reject_status(self.reject_status_code)?;
        checker(&self.source_range, self.ip_strategy.as_ref(), status, context)
    }
}

impl Build for IpWhiteList {
    const SPAN: Option<&'static str> = Some("IPWhiteLister");

    fn access(&self) -> Access {
        Access::Restricted
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        checker(&self.source_range, self.ip_strategy.as_ref(), StatusCode::FORBIDDEN, context)
    }
}

fn checker(
    ranges: &[String],
    strategy: Option<&IpStrategy>,
    status: StatusCode,
    context: &BuildContext<'_>,
) -> Result<Shared, BuildError> {
    if ranges.is_empty() {
        return Err(BuildError::Other(
            "sourceRange is empty, IPAllowLister not created".to_owned(),
        ));
    }
    let allowed = source::networks("sourceRange", ranges)?;
    if let Some(all) = allowed.universal() {
        context
            .warn(format!("`sourceRange` has `{all}`, which admits every address of its family"));
    }
    if let Some(strategy) = strategy {
        strategy.check(context);
    }
    Ok(inline(Checker { allowed, address: Address::new(strategy)?, status }))
}

struct Checker {
    allowed: Networks,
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
            Some(Selected::Ip(ip)) if self.allowed.contains(ip) => None,
            Some(Selected::Ip(ip)) => {
                Some(format!("Rejecting IP {ip}: \"{ip}\" matched none of the trusted IPs"))
            }
            Some(Selected::Text(text)) => {
                Some(format!("Rejecting IP {}: it is not an address", text.escape_ascii()))
            }
            None => Some("Rejecting IP : empty IP address".to_owned()),
        };
        reason.map(|reason| because(reason, status_response(self.status)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{refused, request, response, text};

    fn allowing(ranges: &[&str]) -> IpAllowList {
        IpAllowList {
            source_range: ranges.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn listed_addresses_pass() {
        for ranges in [["192.0.2.1"], ["192.0.2.0/24"], ["::ffff:192.0.2.1"]] {
            let reply = response(&allowing(&ranges), request("GET", "/", &[])).await;
            assert_eq!(reply.status(), 200, "{ranges:?}");
        }
    }

    #[tokio::test]
    async fn others_get_the_status_and_its_text() {
        let reply = response(&allowing(&["10.0.0.0/8"]), request("GET", "/", &[])).await;
        assert_eq!(reply.status(), 403);
        assert_eq!(text(reply.into_body()).await, "Forbidden");
        let hidden = IpAllowList { reject_status_code: 404, ..allowing(&["10.0.0.0/8"]) };
        assert_eq!(response(&hidden, request("GET", "/", &[])).await.status(), 404);
        let old = IpWhiteList { source_range: vec!["10.0.0.0/8".to_owned()], ip_strategy: None };
        assert_eq!(response(&old, request("GET", "/", &[])).await.status(), 403);
    }

    #[tokio::test]
    async fn without_an_address_nobody_passes() {
        let strategy = IpStrategy { depth: 2, ..Default::default() };
        let list = IpAllowList { ip_strategy: Some(strategy), ..allowing(&["0.0.0.0/0", "::/0"]) };
        let short = request("GET", "/", &[("x-forwarded-for", "10.0.0.1")]);
        assert_eq!(response(&list, short).await.status(), 403);
        let long = request("GET", "/", &[("x-forwarded-for", "10.0.0.1, 10.0.0.2")]);
        assert_eq!(response(&list, long).await.status(), 200);
    }

    #[tokio::test]
    async fn a_port_behind_a_forwarded_address_does_not_count() {
        let strategy = IpStrategy { depth: 1, ..Default::default() };
        let list = IpAllowList {
            ip_strategy: Some(strategy),
            ..allowing(&["10.0.0.0/8", "2001:db8::/32"])
        };
        for (entry, status) in
            [("10.0.0.1:5000", 200), ("[2001:db8::1]:5000", 200), ("11.0.0.1:5000", 403)]
        {
            let incoming = request("GET", "/", &[("x-forwarded-for", entry)]);
            assert_eq!(response(&list, incoming).await.status(), status, "{entry}");
        }
    }

    #[test]
    fn refuses_empty_lists_and_wrong_values() {
        assert_eq!(refused(&allowing(&[])), "sourceRange is empty, IPAllowLister not created");
        assert_eq!(
            refused(&allowing(&["nowhere"])),
            "option `sourceRange`: `nowhere` is neither an IP address nor a network"
        );
        let odd = IpAllowList { reject_status_code: 999, ..allowing(&["::1"]) };
        assert_eq!(refused(&odd), "invalid HTTP status code 999");
    }
}
