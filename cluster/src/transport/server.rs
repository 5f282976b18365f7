//! What other peers call.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::{AppendEntriesResponse, InstallSnapshotRequest, VoteRequest};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, async_trait};

use super::refusals::Refusals;
use super::tls::Tls;
use super::{CONNECTION_WINDOW, MESSAGE_BYTES_MAX, STREAM_WINDOW};
use crate::codec::proto::peers_server::{Peers, PeersServer};
use crate::codec::{self, proto};
use crate::members::{change_of, tried_to};
use crate::membership::Stranger;
use crate::peer::Core;
use crate::proposals::Attempt;
use crate::raft::SnapshotMeta;
use crate::raft::network::{append_of, appended_to};

/// Handshakes at one time, and those of one address. The oldest makes room for another: strangers who say nothing can
/// neither keep peers away nor use up memory.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKES_EACH_MAX: usize = 8;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Wait after the system refused to accept: it is out of files, most likely.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection whose other end has shown that it knows the secret.
struct Secured {
    stream: TlsStream<TcpStream>,
    who: String,
    refusals: Arc<Refusals>,
}

impl Secured {
    /// What was changed or repeated on its way does not open.
    fn noted<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &result {
            self.refusals.note_broken(&self.who, error);
        }
        result
    }
}

impl Connected for Secured {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.noted(result)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Ends a handshake where there are too many for one more of `from`.
fn make_room(handshakes: &mut VecDeque<(IpAddr, AbortHandle)>, from: IpAddr) {
    handshakes.retain(|(_, handshake)| !handshake.is_finished());
    let own = handshakes.iter().filter(|(address, _)| *address == from).count();
    let place = if own >= HANDSHAKES_EACH_MAX {
        handshakes.iter().position(|(address, _)| *address == from)
    } else {
        (handshakes.len() >= HANDSHAKES_MAX).then_some(0)
    };
    if let Some((_, oldest)) = place.and_then(|place| handshakes.remove(place)) {
        oldest.abort();
    }
}

/// Accepts until told to stop.
async fn accept(
    listener: TcpListener,
    tls: Tls,
    secured: mpsc::Sender<io::Result<Secured>>,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) {
    let acceptor = TlsAcceptor::from(tls.server);
    let mut running = JoinSet::new();
    let mut handshakes = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection of a peer");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while running.try_join_next().is_some() {}
        make_room(&mut handshakes, from.ip());
        let (acceptor, secured) = (acceptor.clone(), secured.clone());
        let (who, refusals) = (from.ip().to_string(), Arc::clone(&refusals));
        let handshake = running.spawn(async move {
            let handshake = async {
                stream.set_nodelay(true)?;
                acceptor.accept(stream).await
            };
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
                Ok(Ok(stream)) => {
                    // The server has stopped: there is nobody to tell.
                    drop(secured.send(Ok(Secured { stream, who, refusals })).await);
                }
                Ok(Err(error)) => refusals.note_broken(&who, &error),
                Err(_elapsed) => tracing::debug!("a connection did not say who it is"),
            }
        });
        handshakes.push_back((from.ip(), handshake));
    }
}

/// Serves until told to stop.
pub(crate) async fn serve(
    core: Arc<Core>,
    listener: TcpListener,
    tls: Tls,
    stop: CancellationToken,
) {
    let (secured, waiting) = mpsc::channel(HANDSHAKES_MAX);
    let incoming = futures_util::stream::unfold(waiting, |mut waiting| async {
        waiting.recv().await.map(|stream| (stream, waiting))
    });
    let refusals = Arc::new(Refusals::new(Arc::clone(&core.base.counters)));
    let service = PeersServer::new(Service(core, Arc::clone(&refusals)))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .serve_with_incoming(service, Box::pin(incoming));
    let accepting = accept(listener, tls, secured, refusals, stop.clone());
    tokio::select! {
        result = server => {
            if let Err(error) = result {
                tracing::error!(%error, "the peer port has failed");
            }
        }
        () = accepting => {}
    }
}

struct Service(Arc<Core>, Arc<Refusals>);

