//! Options of services: an entry of `http.services`.
//!
//! Traefik v3: HTTP services. Same names, same defaults; a default that Traefik's API shows is shown here too.

use std::collections::BTreeMap;

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ai::Ai;

/// What `sameSite` of a sticky cookie may be.
pub const SAME_SITES: [&str; 3] = ["none", "lax", "strict"];

/// An entry of `http.services`: exactly one of the six types is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "Service")]
pub struct Options {
    /// Spreads requests over servers.
    pub load_balancer: Option<LoadBalancer>,
    /// Spreads requests over services by client address: a client stays with its service.
    pub highest_random_weight: Option<HighestRandomWeight>,
    /// Spreads requests over services.
    pub weighted: Option<Weighted>,
    /// Sends copies of requests to other services.
    pub mirroring: Option<Mirroring>,
    /// Uses a second service while the first one fails.
    pub failover: Option<Failover>,
    /// Our own. Models of several AI providers behind one address.
    pub ai: Option<Box<Ai>>,
    /// Middlewares in front of the service, whichever router uses it. Default: none.
    pub middlewares: Vec<String>,
}

impl Options {
    /// A load balancer without servers that uses a transport, to see whether the transport can be built.
    pub fn through(servers_transport: String) -> Self {
        let balancer = LoadBalancer { servers_transport, ..LoadBalancer::default() };
        Self { load_balancer: Some(balancer), ..Self::default() }
    }

    /// The cookie that keeps a client with its server, or with its service.
    pub fn sticky_cookie(&self) -> Option<&Cookie> {
        match &self.load_balancer {
            Some(balancer) => balancer.sticky.as_ref()?.cookie.as_ref(),
            None => self.weighted.as_ref()?.sticky.as_ref()?.cookie.as_ref(),
        }
    }

    /// The types that are set, as Traefik's API names them (`loadbalancer`).
    pub fn kinds(&self) -> Vec<&'static str> {
        [
            (self.load_balancer.is_some(), "loadbalancer"),
            (self.highest_random_weight.is_some(), "highestrandomweight"),
            (self.weighted.is_some(), "weighted"),
            (self.mirroring.is_some(), "mirroring"),
            (self.failover.is_some(), "failover"),
            (self.ai.is_some(), "ai"),
        ]
        .into_iter()
        .filter_map(|(set, kind)| set.then_some(kind))
        .collect()
    }
}

/// `loadBalancer`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceLoadBalancer")]
pub struct LoadBalancer {
    /// Keeps a client on its server. Default: none.
    pub sticky: Option<ServerSticky>,
    /// The servers. None: every request is answered 503.
    pub servers: Vec<Server>,
    /// `wrr`, `p2c`, `hrw` or `leasttime`. Default: `wrr`.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[default("wrr".to_owned())]
    pub strategy: String,
    /// Asks the servers for their health. Default: none, servers count as healthy.
    pub health_check: Option<HealthCheck>,
    /// Judges the servers by the requests that they get. Default: none.
    pub passive_health_check: Option<PassiveHealthCheck>,
    /// Passes the client's `Host` on; false puts the server's there. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(true))]
    pub pass_host_header: Option<bool>,
    /// How responses are passed on.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(ResponseForwarding::default()))]
    pub response_forwarding: Option<ResponseForwarding>,
    /// Name in `http.serversTransports`. Default: `default@internal`.
    pub servers_transport: String,
    /// What clients are told apart by under `hrw`, with variables of nginx. Default: empty, their address. The provider of
    /// ingress-nginx's annotations sets it; there is nothing to set.
    #[schemars(skip)]
    pub nginx_upstream_hash_by: String,
}

impl LoadBalancer {
    /// True if something finds out how its servers are.
    pub fn checks_servers(&self) -> bool {
        self.health_check.is_some() || self.passive_health_check.is_some()
    }
}

/// A server of a `loadBalancer`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceServer")]
pub struct Server {
    /// `http://`, `https://` or `h2c://`, host and port. A path counts only with `preservePath`.
    pub url: String,
    /// Share of the requests; 0 and less: not used. Default: 1.
    pub weight: Option<i64>,
    /// Puts the URL's path before the request's. Default: false.
    pub(crate) preserve_path: bool,
    /// Keeps its sessions and gets no new ones. Providers say so of what is about to end; there is nothing to set.
    #[schemars(skip)]
    pub(crate) fenced: bool,
}

/// `sticky` of a `loadBalancer`: one of the two.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceServerSticky")]
pub struct ServerSticky {
    /// A cookie names the server. Default: none.
    pub cookie: Option<Cookie>,
    /// Knows clients by something that they send anyway. Our own. Default: none.
    pub learn: Option<Learn>,
}

/// `sticky` of a `weighted`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceSticky")]
pub struct Sticky {
    /// A cookie names the service. Default: none, nothing is sticky.
    pub cookie: Option<Cookie>,
}

