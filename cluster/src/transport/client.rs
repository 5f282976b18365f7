//! Calls to other peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pontoon_state::level;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::connection::{Connection, Dialer};
use super::kept_stream::KeptStream;
use super::{CONNECTION_WINDOW, MESSAGE_BYTES_MAX, STREAM_WINDOW, paced};
use crate::protocol::abridging::LastDetails;
use crate::protocol::codec::proto;
use crate::protocol::codec::proto::peers_client::PeersClient;
use crate::protocol::types::Peer;
use crate::storage::identity::{CallerError, KnownPeers};

/// TCP and TLS take two round trips, and a lost SYN one second more.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two pings on an idle connection, and the longest wait for the answer to one.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Longest wait for the answer to a ping that may queue behind a large call to an older release.
const KEEP_ALIVE_BULK: Duration = Duration::from_secs(10);
/// Longest wait for an older release to take one large request.
const BULK_TIMEOUT: Duration = Duration::from_mins(1);

/// Why a call to a peer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// Not even connected: the peer has not seen the call.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// Not connected either: the peer's certificate is not signed with any of our secrets.
    #[error("cannot connect: {0}")]
    Untrusted(String),
    #[error("the peer rejected the request: {}", .0.message())]
    Refused(Status),
    #[error(transparent)]
    Stranger(#[from] CallerError),
    #[error("request timed out")]
    Timeout,
    #[error("response without `{0}`")]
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

    /// The peer at that address does not count the caller as a member of its cluster.
    pub(crate) fn is_mismatch(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::FailedPrecondition)
    }
}

/// Opens connections to one address.
struct Connector {
    address: String,
    dialer: Arc<dyn Dialer>,
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Connection>>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, std::io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.dialer.connect(&self.address).map_ok(TokioIo::new))
    }
}

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Heartbeats and votes, which must wait behind nothing else.
    Raft,
    /// Appends, snapshots and large proposals.
    Bulk,
    Calls,
}

/// Makes and keeps the ways to the other peers.
pub(crate) struct Links {
    dialer: Arc<dyn Dialer>,
    known_peers: Arc<KnownPeers>,
    kept: Mutex<BTreeMap<(Purpose, u64), (String, Link)>>,
    /// The members, by the newest membership that this peer has seen.
    members: Mutex<BTreeMap<u64, Peer>>,
    /// Where peers say they are, and what the membership said then.
    noted: Mutex<BTreeMap<u64, (String, String)>>,
}

impl Links {
    pub(crate) fn new(dialer: Arc<dyn Dialer>, known_peers: Arc<KnownPeers>) -> Self {
        let (kept, members, noted) = Default::default();
        Self { dialer, known_peers, kept, members, noted }
    }

    /// A new way, with a connection of its own that is opened when it is first needed.
    fn connect(&self, target: u64, address: &str, keep_alive: Duration) -> Link {
        let connector = Connector { address: address.to_owned(), dialer: Arc::clone(&self.dialer) };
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
        Link { client, target, known_peers: Arc::clone(&self.known_peers), streams: Arc::default() }
    }

    /// The way to whoever is at an address.
    pub(crate) fn at(&self, target: u64, address: &str) -> Link {
        self.connect(target, address, KEEP_ALIVE)
    }

