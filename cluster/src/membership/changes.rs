//! Membership changes. Any peer accepts the request; the leader validates and executes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::retired::{Retired, Retirement};
use crate::common::timing::{RETRY_INTERVAL, Timing};
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::joint::{self, Step, StepError};
use crate::consensus::leadership::LeaderState;
use crate::consensus::proposals::Proposals;
use crate::consensus::raft::Raft;
use crate::health::reports::Reports;
use crate::health::transfer::{Transfer, TransferError};
use crate::protocol::codec::proto;
use crate::protocol::status::Role;
use crate::protocol::types::Peer;
use crate::storage::identity::PEERS_MAX;
use crate::storage::replicated::AppliedState;
use crate::transport::client::{Failure, Links};

/// A learner that lacks at most this many entries may vote.
const LAG_MAX: u64 = 1000;
/// Longest wait of a change, beside the wait for a leader: each replaces voters or hands the lead over at most once.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many leaders have the whole time of a request for one wish.
const LEADER_ATTEMPTS_MAX: usize = 3;
/// How long it is checked again whether too few others are there.
const QUORUM_RECHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// A change of who is in the cluster; peers go by their names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// It is no member any more, whether it runs or not.
    Remove(String),
    /// A learner becomes a voter.
    Promote(String),
    /// A voter becomes a learner.
    Demote(String),
    /// It leads; without a name, whichever other voter has the newest log.
    Transfer(Option<String>),
}

/// Why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// It would do harm, or there is no such peer.
    #[error("{0}")]
    Refused(String),
    /// No leader with a quorum; nothing was changed.
    #[error("no quorum: too few peers are reachable to change the cluster's membership")]
    NoQuorum {
        /// When to try again.
        retry_after: Duration,
    },
    /// It was begun, but did not end in time. Sent again it does no harm.
    #[error("timed out: the outcome is unknown, check `pontoon cluster status`")]
    Unknown,
}

/// A member, as the leader sees it when it decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) peer: Peer,
    pub(crate) votes: bool,
    pub(crate) reachable: bool,
    /// Entries of the log that it lacks.
    pub(crate) behind: Option<u64>,
}

/// What the leader does about a wish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It is as wished.
    Done,
    Make(Step),
    /// Another peer is to lead: this one, or any.
    Transfer(Option<u64>),
    /// Another peer must lead first, and check again.
    Yield,
    /// The newcomer is not far enough yet.
    Wait,
    Refuse(String),
    /// Refused while others are silent or behind. After an election or another change they may only not have been heard again
    /// yet, so it is checked again for a while.
    Short(String),
    /// Who asks is no member, and does not ask to be one.
    Stranger,
}

/// What came of one try.
pub(crate) enum ChangeOutcome {
    Done,
    /// One step was taken; there may be further ones.
    Stepped,
    /// See [`Decision::Stranger`].
    Stranger,
    NotLeader,
    NoQuorum,
    Unknown,
    Refused(String),
}

impl Member {
    /// It can acknowledge what is written.
    fn can_acknowledge(&self) -> bool {
        self.reachable && self.behind.is_some_and(|behind| behind <= LAG_MAX)
    }
}

fn voters(members: &[Member]) -> BTreeSet<u64> {
    members.iter().filter(|member| member.votes).map(|member| member.id).collect()
}

/// The refusal, if `name` must go on voting.
fn check_quorum(name: &str, rest: &BTreeSet<u64>, members: &[Member]) -> Option<Decision> {
    if rest.is_empty() {
        let reason = format!("`{name}` is the only voter: without it nothing could be written");
        return Some(Decision::Refuse(reason));
    }
    let of_rest = || members.iter().filter(|member| rest.contains(&member.id));
    let lost: Vec<&str> = of_rest()
        .filter(|member| !member.can_acknowledge())
        .map(|member| member.peer.name.as_str())
        .collect();
    let left = rest.len() - lost.len();
    (2 * left <= rest.len()).then(|| {
        let (all, lost) = (rest.len(), lost.join("`, `"));
        Decision::Short(format!(
            "without `{name}` only {left} of {all} voters would be reachable and up to date, and nothing could be \
             written: bring back or remove `{lost}` first"
        ))
    })
}

