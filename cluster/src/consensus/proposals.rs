//! Forwards commands to the leader, which appends them to the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use pontoon_state::command::{COMMAND_BYTES_MAX, Command, Outcome, Proposal, Reply, Revision};
use pontoon_state::level;
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::contacts::Contacts;
use super::context::PeerContext;
use super::leadership::{LeaderState, LeaderView};
use super::raft::{self, NotLeader, Raft};
use super::restarts::Restarts;
use super::sequence::Sequencer;
use crate::common::host::Host;
use crate::common::metrics::Counters;
use crate::common::peer_clocks::PeerClocks;
use crate::common::timestamps::Stamps;
use crate::common::timing::{RETRY_INTERVAL, Timing};
use crate::protocol::codec::{self, proto};
use crate::protocol::types::Encoded;
use crate::storage::replicated::AppliedState;
use crate::transport::client::{Failure, Link, Purpose};

/// Memory that proposals on their way may hold, in units of [`UNIT`].
const UNITS: usize = 4096;
const UNIT: usize = 64 << 10;
/// A larger proposal is paced, so that it does not delay other messages on a slow link.
const LARGE_BYTES: usize = 32 << 10;

/// A command that was carried out, or refused by the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The state machine's answer.
    pub reply: Reply,
    /// Where in the log it was given.
    pub revision: Revision,
    /// In which term.
    pub term: u64,
}

/// Why a command got no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader with a quorum; nothing was changed.
    #[error("no quorum: too few peers are reachable to commit writes")]
    NoQuorum {
        /// When to try again.
        retry_after: Duration,
    },
    /// It was sent, but no answer came in time. It may yet be carried out.
    #[error("timed out: the outcome is unknown")]
    Unknown,
    /// Larger than [`COMMAND_BYTES_MAX`].
    #[error("the command has {0} bytes, more than the limit of {COMMAND_BYTES_MAX}")]
    TooLarge(usize),
    /// This peer is shutting down, or its store has failed.
    #[error("this peer is shutting down or cannot write to its disk: see its log")]
    Shutdown,
    /// Not all peers understand it yet; nothing was changed.
    #[error(
        "this requires feature level {needed}, but the cluster is at {level}: upgrade all peers \
         to this release"
    )]
    Level {
        /// From which level on it is possible.
        needed: u32,
        /// The cluster's.
        level: u32,
    },
}

/// What came of one try.
pub(crate) enum Attempt {
    Done(Outcome),
    NotLeader,
    NoQuorum,
    /// Sent, but what came of it is not known.
    Unknown,
}

pub(crate) struct Proposals {
    /// The id of this peer.
    own: u64,
    timing: Arc<Timing>,
    raft: Raft,
    shared: Arc<AppliedState>,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    clocks: Arc<PeerClocks>,
    restarts: Arc<Restarts>,
    host: Arc<dyn Host>,
    counters: Arc<Counters>,
    sequencer: Mutex<Sequencer>,
    stamps: Mutex<Stamps>,
    units: Semaphore,
}

impl Proposals {
    pub(crate) fn new(base: &PeerContext) -> Self {
        Self {
            own: base.identity.id,
            timing: Arc::clone(&base.timing),
            raft: base.raft.clone(),
            shared: Arc::clone(&base.shared),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            clocks: Arc::clone(&base.clocks),
            restarts: Arc::clone(&base.restarts),
            host: Arc::clone(&base.host),
            counters: Arc::clone(&base.counters),
            sequencer: Mutex::new(Sequencer::new(
                base.identity.id,
                base.identity.boot,
                base.host.random(),
            )),
            stamps: Mutex::default(),
            units: Semaphore::new(UNITS),
        }
    }

