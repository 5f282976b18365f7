//! Properties of a client connection, computed once and shared by its requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::http::HeaderValue;
use rustls_pki_types::CertificateDer;

use super::client_resources::ClientResources;
use super::passes::Passes;

/// A client's connection.
#[derive(Debug)]
pub struct Connection {
    /// The source in an accepted PROXY header, else the socket's peer. It may be an HTTP proxy: see [`crate::Exchange::client`].
    pub remote: SocketAddr,
    /// The entry point's name.
    pub entry_point: Arc<str>,
    /// `remote`'s IP as text, without zone: what goes to `X-Forwarded-For` and `X-Real-Ip`.
    pub remote_ip: HeaderValue,
    /// Present on TLS.
    pub tls: Option<Box<TlsSession>>,
    /// Whether `remote_ip` goes to `X-Forwarded-For`: entry-point option `forwardedHeaders.notAppendXForwardedFor`.
    pub append_forwarded_for: bool,
    /// No log and no trace reads the headers of its requests, so that forwarded ones may be deferred.
    pub defers_forwarded: bool,
    /// The entry point's `readTimeout`.
    pub read_timeout: Option<Duration>,
    /// What is noted of requests to servers and of their responses.
    pub noted: CapturedFields,
    /// Connections to servers that know this client by its connection.
    pub own: ClientResources,
    /// Requests that have passed the proxy before get a copy of the connection, which their subrequests share.
    pub passes: Passes,
    /// The host and the port that its first request has named: the next ones nearly always name the same.
    host: CachedValue,
    port: CachedValue,
}

impl Connection {
    pub fn new(remote: SocketAddr, entry_point: Arc<str>, tls: Option<TlsSession>) -> Self {
        let remote_ip =
            address_text(remote.ip().to_canonical()).unwrap_or(HeaderValue::from_static("unknown"));
        Self {
            remote,
            entry_point,
            remote_ip,
            tls: tls.map(Box::new),
            append_forwarded_for: true,
            defers_forwarded: false,
            read_timeout: None,
            noted: CapturedFields::default(),
            own: ClientResources::default(),
            passes: Passes::default(),
            host: CachedValue::default(),
            port: CachedValue::default(),
        }
    }

    /// `host` as the value of a header; `None` where `is_valid` does not take it, or where it cannot be one.
    pub fn host(&self, host: &[u8], is_valid: impl FnOnce(&[u8]) -> bool) -> Option<HeaderValue> {
        self.host.value(host, is_valid)
    }

    /// `port` as the value of a header; `None` where it cannot be one.
    pub fn port(&self, port: &[u8]) -> Option<HeaderValue> {
        self.port.value(port, |_any| true)
    }
}

/// `Display` takes a thousand instructions for an IPv4 address.
fn address_text(address: IpAddr) -> Option<HeaderValue> {
    let IpAddr::V4(address) = address else { return address.to_string().parse().ok() };
    let mut text = String::with_capacity(16);
    for octet in address.octets() {
        text.push_str(itoa::Buffer::new().format(octet));
        text.push('.');
    }
    text.trim_end_matches('.').parse().ok()
}

/// What the access log and metrics need to record about upstream requests and responses.
#[derive(Debug, Clone, Copy, Default)]
pub struct CapturedFields {
    /// How long the bodies of responses are.
    pub size: bool,
    pub headers: bool,
}

impl CapturedFields {
    pub fn any(self) -> bool {
        self.size || self.headers
    }
}

/// Caches the first valid header value, for later requests that repeat it.
#[derive(Debug, Default)]
struct CachedValue(OnceLock<Box<HeaderValue>>);

impl CachedValue {
    fn value(&self, text: &[u8], is_valid: impl FnOnce(&[u8]) -> bool) -> Option<HeaderValue> {
        match self.0.get() {
            Some(known) if known.as_bytes() == text => Some(HeaderValue::clone(known)),
            _ if is_valid(text) => {
                let value = HeaderValue::from_bytes(text).ok()?;
                self.0.get_or_init(|| Box::new(value.clone()));
                Some(value)
            }
            _ => None,
        }
    }
}

/// What a TLS handshake settled.
#[derive(Debug, Clone)]
pub struct TlsSession {
    /// As Traefik writes it in logs and metrics: `1.2`, `1.3`.
    pub version: &'static str,
    /// The IANA name, such as `TLS_AES_128_GCM_SHA256`.
    pub cipher: &'static str,
    /// In lower case; `None` where the client sent none.
    pub server_name: Option<Arc<str>>,
    /// The TLS options in force for the handshake, qualified; `default` for the default ones.
    pub options: Arc<str>,
    /// The client's certificates, leaf first; empty where none was sent.
    pub peer_certificates: Vec<CertificateDer<'static>>,
}