/// `sticky.learn`: binds the value of one key to the server that got its first request, on all peers. Our own.
///
/// Exactly one of `header`, `query`, `cookie` and `clientIP` is set; a request without it is balanced as if there was no
/// `sticky`. Peers tell each other of new sessions every `cluster.syncInterval`; without a cluster, sessions end with the
/// process.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceStickyLearn")]
pub struct Learn {
    /// Name of a request header. Our own.
    pub header: String,
    /// Name of a query parameter. Our own.
    pub query: String,
    /// Name of a cookie, such as one that the servers set: the session then belongs to the server that set it.
    /// Our own.
    pub cookie: String,
    /// The client's address. Default: false. Our own.
    #[serde(rename = "clientIP")]
    pub client_ip: bool,
    /// How long a session is kept after its last request, at least; 1 s or more. Default: 1 h. Our own.
    #[default(Duration::from_secs(3600))]
    pub ttl: Duration,
    /// Most sessions of the service, 1 to 1,000,000; above it those that were not used for longest are dropped.
    /// Default: 100,000. Our own.
    #[default(100_000)]
    pub(crate) max_entries: i64,
}

/// `sticky.cookie`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceStickyCookie")]
pub struct Cookie {
    /// Characters that a name must not have become `_`. Default: `_` and five hex digits that depend on the service.
    pub name: String,
    /// Attribute `Secure`. Default: false.
    pub secure: bool,
    /// Attribute `HttpOnly`. Default: false.
    pub http_only: bool,
    /// Attribute `SameSite`: `none`, `lax` or `strict`. Default: no such attribute.
    pub same_site: String,
    /// Attribute `Max-Age` in seconds; 0: a session cookie; negative: it is deleted at once. Default: 0.
    pub max_age: i64,
    /// Attribute `Expires`, so many seconds from now. The provider of ingress-nginx's annotations sets it; there is nothing to set.
    #[schemars(skip)]
    pub expires: i64,
    /// Attribute `Path`. Default: `/`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some("/".to_owned()))]
    pub path: Option<String>,
    /// Attribute `Domain`. Default: none.
    pub domain: String,
}

/// `responseForwarding`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ResponseForwarding {
    /// The longest time that a part of a response may be held back. Default: 100 ms.
    ///
    /// Differs: nothing is ever held back, so every value is kept and none changes anything.
    #[default(Duration::from_millis(100))]
    pub(crate) flush_interval: Duration,
}

/// `healthCheck` of a `loadBalancer`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceHealthCheck")]
pub struct HealthCheck {
    /// In place of the server's scheme. Default: the server's.
    pub scheme: String,
    /// `http` or `grpc` (`grpc.health.v1`, in the clear unless `scheme` is `https`); others count as `http`.
    /// Default: `http`.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[default("http".to_owned())]
    pub mode: String,
    /// Path and query, resolved against the server's URL (RFC 3986, section 5). Default: empty, the URL itself.
    pub path: String,
    /// Default: `GET`.
    pub method: String,
    /// The only status that counts as healthy; 0: 200 to 399. Default: 0.
    pub status: i64,
    /// In place of the server's port. Default: 0, the server's.
    pub port: i64,
    /// Time between two probes. Zero and less: the default. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub interval: Duration,
    /// Time between two probes of a server that is down. Default: `interval`.
    pub unhealthy_interval: Option<Duration>,
    /// Time limit of a probe. Zero and less: the default. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub timeout: Duration,
    /// `Host` of probes. Default: the server's.
    pub hostname: String,
    /// Follows redirects; false judges the redirect itself. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(true))]
    pub(crate) follow_redirects: Option<bool>,
    /// More headers of probes. Default: none.
    pub headers: BTreeMap<String, String>,
}

impl HealthCheck {
    /// What is wrong with it where it works all the same.
    pub(super) fn warning(&self) -> Option<String> {
        let mode = &self.mode;
        let is_known = matches!(mode.as_str(), "" | "grpc") || mode.eq_ignore_ascii_case("http");
        let warning = || {
            format!(
                "option `healthCheck.mode`: `{mode}` is neither `http` nor `grpc`: `http` is used"
            )
        };
        (!is_known).then(warning)
    }
}

/// `passiveHealthCheck`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServicePassiveHealthCheck")]
pub struct PassiveHealthCheck {
    /// Failures count for so long, and a server that failed too often is left out for so long. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) failure_window: Duration,
    /// Failures within the window that take a server out. Default: 1.
    #[serde(skip_serializing_if = "is_zero")]
    #[default(1)]
    pub(crate) max_failed_attempts: i64,
}

/// `healthCheck` of a service made of services: `{}` makes it report whether it is up, which all its parts must do too.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceStatusPropagation")]
pub struct Propagation {}

