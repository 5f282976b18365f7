//! Options of `http.serversTransports`: how connections to servers are made and kept.
//!
//! Traefik v3: `ServersTransport`. Same options, same defaults.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use pontoon_tls::options::Spiffe;
use rustls_pki_types::ServerName;
use serde::{Deserialize, Serialize};

use super::BuildError;

/// An entry of `http.serversTransports`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServersTransport")]
pub struct Options {
    /// Name for SNI and for checking the server's certificate. Default: the host of the server's URL.
    pub server_name: String,
    /// Takes any certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// Authorities that sign servers' certificates, in place of the system's: file names or PEM texts.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Certificates that are shown to servers which ask for one; the first that fits is.
    pub certificates: Vec<Certificate>,
    /// Go's names of TLS 1.2 suites. Default: all that rustls has.
    pub cipher_suites: Vec<String>,
    /// `VersionTLS10` to `VersionTLS13`. Default: 1.2. As in Traefik 3.7, without `maxVersion` no option of TLS counts.
    pub min_version: String,
    /// As `minVersion`. Default: the newest.
    pub max_version: String,
    /// Idle connections kept per server. Default: 0, which means 2; a negative number keeps none.
    ///
    /// Differs: the limit is shared out evenly among the cores and rounded up, one per core at least; those above it
    /// are closed after a second and not at once, so that a burst finds the connections of the one before.
    pub max_idle_conns_per_host: i64,
    /// Time limits. Default: those of [`ForwardingTimeouts`].
    pub forwarding_timeouts: Option<ForwardingTimeouts>,
    /// Speaks HTTP/1.1 to `https` servers even if they offer HTTP/2. Default: false.
    #[serde(rename = "disableHTTP2")]
    pub disable_http2: bool,
    /// A URI that must be among the alternative names of the server's certificate. Default: not checked. Deprecated:
    /// counts as one of `peerCertSANs`.
    #[serde(rename = "peerCertURI")]
    pub peer_cert_uri: String,
    /// Names of which the server's certificate must have one, even with `insecureSkipVerify`. Default: not checked.
    #[serde(rename = "peerCertSANs")]
    pub peer_cert_sans: Vec<PeerCertSan>,
    /// Verifies servers by SPIFFE ids, and shows them ours; excludes the other options of TLS. Default: off.
    pub spiffe: Option<Spiffe>,
}

/// One of `peerCertSANs`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PeerCertSan {
    /// `URI`, compared in any case, or `DNSName`, compared as host names are. Required.
    #[serde(rename = "type")]
    #[shown]
    pub kind: String,
    /// The name. Required.
    #[shown]
    pub value: String,
}

/// A name that a server's certificate may have to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerName {
    Uri(String),
    Host(ServerName<'static>),
}

/// `certificates` of a transport.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServersTransportCertificate")]
pub struct Certificate {
    /// The chain, leaf first: a file name or PEM text.
    pub cert_file: FileOrContent,
    /// The key of the leaf: a file name or PEM text.
    pub key_file: FileOrContent,
}

/// `forwardingTimeouts` of a transport.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardingTimeouts {
    /// For making a TCP connection. 0: as long as the system tries. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// From the end of the request until the head of the response. 0: none. Default: 0.
    pub response_header_timeout: Duration,
    /// How long an unused connection is kept. 0: until the server closes it. Default: 90 s.
    #[default(Duration::from_secs(90))]
    pub idle_conn_timeout: Duration,
    /// Silence of a server that owes an answer, or the rest of it: between two reads. 0: none. Default: 0.
    pub read_timeout: Duration,
    /// How long a server may take nothing of what is sent: between two writes. 0: none. Default: 0.
    pub write_timeout: Duration,
    /// HTTP/2: silence after which the server is pinged. 0: never. Default: 0.
    pub read_idle_timeout: Duration,
    /// HTTP/2: the connection is closed if a ping is not answered within it. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub ping_timeout: Duration,
}

impl Options {
    /// True where TLS is configured in another way than by `spiffe`.
    pub(super) fn has_tls_without_spiffe(&self) -> bool {
        let Self { server_name, root_cas, certificates, cipher_suites, .. } = self;
        self.insecure_skip_verify
            || !server_name.is_empty()
            || !root_cas.is_empty()
            || !certificates.is_empty()
            || !cipher_suites.is_empty()
            || !self.min_version.is_empty()
            || !self.max_version.is_empty()
            || !self.peer_cert_uri.is_empty()
            || !self.peer_cert_sans.is_empty()
    }

    /// These options without those of TLS, but for `disableHTTP2`.
    pub(super) fn without_tls(&self) -> Self {
        Self {
            max_idle_conns_per_host: self.max_idle_conns_per_host,
            forwarding_timeouts: self.forwarding_timeouts.clone(),
            disable_http2: self.disable_http2,
            ..Self::default()
        }
    }

    /// What `peerCertSANs` and `peerCertURI` name.
    pub(super) fn peer_names(&self) -> Result<Vec<PeerName>, BuildError> {
        let refused = |problem: String| Err(BuildError::option("peerCertSANs", problem));
        let uri = Some(&self.peer_cert_uri).filter(|uri| !uri.is_empty());
        let mut names: Vec<_> = uri.into_iter().cloned().map(PeerName::Uri).collect();
        for PeerCertSan { kind, value } in &self.peer_cert_sans {
            names.push(match (kind.as_str(), ServerName::try_from(value.clone())) {
                ("URI", _) => PeerName::Uri(value.clone()),
                ("DNSName", Ok(host)) => PeerName::Host(host),
                ("DNSName", Err(_)) => return refused(format!("`{value}` is no host name")),
                _ => return refused(format!("the type `{kind}` is not URI or DNSName")),
            });
        }
        Ok(names)
    }

    /// Idle connections that a core keeps per server.
    pub(super) fn idle_per_core(&self, cores: usize) -> usize {
        let total = match self.max_idle_conns_per_host {
            0 => 2,
            given => usize::try_from(given).unwrap_or(0),
        };
        total.div_ceil(cores.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_transport_shows_as_in_traefiks_api() {
        let options = Options {
            max_idle_conns_per_host: 200,
            forwarding_timeouts: Some(ForwardingTimeouts::default()),
            ..Options::default()
        };
        let shown = serde_json::to_value(&options).unwrap();
        let expected = serde_json::json!({
            "maxIdleConnsPerHost": 200,
            "forwardingTimeouts": { "dialTimeout": "30s", "idleConnTimeout": "1m30s", "pingTimeout": "15s" },
        });
        assert_eq!(shown, expected);
        let read: Options = serde_json::from_value(shown).unwrap();
        assert_eq!(read, options);
    }

    #[test]
    fn idle_connections_are_shared_out_among_cores() {
        let with = |max| Options { max_idle_conns_per_host: max, ..Options::default() };
        assert_eq!(with(0).idle_per_core(1), 2);
        assert_eq!(with(0).idle_per_core(8), 1);
        assert_eq!(with(200).idle_per_core(3), 67);
        assert_eq!(with(-1).idle_per_core(4), 0);
    }
}
