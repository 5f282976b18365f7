//! Options of `tcp`: routers, middlewares, services, transports.
//!
//! Traefik v3: TCP. Same keys, same defaults; serialised as Traefik's API shows them.

use pontoon_config::value::{Domain, Duration, FileOrContent};
use pontoon_options::options;
use pontoon_tls::options::{KeyPair, Spiffe};
use pontoon_upstream::PeerCertSan;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `tcp.routers`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpRouter")]
pub struct Router {
    /// Where the router listens. Default: the default entry points.
    pub entry_points: Vec<String>,
    /// Names of TCP middlewares, in the order in which a connection passes them.
    pub middlewares: Vec<String>,
    /// Name of the service that gets the connections. Required.
    pub service: String,
    /// Which connections the router takes, in the rule language. Required.
    pub rule: String,
    /// `v2` or `v3`. Default: `core.defaultRuleSyntax`. Deprecated.
    pub rule_syntax: String,
    /// Higher is tried first. Default (0): length of the rule in bytes; −1 for ``HostSNI(`*`)``.
    pub priority: i64,
    /// Present: the router takes TLS connections only. Absent: only those without. May be empty.
    pub tls: Option<RouterTls>,
}

/// `tls` of a TCP router.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpRouterTls")]
pub struct RouterTls {
    /// Hands the encrypted bytes on, so that the server ends TLS. Default: false.
    pub passthrough: bool,
    /// Name of an entry of `tls.options`. Default: `default`.
    pub options: String,
    /// Name of the certificate resolver that gets certificates for the router's names. Default: none.
    pub cert_resolver: String,
    /// Names that the resolver asks certificates for. Default: those of `HostSNI` in the rule.
    pub domains: Vec<Domain>,
}

/// An entry of `tcp.middlewares`: exactly one type is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpMiddleware")]
pub struct Middleware {
    /// Limits the connections of each client address.
    pub(crate) in_flight_conn: Option<InFlightConn>,
    /// Admits connections from listed addresses only.
    pub ip_allow_list: Option<IpAllowList>,
    /// As `ipAllowList`. Deprecated.
    pub(crate) ip_white_list: Option<IpAllowList>,
}

/// Options of `inFlightConn`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InFlightConn {
    /// Connections of one client address at a time, at most; further ones are closed. Required.
    pub amount: i64,
}

/// Options of `ipAllowList`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpIpAllowList")]
pub struct IpAllowList {
    /// Addresses or networks that may connect. Required.
    pub source_range: Vec<String>,
}

/// An entry of `tcp.services`: exactly one type is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpService")]
pub struct Service {
    /// Spreads connections over servers.
    pub load_balancer: Option<LoadBalancer>,
    /// Spreads connections over services by weight.
    pub weighted: Option<Weighted>,
}

/// `loadBalancer` of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpLoadBalancer")]
pub struct LoadBalancer {
    /// The servers; a connection without a usable one is closed.
    pub servers: Vec<Server>,
    /// Name of an entry of `tcp.serversTransports`. Default: `default@internal`.
    pub servers_transport: String,
    /// Deprecated: belongs to the servers transport.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Deprecated: belongs to the servers transport. In nanoseconds, as Traefik 3.7.9 uses the number.
    pub termination_delay: Option<i64>,
    /// Asks the servers whether they live. Default: no.
    pub health_check: Option<HealthCheck>,
}

/// A server of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpServer")]
pub struct Server {
    /// `host:port`.
    pub address: String,
    /// Speaks TLS to the server. Default: false.
    pub tls: bool,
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
    /// Port to ask instead of the server's. Default: 0, the server's.
    pub port: u16,
    /// Text to send, at most 65535 bytes. Default: none.
    pub send: String,
    /// Text that must come back, at most 65535 bytes. Default: none.
    pub expect: String,
    /// Time between two probes of a healthy server. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub interval: Duration,
    /// Time between two probes of a server that failed. Default: as `interval`.
    pub(crate) unhealthy_interval: Option<Duration>,
    /// Time limit of a probe. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub timeout: Duration,
}

/// `weighted` of a TCP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpWeighted")]
pub struct Weighted {
    /// The services.
    pub services: Vec<WeightedService>,
    /// Passes the children's health on; each of them must have a health check then.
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
    /// Its share in relation to the others'. Default: 1.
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
    /// Time limit to connect. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// Time between two TCP keep-alive probes. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub dial_keep_alive: Duration,
    /// How long the other side may go on after one side has ended; negative: for ever. Default: 100 ms.
    #[default(Duration::from_millis(100))]
    pub termination_delay: Duration,
    /// Sends a PROXY protocol header. Default: no.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// TLS towards the servers. Default: no options of its own.
    pub tls: Option<TransportTls>,
}

/// `tls` of a TCP servers transport.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TcpTransportTls")]
pub struct TransportTls {
    /// Name asked for and verified. Default: the server's host.
    pub server_name: String,
    /// Takes any certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// Authorities that sign the servers' certificates, each a path or PEM text. Default: those of the
    /// system.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Certificates to show to the servers. Default: none.
    pub certificates: Vec<KeyPair>,
    /// A URI that the server's certificate must hold among its names. Default: none. Deprecated: counts as one of
    /// `peerCertSANs`.
    #[serde(rename = "peerCertURI")]
    pub peer_cert_uri: String,
    /// Names of which the server's certificate must have one. Default: none.
    #[serde(rename = "peerCertSANs")]
    pub peer_cert_sans: Vec<PeerCertSan>,
    /// Verifies servers by SPIFFE ids instead; excludes the other options.
    pub spiffe: Option<Spiffe>,
}
