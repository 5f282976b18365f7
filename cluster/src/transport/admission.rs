//! The exchange of a join token for the cluster's setup, on the peer port: one request and one response over TLS, in which only the
//! peer shows a certificate. It has an ALPN protocol of its own, and such a connection never reaches the gRPC server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prost::Message;
use rustls_pki_types::{ServerName, TrustAnchor};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::invitation::{Invitation, JoinHandler, JoinRequest, Ticket};
use super::tls::{self, PEER_NAME};
use crate::common::secret::Secret;

pub(super) const ALPN: &[u8] = b"pontoon-join/1";
const REQUEST_BYTES_MAX: u32 = 4 << 10;
const RESPONSE_BYTES_MAX: u32 = 80 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// From the end of the handshake. It includes a write to the log.
pub(super) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Message)]
#[prost(skip_debug)]
struct Request {
    #[prost(message, required, tag = "1")]
    ticket: Ticket,
    #[prost(bytes = "vec", tag = "2")]
    request: Vec<u8>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct Response {
    #[prost(bytes = "vec", tag = "1")]
    granted: Vec<u8>,
    #[prost(string, optional, tag = "2")]
    refusal: Option<String>,
}

/// Why a join token has brought nothing.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The token was not sent.
    #[error(
        "cannot reach {address}: {source}; start that peer, and open its port for this machine"
    )]
    Unreachable {
        /// Of the peer.
        address: String,
        /// What has failed.
        source: io::Error,
    },
    /// The token was not sent.
    #[error(
        "the server at {address} is not a peer of this token's cluster, runs an older release, or is overloaded: {source}"
    )]
    Impostor {
        /// Of the peer.
        address: String,
        /// What has failed.
        source: io::Error,
    },
    /// The peer has said why not.
    #[error("{0}")]
    Refused(String),
    /// The token may have been used.
    #[error("the connection failed during the exchange, so the token may be used up: {0}")]
    Interrupted(#[source] io::Error),
}

/// The peer's side.
#[derive(Default)]
pub(crate) struct JoinEndpoint {
    pub(crate) secrets: Vec<Secret>,
    pub(crate) handler: OnceLock<JoinHandler>,
}

impl JoinEndpoint {
    pub(super) async fn serve(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        from: IpAddr,
    ) -> io::Result<()> {
        let Request { ticket, request } = read(&mut stream, REQUEST_BYTES_MAX).await?;
        let result = match (ticket.verify(&self.secrets), self.handler.get()) {
            (None, _) => Err("this cluster has not issued the token".to_owned()),
            (Some(_), None) => Err("the peer is still starting: try again".to_owned()),
            (Some(terms), Some(handler)) => handler(JoinRequest { terms, from, request }).await,
        };
        let response = match result {
            Ok(granted) => Response { granted, refusal: None },
            Err(reason) => {
                tracing::warn!(%from, reason, "a join token was rejected");
                Response { granted: Vec::new(), refusal: Some(reason) }
            }
        };
        write(&mut stream, &response).await?;
        stream.shutdown().await
    }
}

impl Invitation {
    /// Shows the token to the peer at `address`. `request` is made from the address of this end of the connection.
    pub async fn redeem(
        &self,
        address: &str,
        request: impl FnOnce(SocketAddr) -> Vec<u8>,
    ) -> Result<Vec<u8>, AdmissionError> {
        let unreachable =
            |source| AdmissionError::Unreachable { address: address.to_owned(), source };
        let stream =
            within(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(unreachable)?;
        let local = stream.local_addr().map_err(unreachable)?;
        let handshake = async {
            let authority = TrustAnchor {
                subject: self.authority_name.clone().into(),
                subject_public_key_info: self.authority_key.clone().into(),
                name_constraints: None,
            };
            let config = tls::newcomer(authority).map_err(io::Error::other)?;
            let name = ServerName::try_from(PEER_NAME).map_err(io::Error::other)?;
            TlsConnector::from(Arc::new(config)).connect(name, stream).await
        };
        let stream = within(CONNECT_TIMEOUT, handshake).await;
        let mut stream = stream
            .map_err(|source| AdmissionError::Impostor { address: address.to_owned(), source })?;
        let request = Request { ticket: self.ticket.clone(), request: request(local) };
        let exchange = async {
            write(&mut stream, &request).await?;
            read::<Response>(&mut stream, RESPONSE_BYTES_MAX).await
        };
        let response =
            within(EXCHANGE_TIMEOUT, exchange).await.map_err(AdmissionError::Interrupted)?;
        response.refusal.map_or(Ok(response.granted), |reason| Err(AdmissionError::Refused(reason)))
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    stream.write_u32(u32::try_from(message.encoded_len()).map_err(io::Error::other)?).await?;
    stream.write_all(&message.encode_to_vec()).await?;
    stream.flush().await
}

async fn read<T: Message + Default>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: u32,
) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > limit {
        return Err(io::Error::other(format!("a message of {length} bytes, {limit} at most")));
    }
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    stream.read_exact(&mut bytes).await?;
    T::decode(bytes.as_slice()).map_err(io::Error::other)
}