/// Judges a wish of an operator. `me` leads.
pub(crate) fn validate(change: &Change, members: &[Member], me: u64) -> Decision {
    let name = match change {
        Change::Remove(name)
        | Change::Promote(name)
        | Change::Demote(name)
        | Change::Transfer(Some(name)) => name,
        Change::Transfer(None) => return Decision::Transfer(None),
    };
    // While a new peer takes the place of an old one of its name, the old one is meant where one is to go.
    let newcomer = matches!(change, Change::Promote(_));
    let named = members.iter().filter(|member| member.peer.name == *name);
    let Some(member) = named.min_by_key(|member| member.votes == newcomer) else {
        return Decision::Refuse(format!("no peer is named `{name}`"));
    };
    let rest = || {
        let mut rest = voters(members);
        rest.remove(&member.id);
        rest
    };
    match change {
        Change::Remove(_) if !member.votes => Decision::Make(Step::Forget([member.id].into())),
        Change::Demote(_) if !member.votes => Decision::Done,
        Change::Remove(_) | Change::Demote(_) => match check_quorum(name, &rest(), members) {
            Some(refusal) => refusal,
            None if member.id == me => Decision::Yield,
            None => {
                let keep = matches!(change, Change::Demote(_));
                Decision::Make(Step::Voters { ids: rest(), keep })
            }
        },
        Change::Promote(_) => promote(member, members),
        Change::Transfer(_) if member.id == me => Decision::Done,
        Change::Transfer(_) if !member.votes => {
            Decision::Refuse(format!("`{name}` is a learner: promote it first"))
        }
        Change::Transfer(_) if !member.reachable => {
            Decision::Refuse(format!("`{name}` is not reachable"))
        }
        Change::Transfer(_) => Decision::Transfer(Some(member.id)),
    }
}

/// Lets a learner vote. A voter of the same name leaves in the same change: never do two count.
fn promote(member: &Member, members: &[Member]) -> Decision {
    let name = &member.peer.name;
    if member.votes {
        return Decision::Done;
    }
    if !member.reachable {
        return Decision::Refuse(format!("`{name}` is not reachable"));
    }
    if member.behind.is_none_or(|behind| behind > LAG_MAX) {
        return Decision::Wait;
    }
    let mut ids = voters(members);
    for other in members.iter().filter(|other| other.peer.name == *name) {
        ids.remove(&other.id);
    }
    ids.insert(member.id);
    Decision::Make(Step::Voters { ids, keep: false })
}

/// A peer that asks to be a member, or that tells its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Applicant {
    pub(crate) id: u64,
    pub(crate) peer: Peer,
    /// It asks to become a member; otherwise it only tells where it is.
    pub(crate) joins: bool,
    /// It is configured not to vote.
    pub(crate) learner: bool,
    /// What an operator has decided about the peer of its name.
    pub(crate) retirement: Option<Retirement>,
    pub(crate) level: u32,
}

/// Judges what a peer asks for itself, one step after the other: learner, then voter.
pub(crate) fn admit(newcomer: &Applicant, members: &[Member], level: u32) -> Decision {
    let name = &newcomer.peer.name;
    if newcomer.level < level {
        let own = newcomer.level;
        return Decision::Refuse(format!(
            "the cluster is at feature level {level}, but the release of `{name}` supports only \
             {own}: upgrade it"
        ));
    }
    let others: Vec<&Member> = members
        .iter()
        .filter(|member| member.peer.name == *name && member.id != newcomer.id)
        .collect();
    let known = members.iter().find(|member| member.id == newcomer.id);
    // A decision is recorded before it is carried out, so it counts only if the membership agrees with it.
    let was_removed = newcomer.retirement == Some(Retirement::Removed) && others.is_empty();
    let stays_learner = (newcomer.learner || newcomer.retirement == Some(Retirement::Demoted))
        && !others.iter().any(|other| other.votes);
    if known.is_none() && (!newcomer.joins || was_removed) {
        return Decision::Stranger;
    }
    if let Some(other) = others.iter().find(|other| other.reachable) {
        let address = &other.peer.address;
        return Decision::Refuse(format!(
            "a peer named `{name}` is already in the cluster and reachable at {address}: stop it, \
             or use another name"
        ));
    }
    // Also for a newcomer that is a learner already: its predecessor may have been demoted since.
    let left: BTreeSet<u64> =
        others.iter().filter(|other| !other.votes).map(|other| other.id).collect();
    if newcomer.joins && !left.is_empty() {
        return Decision::Make(Step::Forget(left));
    }
    match known {
        Some(member) if member.peer != newcomer.peer => {
            Decision::Make(Step::Set(newcomer.id, newcomer.peer.clone()))
        }
        Some(member) if newcomer.joins => {
            match promote(&Member { reachable: true, ..member.clone() }, members) {
                Decision::Wait if !member.reachable => Decision::Refuse(format!(
                    "the leader cannot reach `{name}` at {}: check `cluster.advertise`",
                    member.peer.address
                )),
                Decision::Make(_) if stays_learner => Decision::Done,
                verdict => verdict,
            }
        }
        Some(_) => Decision::Done,
        None => {
            if members.len() >= PEERS_MAX {
                return Decision::Refuse(format!(
                    "the cluster already has the maximum of {PEERS_MAX} peers"
                ));
            }
            Decision::Make(Step::Set(newcomer.id, newcomer.peer.clone()))
        }
    }
}

