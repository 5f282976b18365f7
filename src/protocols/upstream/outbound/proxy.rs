//! Connects through an egress proxy: HTTP, with or without TLS (RFC 9110, section 9.3.6), or SOCKS5 (RFC 1928 and 1929).

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use ::http::header::PROXY_AUTHORIZATION;
use ::http::request::Parts;
use ::http::{HeaderValue, StatusCode, Uri};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{basic_auth, credentials};
use crate::connector::{ConnectError, Scheme, Stream, Target};
use crate::descriptors::Permit;
use crate::tls::Configs;
use crate::{Options, host_and_port};

/// Includes the time that the proxy needs to reach the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const HEAD_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("its URL is invalid: write http://HOST:PORT, https://HOST:PORT or socks5://HOST:PORT")]
    Url,
    #[error("{0}")]
    Connect(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out")]
    Timeout,
    #[error("it does not speak the protocol that its URL names")]
    Protocol,
    #[error("it requires valid credentials: put USER:PASSWORD@ in its URL")]
    Credentials,
    #[error(
        "it refused the tunnel with status {0}: allow the server there, or list it in NO_PROXY"
    )]
    Refused(u16),
}

/// A request extension: the origin that precedes the path in the request line (RFC 9112, section 3.2.2).
#[derive(Clone)]
pub(crate) struct AbsoluteForm(pub(crate) String);

/// An egress proxy.
pub struct Proxy {
    /// The variable or option that names it.
    setting: &'static str,
    /// `None` if the URL is invalid. Calls then fail, because connecting directly would ignore the operator's intent.
    endpoint: Option<Endpoint>,
}

struct Endpoint {
    target: Target,
    tls: Configs,
    is_socks: bool,
    credentials: Option<[Vec<u8>; 2]>,
}

impl Proxy {
    pub fn new(setting: &'static str, url: &str) -> Self {
        Self { setting, endpoint: Endpoint::parse(url.trim()) }
    }

    pub(super) fn is_http(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| !endpoint.is_socks)
    }

    /// Opens a connection that carries requests for `server`.
    pub(crate) async fn connect(
        &self,
        server: &Target,
        permit: Permit,
    ) -> Result<Stream, ConnectError> {
        let connect =
            async { self.endpoint.as_ref().ok_or(Error::Url)?.connect(server, permit).await };
        let result = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        result.unwrap_or(Err(Error::Timeout)).map_err(|error| self.failure(&error))
    }

    /// Addresses a request to the proxy, unless it travels in a tunnel.
    pub(crate) fn prepare(&self, scheme: Scheme, address: &str, parts: &mut Parts) {
        let Some(endpoint) = self.endpoint.as_ref().filter(|it| it.forwards(scheme)) else {
            return;
        };
        // Neither `Host` nor the path may choose the server: both can come from a client.
        let slash = if parts.uri.path().starts_with('/') { "" } else { "/" };
        parts.extensions.insert(AbsoluteForm(format!("http://{address}{slash}")));
        parts.headers.remove(PROXY_AUTHORIZATION);
        parts.headers.extend(endpoint.authorization().map(|value| (PROXY_AUTHORIZATION, value)));
    }

    /// Keeps the proxy's demand for credentials from being taken for the server's verdict.
    pub(crate) fn check(&self, scheme: Scheme, status: StatusCode) -> Result<(), ConnectError> {
        let forwards = self.endpoint.as_ref().is_some_and(|endpoint| endpoint.forwards(scheme));
        if forwards && status == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Err(self.failure(&Error::Credentials));
        }
        Ok(())
    }

    fn failure(&self, error: &Error) -> ConnectError {
        ConnectError::Refused(format!("{self}: {error}").into())
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.endpoint {
            Some(endpoint) => write!(f, "proxy {} ({})", authority(&endpoint.target), self.setting),
            None => write!(f, "proxy ({})", self.setting),
        }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Endpoint {
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (scheme, default_port, is_socks) = match &*scheme.to_ascii_lowercase() {
            "http" => (Scheme::Http, 80, false),
            "https" => (Scheme::Https, 443, false),
            "socks5" | "socks5h" => (Scheme::Http, 1080, true),
            _ => return None,
        };
        let uri: Uri = format!("http://{rest}").parse().ok()?;
        let (host, port) = match pontoon_http::url::host_of(uri.authority()?.as_str()) {
            host if uri.host() == Some(host) => (host.trim_matches(['[', ']']), default_port),
            address => host_and_port(address)?,
        };
        let name = (scheme == Scheme::Https).then(|| ServerName::try_from(host.to_owned()));
        Some(Self {
            target: Target::new(scheme, host, port, name.transpose().ok()?),
            tls: Configs::build(&Options::default(), None).ok()?,
            is_socks,
            credentials: credentials(&uri),
        })
    }

    /// HTTP proxies commonly allow `CONNECT` only to port 443, so they forward plain HTTP themselves.
    fn forwards(&self, scheme: Scheme) -> bool {
        !self.is_socks && scheme == Scheme::Http
    }

    fn authorization(&self) -> Option<HeaderValue> {
        self.credentials.as_ref().map(|[user, password]| basic_auth(user, password))
    }

    async fn connect(&self, server: &Target, permit: Permit) -> Result<Stream, Error> {
        let connect = async {
            let stream = self.target.connect_directly(permit, Some(CONNECT_TIMEOUT)).await?;
            self.target.negotiate(stream, &self.tls, true).await
        };
        let (mut stream, _) = connect.await.map_err(|error| match error {
            ConnectError::Refused(reason) => Error::Connect(reason.to_string()),
            ConnectError::Certificate(reason) | ConnectError::Local(reason) => {
                Error::Connect(reason)
            }
            ConnectError::Timeout => Error::Timeout,
        })?;
        if self.is_socks {
            self.socks_login(&mut stream).await?;
            socks_connect(&mut stream, server).await?;
        } else if !self.forwards(server.scheme) {
            self.http_connect(&mut stream, server).await?;
        }
        Ok(stream)
    }

    async fn http_connect(&self, stream: &mut Stream, server: &Target) -> Result<(), Error> {
        let server = authority(server);
        let mut request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n");
        if let Some(value) = self.authorization() {
            request.extend(["Proxy-Authorization: ", value.to_str().unwrap_or_default(), "\r\n"]);
        }
        stream.write_all((request + "\r\n").as_bytes()).await?;
        stream.flush().await?;
        // Byte by byte, because whatever follows the headers is the server's.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(Error::Protocol);
            }
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1));
        match status.and_then(|status| status.parse().ok()).ok_or(Error::Protocol)? {
            200..=299 => Ok(()),
            407 => Err(Error::Credentials),
            status => Err(Error::Refused(status)),
        }
    }

    async fn socks_login(&self, stream: &mut Stream) -> Result<(), Error> {
        // The version, and the offered methods: 0 is anonymous, 2 is user name and password.
        let greeting: &[u8] = if self.credentials.is_some() { &[5, 2, 0, 2] } else { &[5, 1, 0] };
        stream.write_all(greeting).await?;
        let [user, password] = match (stream.read_u16().await?.to_be_bytes(), &self.credentials) {
            ([5, 0], _) => return Ok(()),
            ([5, 2], Some(credentials)) => credentials,
            ([5, _], _) => return Err(Error::Credentials),
            _ => return Err(Error::Protocol),
        };
        stream.write_all(&[vec![1], with_length(user)?, with_length(password)?].concat()).await?;
        let [_, status] = stream.read_u16().await?.to_be_bytes();
        if status == 0 { Ok(()) } else { Err(Error::Credentials) }
    }
}

