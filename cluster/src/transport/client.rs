//! Calls to other peers.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::tls::{PEER_NAME, Tls};
use super::{CONNECTION_WINDOW, MESSAGE_BYTES_MAX, STREAM_WINDOW};
use crate::codec::proto;
use crate::codec::proto::peers_client::PeersClient;
use crate::membership::{Acquaintances, Stranger};
use crate::raft::Peer;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// For calls whose question waits behind as much as a window holds, see [`STREAM_WINDOW`].
const KEEP_ALIVE_BULK: Duration = Duration::from_secs(10);

/// Why a call to a peer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// Not even connected: the peer has not seen the call.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// Not connected either: the peer's certificate is not signed with any of our secrets.
    #[error("cannot connect: {0}")]
    Untrusted(String),
    #[error("the peer refused: {}", .0.message())]
    Refused(Status),
    #[error(transparent)]
    Stranger(#[from] Stranger),
    #[error("no answer in time")]
    Timeout,
    #[error("answer without `{0}`")]
    Malformed(&'static str),
}

/// An error with all that led to it.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        source = error.source();
    }
    text
}

/// Whether a handshake failed because we rejected the peer's certificate.
fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        // `source` skips the error that an `io::Error` wraps.
        .filter_map(|error| error.downcast_ref::<std::io::Error>()?.get_ref())
        .any(|inner| matches!(inner.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))))
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let mut source = std::error::Error::source(&status);
        while let Some(error) = source {
            if error.is::<tonic::ConnectError>() {
                let reason = chain(error);
                return if is_untrusted(error) {
                    Self::Untrusted(reason)
                } else {
                    Self::Connect(reason)
                };
            }
            source = error.source();
        }
        Self::Refused(status)
    }
}

impl Failure {
    /// The peer's release does not know the call.
    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::Unimplemented)
    }
}

/// Opens a TLS connection to one address.
#[derive(Clone)]
struct Connector {
    address: String,
    tls: TlsConnector,
}

type Connecting<T> = Pin<Box<dyn Future<Output = std::io::Result<T>> + Send>>;

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = std::io::Error;
    type Future = Connecting<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { address, tls } = self.clone();
        Box::pin(async move {
            let name = ServerName::try_from(PEER_NAME).map_err(std::io::Error::other)?;
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            tls.connect(name, stream).await.map(TokioIo::new)
        })
    }
}

/// What a way is kept for. Raft has its own, so that its heartbeats wait for no answer to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Raft,
    /// Large appends, proposals and state snapshots: behind them, on a slow line, heartbeats would come too late.
    Bulk,
    Calls,
}

/// Makes and keeps the ways to the other peers.
pub(crate) struct Links {
    tls: Tls,
    acquaintances: Arc<Acquaintances>,
    kept: Mutex<BTreeMap<(Purpose, u64), (String, Link)>>,
    /// Where peers say they are, and what the membership said then.
    noted: Mutex<BTreeMap<u64, (String, String)>>,
}

impl Links {
    pub(crate) fn new(tls: Tls, acquaintances: Arc<Acquaintances>) -> Self {
        Self { tls, acquaintances, kept: Mutex::default(), noted: Mutex::default() }
    }

    /// A new way, with a connection of its own that is opened when it is first needed.
    fn connect(&self, target: u64, address: &str, keep_alive: Duration) -> Link {
        let connector = Connector {
            address: address.to_owned(),
            tls: TlsConnector::from(Arc::clone(&self.tls.client)),
        };
        // The address in the URI is not used: the connector knows where to go.
        let endpoint = Endpoint::from_static("http://peer.pontoon.internal")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(keep_alive)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        let channel = endpoint.connect_with_connector_lazy(connector);
        let client = PeersClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Link { client, target, acquaintances: Arc::clone(&self.acquaintances) }
    }

    /// The way to whoever is at an address.
    pub(crate) fn at(&self, target: u64, address: &str) -> Link {
        self.connect(target, address, KEEP_ALIVE)
    }