    /// Carries a command to the leader, and waits until it is applied here.
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        let (needed, level) = (level::needed(&command.operation), self.shared.level());
        if needed > level {
            return Err(ProposeError::Level { needed, level });
        }
        self.propose_unchecked(command).await
    }

    /// Proposes a command, whatever the level of the cluster.
    pub(crate) async fn propose_unchecked(
        &self,
        command: Command,
    ) -> Result<Applied, ProposeError> {
        let start = Instant::now();
        let proposer = self.sequencer.lock().next(&self.shared.read().state.answers);
        let message = codec::proposal_to(&Proposal {
            command,
            stamp_ms: 0,
            wall_ms: None,
            passed_ms: None,
            nonce: 0,
            skip_id: 0,
            proposer,
        });
        let bytes = message.encoded_len();
        if bytes > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge(bytes));
        }
        let deadline = start + self.timing.request;
        let units = u32::try_from(bytes / UNIT + 1).unwrap_or(u32::MAX);
        let retry_after = self.timing.retry_after();
        let permit = timeout_at(deadline, self.units.acquire_many(units)).await;
        let Ok(Ok(_permit)) = permit else { return Err(ProposeError::NoQuorum { retry_after }) };
        self.counters.proposals.fetch_add(1, Ordering::Relaxed);
        let outcome = self.send(message, deadline).await?;
        self.shared.wait_for(deadline, |applied| applied.revision >= outcome.revision).await;
        self.counters.proposal.record(start.elapsed());
        let Outcome { reply, revision, term } = outcome;
        Ok(Applied { reply, revision, term })
    }

    /// Tries until there is an answer. The proposer's sequence makes that safe.
    async fn send(
        &self,
        message: proto::Proposal,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        let mut changes = self.lead.view();
        let mut sent = false;
        let mut leaderless = Instant::now();
        loop {
            let now = Instant::now();
            let hopeless = !sent && now >= leaderless + self.timing.leader_timeout();
            if now >= deadline || hopeless {
                let retry_after = self.timing.retry_after();
                let nothing_sent = ProposeError::NoQuorum { retry_after };
                return Err(if sent { ProposeError::Unknown } else { nothing_sent });
            }
            if self.lead.failed() {
                return Err(if sent { ProposeError::Unknown } else { ProposeError::Shutdown });
            }
            let view = *changes.borrow_and_update();
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt(view.leader, &message, deadline) => attempt,
                () = self.lead.replaced(view) => Attempt::Unknown,
            };
            match attempt {
                Attempt::Done(outcome) => return Ok(outcome),
                Attempt::NotLeader | Attempt::NoQuorum => {}
                Attempt::Unknown => {
                    sent = true;
                    leaderless = Instant::now();
                }
            }
            let pause = (Instant::now() + RETRY_INTERVAL).min(deadline);
            // Either there is news of the leader, or it is time to try again.
            drop(timeout_at(pause, changes.changed()).await);
        }
    }

    async fn attempt(
        &self,
        leader: Option<u64>,
        message: &proto::Proposal,
        deadline: Instant,
    ) -> Attempt {
        let Some(leader) = leader else { return Attempt::NotLeader };
        let left = deadline.saturating_duration_since(Instant::now());
        if leader == self.own {
            return self.append(message.clone(), left).await;
        }
        let large = message.encoded_len() > LARGE_BYTES;
        let purpose = if large { Purpose::Bulk } else { Purpose::Calls };
        let Some(link) = self.contacts.link_for(purpose, leader) else { return Attempt::NotLeader };
        let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let request =
            proto::ProposeRequest { caller: None, proposal: Some(message.clone()), timeout_ms };
        let response = match forward(&link, request, large, left).await {
            Ok(response) => response,
            Err(Failure::Connect(_) | Failure::Untrusted(_) | Failure::Stranger(_)) => {
                return Attempt::NotLeader;
            }
            Err(Failure::Refused(_) | Failure::Timeout | Failure::Malformed(_)) => {
                return Attempt::Unknown;
            }
        };
        match response.result() {
            proto::propose_response::Result::NotLeader => Attempt::NotLeader,
            proto::propose_response::Result::NoQuorum => Attempt::NoQuorum,
            proto::propose_response::Result::Done => {
                let outcome = response.outcome.map(codec::outcome_of);
                outcome.and_then(Result::ok).map_or(Attempt::Unknown, Attempt::Done)
            }
            proto::propose_response::Result::Unknown
            | proto::propose_response::Result::Unspecified => Attempt::Unknown,
        }
    }

    /// See [`Restarts::skip_id`].
    pub(crate) fn skip_id(&self) -> u64 {
        self.lead
            .elected_term()
            .map_or(0, |term| self.restarts.skip_id(term, || self.host.random()))
    }

    /// Puts a proposal into the log, if this peer leads.
    pub(crate) async fn append(&self, mut message: proto::Proposal, limit: Duration) -> Attempt {
        if !self.lead.is_leader() {
            return Attempt::NotLeader;
        }
        let deadline = Instant::now() + limit;
        // What is appended without a quorum would stay in the log, with an unknown outcome. A new leader has one after a
        // round trip.
        if !self.lead.leads() {
            let mut view = self.lead.view();
            let settled =
                view.wait_for(|view: &LeaderView| view.confirmed || view.leader != Some(self.own));
            drop(timeout(limit.min(self.timing.election()), settled).await);
            if !self.lead.leads() {
                return Attempt::NoQuorum;
            }
        }
        // Stamps never fall, so one from a wrong clock cannot be taken back.
        if !self.clocks.is_compared() {
            return Attempt::NoQuorum;
        }
        let (times, applied_ms) = (self.clocks.times(), self.shared.read().state.stamp_ms);
        let stamp = self.stamps.lock().next(times.stamp_ms, Instant::now(), applied_ms);
        message.stamp_ms = stamp.ms;
        message.passed_ms = Some(stamp.passed_ms);
        // Only a majority may turn the time back: records that a slow clock has dated would expire too soon.
        message.wall_ms =
            Some(if times.is_agreed { times.wall_ms } else { times.wall_ms.max(stamp.ms) });
        message.nonce = self.host.random();
        message.skip_id = self.skip_id();
        let proposal = Encoded(Bytes::from(message.encode_to_vec()));
        match timeout_at(deadline, raft::write(&self.raft, proposal)).await {
            Ok(Ok(Some(outcome))) => Attempt::Done(outcome),
            Ok(Err(NotLeader)) => Attempt::NotLeader,
            Ok(Ok(None)) | Err(_) => Attempt::Unknown,
        }
    }
}

async fn forward(
    link: &Link,
    request: proto::ProposeRequest,
    is_large: bool,
    limit: Duration,
) -> Result<proto::ProposeResponse, Failure> {
    if !is_large {
        return link.propose(request, limit).await;
    }
    let mut responses = link.propose_all(stream::iter([request]).boxed());
    timeout(limit, responses.next()).await.ok().flatten().unwrap_or(Err(Failure::Timeout))
}
