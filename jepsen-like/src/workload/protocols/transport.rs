//! Connections of each protocol, whose streams all carry bytes in both directions.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, Bytes};
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, StatusCode};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

use super::{HOST, Protocol};

pub(super) const GRPC: &str = "application/grpc";

pub(super) struct Connection {
    sender: Sender,
    /// The task that drives the connection ends with it.
    _driver: JoinSet<()>,
}

enum Sender {
    Http2 {
        requests: h2::client::SendRequest<Bytes>,
        is_grpc: bool,
    },
    Http3(h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>),
    /// Empty after the upgrade.
    WebSocket(Option<Box<TlsStream<TcpStream>>>),
}

impl Connection {
    pub(super) async fn open(
        protocol: Protocol,
        address: SocketAddr,
        tls: Arc<ClientConfig>,
    ) -> anyhow::Result<Self> {
        let mut driver = JoinSet::new();
        let sender = match protocol {
            Protocol::Http2 | Protocol::Grpc => {
                let (requests, connection) =
                    h2::client::handshake(connect_tls(address, tls).await?).await?;
                // The streams report the error.
                driver.spawn(async move { drop(connection.await) });
                Sender::Http2 { requests, is_grpc: protocol == Protocol::Grpc }
            }
            Protocol::Http3 => {
                let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
                let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into())?;
                let quic = endpoint.connect_with(config, address, HOST)?.await?;
                let (mut connection, requests) =
                    h3::client::new(h3_quinn::Connection::new(quic)).await?;
                driver.spawn(async move { drop(connection.wait_idle().await) });
                Sender::Http3(requests)
            }
            Protocol::WebSocket => Sender::WebSocket(Some(connect_tls(address, tls).await?)),
        };
        Ok(Self { sender, _driver: driver })
    }

    /// Sends the head of a request.
    pub(super) async fn stream(&mut self, path: &str) -> anyhow::Result<Stream> {
        let mut request = Request::post(format!("https://{HOST}{path}"));
        match &mut self.sender {
            Sender::Http2 { requests, is_grpc } => {
                if *is_grpc {
                    request = request.header("content-type", GRPC).header("te", "trailers");
                }
                let mut requests = requests.clone().ready().await?;
                let (head, sender) = requests.send_request(request.body(())?, false)?;
                Ok(Stream::Http2(Http2Stream { sender, head, body: None, is_grpc: *is_grpc }))
            }
            Sender::Http3(requests) => {
                let stream = Box::new(requests.send_request(request.body(())?).await?);
                Ok(Stream::Http3 { stream, has_head: false })
            }
            Sender::WebSocket(stream) => {
                let stream = stream.take().context("the connection is already upgraded")?;
                let url = format!("wss://{HOST}{path}");
                let (socket, _) = tokio_tungstenite::client_async(url, stream).await?;
                Ok(Stream::WebSocket(Box::new(socket)))
            }
        }
    }
}

async fn connect_tls(
    address: SocketAddr,
    tls: Arc<ClientConfig>,
) -> anyhow::Result<Box<TlsStream<TcpStream>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(TlsConnector::from(tls).connect(HOST.try_into()?, stream).await?))
}

pub(super) enum Stream {
    Http2(Http2Stream),
    Http3 {
        stream: Box<h3::client::RequestStream<h3_quinn::BidiStream<Bytes>, Bytes>>,
        has_head: bool,
    },
    WebSocket(Box<WebSocketStream<Box<TlsStream<TcpStream>>>>),
}

impl Stream {
    pub(super) async fn send(&mut self, bytes: Bytes) -> anyhow::Result<()> {
        match self {
            Self::Http2(stream) => stream.sender.send_data(bytes, false)?,
            Self::Http3 { stream, .. } => stream.send_data(bytes).await?,
            Self::WebSocket(socket) => socket.send(Message::Binary(bytes)).await?,
        }
        Ok(())
    }

    /// Ends the client's direction.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Http2(stream) => stream.sender.send_data(Bytes::new(), true)?,
            Self::Http3 { stream, .. } => stream.finish().await?,
            Self::WebSocket(socket) => socket.send(Message::Close(None)).await?,
        }
        Ok(())
    }

    /// The next bytes, or `None` at the end that the protocol prescribes. Any other end is an error.
    pub(super) async fn receive(&mut self) -> anyhow::Result<Option<Bytes>> {
        match self {
            Self::Http2(stream) => stream.receive().await,
            Self::Http3 { stream, has_head } => {
                if !std::mem::replace(has_head, true) {
                    require_ok(stream.recv_response().await?.status())?;
                }
                Ok(stream.recv_data().await?.map(|mut data| data.copy_to_bytes(data.remaining())))
            }
            Self::WebSocket(socket) => match socket.next().await.transpose()? {
                Some(Message::Binary(bytes)) => Ok(Some(bytes)),
                Some(Message::Close(None)) => Ok(None),
                other => bail!("the server did not send {other:?}"),
            },
        }
    }
}

pub(super) struct Http2Stream {
    sender: h2::SendStream<Bytes>,
    head: h2::client::ResponseFuture,
    body: Option<h2::RecvStream>,
    is_grpc: bool,
}

impl Http2Stream {
    async fn receive(&mut self) -> anyhow::Result<Option<Bytes>> {
        if self.body.is_none() {
            let response = (&mut self.head).await?;
            require_ok(response.status())?;
            self.body = Some(response.into_body());
        }
        let body = self.body.as_mut().context("the response has no body")?;
        if let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            return Ok(Some(data));
        }
        if self.is_grpc {
            let trailers = body.trailers().await?.unwrap_or_default();
            let status = trailers.get("grpc-status");
            ensure!(status.is_some_and(|status| status == "0"), "grpc-status is {status:?}");
        }
        Ok(None)
    }
}

fn require_ok(status: StatusCode) -> anyhow::Result<()> {
    ensure!(status == StatusCode::OK, "returned {status}");
    Ok(())
}
