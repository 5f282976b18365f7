//! The gRPC service that other peers call.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::call::Callee;
use super::components::Components;
use crate::consensus::proposals::Attempt;
use crate::membership::changes::{change_of, change_outcome_to};
use crate::protocol::abridging::LastDetails;
use crate::protocol::codec::proto::peers_server::{Peers, PeersServer};
use crate::protocol::codec::{self, proto};
use crate::storage::identity::CallerError;
use crate::transport::connection::Connection;
use crate::transport::refusals::Refusals;
use crate::transport::{CONNECTION_WINDOW, MESSAGE_BYTES_MAX, STREAM_WINDOW, paced};

/// These pings only free the connections of callers that are gone. Callers notice a failure by their own, more frequent pings.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a short partition, all calls that have timed out meanwhile arrive at once. h2 closes the connection above 20.
const ABANDONED_CALLS_MAX: usize = 1024;

/// A connection as tonic takes it. It fails once this peer stops, so that the caller connects to the next process.
struct Accepted(Box<dyn Connection>, Pin<Box<WaitForCancellationFutureOwned>>);

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.1.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Serves until the connections end.
pub(crate) async fn serve(
    core: Arc<Components>,
    incoming: BoxStream<'static, Box<dyn Connection>>,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) {
    let accept =
        move |stream| io::Result::Ok(Accepted(stream, Box::pin(stop.clone().cancelled_owned())));
    let service = PeersServer::new(Service(core, refusals))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let served = Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(ABANDONED_CALLS_MAX))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .serve_with_incoming(service, incoming.map(accept));
    if let Err(error) = served.await {
        tracing::error!(%error, "the peer port has failed");
    }
}

#[derive(Clone)]
struct Service(Arc<Components>, Arc<Refusals>);

/// Goes on when the caller does not wait any more: half a change of members would be left otherwise.
async fn run_detached<T: Send + 'static>(
    call: impl Future<Output = T> + Send + 'static,
) -> Result<T, Status> {
    let call = tokio::runtime::Handle::current().spawn(call);
    call.await.map_err(|error| Status::internal(error.to_string()))
}

impl Service {
    /// Checks who calls, and returns the `caller` of the response: its `target` is that peer.
    async fn check(&self, caller: Option<proto::Caller>) -> Result<proto::Caller, Status> {
        let known_peers = &self.0.base.known_peers;
        match known_peers.check(caller.as_ref(), None).await {
            Ok(peer) => Ok(known_peers.caller(peer)),
            Err(stranger @ (CallerError::Replaced(peer) | CallerError::OtherCluster(peer))) => {
                self.1.note(&format!("peer {peer:x}"), &stranger);
                // A member gets another cluster id only where it was put back from a copy that had none yet.
                if matches!(stranger, CallerError::OtherCluster(_))
                    && self.0.base.contacts.members().contains_key(&peer)
                {
                    self.0.health.note_history(peer, true);
                }
                Err(Status::failed_precondition(stranger.to_string()))
            }
            Err(stranger) => Err(Status::permission_denied(stranger.to_string())),
        }
    }

    async fn vote(
        &self,
        message: proto::ElectRequest,
        is_pre_vote: bool,
    ) -> RpcResult<proto::ElectResponse> {
        let caller = self.check(message.caller).await?;
        let response = self.0.receiver.vote(caller.target, message, is_pre_vote).await?;
        Ok(Response::new(proto::ElectResponse { caller: Some(caller), ..response }))
    }

    async fn install_chunk(
        self,
        chunk: proto::InstallRequest,
    ) -> Result<proto::InstallResponse, Status> {
        let caller = self.check(chunk.caller).await?;
        let response = self.0.receiver.install(caller.target, chunk).await?;
        Ok(proto::InstallResponse { caller: Some(caller), ..response })
    }

    async fn exchange_reports(
        self,
        message: proto::ExchangeRequest,
    ) -> Result<proto::ExchangeResponse, Status> {
        self.0.joiner.note_caller(&message);
        let caller = self.check(message.caller).await?;
        if message.removed {
            self.0.joiner.recheck_membership();
        }
        let contradicts =
            message.report.is_some_and(|report| self.0.reports.receive(caller.target, report));
        let (caller, report) = (Some(caller), Some(self.0.reports.own_report()));
        Ok(proto::ExchangeResponse { caller, report, contradicts })
    }

    async fn append_proposal(
        self,
        message: proto::ProposeRequest,
    ) -> Result<proto::ProposeResponse, Status> {
        let caller = Some(self.check(message.caller).await?);
        let missing = || malformed(&codec::Error::Missing("proposal"));
        let proposal = message.proposal.ok_or_else(missing)?;
        let timeout = Duration::from_millis(message.timeout_ms);
        let mut answer = proto::ProposeResponse { caller, ..Default::default() };
        let result = match self.0.proposals.append(proposal, timeout).await {
            Attempt::Done(outcome) => {
                answer.outcome = Some(codec::outcome_to(&outcome));
                proto::propose_response::Result::Done
            }
            Attempt::NotLeader => proto::propose_response::Result::NotLeader,
            Attempt::NoQuorum => proto::propose_response::Result::NoQuorum,
            Attempt::Unknown => proto::propose_response::Result::Unknown,
        };
        answer.set_result(result);
        Ok(answer)
    }
}

