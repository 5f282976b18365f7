//! Passes Raft's messages from other peers to openraft, unless this peer must not act on them.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, stream};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use tonic::Status;

use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::raft::Raft;
use crate::consensus::restarts::Restarts;
use crate::consensus::snapshot_transfer::{Partial, Received};
use crate::health::catch_up::CatchUp;
use crate::health::condition::Health;
use crate::protocol::codec::{self, proto};
use crate::protocol::types::{Snapshot, SnapshotMeta, Types, Vote};
use crate::storage::log::LogStore;
use crate::storage::replicated::AppliedState;
use crate::storage::running_hash::{Checkpoint, RunningHash};

pub(crate) struct Receiver {
    own: u64,
    raft: Raft,
    log: LogStore,
    shared: Arc<AppliedState>,
    contacts: Arc<Contacts>,
    restarts: Arc<Restarts>,
    health: Arc<Health>,
    catch_up: Arc<CatchUp>,
    snapshot: Mutex<Partial>,
    /// The term of the last vote for another peer, which may not be on disk yet.
    granted_term: tokio::sync::Mutex<u64>,
}

fn malformed(error: &codec::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn unavailable(error: &impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

fn other_history() -> Status {
    Status::failed_precondition("this peer has applied different log entries than the caller")
}

fn vote_of(vote: Option<proto::Vote>) -> Result<Vote, Status> {
    Ok(codec::vote_of(&vote.ok_or_else(|| malformed(&codec::Error::Missing("vote")))?))
}

impl Receiver {
    pub(crate) fn new(base: &PeerContext, health: Arc<Health>, catch_up: Arc<CatchUp>) -> Self {
        Self {
            own: base.identity.id,
            raft: base.raft.clone(),
            log: base.log.clone(),
            shared: Arc::clone(&base.shared),
            contacts: Arc::clone(&base.contacts),
            restarts: Arc::clone(&base.restarts),
            health,
            catch_up,
            snapshot: Mutex::default(),
            granted_term: tokio::sync::Mutex::default(),
        }
    }

    /// While the disk takes nothing, messages would pile up in memory; a peer with another history has nothing to offer.
    fn admit(&self, peer: u64) -> Result<(), Status> {
        if self.log.has_trouble() {
            return Err(Status::unavailable("this peer cannot write to its disk"));
        }
        if self.health.has_other_history(peer) { Err(other_history()) } else { Ok(()) }
    }

    /// Admits a message from a leader, unless `contradicts` finds that it differs from what this peer has applied.
    fn admit_leader(
        &self,
        peer: u64,
        vote: Vote,
        contradicts: impl FnOnce() -> bool,
    ) -> Result<(), Status> {
        self.admit(peer)?;
        // A former leader may send entries that were replaced: Raft rejects it.
        if self.log.vote().is_some_and(|known| vote < known) {
            return Ok(());
        }
        if contradicts() {
            self.health.note_history(peer, true);
            return Err(other_history());
        }
        self.contacts.note_leader(peer);
        Ok(())
    }

    fn admit_append(
        &self,
        peer: u64,
        message: proto::AppendRequest,
    ) -> Result<AppendEntriesRequest<Types>, Status> {
        let entries = message.entries.into_iter().map(codec::entry_of);
        let request = AppendEntriesRequest {
            vote: vote_of(message.vote)?,
            prev_log_id: message.previous.as_ref().map(codec::log_id_of),
            entries: entries.collect::<Result<_, _>>().map_err(|error| malformed(&error))?,
            leader_commit: message.committed.as_ref().map(codec::log_id_of),
        };
        let previous = request.prev_log_id.map(|id| Checkpoint { id, hash: message.previous_hash });
        let contradicts = |hashes: &RunningHash| {
            previous.is_some_and(|previous| hashes.contradicts(previous))
                || request.entries.iter().any(|entry| hashes.contradicts_entry(entry))
        };
        self.admit_leader(peer, request.vote, || {
            // A heartbeat does not wait while a large entry is applied: the next one is checked.
            let is_heartbeat = request.entries.is_empty();
            let replicated =
                if is_heartbeat { self.shared.try_read() } else { Some(self.shared.read()) };
            replicated.is_some_and(|replicated| contradicts(&replicated.hashes))
        })?;
        Ok(request)
    }

    pub(crate) async fn append(
        &self,
        peer: u64,
        message: proto::AppendRequest,
    ) -> Result<proto::AppendResponse, Status> {
        let request = self.admit_append(peer, message)?;
        let result = self.raft.append_entries(request).await;
        Ok(self.append_response(result.map_err(|error| unavailable(&error))?))
    }

    fn append_response(&self, result: AppendResult<Types>) -> proto::AppendResponse {
        let restarted = self.restarts.may_have_forgotten();
        let mut response = proto::AppendResponse { restarted, ..Default::default() };
        let kind = match result {
            Ok(last) => {
                self.catch_up.note_matched(last);
                proto::append_response::Result::Success
            }
            Err(AppendError::Conflict { hint, .. }) => {
                response.hint = hint.map(|hint| proto::ConflictHint {
                    log_ids: hint.log_ids.iter().map(codec::log_id_to).collect(),
                });
                proto::append_response::Result::Conflict
            }
            Err(AppendError::HigherVote(vote)) => {
                response.vote = Some(codec::vote_to(&vote));
                proto::append_response::Result::HigherVote
            }
        };
        response.set_result(kind);
        response
    }

    /// As [`Self::append`], but a request does not wait until the one before it is on disk.
    pub(crate) fn append_all(
        self: Arc<Self>,
        messages: BoxStream<'static, Result<(u64, proto::AppendRequest), Status>>,
    ) -> BoxStream<'static, Result<proto::AppendResponse, Status>> {
        let rejection = Arc::new(Mutex::new(None));
        let (this, rejected) = (Arc::clone(&self), Arc::clone(&rejection));
        let requests = messages.scan((), move |(), message| {
            let request = message.and_then(|(peer, message)| this.admit_append(peer, message));
            std::future::ready(request.map_err(|status| *rejected.lock() = Some(status)).ok())
        });
        let responses = self.raft.stream_append(requests).map(move |result| {
            Ok(self.append_response(result.map_err(|error| unavailable(&error))?))
        });
        let rejection = stream::once(async move { rejection.lock().take().map(Err) });
        responses.chain(rejection.filter_map(std::future::ready)).boxed()
    }

    pub(crate) async fn vote(
        &self,
        peer: u64,
        message: proto::ElectRequest,
        is_pre_vote: bool,
    ) -> Result<proto::ElectResponse, Status> {
        self.admit(peer)?;
        let last = message.last.as_ref().map(codec::log_id_of);
        let mut request = VoteRequest::<Types>::new(vote_of(message.vote)?, last);
        // The message does not name the leader that hands over. It is that of the term before, and a term has only one.
        let previous_term = request.vote.leader_id.term.saturating_sub(1);
        let leader = self.log.vote().filter(|known| known.leader_id.term == previous_term);
        request.leadership_transfer_from = leader.filter(|_| message.transfer);
        let restarted = self.restarts.may_have_forgotten();
        let response = if is_pre_vote {
            self.raft.pre_vote(request).await.map_err(|error| unavailable(&error))?
        } else {
            self.vote_once_per_term(request, message.transfer).await?
        };
        Ok(proto::ElectResponse {
            caller: None,
            vote: Some(codec::vote_to(&response.vote)),
            granted: response.vote_granted,
            restarted,
            last: response.last_log_id.as_ref().map(codec::log_id_to),
        })
    }

    /// openraft votes again in one term for a candidate with a higher id, so that a term may have several leaders. Fences and
    /// leases go by the term alone. Only a candidate's vote for itself may move, which ends its candidacy.
    async fn vote_once_per_term(
        &self,
        request: VoteRequest<Types>,
        is_transfer: bool,
    ) -> Result<VoteResponse<Types>, Status> {
        let term = request.vote.leader_id.term;
        let mut granted_term = self.granted_term.lock().await;
        let known = self.log.vote().unwrap_or(Vote::new(0, 0));
        let may_move = known == Vote::new(term, self.own) && !is_transfer;
        if *granted_term == term || known.leader_id.term == term && !may_move {
            return Ok(VoteResponse::new(known, None, false));
        }
        // Set first: openraft goes on if the caller stops waiting.
        let before = std::mem::replace(&mut *granted_term, term);
        let response = self.raft.vote(request).await.map_err(|error| unavailable(&error))?;
        if !response.vote_granted {
            *granted_term = before;
        }
        Ok(response)
    }

    pub(crate) async fn install(
        &self,
        peer: u64,
        chunk: proto::InstallRequest,
    ) -> Result<proto::InstallResponse, Status> {
        let vote = vote_of(chunk.vote)?;
        let last = chunk.last.as_ref().map(codec::log_id_of);
        self.admit_leader(peer, vote, || {
            let checkpoints = chunk.checkpoints.iter().filter_map(Checkpoint::of);
            let mut all = checkpoints.chain(last.map(|id| Checkpoint { id, hash: 0 }));
            let replicated = self.shared.read();
            all.any(|checkpoint| replicated.hashes.contradicts(checkpoint))
        })?;
        let voted = |vote: Vote| proto::InstallResponse {
            vote: Some(codec::vote_to(&vote)),
            ..Default::default()
        };
        let segment = |offset| Some(proto::Segment { id: chunk.id.clone(), offset });
        if let Some(higher) = self.log.vote().filter(|known| *known > vote) {
            return Ok(voted(higher));
        }
        if chunk.resume {
            let expected = segment(self.snapshot.lock().offset(&chunk.id));
            return Ok(proto::InstallResponse { expected, ..voted(vote) });
        }
        let received = self.snapshot.lock().push(&chunk);
        let snapshot = match received {
            Received::Whole(data) => *data,
            Received::Partial => return Ok(voted(vote)),
            Received::Unexpected => {
                let (expected, got) = (segment(0), segment(chunk.offset));
                return Ok(proto::InstallResponse { expected, got, ..Default::default() });
            }
        };
        let missing = || malformed(&codec::Error::Missing("membership"));
        let last_membership = codec::stored_membership_of(chunk.membership.ok_or_else(missing)?);
        let meta = SnapshotMeta { last_log_id: last, last_membership };
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
        let response = installed.await.map_err(|error| unavailable(&error))?;
        if response.vote == vote {
            self.catch_up.note_matched(last);
        }
        Ok(voted(response.vote))
    }

    pub(crate) async fn transfer_leader(
        &self,
        peer: u64,
        message: proto::TransferLeaderRequest,
    ) -> Result<(), Status> {
        self.admit(peer)?;
        if let Some(reason) = self.health.unfit().filter(|_| message.successor == self.own) {
            return Err(Status::failed_precondition(reason));
        }
        let last = message.last.as_ref().map(codec::log_id_of);
        let request = TransferLeaderRequest::new(vote_of(message.vote)?, message.successor, last);
        let response = self.raft.handle_transfer_leader(request).await;
        response.map_err(|error| unavailable(&error))?.map_err(|error| unavailable(&error))
    }

    /// Starts an election at the request of a leader that has fallen silent for it.
    pub(crate) async fn campaign(&self) -> Result<(), Status> {
        self.raft.trigger().elect(false).await.map_err(|error| unavailable(&error))
    }

    /// Frees the memory of a snapshot transfer that does not continue.
    pub(crate) fn expire_snapshot(&self) {
        self.snapshot.lock().expire(tokio::time::Instant::now());
    }
}