/// Carries out changes, and wishes for them to the leader.
pub(crate) struct Changes {
    /// The id of this peer.
    own: u64,
    timing: Arc<Timing>,
    raft: Raft,
    shared: Arc<AppliedState>,
    links: Arc<Links>,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    reports: Arc<Reports>,
    transfer: Arc<Transfer>,
    pub(crate) retired: Retired,
    /// Held by whoever changes the members, if this peer leads.
    one: tokio::sync::Mutex<()>,
}

impl Changes {
    pub(crate) fn new(
        base: &PeerContext,
        reports: Arc<Reports>,
        transfer: Arc<Transfer>,
        proposals: Arc<Proposals>,
    ) -> Self {
        Self {
            retired: Retired { shared: Arc::clone(&base.shared), proposals },
            own: base.identity.id,
            timing: Arc::clone(&base.timing),
            raft: base.raft.clone(),
            shared: Arc::clone(&base.shared),
            links: Arc::clone(&base.links),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            reports,
            transfer,
            one: tokio::sync::Mutex::default(),
        }
    }

    /// The members, each asked just now: one that was heard of a moment ago may be dead, or have lost its data.
    async fn probe_members(&self) -> Vec<Member> {
        let members = self.contacts.members();
        let asked = members
            .keys()
            .map(|id| async move { *id == self.own || self.reports.responds(*id).await });
        let reachable = futures_util::future::join_all(asked).await;
        let mut behind = joint::behind(&self.raft);
        behind.insert(self.own, 0);
        let member = |((id, (peer, role)), reachable): ((u64, (Peer, Role)), bool)| Member {
            id,
            peer,
            votes: role == Role::Voter,
            reachable,
            behind: behind.get(&id).copied(),
        };
        members.into_iter().zip(reachable).map(member).collect()
    }

    /// Carries a wish to the leader, until it is done or refused. `dry`: only asks whether it would be.
    pub(crate) async fn change(&self, change: Change, dry: bool) -> Result<(), ChangeError> {
        let mut deadline = Instant::now() + self.timing.request;
        let mut changes = self.lead.view();
        let (mut begun, mut asked) = (false, BTreeSet::new());
        loop {
            let leader = changes.borrow_and_update().leader;
            // A leader that is to go hands over first: the next one has as long.
            if leader.is_some_and(|id| asked.insert(id)) && asked.len() <= LEADER_ATTEMPTS_MAX {
                deadline = Instant::now() + self.timing.request;
            }
            match self.try_change(leader, &change, dry).await {
                ChangeOutcome::Done | ChangeOutcome::Stepped => return Ok(()),
                // Removed by the first try, whose answer was lost.
                ChangeOutcome::Refused(_) if begun && self.is_gone(&change) => return Ok(()),
                ChangeOutcome::Refused(reason) => return Err(ChangeError::Refused(reason)),
                ChangeOutcome::Stranger => {
                    return Err(ChangeError::Refused("not a member of the cluster".to_owned()));
                }
                ChangeOutcome::Unknown if !begun => {
                    begun = true;
                    deadline = Instant::now() + self.timing.request;
                }
                ChangeOutcome::Unknown | ChangeOutcome::NotLeader | ChangeOutcome::NoQuorum => {}
            }
            if Instant::now() >= deadline {
                let retry_after = self.timing.retry_after();
                let nothing = ChangeError::NoQuorum { retry_after };
                return Err(if begun { ChangeError::Unknown } else { nothing });
            }
            drop(timeout(RETRY_INTERVAL, changes.changed()).await);
        }
    }

    fn is_gone(&self, change: &Change) -> bool {
        let Change::Remove(name) = change else { return false };
        self.contacts.members().values().all(|(peer, _)| peer.name != *name)
    }

