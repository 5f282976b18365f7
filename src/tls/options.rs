//! Options of `tls`: what operators write. Traefik v3: TLS. Same keys, same defaults.

use pontoon_config::value::{Domain, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `tls.options`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "TlsOptions")]
pub struct Options {
    /// `VersionTLS10` to `VersionTLS13`; unknown names are ignored. Default: 1.2.
    pub min_version: String,
    /// As `minVersion`. Default: the newest.
    pub max_version: String,
    /// Go's names of TLS 1.2 suites. Default: all that can be served.
    pub cipher_suites: Vec<String>,
    /// Groups for key exchange, most preferred first. Default: post-quantum hybrids first.
    pub curve_preferences: Vec<String>,
    /// Who must show a certificate. Default: nobody.
    pub client_auth: Option<ClientAuth>,
    /// Refuses handshakes for names that no certificate is for. Default: false.
    pub sni_strict: bool,
    /// Protocols offered, most preferred first. Default: `h2`, `http/1.1`.
    pub alpn_protocols: Vec<String>,
    /// No session resumption. Default: false.
    pub disable_session_tickets: bool,
    /// Deprecated: the server's order is always used, whatever stands here.
    pub prefer_server_cipher_suites: Option<bool>,
}

/// `clientAuth` of TLS options.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientAuth {
    /// Authorities that sign clients' certificates, each a path or PEM text.
    pub ca_files: Vec<FileOrContent>,
    /// Go's name of the policy. Default: `RequireAndVerifyClientCert` with `caFiles`, `NoClientCert`
    /// without.
    pub client_auth_type: String,
}

/// An entry of `tls.certificates`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateOptions {
    /// The certificate with its chain: a path or PEM text. Required.
    pub cert_file: FileOrContent,
    /// Its private key: a path or PEM text. Required.
    pub key_file: FileOrContent,
    /// Stores that hold it; only `default` is ever served. Default: `default`.
    pub stores: Vec<String>,
}

/// A certificate and its key, for a default certificate or to show to servers.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyPair {
    /// The certificate with its chain: a path or PEM text.
    pub cert_file: FileOrContent,
    /// Its private key: a path or PEM text.
    pub key_file: FileOrContent,
}

/// An entry of `tls.stores`. Only the one named `default` has an effect.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreOptions {
    /// Served where no other certificate fits. Default: one signed by itself.
    pub default_certificate: Option<KeyPair>,
    /// Gets that certificate from a resolver; `defaultCertificate` wins.
    pub default_generated_cert: Option<GeneratedCert>,
}

/// `defaultGeneratedCert` of a store.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GeneratedCert {
    /// Name of the certificate resolver.
    pub resolver: String,
    /// The names of the certificate.
    pub domain: Option<Domain>,
}

/// Which SPIFFE ids servers may have; neither option set: any. Needs `spiffe` in the startup configuration, and excludes
/// the other options of TLS.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "SpiffeServers")]
pub struct Spiffe {
    /// The ids, `spiffe://DOMAIN/PATH` to the letter; they win over `trustDomain`. Default: any of the trust domain.
    pub ids: Vec<String>,
    /// The trust domain. Default: any.
    pub trust_domain: String,
}
