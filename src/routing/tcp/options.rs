//! Options of `tcp`: routers, middlewares, services, transports.
//!
//! Traefik v3: TCP. Same keys, same defaults; serialised as Traefik's API shows them.

use std::borrow::Cow;

use pontoon_config::secret::Mark;
use pontoon_config::value::{Domain, Duration, FileOrContent};
use pontoon_options::options;
use pontoon_service::{Concurrency, ServerList};
use pontoon_tls::options::{KeyPair, Spiffe};
use pontoon_upstream::PeerCertSan;
use pontoon_upstream::peer::{Owner, qualified_name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `tcp.routers`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpRouter")]
pub struct Router {
    /// Entry points that the router listens on. Default: the default entry points.
    pub entry_points: Vec<String>,
    /// TCP middlewares, run in this order.
    pub middlewares: Vec<String>,
    /// Service that receives the connections. Required.
    pub service: String,
    /// Rule that selects connections. Required.
    pub rule: String,
    /// `v2` or `v3`. Deprecated. Default: `core.defaultRuleSyntax`.
    pub rule_syntax: String,
    /// Routers with a higher priority are tried first. Default: 0, which means the length of the rule in bytes, or -1 for
    /// ``HostSNI(`*`)``.
    pub priority: i64,
    /// If set, even to `{}`, the router serves only TLS connections; otherwise only those without TLS.
    pub tls: Option<RouterTls>,
    /// What is wrong with it: it closes its connections, and leaves them to nobody else. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub mistake: Option<Box<str>>,
}

/// `tls` of a TCP router.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpRouterTls")]
pub struct RouterTls {
    /// Forwards the encrypted stream, so that the upstream terminates TLS. Default: false.
    pub passthrough: bool,
    /// Name of an entry of `tls.options`. Default: `default`.
    pub options: String,
    /// Certificate resolver that obtains certificates for the router. Default: none.
    pub cert_resolver: String,
    /// Domains to request certificates for. Default: those of `HostSNI` in the rule.
    pub domains: Vec<Domain>,
}

/// An entry of `tcp.middlewares`: exactly one type is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpMiddleware")]
pub struct Middleware {
    /// Limits concurrent connections per client address.
    pub(crate) in_flight_conn: Option<InFlightConn>,
    /// Allows only connections from the listed IP addresses.
    pub ip_allow_list: Option<IpAllowList>,
    /// Deprecated: use `ipAllowList`.
    pub ip_white_list: Option<IpAllowList>,
}

/// Options of `inFlightConn`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InFlightConn {
    /// Maximum concurrent connections per client address; others are closed. Required.
    pub amount: i64,
}

/// Allows only clients from the listed IP addresses.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpIpAllowList")]
pub struct IpAllowList {
    /// Allowed addresses and networks (CIDR). Required.
    pub source_range: Vec<String>,
}

/// An entry of `tcp.services`: exactly one type is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpService")]
pub struct Service {
    /// Balances connections across upstream servers.
    pub load_balancer: Option<LoadBalancer>,
    /// Balances connections across services by weight.
    pub weighted: Option<Weighted>,
}

/// `loadBalancer` of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpLoadBalancer")]
pub struct LoadBalancer {
    /// Upstream servers. Without a usable one, connections are closed, which is a problem unless you write `servers: []`.
    #[schemars(with = "Vec<Server>")]
    pub servers: ServerList<Server>,
    /// Name of an entry of `tcp.serversTransports`. Default: `default@internal`.
    pub servers_transport: String,
    /// Deprecated: set it in the servers transport.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Deprecated: set it in the servers transport. In nanoseconds, as in Traefik 3.7.9.
    pub termination_delay: Option<i64>,
    /// Active health check. Default: none.
    pub health_check: Option<HealthCheck>,
    /// Limits the concurrent connections of each server, and queues the others. Default: no limit. Pontoon extension.
    pub concurrency: Option<Concurrency>,
    /// Time in which a new or recovered server's share of new connections grows to the full one. Default: none. Pontoon extension.
    pub slow_start: Option<Duration>,
    /// Uses servers on other machines only while none on this one is available. Default: false, but true for the containers of
    /// `providers.docker.localFirst`. Pontoon extension.
    pub prefer_local: Option<bool>,
    /// Lets a peer that reaches none of the servers relay through one that does. Default: true. Pontoon extension.
    pub relay_fallback: Option<bool>,
}

