//! Raft's messages to the other peers.

use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotSegmentId;
use openraft::error::{
    InstallSnapshotError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use tokio::task::JoinHandle;

use super::state_machine::Shared;
use super::{Encoded, LogId, Peer, RaftEntry, Types, Vote};
use crate::codec::{self, proto};
use crate::transport::client::{Failure, Link, Links, Purpose};

/// Wait before a peer that could not be reached is tried again.
const BACKOFF: Duration = Duration::from_millis(200);
/// Larger messages may take longer than a heartbeat, see [`Connection::append_large`].
pub(crate) const LARGE_BYTES: usize = 128 << 10;
/// Longest wait for a peer to take a large message.
const LARGE_TIMEOUT: Duration = Duration::from_mins(1);

type Rpc<E = openraft::error::Infallible> = RPCError<u64, Peer, RaftError<u64, E>>;

pub(crate) struct Network {
    pub(crate) links: Arc<Links>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) heartbeat: Duration,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        // openraft asks for a client at each election and each linearizable read.
        let link = self.links.kept(Purpose::Raft, target, peer);
        let bulk = self.links.kept(Purpose::Bulk, target, peer);
        let shared = Arc::clone(&self.shared);
        Connection { link, bulk, shared, target, heartbeat: self.heartbeat, large: None }
    }
}

/// What tells one append from another: not where it ends. While there are writes, each try asks for more than the one
/// before, and what began anew each time would never arrive.
type Key = (Vote, Option<LogId>);

type Appended = Result<AppendEntriesResponse<u64>, Failure>;

struct Large {
    key: Key,
    /// The last entry that is on its way.
    last: Option<LogId>,
    task: JoinHandle<Appended>,
}

impl Drop for Large {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The way to one peer.
pub(crate) struct Connection {
    link: Link,
    /// For what is large.
    bulk: Link,
    shared: Arc<Shared>,
    target: u64,
    heartbeat: Duration,
    large: Option<Large>,
}

fn unreachable<E: std::error::Error>(failure: &Failure) -> Rpc<E> {
    RPCError::Unreachable(Unreachable::new(failure))
}

fn weight(entry: &RaftEntry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(Encoded(bytes)) => bytes.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    }
}