    /// The way to a peer, opened once.
    pub(crate) fn cached(&self, purpose: Purpose, target: u64, peer: &Peer) -> Link {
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

    /// The link to a member at its newest address; `known` is used if it has left.
    pub(crate) fn member(&self, purpose: Purpose, target: u64, known: &Peer) -> Link {
        let newest = self.members.lock().get(&target).cloned();
        self.cached(purpose, target, newest.as_ref().unwrap_or(known))
    }

    /// Records what the newest membership says of a member.
    pub(crate) fn note_member(&self, id: u64, peer: &Peer) {
        self.members.lock().insert(id, peer.clone());
    }

    /// A member says that it is at `address`. It is called there from now on, until the membership says something new: all
    /// peers may have moved, and then no leader can be found at the old addresses.
    pub(crate) fn note(&self, id: u64, member: &Peer, address: &str) {
        self.noted.lock().insert(id, (member.address.clone(), address.to_owned()));
    }

    /// Forgets the new address of a member that is at `address` again, where the membership has it.
    pub(crate) fn note_return(&self, id: u64, address: &str) {
        self.noted.lock().retain(|member, (stored, _)| *member != id || stored != address);
    }

    /// Lets go of the ways to peers that are no members any more.
    pub(crate) fn keep(&self, member: impl Fn(u64) -> bool) {
        self.kept.lock().retain(|(_, id), _| member(*id));
        self.members.lock().retain(|id, _| member(*id));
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
    known_peers: Arc<KnownPeers>,
    streams: Arc<Streams>,
}

#[derive(Default)]
struct Streams {
    heartbeats: KeptStream<proto::AppendRequest, proto::AppendResponse>,
    reports: KeptStream<proto::ExchangeRequest, proto::ExchangeResponse>,
}

/// A call: say who calls, bound the wait, check who answers.
macro_rules! call {
    ($name:ident, $request:ty, $response:ty) => {
        pub(crate) async fn $name(
            &self,
            mut message: $request,
            timeout: Duration,
        ) -> Result<$response, Failure> {
            message.caller = Some(self.known_peers.caller(self.target));
            let mut client = self.client.clone();
            let answer = tokio::time::timeout(timeout, client.$name(message)).await;
            let response =
                answer.map_err(|_elapsed| Failure::Timeout)?.map(Response::into_inner)?;
            self.known_peers.check(response.caller.as_ref(), Some(self.target)).await?;
            Ok(response)
        }
    };
}

/// A stream of calls: pipelined and paced, or one after the other to a peer of an older release.
macro_rules! stream {
    ($name:ident, $stream:ident, $single:ident, $request:ty, $response:ty) => {
        pub(crate) fn $name(
            &self,
            requests: BoxStream<'static, $request>,
        ) -> BoxStream<'static, Result<$response, Failure>> {
            // A kept stream must not keep itself alive.
            let sender = Self { streams: Arc::default(), ..self.clone() };
            let receiver = sender.clone();
            if !self.serves_streams() {
                let call = move |request| {
                    let link = sender.clone();
                    async move { link.$single(request, BULK_TIMEOUT).await }
                };
                return requests.then(call).boxed();
            }
            let requests = requests.map(move |mut request| {
                request.caller = Some(sender.known_peers.caller(sender.target));
                request
            });
            let mut client = self.client.clone();
            let responses = paced::call(requests.boxed(), |fragments| {
                let opened: BoxFuture<'static, _> =
                    Box::pin(async move { client.$stream(Fragments(fragments)).await });
                opened.map_ok(Response::into_inner).try_flatten_stream().boxed()
            });
            let check = move |response: $response| {
                let link = receiver.clone();
                async move {
                    link.known_peers.check(response.caller.as_ref(), Some(link.target)).await?;
                    Ok(response)
                }
            };
            responses.and_then(check).boxed()
        }
    };
}

/// A type without a lifetime parameter: the compiler cannot prove that a call with a boxed stream is `Send`.
struct Fragments(BoxStream<'static, proto::Fragment>);

impl futures_util::Stream for Fragments {
    type Item = proto::Fragment;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl Link {
    stream!(append_all, append_stream, append, proto::AppendRequest, proto::AppendResponse);
    stream!(install_all, install_stream, install, proto::InstallRequest, proto::InstallResponse);
    stream!(propose_all, propose_stream, propose, proto::ProposeRequest, proto::ProposeResponse);
    stream!(
        exchange_all,
        exchange_stream,
        exchange,
        proto::ExchangeRequest,
        proto::ExchangeResponse
    );
    call!(pre_vote, proto::ElectRequest, proto::ElectResponse);
    call!(transfer_leader, proto::TransferLeaderRequest, proto::TransferLeaderResponse);
    call!(append, proto::AppendRequest, proto::AppendResponse);
    call!(elect, proto::ElectRequest, proto::ElectResponse);
    call!(install, proto::InstallRequest, proto::InstallResponse);
    call!(propose, proto::ProposeRequest, proto::ProposeResponse);
    call!(read_index, proto::ReadIndexRequest, proto::ReadIndexResponse);
    call!(exchange, proto::ExchangeRequest, proto::ExchangeResponse);
    call!(ask, proto::AskRequest, proto::AskResponse);
    call!(change, proto::ChangeRequest, proto::ChangeResponse);
    call!(campaign, proto::CampaignRequest, proto::CampaignResponse);

    /// As [`Self::append`], on a stream that stays open.
    pub(crate) async fn heartbeat(
        &self,
        request: proto::AppendRequest,
        timeout: Duration,
    ) -> Result<proto::AppendResponse, Failure> {
        if !self.serves_streams() {
            return self.append(request, timeout).await;
        }
        let mut stream = self.streams.heartbeats.take_or_open(|requests| self.append_all(requests));
        let response = stream.call(request, timeout).await?;
        // The peer ends the stream after any other result.
        if response.result() == proto::append_response::Result::Success {
            self.streams.heartbeats.keep(stream);
        }
        Ok(response)
    }

    /// As [`Self::exchange`], on a stream that stays open.
    pub(crate) async fn report(
        &self,
        request: proto::ExchangeRequest,
        timeout: Duration,
    ) -> Result<proto::ExchangeResponse, Failure> {
        if self.known_peers.level_of(self.target) >= level::VERSIONS {
            let mut stream =
                self.streams.reports.take_or_open(|requests| self.exchange_abridged(requests));
            let result = stream.call(request.clone(), timeout).await;
            // The peer may have returned to its previous release.
            if !result.as_ref().is_err_and(Failure::is_unimplemented) {
                return result.inspect(|_| self.streams.reports.keep(stream));
            }
        }
        self.exchange(request, timeout).await
    }

    /// Whether the stream of [`Self::report`] is open. It ends when a keep-alive ping of its connection fails.
    pub(crate) fn is_connected(&self) -> bool {
        self.streams.reports.is_open()
    }

    fn exchange_abridged(
        &self,
        requests: BoxStream<'static, proto::ExchangeRequest>,
    ) -> BoxStream<'static, Result<proto::ExchangeResponse, Failure>> {
        let (mut sent, mut received) = (LastDetails::default(), LastDetails::default());
        let requests = requests.map(move |mut request| {
            request.report = request.report.map(|report| sent.abridge(report));
            request
        });
        let responses = self.exchange_all(requests.boxed()).map_ok(move |mut response| {
            response.report = response.report.map(|report| received.complete(report));
            response
        });
        responses.boxed()
    }

    /// Whether the peer's release has the calls that came with [`level::STREAMS`].
    pub(crate) fn serves_streams(&self) -> bool {
        self.known_peers.level_of(self.target) >= level::STREAMS
    }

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
