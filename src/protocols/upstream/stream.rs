//! Connects to the upstreams of TCP services, with or without TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::Options;
use super::connector::{Scheme, Stream, Target};
use super::descriptors::{Account, Wait};
use super::gauge::Gauge;
use super::handshake_error::HandshakeError;
use super::own_ports::Reach;
use super::peer::{Path, Placement};
use super::resolver::{Name, server_address, srv_domain};
use super::spiffe::Identity;
use super::tls::{Configs, check_files};
use super::tls_records::Records;
use super::transport::BuildError;

/// As in Traefik, not an option.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How connections to TCP servers are made.
#[derive(Clone)]
pub struct StreamTransport {
    reach: Reach,
    /// `None`: as long as the system tries.
    dial_timeout: Option<Duration>,
    /// Time between two probes; `None`: none are sent.
    keep_alive: Option<Duration>,
    tls: Arc<ClientConfig>,
    /// For SNI and certificates, in place of the server's host.
    server_name: Option<ServerName<'static>>,
}

impl StreamTransport {
    /// Of `tls`, what belongs to TLS counts.
    pub fn build(
        dial_timeout: Option<Duration>,
        keep_alive: Option<Duration>,
        tls: &Options,
    ) -> Result<Self, BuildError> {
        check_files(tls)?;
        Self::build_with(dial_timeout, keep_alive, tls, None)
    }

    /// Builds it for servers that SPIFFE tells apart: `identity` is ours.
    pub fn build_with(
        dial_timeout: Option<Duration>,
        keep_alive: Option<Duration>,
        tls: &Options,
        identity: Option<&Identity>,
    ) -> Result<Self, BuildError> {
        let server_name = match tls.server_name.as_str() {
            "" => None,
            name => Some(ServerName::try_from(name.to_owned()).map_err(|_error| {
                BuildError::option("serverName", format!("`{name}` is not a host name"))
            })?),
        };
        let mut config = ClientConfig::clone(&Configs::build(tls, identity)?.http1);
        config.alpn_protocols.clear();
        Ok(Self { reach: Reach::Any, dial_timeout, keep_alive, tls: Arc::new(config), server_name })
    }

    /// The variant for an object of a limited token's set, which avoids the proxy's [own ports](super::own_ports).
    pub fn limited(&self) -> Arc<Self> {
        Arc::new(Self { reach: Reach::LimitedStream, ..self.clone() })
    }

    fn prepare(&self, tcp: &TcpStream) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        let socket = SockRef::from(tcp);
        match self.keep_alive {
            Some(time) => {
                let keep_alive = TcpKeepalive::new().with_time(time).with_interval(time);
                socket.set_tcp_keepalive(&keep_alive)
            }
            None => socket.set_keepalive(false),
        }
    }
}

/// A server of a TCP service.
#[derive(Clone)]
pub struct StreamServer {
    target: Arc<Target>,
    account: Option<Account>,
    transport: Arc<StreamTransport>,
}

impl StreamServer {
    /// The server at `address`, which is `host:port` or an SRV name; `port` stands in for its own. With `tls`, TLS is spoken to it.
    pub fn new(
        address: &str,
        port: Option<u16>,
        tls: bool,
        transport: Arc<StreamTransport>,
    ) -> Result<Self, BuildError> {
        let (host, own_port) =
            server_address(address).ok_or(BuildError::Address("write `host:port`"))?;
        let port = port.unwrap_or(own_port);
        let server_name = match &transport.server_name {
            _ if !tls => None,
            Some(name) => Some(name.clone()),
            None => {
                Some(ServerName::try_from(srv_domain(host).unwrap_or(host).to_owned()).map_err(
                    |_error| BuildError::Address("the host is not a valid certificate name"),
                )?)
            }
        };
        let target = Arc::new(Target {
            reach: transport.reach,
            ..Target::new(Scheme::Http, host, port, server_name)
        });
        Ok(Self { target, account: None, transport })
    }

    /// `None` for an IP address, or a server with an owner.
    pub fn name(&self) -> Option<&Name> {
        self.target.balanced_name()
    }