    async fn try_change(&self, leader: Option<u64>, change: &Change, dry: bool) -> ChangeOutcome {
        let Some(leader) = leader else { return ChangeOutcome::NotLeader };
        if leader == self.own {
            return self.lead_change(change, dry).await;
        }
        let Some(link) = self.contacts.link(leader) else { return ChangeOutcome::NotLeader };
        match link.change(change_to(change, dry), CHANGE_TIMEOUT).await {
            Ok(response) => change_outcome_of(&response),
            Err(Failure::Connect(_) | Failure::Untrusted(_) | Failure::Stranger(_)) => {
                ChangeOutcome::NotLeader
            }
            Err(error) if error.is_unimplemented() => ChangeOutcome::Refused(
                "the leader runs an older release: upgrade it first".to_owned(),
            ),
            Err(Failure::Refused(_) | Failure::Timeout | Failure::Malformed(_)) => {
                ChangeOutcome::Unknown
            }
        }
    }

    /// Judges and carries out a wish, if this peer leads.
    pub(crate) async fn lead_change(&self, change: &Change, dry: bool) -> ChangeOutcome {
        self.lock_changes(dry, Some(change), |members| validate(change, members, self.own)).await
    }

    /// As [`Self::lead_change`], for what a peer asks for itself.
    pub(crate) async fn lead_admission(&self, newcomer: &Applicant) -> ChangeOutcome {
        self.lock_changes(false, None, |members| admit(newcomer, members, self.shared.level()))
            .await
    }

    /// Records an operator's decision, so that it outlasts the disk of the peer. False if that has failed.
    async fn record(&self, change: &Change) -> bool {
        let (name, retirement) = match change {
            Change::Remove(name) => (name, Some(Retirement::Removed)),
            Change::Demote(name) => (name, Some(Retirement::Demoted)),
            Change::Promote(name) => (name, None),
            Change::Transfer(_) => return true,
        };
        self.retired.set(name, retirement).await.is_ok()
    }

    async fn lock_changes(
        &self,
        dry: bool,
        change: Option<&Change>,
        decide: impl Fn(&[Member]) -> Decision,
    ) -> ChangeOutcome {
        if !self.lead.is_leader() {
            return ChangeOutcome::NotLeader;
        }
        let deadline = Instant::now() + CHANGE_TIMEOUT / 2;
        let Ok(_one) = timeout_at(deadline, self.one.lock()).await else {
            return ChangeOutcome::NoQuorum;
        };
        if !self.lead.leads() {
            return ChangeOutcome::NoQuorum;
        }
        let before = self.contacts.members();
        // A leader that has finished its own removal is about to step down.
        if !before.contains_key(&self.own) {
            return ChangeOutcome::NotLeader;
        }
        // Half way through a replacement two voters share a name, and a change could hit either. `finish` ends that.
        let mut names = BTreeSet::new();
        if before.values().any(|(peer, role)| *role == Role::Voter && !names.insert(&peer.name)) {
            return ChangeOutcome::NoQuorum;
        }
        let settled = Instant::now() + QUORUM_RECHECK_TIMEOUT;
        let verdict = loop {
            let verdict = decide(&self.probe_members().await);
            if !matches!(verdict, Decision::Short(_)) || Instant::now() >= settled {
                break verdict;
            }
            sleep(RETRY_INTERVAL).await;
        };
        if let Some(change) = change.filter(|_| !dry)
            && matches!(verdict, Decision::Done | Decision::Make(_))
            && !self.record(change).await
        {
            return ChangeOutcome::NoQuorum;
        }
        let step = match verdict {
            Decision::Done => return ChangeOutcome::Done,
            Decision::Refuse(reason) | Decision::Short(reason) => {
                return ChangeOutcome::Refused(reason);
            }
            Decision::Wait => {
                return ChangeOutcome::Refused("it has not caught up yet: try again".to_owned());
            }
            Decision::Stranger => return ChangeOutcome::Stranger,
            Decision::Make(_) | Decision::Transfer(_) | Decision::Yield if dry => {
                return ChangeOutcome::Done;
            }
            Decision::Transfer(target) => return self.hand_over(target, ChangeOutcome::Done).await,
            Decision::Yield => return self.hand_over(None, ChangeOutcome::NotLeader).await,
            Decision::Make(step) => step,
        };
        let description = step.describe(before.iter().map(|(id, (peer, _))| (id, peer)));
        tracing::info!(step = description, "changing the membership");
        match timeout_at(deadline, step.make(&self.raft)).await {
            Ok(Ok(())) => {
                self.notify_removed(before).await;
                ChangeOutcome::Stepped
            }
            Ok(Err(StepError::NotLeader)) => ChangeOutcome::NotLeader,
            Ok(Err(StepError::Busy)) => ChangeOutcome::NoQuorum,
            Ok(Err(StepError::Failed)) | Err(_) => ChangeOutcome::Unknown,
        }
    }