/// As in Go, the proxy resolves the name.
async fn socks_connect(stream: &mut Stream, server: &Target) -> Result<(), Error> {
    const IPV4: u8 = 1;
    const NAME: u8 = 3;
    const IPV6: u8 = 4;
    let (kind, address) = match server.address {
        Some(SocketAddr::V4(address)) => (IPV4, address.ip().octets().to_vec()),
        Some(SocketAddr::V6(address)) => (IPV6, address.ip().octets().to_vec()),
        None => (NAME, with_length(server.host.as_bytes())?),
    };
    let request = [vec![5, 1, 0, kind], address, server.port.to_be_bytes().to_vec()].concat();
    stream.write_all(&request).await?;
    let bound_address_bytes = match stream.read_u32().await?.to_be_bytes() {
        [5, 0, _, IPV4] => 4,
        [5, 0, _, IPV6] => 16,
        [5, 0, _, NAME] => usize::from(stream.read_u8().await?),
        [5, status @ 1..=255, ..] => return Err(Error::Refused(status.into())),
        _ => return Err(Error::Protocol),
    };
    stream.read_exact(&mut vec![0; bound_address_bytes + size_of::<u16>()]).await?;
    Ok(())
}

fn with_length(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u8::try_from(bytes.len())
        .map_err(|_error| io::Error::other("SOCKS5 limits names and passwords to 255 bytes"))?;
    Ok([[length].as_slice(), bytes].concat())
}

fn authority(target: &Target) -> String {
    target.address.map_or_else(|| format!("{}:{}", target.host, target.port), |it| it.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_url_has_a_default_scheme_and_port() {
        for (url, shown) in [
            ("ann:secret@a.test:3128", "proxy a.test:3128 (X)"),
            ("http://a.test/", "proxy a.test:80 (X)"),
            ("HTTPS://[::1]", "proxy [::1]:443 (X)"),
            ("socks5h://a.test", "proxy a.test:1080 (X)"),
            ("ftp://a.test", "proxy (X)"),
            ("http://a.test:99999", "proxy (X)"),
            ("http://", "proxy (X)"),
        ] {
            assert_eq!(Proxy::new("X", url).to_string(), shown);
        }
    }
}
