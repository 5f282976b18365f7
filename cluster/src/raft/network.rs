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
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;

use super::confirmations::{Confirmations, Mark};
use super::log::LogStore;
use super::replicated::Shared;
use super::voter_logs::VoterLogs;
use super::{Peer, Snapshot, Types, Vote, log, snapshot_transfer};
use crate::codec::{self, proto};
use crate::platform::Host;
use crate::restarts::Restarts;
use crate::transport::client::{Failure, Link, Links, Purpose};

/// Wait before a peer that could not be reached is tried again.
pub(super) const BACKOFF: Duration = Duration::from_millis(200);
/// Longest wait for a heartbeat or a vote. A late reply counts; keep-alive pings end a dead connection sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Less than this fits the first window of a paced call, and so costs no round trip.
const INHERITED_BYTES_MAX: usize = 32 << 10;

#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: LogStore,
    pub(crate) restarts: Arc<Restarts>,
    pub(crate) voter_logs: Arc<VoterLogs>,
    pub(crate) confirmations: Arc<Confirmations>,
    pub(crate) host: Arc<dyn Host>,
}

impl Network {
    /// Decodes the response of `peer` to the append that was sent at `sent`, and records its support for this leader.
    fn appended(
        &self,
        peer: u64,
        sent: Mark,
        message: &proto::AppendResponse,
    ) -> Result<AppendEntriesResponse<Types>, Failure> {
        if message.restarted {
            self.restarts.note_support(sent.term);
        }
        let response = appended_of(message)?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            self.confirmations.note(peer, sent);
        }
        Ok(response)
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

fn append_to(request: &AppendEntriesRequest<Types>, shared: &Shared) -> proto::AppendRequest {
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

/// A new leader looks for the end of a follower's log by sending it entries of earlier terms, which it usually has. If these
/// are large, returns the request that follows them: a follower that accepts it has them all.
fn without_inherited(request: &AppendEntriesRequest<Types>) -> Option<AppendEntriesRequest<Types>> {
    let term = request.vote.leader_id.term;
    let count = request.entries.partition_point(|entry| entry.log_id.leader_id.term < term);
    let (inherited, own) = request.entries.split_at(count);
    (inherited.iter().map(log::size).sum::<usize>() > INHERITED_BYTES_MAX).then(|| {
        AppendEntriesRequest {
            vote: request.vote,
            prev_log_id: inherited.last().map(|entry| entry.log_id),
            entries: own.to_vec(),
            leader_commit: request.leader_commit,
        }
    })
}

fn appended_of(response: &proto::AppendResponse) -> Result<AppendEntriesResponse<Types>, Failure> {
    match response.result() {
        proto::append_response::Result::Success => Ok(AppendEntriesResponse::Success),
        proto::append_response::Result::Partial => {
            let matching = response.matching.as_ref().map(codec::log_id_of);
            Ok(AppendEntriesResponse::PartialSuccess(matching))
        }
        proto::append_response::Result::Conflict => Ok(AppendEntriesResponse::Conflict),
        proto::append_response::Result::HigherVote => {
            let vote = response.vote.as_ref().ok_or(Failure::Malformed("vote"))?;
            Ok(AppendEntriesResponse::HigherVote(codec::vote_of(vote)))
        }
        proto::append_response::Result::Unspecified => Err(Failure::Malformed("result")),
    }
}

fn elect_to(request: &VoteRequest<Types>) -> proto::ElectRequest {
    proto::ElectRequest {
        caller: None,
        vote: Some(codec::vote_to(&request.vote)),
        last: request.last_log_id.as_ref().map(codec::log_id_to),
        transfer: request.leadership_transfer,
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
    ) -> BoxStream<'static, Result<StreamAppendResult<Types>, RPCError<Types>>> {
        // A response does not repeat which entries it is about.
        let unanswered = Arc::new(Mutex::new(VecDeque::new()));
        let (sent, shared) = (Arc::clone(&unanswered), Arc::clone(&self.network.shared));
        let confirmations = Arc::clone(&self.network.confirmations);
        let requests = requests.map(move |request| {
            let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
            let mark = confirmations.mark(request.vote.leader_id.term);
            sent.lock().push_back((mark, request.prev_log_id, last));
            append_to(&request, &shared)
        });
        let (network, target) = (self.network.clone(), self.target);
        let result = move |message: proto::AppendResponse| {
            let request = unanswered.lock().pop_front();
            let (mark, previous, last) = request.ok_or(Failure::Malformed("request"))?;
            let response = network.appended(target, mark, &message)?;
            if previous.is_none() && response.is_conflict() {
                return Err(Failure::Malformed("request"));
            }
            Ok(response.into_stream_result(previous, last))
        };
        let responses = self.link(Purpose::Bulk).append_all(requests.boxed());
        let results = responses.map(move |response| {
            response.and_then(&result).map_err(|failure| unreachable(&failure))
        });
        results.boxed()
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = super::snapshot_data::SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let message = append_to(&request, &self.network.shared);
        let mark = self.network.confirmations.mark(request.vote.leader_id.term);
        let response = self.link(Purpose::Raft).append(message, CALL_TIMEOUT).await;
        let response =
            response.and_then(|message| self.network.appended(self.target, mark, &message));
        response.map_err(|failure| unreachable(&failure))
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        '_,
        Result<BoxStream<'_, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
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
            let (term, previous) = (first.vote.leader_id.term, first.prev_log_id);
            if self.network.voter_logs.skips(self.target, term, previous) {
                return stream::iter([Ok(Ok(previous))]).boxed();
            }
            let Some(shortened) = without_inherited(&first) else {
                return self.append_all(stream::iter([first]).chain(rest).boxed());
            };
            match self.append_all(stream::iter([shortened]).boxed()).next().await {
                Some(Ok(Err(StreamAppendError::Conflict(_)))) | None => {
                    self.append_all(stream::iter([first]).chain(rest).boxed())
                }
                Some(result) => stream::iter([result]).boxed(),
            }
        });
        std::future::ready(Ok(results.flatten_stream().boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.link(Purpose::Raft).elect(elect_to(&request), CALL_TIMEOUT).await;
        let term = request.vote.leader_id.term;
        if let Some(granted) = response.as_ref().ok().filter(|response| response.granted) {
            if granted.restarted {
                self.network.restarts.note_support(term);
            }
            if let Some(last) = granted.last.as_ref().map(codec::log_id_of)
                && self.network.log.has(last).await
            {
                self.network.voter_logs.note_vote(self.target, term, last.index);
            }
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