/// A server of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpServer")]
pub struct Server {
    /// `host:port`, or the name of SRV records.
    pub address: String,
    /// Connects to the server with TLS. Default: false.
    pub tls: bool,
    /// The machine on which the address has its meaning; other peers relay through it. Default: none. Pontoon extension.
    pub owner: Option<Owner>,
    /// It is used only while no other server is available. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub(crate) standby: bool,
    /// It only fills in for this machine's servers, but comes before a standby. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub(crate) secondary: bool,
}

impl Server {
    /// Its name in statuses: the address, and the owner if it has one.
    pub fn name(&self) -> Cow<'_, str> {
        qualified_name(&self.address, self.owner.as_ref())
    }
}

/// The PROXY protocol towards servers.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpProxyProtocol")]
pub struct ProxyProtocol {
    /// 1 or 2. Default: 2.
    #[default(2)]
    pub version: i64,
}

/// `healthCheck` of a TCP load balancer; without `send` and `expect` a connection is enough.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpHealthCheck")]
pub struct HealthCheck {
    /// Port of probes. Default: 0, the server's.
    pub port: u16,
    /// String to send, at most 65535 bytes. Default: none.
    #[schemars(transform = Mark::Private)]
    pub send: String,
    /// Expected response, at most 65535 bytes. Default: none.
    pub expect: String,
    /// Interval between probes of a healthy server. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub interval: Duration,
    /// Interval between probes of an unhealthy server. Default: `interval`.
    pub(crate) unhealthy_interval: Option<Duration>,
    /// Timeout of a probe. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub timeout: Duration,
    /// Consecutive successful probes that make a server healthy again. Default: 0, which means 1. Pontoon extension.
    pub rise: u32,
    /// Consecutive failed probes that make a server unhealthy. Default: 0, which means 1. Pontoon extension.
    pub fall: u32,
}

/// `weighted` of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpWeighted")]
pub struct Weighted {
    /// Services to balance across.
    pub services: Vec<WeightedService>,
    /// Propagates the health of the child services, which must all have a health check.
    pub health_check: Option<Propagate>,
}

/// A child of a weighted TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpWeightedService")]
pub struct WeightedService {
    /// Name of the service.
    pub name: String,
    /// Relative share of traffic. Default: 1.
    #[default(Some(1))]
    pub weight: Option<i64>,
}

/// `healthCheck` of a weighted service: presence is all there is.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpPropagateHealth")]
pub struct Propagate {}

/// An entry of `tcp.serversTransports`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpServersTransport")]
pub struct ServersTransport {
    /// Connection timeout. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// Interval between TCP keep-alive probes. A connection ends if its server acknowledges nothing for four intervals. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub dial_keep_alive: Duration,
    /// How long a half-closed connection stays open; negative means no limit. Default: 100 ms.
    #[default(Duration::from_millis(100))]
    pub termination_delay: Duration,
    /// Sends a PROXY protocol header. Default: off.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// TLS settings for upstream connections. Default: none.
    pub tls: Option<TransportTls>,
}

/// `tls` of a TCP servers transport.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpTransportTls")]
pub struct TransportTls {
    /// Name to send in SNI and to verify. Default: the server's host.
    pub server_name: String,
    /// Does not verify the server's certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// CA certificates that verify servers, each a path or PEM. Default: the system CAs.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Client certificates for mutual TLS. Default: none.
    pub certificates: Vec<KeyPair>,
    /// A URI that the server's certificate must contain. Deprecated: use `peerCertSANs`. Default: none.
    #[serde(rename = "peerCertURI")]
    pub peer_cert_uri: String,
    /// The server's certificate must contain one of these names. Default: none.
    #[serde(rename = "peerCertSANs")]
    pub peer_cert_sans: Vec<PeerCertSan>,
    /// Verifies servers by SPIFFE ID. Cannot be combined with the other TLS options.
    pub spiffe: Option<Spiffe>,
}
