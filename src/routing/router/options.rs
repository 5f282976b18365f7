//! Options of `http.routers.NAME`.
//!
//! Traefik v3: HTTP routers. Same options, same defaults; serialised as Traefik's API shows them.

use std::sync::Arc;

use pontoon_config::text::{Text, Texts};
use pontoon_config::value::{Domain, IngressMetadata};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RespondingTimeouts;

/// The highest priority that a user may give: what is above is kept for internal routers.
pub const USER_PRIORITY_MAX: i64 = i64::MAX - 1000;

/// An entry of `http.routers`.
// There may be a hundred thousand: what is alike is kept once, what is rare is boxed.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "HttpRouter")]
pub struct Options {
    /// Entry points that the router listens on. Default: the default entry points.
    pub entry_points: Texts,
    /// Middlewares, run in this order, after the entry point's.
    pub middlewares: Texts,
    /// Service that receives the requests; without `@provider`, one of the router's provider.
    pub service: Text,
    /// Rule that selects requests.
    pub rule: Box<str>,
    /// Parent routers, for multi-layer routing. Cannot be set by labels.
    pub parent_refs: Texts,
    /// `v2` or `v3`. Deprecated. Default: `core.defaultRuleSyntax`.
    pub rule_syntax: Text,
    /// Routers with a higher priority are tried first; can be negative. Default: 0, which means the length of the rule in bytes,
    /// without the stars of `**.`.
    pub priority: i64,
    /// If set, even to `{}`, the router serves only HTTPS; otherwise only plain HTTP.
    pub tls: Option<Box<Tls>>,
    /// Access logs, metrics and traces of the router. Default: the entry point's settings.
    pub observability: Option<Box<Observability>>,
    /// Client timeouts of the router's requests. Default: the entry point's.
    pub responding_timeouts: Option<Box<RespondingTimeouts>>,
    /// The rule is a provider's default one. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub default_rule: bool,
    /// What is wrong with it: it responds with 503, and leaves its requests to nobody else. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub mistake: Option<Box<str>>,
}

/// `tls` of a router.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "HttpRouterTls")]
pub struct Tls {
    /// Name of an entry of `tls.options`. Default: `default`.
    pub options: String,
    /// Certificate resolver that obtains certificates for the router. Default: none.
    pub cert_resolver: String,
    /// Domains to request certificates for. Default: those of `Host` in the rule.
    pub domains: Vec<Domain>,
}

/// `observability` of a router; what is absent is as the entry point says.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Observability {
    /// Enables the access log. Default: the entry point's setting.
    pub access_logs: Option<bool>,
    /// Enables metrics. Default: the entry point's setting.
    pub metrics: Option<bool>,
    /// Enables tracing. Default: the entry point's setting.
    pub tracing: Option<bool>,
    /// `minimal` or `detailed`; other values mean `minimal`. Default: the entry point's setting, or `minimal`.
    pub trace_verbosity: String,
    /// Where the router comes from. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub metadata: Option<Metadata>,
}

/// `observability.metadata`: what the access log tells of a router beside its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    /// Set where the router is made of an Ingress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<Arc<IngressMetadata>>,
}

/// A priority that is kept for internal routers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the router priority {0} exceeds the max user-defined priority {USER_PRIORITY_MAX}")]
pub struct PriorityError(i64);

impl Options {
    /// The priority in force.
    pub fn effective_priority(&self) -> i64 {
        match self.priority {
            0 => length_of(&self.rule),
            priority => priority,
        }
    }

    /// Refuses a priority that is kept for internal routers; not to be asked of those.
    pub fn check_priority(&self) -> Result<(), PriorityError> {
        check_priority(self.priority)
    }
}

/// The length of a rule, in bytes, as priorities go by it: the stars of `**.` do not count, so that a name for all below
/// another one ranks behind a name for one label.
pub fn length_of(rule: &str) -> i64 {
    let stars = ["`**.", "\"**."].map(|start| rule.matches(start).count() * 2);
    i64::try_from(rule.len() - stars.iter().sum::<usize>()).unwrap_or(i64::MAX)
}

/// Checks a priority alone: TCP routers have that limit, too.
pub fn check_priority(priority: i64) -> Result<(), PriorityError> {
    if priority > USER_PRIORITY_MAX {
        return Err(PriorityError(priority));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_options_show_nothing_but_empty_tls_stays() {
        let options = Options { tls: Some(Box::default()), ..Options::default() };
        assert_eq!(serde_json::to_string(&options).unwrap(), r#"{"tls":{}}"#);
    }

    #[test]
    fn a_router_is_small() {
        assert!(size_of::<Options>() <= 128, "{}", size_of::<Options>());
    }

    #[test]
    fn all_options_make_a_round_trip() {
        let json = r#"{"entryPoints":["web"],"middlewares":["a"],"service":"s","rule":"Host(`h`)",
            "parentRefs":["p"],"ruleSyntax":"v2","priority":-3,
            "tls":{"options":"o","certResolver":"r","domains":[{"main":"a.test","sans":["b.test"]}]},
            "observability":{"accessLogs":false,"metrics":true,"tracing":false,"traceVerbosity":"detailed"}}"#;
        let options: Options = serde_json::from_str(json).unwrap();
        assert_eq!(
            serde_json::to_value(&options).unwrap(),
            serde_json::from_str::<serde_json::Value>(json).unwrap()
        );
    }

    #[test]
    fn priority_above_the_users_maximum_is_refused() {
        let options: Options = serde_json::from_str(r#"{"priority":9223372036854774808}"#).unwrap();
        assert_eq!(
            options.check_priority().unwrap_err().to_string(),
            "the router priority 9223372036854774808 exceeds the max user-defined priority \
             9223372036854774807"
        );
        let options = Options { priority: USER_PRIORITY_MAX, ..options };
        assert_eq!(options.check_priority(), Ok(()));
    }

    #[test]
    fn priority_is_the_length_of_the_rule_in_bytes_unless_set() {
        let rule = "Host(`ä.test`)".into();
        assert_eq!(Options { rule, ..Options::default() }.effective_priority(), 15);
        assert_eq!(Options { priority: -1, ..Options::default() }.effective_priority(), -1);
        assert_eq!(length_of("Host(`**.a.test`)"), length_of("Host(`*.a.test`)") - 1);
        assert_eq!(length_of("Host(\"**.a.test\")"), length_of("Host(`.a.test`)"));
        assert_eq!(length_of("Path(`/**.`)"), 12);
    }
}