    /// Gives the lead to `target`, or to the reachable voter that lacks the least; answers `done` once this peer no longer leads.
    async fn hand_over(&self, target: Option<u64>, done: ChangeOutcome) -> ChangeOutcome {
        let successor = if target.is_some() {
            target
        } else {
            let others = self.probe_members().await.into_iter();
            let others = others.filter(|one| one.votes && one.reachable && one.id != self.own);
            self.transfer.best(others.map(|one| one.id))
        };
        let Some(successor) = successor else {
            return ChangeOutcome::Refused(
                "no other voter is reachable to take over leadership".to_owned(),
            );
        };
        match self.transfer.hand_over(successor).await {
            Ok(()) => done,
            Err(TransferError::Here(reason)) => ChangeOutcome::Refused(reason),
            Err(TransferError::Open) => ChangeOutcome::NotLeader,
        }
    }

    /// Says to those who have gone that they have: otherwise they would find out only from the silence.
    async fn notify_removed(&self, before: BTreeMap<u64, (Peer, Role)>) {
        let now = self.contacts.members();
        let gone = before.into_iter().filter(|(id, _)| !now.contains_key(id));
        let calls = gone.map(|(id, (peer, _))| async move {
            let report = Some(self.reports.own_report());
            let request = proto::ExchangeRequest { report, removed: true, ..Default::default() };
            // One that does not run hears it when it starts.
            drop(
                self.links
                    .at(id, &peer.address)
                    .exchange(request, 2 * self.timing.election())
                    .await,
            );
        });
        futures_util::future::join_all(calls).await;
    }

    /// A change of voters takes two entries; a leader may have died between them.
    pub(crate) async fn finish(&self) {
        if joint::unfinished(&self.raft).is_none() {
            return;
        }
        let _one = self.one.lock().await;
        if let Some(ids) = joint::unfinished(&self.raft) {
            let finished = Step::Voters { ids, keep: false }.make(&self.raft);
            let finished = timeout(CHANGE_TIMEOUT, finished).await;
            tracing::info!(
                ?finished,
                "completed a membership change that a previous leader had started"
            );
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn change_to(change: &Change, dry: bool) -> proto::ChangeRequest {
    use proto::change_request::Kind;

    let (kind, name) = match change {
        Change::Remove(name) => (Kind::Remove, name.clone()),
        Change::Promote(name) => (Kind::Promote, name.clone()),
        Change::Demote(name) => (Kind::Demote, name.clone()),
        Change::Transfer(name) => (Kind::Transfer, name.clone().unwrap_or_default()),
    };
    proto::ChangeRequest { caller: None, kind: kind.into(), name, dry }
}

/// A wish as it came from another peer.
pub(crate) fn change_of(request: &proto::ChangeRequest) -> Option<Change> {
    use proto::change_request::Kind;

    let name = request.name.clone();
    match request.kind() {
        Kind::Unspecified => None,
        Kind::Remove => Some(Change::Remove(name)),
        Kind::Promote => Some(Change::Promote(name)),
        Kind::Demote => Some(Change::Demote(name)),
        Kind::Transfer => Some(Change::Transfer(Some(name).filter(|name| !name.is_empty()))),
    }
}

/// What came of it, as it goes over the wire.
pub(crate) fn change_outcome_to(tried: ChangeOutcome) -> proto::ChangeResponse {
    use proto::change_response::Result;

    let (result, reason) = match tried {
        ChangeOutcome::Done | ChangeOutcome::Stepped => (Result::Done, String::new()),
        ChangeOutcome::Stranger => (Result::Stranger, String::new()),
        ChangeOutcome::NotLeader => (Result::NotLeader, String::new()),
        ChangeOutcome::NoQuorum => (Result::NoQuorum, String::new()),
        ChangeOutcome::Unknown => (Result::Unknown, String::new()),
        ChangeOutcome::Refused(reason) => (Result::Refused, reason),
    };
    proto::ChangeResponse { caller: None, result: result.into(), reason }
}

fn change_outcome_of(response: &proto::ChangeResponse) -> ChangeOutcome {
    use proto::change_response::Result;

    match response.result() {
        Result::Done => ChangeOutcome::Done,
        Result::Stranger => ChangeOutcome::Stranger,
        Result::NotLeader => ChangeOutcome::NotLeader,
        Result::NoQuorum => ChangeOutcome::NoQuorum,
        Result::Unknown | Result::Unspecified => ChangeOutcome::Unknown,
        Result::Refused => ChangeOutcome::Refused(response.reason.clone()),
    }
}

#[cfg(test)]
mod tests;
