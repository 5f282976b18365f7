//! A client of HTTP/3: quinn and h3, which the program does not use for HTTP/3 itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use h3::client::SendRequest;
use h3::error::StreamError;
use http::{HeaderMap, Request};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::certificates::Identity;
use super::running::{Answer, TIMEOUT};
use super::tls::client_builder;

/// What clients need to know: whom they trust and who they are. Clones share their TLS sessions.
#[derive(Clone)]
pub(crate) struct Trust(ClientConfig);

impl Trust {
    /// Trusts the certificate of the installation in `folder`.
    pub(crate) fn of(folder: &Path) -> Self {
        Self::with(folder, None)
    }

    pub(crate) fn with(folder: &Path, identity: Option<Identity>) -> Self {
        let certificate = CertificateDer::from_pem_file(folder.join("tls/cert.pem")).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate).unwrap();
        let builder = client_builder().with_root_certificates(roots);
        let mut config = match identity {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h3".to_vec()];
        // Would send requests at once if it were allowed to.
        config.enable_early_data = true;
        Self(ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).unwrap())))
    }
}

/// A connection.
pub(crate) struct Client {
    pub(crate) endpoint: Endpoint,
    pub(crate) connection: Connection,
    /// It had a session to resume, and was allowed to send requests before the handshake.
    pub(crate) early: bool,
    send: SendRequest<h3_quinn::OpenStreams, Bytes>,
    /// Ends with the connection.
    driver: JoinHandle<h3::error::ConnectionError>,
}

/// Connects without speaking HTTP/3.
pub(crate) async fn connect(
    address: SocketAddr,
    name: &str,
    trust: &Trust,
) -> Result<(Endpoint, Connection, bool), ConnectionError> {
    let endpoint = Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    let connecting = endpoint.connect_with(trust.0.clone(), address, name).unwrap();
    let (connection, early) = match connecting.into_0rtt() {
        Ok((connection, _)) => (connection, true),
        Err(connecting) => {
            let connected = tokio::time::timeout(TIMEOUT, connecting);
            (connected.await.expect("a handshake in time")?, false)
        }
    };
    Ok((endpoint, connection, early))
}

impl Client {
    pub(crate) async fn connect(
        address: SocketAddr,
        name: &str,
        trust: &Trust,
    ) -> Result<Self, String> {
        let (endpoint, connection, early) =
            connect(address, name, trust).await.map_err(|error| error.to_string())?;
        let (mut driver, send) = h3::client::new(h3_quinn::Connection::new(connection.clone()))
            .await
            .map_err(|error| error.to_string())?;
        let driver =
            tokio::spawn(async move { std::future::poll_fn(|cx| driver.poll_close(cx)).await });
        Ok(Self { endpoint, connection, early, send, driver })
    }

    /// For requests beside each other.
    pub(crate) fn sender(&self) -> SendRequest<h3_quinn::OpenStreams, Bytes> {
        self.send.clone()
    }

    /// Sends a request with its body and its trailers; the response and its trailers.
    pub(crate) async fn send(
        &mut self,
        request: Request<()>,
        body: Bytes,
        trailers: Option<HeaderMap>,
    ) -> Result<(Answer, HeaderMap), StreamError> {
        let stream = self.send.send_request(request).await?;
        let (mut send, mut receive) = stream.split();
        if body.is_empty() && trailers.is_none() {
            send.finish().await?;
        }
        let sending = tokio::spawn(async move {
            if !body.is_empty() {
                send.send_data(body).await?;
            }
            if let Some(trailers) = trailers {
                send.send_trailers(trailers).await?;
            }
            send.finish().await
        });
        let head = receive.recv_response().await?;
        let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into();
        let headers = head.headers().iter().map(|(name, value)| (name.to_string(), text(value)));
        let mut answer = Answer {
            status: head.status().as_u16(),
            headers: headers.collect(),
            ..Answer::default()
        };
        while let Some(mut data) = receive.recv_data().await? {
            answer.body.extend_from_slice(&data.copy_to_bytes(data.remaining()));
        }
        let trailers = receive.recv_trailers().await?;
        sending.abort();
        Ok((answer, trailers.unwrap_or_default()))
    }

    /// Sends the body of a request only when its answer is there, all of it; gives the status.
    pub(crate) async fn answered_first(
        &mut self,
        request: Request<()>,
        body: Bytes,
    ) -> Result<u16, StreamError> {
        let (mut send, mut receive) = self.send.send_request(request).await?.split();
        let head = receive.recv_response().await?;
        while receive.recv_data().await?.is_some() {}
        send.send_data(body).await?;
        send.finish().await?;
        Ok(head.status().as_u16())
    }

    pub(crate) async fn get(&mut self, url: &str) -> Result<Answer, StreamError> {
        let request = Request::get(url).body(()).unwrap();
        Ok(self.send(request, Bytes::new(), None).await?.0)
    }

    /// Sends a request, which must get a stateless reset.
    pub(crate) async fn expect_reset(&mut self) {
        let result = tokio::time::timeout(TIMEOUT, self.get("https://localhost/")).await;
        let error = format!("{:?}", result.expect("a reset in time").unwrap_err());
        assert!(error.contains("Reset"), "{error}");
    }

    /// Waits until the server has ended the connection; what it has said.
    pub(crate) async fn ended(self) -> String {
        let ended = tokio::time::timeout(TIMEOUT, self.driver).await;
        ended.expect("the connection ends").unwrap().to_string()
    }
}

/// Stands for a load balancer in front of the peers: it relays one client's datagrams to a server that can change.
pub(crate) struct Switch {
    pub(crate) address: SocketAddr,
    server: watch::Sender<SocketAddr>,
}

impl Switch {
    pub(crate) async fn to(server: SocketAddr) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (address, (server, current)) = (socket.local_addr().unwrap(), watch::channel(server));
        tokio::spawn(async move {
            let (mut up, mut down, mut client) = ([0; 2048], [0; 2048], address);
            loop {
                tokio::select! {
                    Ok((count, sender)) = socket.recv_from(&mut up) => {
                        client = sender;
                        let server = *current.borrow();
                        upstream.send_to(&up[..count], server).await.unwrap();
                    }
                    Ok(count) = upstream.recv(&mut down) => {
                        socket.send_to(&down[..count], client).await.unwrap();
                    }
                }
            }
        });
        Self { address, server }
    }

    pub(crate) fn point_at(&self, server: SocketAddr) {
        self.server.send_replace(server);
    }
}