/// `weighted`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceWeighted")]
pub struct Weighted {
    /// The services.
    pub services: Vec<Child>,
    /// Keeps a client on its service. Default: none.
    pub sticky: Option<Sticky>,
    /// Leaves out services that are down. Default: none.
    pub health_check: Option<Propagation>,
}

/// `highestRandomWeight`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceHighestRandomWeight")]
pub struct HighestRandomWeight {
    /// The services.
    pub services: Vec<Child>,
    /// Leaves out services that are down. Default: none.
    pub health_check: Option<Propagation>,
}

/// A service in `weighted` or `highestRandomWeight`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceChild")]
pub struct Child {
    /// Its name; without `@provider` it is one of the same provider.
    pub name: String,
    /// Share of the requests; 0 and less: not used. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(1))]
    pub weight: Option<i64>,
}

/// `mirroring`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceMirroring")]
pub struct Mirroring {
    /// The service that answers.
    pub service: String,
    /// Mirrors get the body too. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(true))]
    pub mirror_body: Option<bool>,
    /// Bytes; a request with a larger body is not mirrored. −1: no limit but our own of 32 MiB. Default: −1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(-1))]
    pub max_body_size: Option<i64>,
    /// The services that get copies.
    pub mirrors: Vec<Mirror>,
    /// Reports whether `service` is up. Default: none.
    pub health_check: Option<Propagation>,
}

/// A service that gets copies.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceMirror")]
pub struct Mirror {
    /// Its name; without `@provider` it is one of the same provider.
    pub name: String,
    /// Percent of the requests, 0 to 100. Default: 0.
    pub percent: i64,
    /// Of so many requests `percent` are mirrored, where that is not 100. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub of: Option<i64>,
}

/// `failover`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceFailover")]
pub struct Failover {
    /// The service that is used while it is up.
    pub service: String,
    /// The service that is used otherwise.
    pub fallback: String,
    /// Reports whether one of the two is up. Default: none.
    pub health_check: Option<Propagation>,
    /// Answers of `service` that count as failures. Default: none.
    pub errors: Option<FailoverErrors>,
}

/// `failover.errors`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServiceFailoverErrors")]
pub struct FailoverErrors {
    /// Status codes (`503`) and ranges (`500-504`).
    pub status: Vec<String>,
    /// Bytes of a request body that are kept for the second try; a larger one is answered 413. −1: no limit. A body
    /// over 32 MiB gets no second try. Default: −1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[default(Some(-1))]
    pub max_request_body_bytes: Option<i64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for this signature")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn decoded(value: &Value) -> Options {
        let options: Options = serde_json::from_value(value.clone()).unwrap();
        let written = serde_json::to_value(&options).unwrap();
        assert_eq!(serde_json::from_value::<Options>(written).unwrap(), options, "round trip");
        options
    }

    #[test]
    fn shows_the_defaults_that_traefik_shows() {
        let options = decoded(&json!({"loadBalancer": {"servers": [{"url": "http://a"}],
            "healthCheck": {"path": "/ping"}, "passiveHealthCheck": {}, "sticky": {"cookie": {}}}}));
        assert_eq!(
            serde_json::to_value(&options).unwrap(),
            json!({"loadBalancer": {
                "sticky": {"cookie": {"path": "/"}},
                "servers": [{"url": "http://a"}],
                "strategy": "wrr",
                "healthCheck": {"mode": "http", "path": "/ping", "interval": "30s", "timeout": "5s",
                    "followRedirects": true},
                "passiveHealthCheck": {"failureWindow": "10s", "maxFailedAttempts": 1},
                "passHostHeader": true,
                "responseForwarding": {"flushInterval": "100ms"},
            }})
        );
        assert_eq!(options.kinds(), ["loadbalancer"]);
    }

    #[test]
    fn composites_show_their_defaults_too() {
        let options = decoded(&json!({
            "weighted": {"services": [{"name": "a"}], "healthCheck": {}},
            "mirroring": {"service": "a", "mirrors": [{"name": "b"}]},
            "failover": {"service": "a", "fallback": "b", "errors": {"status": ["500-504"]}},
            "highestRandomWeight": {"services": [{"name": "a", "weight": 0}]},
            "middlewares": ["m"],
        }));
        assert_eq!(
            serde_json::to_value(&options).unwrap(),
            json!({
                "weighted": {"services": [{"name": "a", "weight": 1}], "healthCheck": {}},
                "mirroring": {"service": "a", "mirrorBody": true, "maxBodySize": -1, "mirrors": [{"name": "b"}]},
                "failover": {"service": "a", "fallback": "b",
                    "errors": {"status": ["500-504"], "maxRequestBodyBytes": -1}},
                "highestRandomWeight": {"services": [{"name": "a", "weight": 0}]},
                "middlewares": ["m"],
            })
        );
        assert_eq!(options.kinds().len(), 4);
    }
}