fn malformed(error: &codec::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

type RpcResult<T> = Result<Response<T>, Status>;
type Fragments = Request<Streaming<proto::Fragment>>;
type Receipts = BoxStream<'static, Result<proto::Receipt, Status>>;

#[async_trait]
impl Peers for Service {
    type AppendStreamStream = Receipts;
    type ExchangeStreamStream = Receipts;
    type InstallStreamStream = Receipts;
    type ProposeStreamStream = Receipts;

    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> RpcResult<proto::AppendResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller).await?;
        let response = self.0.receiver.append(caller.target, message).await?;
        Ok(Response::new(proto::AppendResponse { caller: Some(caller), ..response }))
    }

    async fn append_stream(&self, request: Fragments) -> RpcResult<Receipts> {
        let service = self.clone();
        let respond = move |requests: BoxStream<'static, proto::AppendRequest>| {
            let (core, leader) = (Arc::clone(&service.0), Arc::new(std::sync::OnceLock::new()));
            let noted = Arc::clone(&leader);
            let checked = requests.then(move |message| {
                let (service, noted) = (service.clone(), Arc::clone(&noted));
                async move {
                    let peer = service.check(message.caller).await?.target;
                    Ok((*noted.get_or_init(|| peer), message))
                }
            });
            let responses = Arc::clone(&core.receiver).append_all(checked.boxed());
            let addressed = responses.map(move |response| {
                let caller = leader.get().map(|leader| core.base.known_peers.caller(*leader));
                Ok(proto::AppendResponse { caller, ..response? })
            });
            addressed.boxed()
        };
        Ok(Response::new(paced::serve(request.into_inner(), respond)))
    }

    async fn elect(
        &self,
        request: Request<proto::ElectRequest>,
    ) -> RpcResult<proto::ElectResponse> {
        self.vote(request.into_inner(), false).await
    }

    async fn pre_vote(
        &self,
        request: Request<proto::ElectRequest>,
    ) -> RpcResult<proto::ElectResponse> {
        self.vote(request.into_inner(), true).await
    }

    async fn install(
        &self,
        request: Request<proto::InstallRequest>,
    ) -> RpcResult<proto::InstallResponse> {
        self.clone().install_chunk(request.into_inner()).await.map(Response::new)
    }

    async fn install_stream(&self, request: Fragments) -> RpcResult<Receipts> {
        let service = self.clone();
        Ok(Response::new(paced::serve(request.into_inner(), |chunks| {
            chunks.then(move |chunk| service.clone().install_chunk(chunk)).boxed()
        })))
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> RpcResult<proto::ProposeResponse> {
        self.clone().append_proposal(request.into_inner()).await.map(Response::new)
    }

    async fn propose_stream(&self, request: Fragments) -> RpcResult<Receipts> {
        let service = self.clone();
        Ok(Response::new(paced::serve(request.into_inner(), |messages| {
            messages.then(move |message| service.clone().append_proposal(message)).boxed()
        })))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> RpcResult<proto::ReadIndexResponse> {
        let caller = Some(self.check(request.into_inner().caller).await?);
        let index = self.0.reads.confirm().await;
        Ok(Response::new(proto::ReadIndexResponse { caller, index }))
    }

    async fn exchange(
        &self,
        request: Request<proto::ExchangeRequest>,
    ) -> RpcResult<proto::ExchangeResponse> {
        self.clone().exchange_reports(request.into_inner()).await.map(Response::new)
    }

    async fn exchange_stream(&self, request: Fragments) -> RpcResult<Receipts> {
        let service = self.clone();
        let (mut sent, mut received) = (LastDetails::default(), LastDetails::default());
        Ok(Response::new(paced::serve(request.into_inner(), |messages| {
            let responses = messages.then(move |mut message: proto::ExchangeRequest| {
                message.report = message.report.map(|report| received.complete(report));
                service.clone().exchange_reports(message)
            });
            let abridged = responses.map_ok(move |mut response| {
                response.report = response.report.map(|report| sent.abridge(report));
                response
            });
            abridged.boxed()
        })))
    }

    async fn ask(&self, request: Request<proto::AskRequest>) -> RpcResult<proto::AskResponse> {
        let message = request.into_inner();
        let caller = Some(self.check(message.caller).await?);
        let peer = message.caller.map_or(0, |caller| caller.peer);
        let callee = if message.of_each { Callee::Each } else { Callee::Leader };
        let response =
            self.0.dispatcher.dispatch(callee, peer, &message.topic, message.question).await;
        let of_each = message.of_each && response.is_some();
        let (term, bytes) = response.unwrap_or_default();
        Ok(Response::new(proto::AskResponse { caller, term, answer: bytes.into(), of_each }))
    }

    async fn arrive(
        &self,
        request: Request<proto::ArriveRequest>,
    ) -> RpcResult<proto::ArriveResponse> {
        let core = Arc::clone(&self.0);
        let call = async move { core.joiner.receive(request.into_inner()).await };
        run_detached(call).await.map(Response::new)
    }

    async fn change(
        &self,
        request: Request<proto::ChangeRequest>,
    ) -> RpcResult<proto::ChangeResponse> {
        let message = request.into_inner();
        let caller = Some(self.check(message.caller).await?);
        let change = change_of(&message);
        let change = change.ok_or_else(|| malformed(&codec::Error::Missing("kind")))?;
        let core = Arc::clone(&self.0);
        let call = async move { core.changes.lead_change(&change, message.dry).await };
        let answer = change_outcome_to(run_detached(call).await?);
        Ok(Response::new(proto::ChangeResponse { caller, ..answer }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> RpcResult<proto::TransferLeaderResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller).await?;
        self.0.receiver.transfer_leader(caller.target, message).await?;
        Ok(Response::new(proto::TransferLeaderResponse { caller: Some(caller) }))
    }

    async fn campaign(
        &self,
        request: Request<proto::CampaignRequest>,
    ) -> RpcResult<proto::CampaignResponse> {
        let caller = Some(self.check(request.into_inner().caller).await?);
        self.0.receiver.campaign().await?;
        Ok(Response::new(proto::CampaignResponse { caller }))
    }
}