    /// The way to a peer, opened once.
    pub(crate) fn kept(&self, purpose: Purpose, target: u64, peer: &Peer) -> Link {
        let noted = self.noted.lock().get(&target).cloned();
        let noted = noted.filter(|(then, _)| *then == peer.address).map(|(_, address)| address);
        let address = noted.unwrap_or_else(|| peer.address.clone());
        let mut kept = self.kept.lock();
        match kept.get(&(purpose, target)) {
            Some((known, link)) if *known == address => link.clone(),
            _ => {
                let bulk = purpose == Purpose::Bulk;
                let keep_alive = if bulk { KEEP_ALIVE_BULK } else { KEEP_ALIVE };
                let link = self.connect(target, &address, keep_alive);
                kept.insert((purpose, target), (address, link.clone()));
                link
            }
        }
    }

    /// A member says that it is at `address`. It is called there from now on, until the membership says something new: all
    /// peers may have moved, and then no leader can be found at the old addresses.
    pub(crate) fn note(&self, id: u64, member: &Peer, address: &str) {
        self.noted.lock().insert(id, (member.address.clone(), address.to_owned()));
    }

    /// Lets go of the ways to peers that are no members any more.
    pub(crate) fn keep(&self, member: impl Fn(u64) -> bool) {
        self.kept.lock().retain(|(_, id), _| member(*id));
        self.noted.lock().retain(|id, _| member(*id));
    }

    /// Says to whoever is at an address where this peer is.
    pub(crate) async fn arrive(
        &self,
        address: &str,
        request: proto::ArriveRequest,
        timeout: Duration,
    ) -> Result<proto::ArriveResponse, Failure> {
        self.at(0, address).forward(request, timeout).await
    }
}

/// The way to one peer.
#[derive(Clone)]
pub(crate) struct Link {
    client: PeersClient<Channel>,
    target: u64,
    acquaintances: Arc<Acquaintances>,
}

/// A call: say who calls, bound the wait, check who answers.
macro_rules! call {
    ($name:ident, $request:ty, $response:ty) => {
        pub(crate) async fn $name(
            &self,
            mut message: $request,
            timeout: Duration,
        ) -> Result<$response, Failure> {
            message.caller = Some(self.acquaintances.caller(self.target));
            let mut client = self.client.clone();
            let answer = tokio::time::timeout(timeout, client.$name(message)).await;
            let response =
                answer.map_err(|_elapsed| Failure::Timeout)?.map(Response::into_inner)?;
            self.acquaintances.check(response.caller.as_ref(), Some(self.target)).await?;
            Ok(response)
        }
    };
}

impl Link {
    call!(append, proto::AppendRequest, proto::AppendResponse);
    call!(elect, proto::ElectRequest, proto::ElectResponse);
    call!(install, proto::InstallRequest, proto::InstallResponse);
    call!(propose, proto::ProposeRequest, proto::ProposeResponse);
    call!(read_index, proto::ReadIndexRequest, proto::ReadIndexResponse);
    call!(exchange, proto::ExchangeRequest, proto::ExchangeResponse);
    call!(ask, proto::AskRequest, proto::AskResponse);
    call!(change, proto::ChangeRequest, proto::ChangeResponse);
    call!(campaign, proto::CampaignRequest, proto::CampaignResponse);

    /// Passes on what a peer says of itself, which may not be known yet.
    pub(crate) async fn forward(
        &self,
        request: proto::ArriveRequest,
        timeout: Duration,
    ) -> Result<proto::ArriveResponse, Failure> {
        let mut client = self.client.clone();
        let answer = tokio::time::timeout(timeout, client.arrive(request)).await;
        Ok(answer.map_err(|_elapsed| Failure::Timeout)??.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn only_a_rejected_certificate_means_another_secret() {
        let failure = |error: io::Error| {
            Failure::from(Status::from_error(Box::new(tonic::ConnectError(Box::new(error)))))
        };
        let rejected = rustls::Error::from(rustls::CertificateError::UnknownIssuer);
        let rejected = failure(io::Error::new(io::ErrorKind::InvalidData, rejected));
        assert!(matches!(rejected, Failure::Untrusted(_)), "{rejected:?}");
        let unresolved = failure(io::Error::other("cannot resolve certificate.test"));
        assert!(matches!(unresolved, Failure::Connect(_)), "{unresolved:?}");
    }
}
