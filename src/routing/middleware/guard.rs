//! Which middlewares are guards, and what they rely on. A guard can reject a request, so its router must not be skipped.

use serde_json::Value;

use super::Options;
use super::plugin::Registry;
use super::source::{AddressKind, IpStrategy, SourceCriterion};

/// Begins the warning of a password guard that rejects everybody. It is built nevertheless, so that its router stays closed.
pub const ADMITS_NOBODY: &str = "no user can log in";

/// How a guard identifies a client. Whether that is sound depends on the senders that the entry point trusts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reliance {
    /// The connection's address, since no other is selected.
    DefaultAddress,
    /// The connection's address, by choice.
    Connection,
    /// The client's address.
    Client,
    /// The client's address, if a listed proxy reports it.
    VerifiedClient,
    /// An entry of `X-Forwarded-For`.
    ForwardedFor,
    /// The host, URI and method in `X-Forwarded-*`.
    ForwardedHeaders,
}

/// The address by which a guard decides.
#[derive(Debug, Clone)]
pub enum AddressUse {
    /// The one that an `ipStrategy` selects.
    Strategy(IpStrategy),
    /// The client's address, unless the entry point trusts the sender only because it trusts everyone.
    VerifiedClient,
    /// What a trusted sender reports in the headers that the text describes; otherwise the connection's address.
    Headers(String),
    /// The one that the text describes, whomever the entry point trusts.
    Fixed(String),
}

impl AddressUse {
    pub fn client() -> Self {
        Self::Strategy(IpStrategy::client())
    }

    pub fn connection() -> Self {
        Self::Strategy(IpStrategy {
            address: Some(AddressKind::Connection),
            ..IpStrategy::default()
        })
    }

    /// For a limit that counts by address, unless `criterion` names something else.
    pub fn of_limit(criterion: Option<&SourceCriterion>) -> Option<Self> {
        let is_other = |it: &SourceCriterion| it.request_host || !it.request_header_name.is_empty();
        let strategy = criterion.and_then(|it| it.ip_strategy.clone()).unwrap_or_default();
        (!criterion.is_some_and(is_other)).then_some(Self::Strategy(strategy))
    }

    pub fn reliance(&self) -> Reliance {
        match self {
            Self::Strategy(strategy) => match strategy.address {
                Some(AddressKind::Client) => Reliance::Client,
                Some(AddressKind::Connection) => Reliance::Connection,
                None if strategy.reads_header() => Reliance::ForwardedFor,
                None => Reliance::DefaultAddress,
            },
            Self::VerifiedClient => Reliance::VerifiedClient,
            Self::Headers(_) => Reliance::Client,
            Self::Fixed(_) => Reliance::Connection,
        }
    }
}

/// The clients that a middleware admits, least strict first. Each type declares it in [`Build::access`](super::Build::access).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Every request: it only changes requests and responses.
    Open,
    /// Every client, within limits of rate or size.
    Limited,
    /// Some requests, by their address or content.
    Restricted,
    /// Authenticated users. A cache shares only public responses among them.
    Identified,
}

impl Options {
    /// For a plugin, its builder knows.
    pub fn access(&self, plugins: &Registry) -> Access {
        if self.plugin.is_some() {
            return plugins.access(&self.type_name());
        }
        self.declared_access().unwrap_or(Access::Identified)
    }

    /// Whether it may reject requests; without a type, that is unknown. Every chain and every plugin counts.
    pub fn is_guard(&self) -> bool {
        self.declared_access() != Some(Access::Open)
    }

    /// `sourceRange` of an allow list.
    pub fn source_range(&self) -> Option<&[String]> {
        let old = || self.ip_white_list.as_ref().map(|list| &*list.source_range);
        self.ip_allow_list.as_ref().map(|list| &*list.source_range).or_else(old)
    }

    /// `None` if it uses no address, and for plugins, which [declare it](super::effect::Effect::UsesAddress).
    pub fn address_use(&self) -> Option<AddressUse> {
        if let Some(list) = &self.ip_allow_list {
            return Some(AddressUse::Strategy(list.ip_strategy.clone().unwrap_or_default()));
        }
        if let Some(list) = &self.ip_white_list {
            return Some(AddressUse::Strategy(list.ip_strategy.clone().unwrap_or_default()));
        }
        if let Some(list) = &self.ip_deny_list {
            return Some(AddressUse::Strategy(list.strategy()));
        }
        if self.ban.is_some() || self.geo_ip.is_some() {
            return Some(AddressUse::client());
        }
        if let Some(limit) = &self.rate_limit {
            return AddressUse::of_limit(limit.source_criterion.as_ref());
        }
        if let Some(auth) = &self.forward_auth {
            return Some(if auth.trust_forward_header == Some(true) {
                AddressUse::Headers("all of `X-Forwarded-For`".to_owned())
            } else {
                AddressUse::connection()
            });
        }
        let criterion = self.in_flight_req.as_ref()?.source_criterion.as_ref()?;
        criterion.ip_strategy.clone().map(AddressUse::Strategy)
    }

    /// `None` if it uses neither addresses nor forwarded headers.
    pub fn reliance(&self) -> Option<Reliance> {
        if let Some(auth) = &self.forward_auth {
            return (auth.trust_forward_header == Some(true)).then_some(Reliance::ForwardedHeaders);
        }
        if let Some(used) = self.address_use() {
            return Some(used.reliance());
        }
        self.plugin.as_ref()?.0.values().any(has_address_rule).then_some(Reliance::Client)
    }
}

/// Whether a plugin's options have a firewall rule about the client's address.
fn has_address_rule(options: &Value) -> bool {
    match options {
        Value::String(text) => text.contains("REMOTE_ADDR"),
        Value::Array(items) => items.iter().any(has_address_rule),
        Value::Object(members) => members.values().any(has_address_rule),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_reject_a_request_or_has_no_type_is_a_guard() {
        for (json, expected) in [
            ("{}", true),
            (r#"{"basicAuth": {}}"#, true),
            (r#"{"plugin": {"any": {}}}"#, true),
            (r#"{"compress": {}, "ipAllowList": {}}"#, true),
            (r#"{"headers": {"allowedHosts": ["a"]}}"#, true),
            (r#"{"buffering": {"maxRequestBodyBytes": 1}}"#, true),
            (r#"{"headers": {"frameDeny": true}}"#, false),
            (r#"{"buffering": {}}"#, false),
            (r#"{"compress": {}, "addPrefix": {}}"#, false),
        ] {
            assert_eq!(
                serde_json::from_str::<Options>(json).unwrap().is_guard(),
                expected,
                "{json}"
            );
        }
    }
}
