//! Options of `certificatesResolvers.NAME`.
//!
//! Traefik v3: certificate resolvers. Same keys, same defaults.

use pontoon_config::value::{Duration, FileOrContent, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `certificatesResolvers`: `acme` or `tailscale`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "CertificatesResolver")]
pub struct Resolver {
    /// Certificates from an ACME authority.
    pub acme: Option<Acme>,
    /// Certificates for `*.ts.net` from the local tailscale daemon.
    pub tailscale: Option<Tailscale>,
}

/// `tailscale`: presence is all there is.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tailscale {}

/// `acme` of a resolver.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Acme {
    /// Address that the authority may write to. Default: none.
    pub email: String,
    /// Directory of the authority. Default: Let's Encrypt.
    #[default("https://acme-v02.api.letsencrypt.org/directory".to_owned())]
    pub ca_server: String,
    /// Authorities to go on with after repeated failures, in this order. Default: none.
    pub(crate) ca_servers: Vec<String>,
    /// Common name of the root to prefer. Default: the authority's choice.
    pub(crate) preferred_chain: String,
    /// Certificate profile to ask for. Default: the authority's choice.
    pub profile: String,
    /// Addresses put into certificate requests. Default: none.
    pub(crate) email_addresses: Vec<String>,
    /// Leaves the common name out of certificate requests. Default: false.
    pub(crate) disable_common_name: bool,
    /// File for account and certificates where no cluster is configured. Default: acme.json.
    #[default("acme.json".to_owned())]
    pub storage: String,
    /// `EC256`, `EC384`, `RSA2048`, `RSA4096` or `RSA8192`. Default: RSA4096.
    #[default("RSA4096".to_owned())]
    pub key_type: String,
    /// Lifetime that certificates have, in hours; says when they are renewed. Default: 2160.
    #[default(2160)]
    pub certificates_duration: i64,
    /// How long names that no router asks for are still renewed. Default: 30 days.
    #[default(Duration::from_secs(30 * 24 * 3600))]
    pub(crate) keep_unused: Duration,
    /// Time limit of a call to the authority. Default: 2 min.
    #[default(Duration::from_secs(120))]
    pub(crate) client_timeout: Duration,
    /// Time limit until the head of its answer. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) client_response_header_timeout: Duration,
    /// Time limit until the certificate is issued. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) certificate_timeout: Duration,
    /// Authorities that sign the ACME server's own certificate. Default: those of the system.
    pub(crate) ca_certificates: Vec<FileOrContent>,
    /// Adds those of the system to `caCertificates`. Default: false.
    pub(crate) ca_system_cert_pool: bool,
    /// Name verified in the ACME server's own certificate. Default: its host.
    pub(crate) ca_server_name: String,
    /// External account binding.
    pub(crate) eab: Option<Eab>,
    /// Proves names by HTTP-01.
    pub http_challenge: Option<HttpChallenge>,
    /// Proves names by TLS-ALPN-01.
    pub tls_challenge: Option<TlsChallenge>,
    /// Proves names by DNS-01; needed for wildcards.
    pub(crate) dns_challenge: Option<DnsChallenge>,
}

/// `acme.eab`: external account binding.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Eab {
    /// Identifier of the key.
    pub(crate) kid: String,
    /// The key, base64url.
    pub(crate) hmac_encoded: Secret,
}

/// `acme.httpChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpChallenge {
    /// Entry point that the authority reaches on port 80. Required.
    pub entry_point: String,
    /// Time to wait before the authority is told to look. Default: 0.
    pub delay: Duration,
}

/// `acme.tlsChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TlsChallenge {
    /// Time to wait before the authority is told to look. Default: 0.
    pub delay: Duration,
}

/// `acme.dnsChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsChallenge {
    /// Code of the DNS provider; its credentials are in the environment. Required.
    pub provider: String,
    /// Name servers to ask instead of the system's, `host:port`. Default: the system's.
    pub resolvers: Vec<String>,
    /// When the record counts as visible.
    pub(crate) propagation: Option<Propagation>,
    /// Deprecated: `propagation.delayBeforeChecks`.
    pub(crate) delay_before_check: Duration,
    /// Deprecated: `propagation.disableChecks`.
    pub(crate) disable_propagation_check: bool,
}

/// `acme.dnsChallenge.propagation`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Propagation {
    /// Does not look whether the record is visible. Default: false.
    pub(crate) disable_checks: bool,
    /// Does not ask the authoritative name servers. Default: false.
    #[serde(rename = "disableANSChecks")]
    pub(crate) disable_ans_checks: bool,
    /// Asks all recursive name servers. Default: false.
    #[serde(rename = "requireAllRNS")]
    pub(crate) require_all_rns: bool,
    /// Time to wait before the first look. Default: 0.
    pub(crate) delay_before_checks: Duration,
}