async fn send(link: &Link, shared: &Shared, request: &AppendEntriesRequest<Types>) -> Appended {
    let first = request.prev_log_id.or(request.entries.first().map(|entry| entry.log_id));
    let last = request.entries.last().map(|entry| entry.log_id).or(first);
    let openings = first.zip(last).map(|(first, last)| shared.read().openings.between(first, last));
    let message = proto::AppendRequest {
        caller: None,
        vote: Some(codec::vote_to(&request.vote)),
        previous: request.prev_log_id.as_ref().map(codec::log_id_to),
        entries: request.entries.iter().map(codec::entry_to).collect(),
        committed: request.leader_commit.as_ref().map(codec::log_id_to),
        openings: openings.unwrap_or_default(),
    };
    let response = link.append(message, LARGE_TIMEOUT).await?;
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

impl Connection {
    /// openraft gives up on an append after one heartbeat and sends it again. A large one would
    /// never get through, so it goes on in a task of its own, which the next try waits for;
    /// heartbeats beside it keep the follower from calling an election meanwhile.
    async fn append_large(&mut self, request: AppendEntriesRequest<Types>) -> Appended {
        let (link, bulk, heartbeat) = (self.link.clone(), self.bulk.clone(), self.heartbeat);
        let shared = Arc::clone(&self.shared);
        let begin = |request: AppendEntriesRequest<Types>| {
            let run = async move {
                let beat = AppendEntriesRequest {
                    vote: request.vote,
                    prev_log_id: None,
                    entries: Vec::new(),
                    leader_commit: None,
                };
                let sent = send(&bulk, &shared, &request);
                tokio::pin!(sent);
                loop {
                    tokio::select! {
                        result = &mut sent => return result,
                        () = tokio::time::sleep(heartbeat) => {
                            if let Err(error) = send(&link, &shared, &beat).await {
                                tracing::debug!(%error, "heartbeat failed");
                            }
                        }
                    }
                }
            };
            tokio::runtime::Handle::current().spawn(run)
        };
        go_on(&mut self.large, request, begin).await
    }
}

/// Waits for the answer to `request`, or to what is on its way with the first of its entries. Where there is nothing,
/// `begin` sends it.
async fn go_on(
    large: &mut Option<Large>,
    request: AppendEntriesRequest<Types>,
    begin: impl FnOnce(AppendEntriesRequest<Types>) -> JoinHandle<Appended>,
) -> Appended {
    let last = request.entries.last().map(|entry| entry.log_id);
    let key = (request.vote, request.prev_log_id);
    let running = large.take().filter(|running| running.key == key);
    let running = running.unwrap_or_else(|| Large { key, last, task: begin(request) });
    let running = large.insert(running);
    let answer = (&mut running.task).await;
    let sent = running.last;
    *large = None;
    match answer.map_err(|_ended| Failure::Timeout)?? {
        AppendEntriesResponse::Success if sent < last => {
            Ok(AppendEntriesResponse::PartialSuccess(sent))
        }
        answer => Ok(answer),
    }
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Rpc> {
        let result = if request.entries.iter().map(weight).sum::<usize>() > LARGE_BYTES {
            self.append_large(request).await
        } else {
            send(&self.link, &self.shared, &request).await
        };
        result.map_err(|failure| unreachable(&failure))
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Rpc<InstallSnapshotError>> {
        let message = proto::InstallRequest {
            caller: None,
            vote: Some(codec::vote_to(&request.vote)),
            last: request.meta.last_log_id.as_ref().map(codec::log_id_to),
            membership: Some(codec::stored_membership_to(&request.meta.last_membership)),
            id: request.meta.snapshot_id,
            offset: request.offset,
            data: request.data.into(),
            done: request.done,
        };
        let response = self.bulk.install(message, option.hard_ttl()).await;
        let response = response.map_err(|failure| unreachable(&failure))?;
        let segment =
            |segment: proto::Segment| SnapshotSegmentId { id: segment.id, offset: segment.offset };
        if let (Some(expect), Some(got)) = (response.expected, response.got) {
            let mismatch = SnapshotMismatch { expect: segment(expect), got: segment(got) };
            let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
            return Err(RPCError::RemoteError(RemoteError::new(self.target, error)));
        }
        let vote = response.vote.as_ref().ok_or(Failure::Malformed("vote"));
        let vote = codec::vote_of(vote.map_err(|failure| unreachable(&failure))?);
        Ok(InstallSnapshotResponse { vote })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Rpc> {
        let message = proto::ElectRequest {
            caller: None,
            vote: Some(codec::vote_to(&request.vote)),
            last: request.last_log_id.as_ref().map(codec::log_id_to),
        };
        let response = self.link.elect(message, option.hard_ttl()).await;
        let response = response.map_err(|failure| unreachable(&failure))?;
        let vote = response.vote.as_ref().ok_or(Failure::Malformed("vote"));
        let vote = codec::vote_of(vote.map_err(|failure| unreachable(&failure))?);
        let last = response.last.as_ref().map(codec::log_id_of);
        Ok(VoteResponse::new(vote, last, response.granted))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// A request as openraft takes it.
pub(crate) fn append_of(
    message: proto::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, codec::Error> {
    Ok(AppendEntriesRequest {
        vote: codec::vote_of(&message.vote.ok_or(codec::Error::Missing("vote"))?),
        prev_log_id: message.previous.as_ref().map(codec::log_id_of),
        entries: message.entries.into_iter().map(codec::entry_of).collect::<Result<_, _>>()?,
        leader_commit: message.committed.as_ref().map(codec::log_id_of),
    })
}

/// An answer as it goes over the wire.
pub(crate) fn appended_to(response: &AppendEntriesResponse<u64>) -> proto::AppendResponse {
    let mut message = proto::AppendResponse::default();
    let result = match response {
        AppendEntriesResponse::Success => proto::append_response::Result::Success,
        AppendEntriesResponse::PartialSuccess(matching) => {
            message.matching = matching.as_ref().map(codec::log_id_to);
            proto::append_response::Result::Partial
        }
        AppendEntriesResponse::Conflict => proto::append_response::Result::Conflict,
        AppendEntriesResponse::HigherVote(vote) => {
            message.vote = Some(codec::vote_to(vote));
            proto::append_response::Result::HigherVote
        }
    };
    message.set_result(result);
    message
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use openraft::{CommittedLeaderId, EntryPayload};
    use tokio::sync::oneshot;

    use super::*;

    /// The entries from the first one to `last`.
    fn append(last: u64) -> AppendEntriesRequest<Types> {
        let entry = |index| RaftEntry {
            log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: (1..=last).map(entry).collect(),
            leader_commit: None,
        }
    }

    /// It began anew with each further write: a follower behind a slow line got nothing while there were any.
    #[tokio::test]
    async fn what_is_on_its_way_goes_on_when_there_is_more_to_send() {
        let (answered, answer) = oneshot::channel();
        let mut large = None;
        let first = go_on(&mut large, append(2), |_| {
            let answer = async move { answer.await.map_err(|_gone| Failure::Timeout) };
            tokio::runtime::Handle::current().spawn(answer)
        });
        assert!(first.now_or_never().is_none(), "openraft waits for one heartbeat only");
        answered.send(AppendEntriesResponse::Success).unwrap();
        let second = go_on(&mut large, append(3), |_| panic!("it is sent anew")).await;
        let last = append(2).entries.last().map(|entry| entry.log_id);
        assert_eq!(second.unwrap(), AppendEntriesResponse::PartialSuccess(last));
    }
}
