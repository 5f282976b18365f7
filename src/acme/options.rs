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
    /// Obtains certificates from an ACME CA, such as Let's Encrypt.
    pub acme: Option<Acme>,
    /// Certificates for `*.ts.net` from the local Tailscale daemon. Not supported.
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
    /// Contact email address of the ACME account. Default: none.
    pub email: String,
    /// Directory URL of the CA. Default: Let's Encrypt.
    #[default("https://acme-v02.api.letsencrypt.org/directory".to_owned())]
    pub ca_server: String,
    /// Fallback CAs, in order. The next one is tried immediately if a CA does not respond, and
    /// otherwise after three failures. Certificates from a CA whose URL contains `staging` are
    /// never served: names are validated there first, so that errors do not count against the
    /// production CA's limits. Default: none.
    pub(crate) ca_servers: Vec<String>,
    /// Common name of the preferred root certificate. Default: the CA's choice.
    pub(crate) preferred_chain: String,
    /// Certificate profile to request. Default: the CA's choice.
    pub profile: String,
    /// Email addresses to include in certificate requests. Default: none.
    pub(crate) email_addresses: Vec<String>,
    /// Omits the common name from certificate requests. Default: false.
    pub(crate) disable_common_name: bool,
    /// File that stores the account and certificates if no cluster is configured. In a cluster, the
    /// leader imports it once, if the resolver is new. Default: acme.json.
    #[default("acme.json".to_owned())]
    pub storage: String,
    /// `EC256`, `EC384`, `RSA2048`, `RSA4096` or `RSA8192`. Default: RSA4096.
    #[default("RSA4096".to_owned())]
    pub key_type: String,
    /// Caps the certificate lifetime, in hours, that renewal times are calculated from.
    /// Default: 2160.
    #[default(2160)]
    pub certificates_duration: i64,
    /// How long a certificate that no router uses is still renewed; after that, it is deleted on
    /// expiry. Default: 30 days.
    #[default(Duration::from_secs(30 * 24 * 3600))]
    pub(crate) keep_unused: Duration,
    /// Timeout of a request to the CA. Default: 2 min.
    #[default(Duration::from_secs(120))]
    pub(crate) client_timeout: Duration,
    /// Timeout for the CA's response headers. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) client_response_header_timeout: Duration,
    /// Timeout for the certificate to be issued. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) certificate_timeout: Duration,
    /// CA certificates that verify the ACME server. If neither this nor `caServerName` is set,
    /// `LEGO_CA_CERTIFICATES`, `LEGO_CA_SYSTEM_CERT_POOL` and `LEGO_CA_SERVER_NAME` apply.
    /// Default: the system CAs.
    pub(crate) ca_certificates: Vec<FileOrContent>,
    /// Trusts the system CAs in addition to `caCertificates`. Default: false.
    pub(crate) ca_system_cert_pool: bool,
    /// Name to verify in the ACME server's certificate. Default: its host.
    pub(crate) ca_server_name: String,
    /// External account binding.
    pub(crate) eab: Option<Eab>,
    /// Validates names with the HTTP-01 challenge.
    pub http_challenge: Option<HttpChallenge>,
    /// Validates names with the TLS-ALPN-01 challenge.
    pub tls_challenge: Option<TlsChallenge>,
    /// Validates names with the DNS-01 challenge; required for wildcards.
    pub(crate) dns_challenge: Option<DnsChallenge>,
}

/// `acme.eab`: external account binding.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Eab {
    /// Key identifier.
    pub(crate) kid: String,
    /// HMAC key, base64url-encoded.
    pub(crate) hmac_encoded: Secret,
}

/// `acme.httpChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpChallenge {
    /// Entry point that the CA reaches on port 80. Required.
    pub entry_point: String,
    /// Delay before the CA is asked to validate. Default: 0.
    pub delay: Duration,
}

/// `acme.tlsChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TlsChallenge {
    /// Delay before the CA is asked to validate. Default: 0.
    pub delay: Duration,
}

/// `acme.dnsChallenge`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsChallenge {
    /// Code of the DNS provider; credentials come from environment variables. Required.
    pub provider: String,
    /// DNS resolvers, as `host:port`. Default: those in `/etc/resolv.conf`.
    pub resolvers: Vec<String>,
    /// How propagation of the TXT record is checked.
    pub(crate) propagation: Option<Propagation>,
    /// Deprecated: use `propagation.delayBeforeChecks`.
    pub(crate) delay_before_check: Duration,
    /// Deprecated: use `propagation.disableChecks`.
    pub(crate) disable_propagation_check: bool,
}

/// `acme.dnsChallenge.propagation`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Propagation {
    /// Does not check that the record has propagated. Default: false.
    pub(crate) disable_checks: bool,
    /// Does not query the zone's authoritative name servers. Default: false.
    #[serde(rename = "disableANSChecks")]
    pub(crate) disable_ans_checks: bool,
    /// Also requires the record on all `resolvers`. Default: false.
    #[serde(rename = "requireAllRNS")]
    pub(crate) require_all_rns: bool,
    /// Delay before the first check. Default: 0.
    pub(crate) delay_before_checks: Duration,
}