    /// `None` for a name that it is not bound to an address of.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        self.target.address
    }

    /// This server as the peers of a cluster reach it.
    #[must_use]
    pub fn placed(self, placement: Placement<'_>) -> Self {
        let path = self.target.path_for(placement);
        self.with_path(path.as_ref())
    }

    /// This server, reached like another one on the same host.
    #[must_use]
    pub fn with_path(self, path: Option<&Path>) -> Self {
        let Some(path) = path else { return self };
        Self { target: Arc::new(self.target.with_path(path.clone())), ..self }
    }

    pub fn path(&self) -> Option<&Path> {
        self.target.path.as_ref()
    }

    /// This server at one address of its name.
    #[must_use]
    pub fn bound_to(&self, address: SocketAddr) -> Self {
        Self { target: Arc::new(self.target.bound_to(address)), ..self.clone() }
    }

    /// Counts this server's connections towards a service's share of the descriptors.
    #[must_use]
    pub fn charged_to(self, account: Account) -> Self {
        Self { account: Some(account), ..self }
    }

    pub fn gauge(&self) -> Gauge {
        Gauge::of_sockets(&self.target.account)
    }

    /// Connects, sends `first`, and shakes hands where TLS is spoken.
    pub async fn connect(&self, first: &[u8]) -> io::Result<Stream> {
        let mut wait = Wait::default();
        let permit = loop {
            match self.target.account.try_acquire_for(self.account.as_ref()) {
                Ok(permit) => break permit,
                Err(error) => wait.retry(error, &self.target).await?,
            }
        };
        let mut stream = self.target.dial(permit, self.transport.dial_timeout).await?;
        if let Stream::Plain(tcp, _) = &stream {
            self.transport.prepare(tcp)?;
        }
        if !first.is_empty() {
            stream.write_all(first).await?;
            stream.flush().await?;
        }
        let Some(name) = &self.target.server_name else { return Ok(stream) };
        let connector = TlsConnector::from(self.transport.tls.clone());
        let shaking = connector.connect(name.clone(), Records::new(stream));
        let stream = timeout(TLS_HANDSHAKE_TIMEOUT, shaking)
            .await
            .map_err(|_elapsed| timed_out("TLS handshake"))?
            .map_err(|error| {
                let kind = error.kind();
                HandshakeError::of(&error).map_or(error, |cause| io::Error::new(kind, cause))
            })?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} timed out"))
}

/// Host, without brackets, and port.
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    (!host.is_empty()).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    fn transport() -> Arc<StreamTransport> {
        let limit = Some(Duration::from_secs(5));
        Arc::new(StreamTransport::build(limit, limit, &Options::default()).unwrap())
    }

    #[test]
    fn addresses_are_hosts_with_ports() {
        for (address, expected) in [
            ("10.0.0.1:53", Some(("10.0.0.1", 53))),
            ("[::1]:5432", Some(("::1", 5432))),
            ("db.internal:1", Some(("db.internal", 1))),
            ("db.internal", None),
            (":80", None),
            ("::1:80", None),
            ("a:70000", None),
        ] {
            assert_eq!(host_and_port(address), expected, "{address}");
        }
        let refused = StreamServer::new("db", None, false, transport()).err().unwrap();
        assert_eq!(refused.to_string(), "write `host:port`");
    }

    #[tokio::test]
    async fn what_comes_first_is_sent_first_and_probes_are_set() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let transport = transport();
        let server = StreamServer::new("127.0.0.1:1", Some(address.port()), false, transport);
        let Stream::Plain(tcp, _) = server.unwrap().connect(b"PROXY").await.unwrap() else {
            panic!("TLS was not asked for");
        };
        assert_eq!(SockRef::from(&*tcp).tcp_keepalive_time().unwrap(), Duration::from_secs(5));
        let mut seen = [0; 5];
        listener.accept().await.unwrap().0.read_exact(&mut seen).await.unwrap();
        assert_eq!(&seen, b"PROXY");
    }
}
