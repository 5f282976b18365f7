//! Raft's messages to the other peers.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;

use super::restarts::Restarts;
use super::snapshot_transfer;
use crate::common::host::Host;
use crate::protocol::codec::{self, proto};
use crate::protocol::types::{LogId, Peer, Snapshot, Types, Vote};
use crate::storage::replicated::AppliedState;
use crate::transport::client::{Failure, Link, Links, Purpose};

/// Wait before a peer that could not be reached is tried again.
pub(super) const BACKOFF: Duration = Duration::from_millis(200);
/// Longest wait for a heartbeat or a vote. A late reply counts; keep-alive pings end a dead connection sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    pub(crate) shared: Arc<AppliedState>,
    pub(crate) restarts: Arc<Restarts>,
    pub(crate) host: Arc<dyn Host>,
}

/// What is remembered of an append, because its response does not repeat which entries it is about.
#[derive(Clone, Copy)]
struct SentAppend {
    term: u64,
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl SentAppend {
    fn new(request: &AppendEntriesRequest<Types>) -> Self {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        Self { term: request.vote.leader_id.term, previous, last }
    }
}

impl Network {
    /// Decodes the response to an append, and records if a restarted peer supports this leader.
    fn append_result(
        &self,
        sent: SentAppend,
        response: &proto::AppendResponse,
    ) -> Result<AppendResult<Types>, Failure> {
        use proto::append_response::Result as Kind;
        if response.restarted {
            self.restarts.note_support(sent.term);
        }
        Ok(match response.result() {
            Kind::Success => Ok(sent.last),
            Kind::Partial => Ok(response.matching.as_ref().map(codec::log_id_of)),
            Kind::Conflict => Err(AppendError::Conflict {
                log_id: sent.previous.ok_or(Failure::Malformed("request"))?,
                hint: response.hint.as_ref().map(|hint| {
                    ConflictHint::new(hint.log_ids.iter().map(codec::log_id_of).collect())
                }),
            }),
            Kind::HigherVote => {
                let vote = response.vote.as_ref().ok_or(Failure::Malformed("vote"))?;
                Err(AppendError::HigherVote(codec::vote_of(vote)))
            }
            Kind::Unspecified => return Err(Failure::Malformed("result")),
        })
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Client {
        self.links.note_member(target, peer);
        Client { network: self.clone(), target, peer: peer.clone(), heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Client {
        Client { heartbeats: true, ..self.new_client(target, peer).await }
    }
}

/// Sends to one peer.
pub(crate) struct Client {
    network: Network,
    target: u64,
    peer: Peer,
    /// It sends only heartbeats, which take a connection that carries nothing large.
    heartbeats: bool,
}

fn unreachable(failure: &Failure) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(failure))
}

fn append_to(request: &AppendEntriesRequest<Types>, shared: &AppliedState) -> proto::AppendRequest {
    // A heartbeat does not wait while a large entry is applied.
    let replicated =
        if request.entries.is_empty() { shared.try_read() } else { Some(shared.read()) };
    let previous = request.prev_log_id.zip(replicated);
    let previous_hash = previous.and_then(|(id, replicated)| replicated.hashes.at(id.index));
    proto::AppendRequest {
        caller: None,
        vote: Some(codec::vote_to(&request.vote)),
        previous: request.prev_log_id.as_ref().map(codec::log_id_to),
        entries: request.entries.iter().map(codec::entry_to).collect(),
        committed: request.leader_commit.as_ref().map(codec::log_id_to),
        previous_hash: previous_hash.unwrap_or(0),
    }
}

fn elect_to(request: &VoteRequest<Types>) -> proto::ElectRequest {
    proto::ElectRequest {
        caller: None,
        vote: Some(codec::vote_to(&request.vote)),
        last: request.last_log_id.as_ref().map(codec::log_id_to),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

fn elected_of(response: proto::ElectResponse) -> Result<VoteResponse<Types>, Failure> {
    let vote = codec::vote_of(&response.vote.ok_or(Failure::Malformed("vote"))?);
    Ok(VoteResponse::new(vote, response.last.as_ref().map(codec::log_id_of), response.granted))
}

impl Client {
    /// Looked up for each call, because openraft keeps a client when its peer moves.
    fn link(&self, purpose: Purpose) -> Link {
        self.network.links.member(purpose, self.target, &self.peer)
    }

    /// Sends appends without waiting for their responses.
    fn append_all(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<Types>>,
    ) -> BoxStream<'static, Result<AppendResult<Types>, RPCError<Types>>> {
        let unanswered = Arc::new(Mutex::new(VecDeque::new()));
        let (sent, shared) = (Arc::clone(&unanswered), Arc::clone(&self.network.shared));
        let requests = requests.map(move |request| {
            sent.lock().push_back(SentAppend::new(&request));
            append_to(&request, &shared)
        });
        let network = self.network.clone();
        let result = move |message: proto::AppendResponse| {
            let request = unanswered.lock().pop_front();
            network.append_result(request.ok_or(Failure::Malformed("request"))?, &message)
        };
        let responses = self.link(Purpose::Bulk).append_all(requests.boxed());
        let results = responses.map(move |response| {
            response.and_then(&result).map_err(|failure| unreachable(&failure))
        });
        results.boxed()
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = crate::protocol::snapshot_data::SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let message = append_to(&request, &self.network.shared);
        let response = self.link(Purpose::Raft).heartbeat(message, CALL_TIMEOUT).await;
        let response = response
            .and_then(|message| self.network.append_result(SentAppend::new(&request), &message));
        // A heartbeat names only what its receiver has acknowledged.
        if self.heartbeats && matches!(response, Ok(Err(AppendError::Conflict { .. }))) {
            tracing::error!(
                peer = self.peer.name,
                "a peer has lost log entries that it had acknowledged, as when its data directory is replaced by an older copy: it gets them again, but may also have forgotten a vote. Start such a peer with an empty data directory instead"
            );
        }
        response.map_err(|failure| unreachable(&failure))
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        '_,
        Result<BoxStream<'_, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        if self.heartbeats {
            return openraft::network::stream_append_sequential(self, input, option);
        }
        // openraft backs off only before a request. A call that is opened without one would be retried at once, for ever.
        let results = input.into_future().then(move |(first, rest)| async move {
            let Some(first) = first else { return stream::empty().boxed() };
            self.append_all(stream::iter([first]).chain(rest).boxed())
        });
        std::future::ready(Ok(results.flatten_stream().boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.link(Purpose::Raft).elect(elect_to(&request), CALL_TIMEOUT).await;
        if response.as_ref().is_ok_and(|response| response.granted && response.restarted) {
            self.network.restarts.note_support(request.vote.leader_id.term);
        }
        response.and_then(elected_of).map_err(|failure| unreachable(&failure))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.link(Purpose::Raft).pre_vote(elect_to(&request), CALL_TIMEOUT).await {
            // A peer of an older release can only be asked in the election itself.
            Err(failure) if failure.is_unimplemented() => {
                Ok(VoteResponse::new(request.vote, None, true))
            }
            response => response.and_then(elected_of).map_err(|failure| unreachable(&failure)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let link = || self.link(Purpose::Bulk);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = snapshot_transfer::send(&self.network, link, vote, snapshot) => {
                sent.map(SnapshotResponse::new).map_err(|failure| Unreachable::new(&failure).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = proto::TransferLeaderRequest {
            caller: None,
            vote: Some(codec::vote_to(request.from_leader())),
            successor: *request.to_node_id(),
            last: request.last_log_id().map(codec::log_id_to),
        };
        let response = self.link(Purpose::Raft).transfer_leader(message, CALL_TIMEOUT).await;
        response.map(|_| Ok(())).map_err(|failure| unreachable(&failure))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}