/// Goes on when the caller does not wait any more: half a change of members would be left otherwise.
async fn to_the_end<T: Send + 'static>(
    call: impl Future<Output = T> + Send + 'static,
) -> Result<T, Status> {
    let call = tokio::runtime::Handle::current().spawn(call);
    call.await.map_err(|error| Status::internal(error.to_string()))
}

impl Service {
    /// Who calls, and whether we know them.
    async fn check(&self, caller: Option<&proto::Caller>) -> Result<Option<proto::Caller>, Status> {
        let acquaintances = &self.0.base.acquaintances;
        match acquaintances.check(caller, None).await {
            Ok(peer) => Ok(Some(acquaintances.caller(peer))),
            Err(stranger @ Stranger::Replaced(peer)) => {
                self.1.note(&format!("peer {peer:x}"), &stranger);
                Err(Status::failed_precondition(stranger.to_string()))
            }
            Err(stranger) => Err(Status::permission_denied(stranger.to_string())),
        }
    }
}

impl Service {
    /// Refuses what Raft is not to hear: while its disk takes nothing all of it would wait in memory, and of a peer with another
    /// history it could take nothing.
    fn check_raft(&self, caller: Option<&proto::Caller>) -> Result<(), Status> {
        if self.0.base.log.has_trouble() {
            return Err(Status::unavailable("this peer cannot write to its disk"));
        }
        match caller {
            Some(caller) if self.0.histories.is_stranger(caller.target) => Err(other_history()),
            _ => Ok(()),
        }
    }
}

fn other_history() -> Status {
    Status::failed_precondition("this peer has applied something else than the one that calls")
}

fn malformed(error: &codec::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn unavailable(error: &impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

type Answer<T> = Result<Response<T>, Status>;

#[async_trait]
impl Peers for Service {
    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Answer<proto::AppendResponse> {
        let mut message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        self.check_raft(caller.as_ref())?;
        let openings = std::mem::take(&mut message.openings);
        let request = append_of(message).map_err(|error| malformed(&error))?;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        // One that leads no more may send what others have replaced: Raft tells it.
        let leads = self.0.base.log.vote().is_none_or(|known| request.vote >= known);
        let ids = request.prev_log_id.into_iter();
        let ids = ids.chain(request.entries.iter().map(|entry| entry.log_id));
        let leader = caller.map_or(0, |caller| caller.target);
        if leads && !self.0.health.follows_from(leader, ids, &openings) {
            return Err(other_history());
        }
        let response = self.0.base.raft.append_entries(request).await;
        let response = response.map_err(|error| unavailable(&error))?;
        match &response {
            AppendEntriesResponse::Success => self.0.catch_up.note_matched(last),
            AppendEntriesResponse::PartialSuccess(last) => self.0.catch_up.note_matched(*last),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => {}
        }
        let mut message = appended_to(&response);
        message.caller = caller;
        Ok(Response::new(message))
    }

    async fn elect(&self, request: Request<proto::ElectRequest>) -> Answer<proto::ElectResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        self.check_raft(caller.as_ref())?;
        let vote = message.vote.ok_or_else(|| malformed(&codec::Error::Missing("vote")))?;
        let last = message.last.as_ref().map(codec::log_id_of);
        let response = self.0.base.raft.vote(VoteRequest::new(codec::vote_of(&vote), last)).await;
        let response = response.map_err(|error| unavailable(&error))?;
        Ok(Response::new(proto::ElectResponse {
            caller,
            vote: Some(codec::vote_to(&response.vote)),
            granted: response.vote_granted,
            last: response.last_log_id.as_ref().map(codec::log_id_to),
        }))
    }

    async fn install(
        &self,
        request: Request<proto::InstallRequest>,
    ) -> Answer<proto::InstallResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        self.check_raft(caller.as_ref())?;
        let missing = |what| malformed(&codec::Error::Missing(what));
        let membership = message.membership.ok_or_else(|| missing("membership"))?;
        let request = InstallSnapshotRequest {
            vote: codec::vote_of(&message.vote.ok_or_else(|| missing("vote"))?),
            meta: SnapshotMeta {
                last_log_id: message.last.as_ref().map(codec::log_id_of),
                last_membership: codec::stored_membership_of(membership),
                snapshot_id: message.id,
            },
            offset: message.offset,
            data: message.data.into(),
            done: message.done,
        };
        let last = request.meta.last_log_id;
        if !self.0.health.follows_from(caller.map_or(0, |caller| caller.target), last, &[]) {
            return Err(other_history());
        }
        let arrived = last.filter(|_| request.done);
        let mut answer = proto::InstallResponse { caller, ..Default::default() };
        match self.0.base.raft.install_snapshot(request).await {
            Ok(response) => {
                self.0.catch_up.note_matched(arrived);
                answer.vote = Some(codec::vote_to(&response.vote));
            }
            Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch))) => {
                let (expected, got) = (mismatch.expect, mismatch.got);
                answer.expected = Some(proto::Segment { id: expected.id, offset: expected.offset });
                answer.got = Some(proto::Segment { id: got.id, offset: got.offset });
            }
            Err(RaftError::Fatal(error)) => return Err(unavailable(&error)),
        }
        Ok(Response::new(answer))
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Answer<proto::ProposeResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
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
        Ok(Response::new(answer))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Answer<proto::ReadIndexResponse> {
        let caller = self.check(request.into_inner().caller.as_ref()).await?;
        let index = self.0.reads.confirm().await;
        Ok(Response::new(proto::ReadIndexResponse { caller, index }))
    }

    async fn exchange(
        &self,
        request: Request<proto::ExchangeRequest>,
    ) -> Answer<proto::ExchangeResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        if message.removed {
            self.0.arrival.doubt();
        }
        let mut contradicts = false;
        if let (Some(caller), Some(report)) = (message.caller, message.report) {
            contradicts = self.0.histories.contradicts(&report);
            if contradicts {
                self.0.health.note_history(caller.peer, true);
            }
            self.0.reports.saw(caller.peer, report);
        }
        let report = Some(self.0.reports.own_report());
        Ok(Response::new(proto::ExchangeResponse { caller, report, contradicts }))
    }

    async fn ask(&self, request: Request<proto::AskRequest>) -> Answer<proto::AskResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        let peer = message.caller.map_or(0, |caller| caller.peer);
        if message.of_each {
            let told = self.0.questions.tell(peer, &message.topic, &message.question);
            let of_each = told.is_some();
            let answer = told.unwrap_or_default().into();
            return Ok(Response::new(proto::AskResponse { caller, term: 0, answer, of_each }));
        }
        let answered = self.0.questions.answer(peer, &message.topic, &message.question);
        let (term, answer) = answered.unwrap_or_default();
        let answer = answer.into();
        Ok(Response::new(proto::AskResponse { caller, term, answer, of_each: false }))
    }

    async fn arrive(
        &self,
        request: Request<proto::ArriveRequest>,
    ) -> Answer<proto::ArriveResponse> {
        let core = Arc::clone(&self.0);
        let call = async move { core.arrival.receive(request.into_inner()).await };
        to_the_end(call).await.map(Response::new)
    }

    async fn change(
        &self,
        request: Request<proto::ChangeRequest>,
    ) -> Answer<proto::ChangeResponse> {
        let message = request.into_inner();
        let caller = self.check(message.caller.as_ref()).await?;
        let change = change_of(&message);
        let change = change.ok_or_else(|| malformed(&codec::Error::Missing("kind")))?;
        let core = Arc::clone(&self.0);
        let call = async move { core.changes.lead_change(&change, message.dry).await };
        let answer = tried_to(to_the_end(call).await?);
        Ok(Response::new(proto::ChangeResponse { caller, ..answer }))
    }

    async fn campaign(
        &self,
        request: Request<proto::CampaignRequest>,
    ) -> Answer<proto::CampaignResponse> {
        let caller = self.check(request.into_inner().caller.as_ref()).await?;
        // The old leader asks until it hears of the new one: by then this peer may have won.
        if !self.0.base.lead.is_leader() {
            self.0.base.raft.trigger().elect().await.map_err(|error| unavailable(&error))?;
        }
        Ok(Response::new(proto::CampaignResponse { caller }))
    }
}

#[cfg(test)]
mod tests;
