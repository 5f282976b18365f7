//! Brings limits in line with those of the other peers: asks the leader for shares, and gives them while this peer leads.
//!
//! Requests wait only for [`borrowing`]. What is lost on the way costs a part of a limit for a moment, and never lets more pass.
//!
//! A peer asks only while it needs something. The leader can grant nothing without the others, so it then *summons* them.

mod borrowing;
mod checkpoints;
mod member_count;
mod shares;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Role, SecretError, Status, level};
use pontoon_peers::{Codec, Topic};
use pontoon_replica::limits::borrowing::Broker;
use pontoon_replica::limits::message::{self, Grants};
use pontoon_replica::limits::{INTERVAL_MAX, Limits, Protocol, Terms, Timing};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

pub use self::checkpoints::Checkpoints;
use self::member_count::MemberCount;
use self::shares::{Member, Shares};

/// Each call sets its timeout from the length of a lease.
const TOPIC: Topic<message::Question, Grants> = Topic {
    name: "limits",
    timeout: Duration::ZERO,
    request: Codec { encode: message::Question::encode, decode: message::Question::decode },
    response: Codec { encode: Grants::encode, decode: Grants::decode },
};
/// Makes a peer ask for [`SUMMONED_FOR`]. The leader repeats it for as long as it needs the peers.
const SUMMONS: Topic<(), ()> = Topic::query("limit-summons", SUMMONED_FOR);
const SUMMONS_INTERVAL: Duration = Duration::from_millis(500);
const SUMMONED_FOR: Duration = Duration::from_millis(1500);
/// Between the questions of a peer that only keeps the shares which it would yield. A question acknowledges the answer before
/// it, and that confirms the leader for a second, so two of these intervals must be shorter.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// Questions that wait for their answer at once.
const IN_FLIGHT_MAX: usize = 32;
/// Least time between two questions, for each one that is in flight.
const PACE: Duration = Duration::from_millis(4);

/// What the exchange of one process needs to know.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub timing: Timing,
    /// How many members to assume until the log says.
    pub peers: u32,
    /// Whether this peer has yet to be added to a cluster that exists without it.
    pub is_joining: bool,
    /// Random, and different at each start.
    pub seed: u64,
}

/// Starts the exchange, and returns the limits that limiters count by.
pub fn start(
    cluster: &Cluster,
    Settings { timing, peers, is_joining, seed }: Settings,
    tasks: &Group,
) -> Result<Arc<Limits>, SecretError> {
    let limits =
        Limits::shared(timing, &cluster.derived_key("limits")?, seed, peers, Instant::now());
    let allocator = Arc::new(ShareAllocator {
        limits: limits.clone(),
        timing,
        began: Instant::now(),
        offset: Duration::from_nanos(seed >> 2),
        cluster: Mutex::new((Protocol::Sequential, Vec::new())),
        member_count: Mutex::new(MemberCount::new(peers)),
        is_joining: AtomicBool::new(is_joining),
        shares: Mutex::default(),
        needs_peers: Notify::new(),
        summoned: Notify::new(),
    });
    let asking = Asking { cluster: cluster.clone(), allocator: allocator.clone() };
    asking.look();
    let counter = allocator.clone();
    let on_call = move |peer: &str| counter.count_caller(peer);
    borrowing::start(cluster, Arc::new(Broker::new(limits.clone())), on_call, tasks);
    SUMMONS.serve_with(cluster, &allocator, |allocator, _, ()| allocator.summoned.notify_one());
    tasks.spawn_until_stopped(summon(cluster.clone(), allocator.clone()));
    TOPIC.serve_as_leader(cluster, move |peer, term, request| {
        allocator.answer(peer, term, &request)
    });
    tasks.spawn_until_stopped(asking.run());
    Ok(limits)
}

async fn summon(cluster: Cluster, allocator: Arc<ShareAllocator>) {
    let mut next = Instant::now();
    loop {
        allocator.needs_peers.notified().await;
        if Instant::now() >= next && cluster.level() >= level::LIMIT_SUMMONS {
            next = Instant::now() + SUMMONS_INTERVAL;
            let status = cluster.status();
            let members = status.peers.into_iter().map(|peer| peer.name);
            SUMMONS.notify(&cluster, members.filter(|name| *name != status.name), &());
            allocator.summoned.notify_one();
        }
    }
}

/// Asks for shares.
struct Asking {
    cluster: Cluster,
    allocator: Arc<ShareAllocator>,
}

impl Asking {
    /// Questions leave at a fixed pace, so that a long round trip does not delay the renewal of a lease.
    async fn run(self) {
        let limits = &self.allocator.limits;
        let mut in_flight = FuturesUnordered::new();
        let (mut changes, mut leadership) =
            (self.cluster.status_changes(), self.cluster.leadership());
        let (mut asked, mut terms, mut is_urgent) = (Instant::now(), self.look(), false);
        let mut summoned_until = asked;
        loop {
            let is_starting = limits.is_new() && leadership.borrow().leader.is_some();
            let pause = if is_urgent {
                Some(terms.interval / 5)
            } else if is_starting || asked < summoned_until || limits.has_claims() {
                Some(terms.interval)
            } else {
                self.idle_pause(&terms)
            };
            let room = match terms.protocol {
                Protocol::Sequential => 1,
                Protocol::Pipelined => IN_FLIGHT_MAX,
            };
            let may_ask = pause.is_some() && in_flight.len() < room;
            // The more are in flight, the slower the pace: they spread over the round trip, and do not leave in one bunch.
            let pause =
                pause.unwrap_or_default().max(PACE * u32::try_from(in_flight.len()).unwrap_or(0));
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                () = sleep_until(asked + pause), if may_ask => {
                    (asked, terms, is_urgent) = (Instant::now(), self.look(), false);
                    let question = limits.question(asked);
                    in_flight.extend(question.map(|question| self.ask(question, asked, terms)));
                }
                () = limits.wanted(), if !is_urgent => is_urgent = true,
                () = self.allocator.summoned.notified() => summoned_until = Instant::now() + SUMMONED_FOR,
                // A leader waits out earlier leases from its first question on, which should be before any source is busy.
                Ok(()) = leadership.changed() => is_urgent = true,
                Ok(()) = changes.changed() => {
                    let before = self.allocator.cluster.lock().clone();
                    terms = self.look();
                    is_urgent |= before != *self.allocator.cluster.lock();
                }
            }
        }
    }

    /// The time between questions while no source is busy, if any are needed.
    fn idle_pause(&self, terms: &Terms) -> Option<Duration> {
        let limits = &self.allocator.limits;
        if self.cluster.level() < level::LIMIT_SUMMONS {
            return Some(if limits.in_use() {
                terms.interval
            } else {
                INTERVAL_MAX.max(terms.interval)
            });
        }
        (limits.watches_quorum() && self.allocator.cluster.lock().1.len() > 1)
            .then_some(RENEWAL_INTERVAL)
    }

    /// Takes over the members and the feature level of the cluster.
    fn look(&self) -> Terms {
        // Read before the status, so that a change that is applied between the two is not missed by both.
        let reported_members = self.cluster.member_count_ahead();
        let status = self.cluster.status();
        self.allocator.count_members(&status, reported_members);
        let protocol = Protocol::of_level(self.cluster.level());
        self.allocator.limits.set_protocol(protocol);
        let members = status.peers.into_iter();
        let members =
            members.map(|peer| Member { name: peer.name, votes: peer.role == Role::Voter });
        *self.allocator.cluster.lock() = (protocol, members.collect());
        self.allocator.timing.terms(protocol)
    }

    /// An answer counts for as long as a lease in it would last.
    async fn ask(&self, question: message::Question, sent: Instant, terms: Terms) {
        let topic = Topic { timeout: terms.more, ..TOPIC };
        match topic.call_leader(&self.cluster, &question).await {
            Ok((term, grants)) => self.allocator.limits.follow(term, &grants, sent, Instant::now()),
            Err(error) => debug!(%error, "cannot get rate limit shares from the leader"),
        }
    }
}

/// Gives shares, while this peer leads.
struct ShareAllocator {
    limits: Arc<Limits>,
    timing: Timing,
    began: Instant,
    /// Added to all times, so that a leader that restarts within its term does not take old marks for its own.
    offset: Duration,
    cluster: Mutex<(Protocol, Vec<Member>)>,
    member_count: Mutex<MemberCount>,
    /// True until a joining peer has heard from its cluster.
    is_joining: AtomicBool,
    /// Of one term.
    shares: Mutex<Option<(u64, Shares)>>,
    needs_peers: Notify,
    summoned: Notify,
}

impl ShareAllocator {
    /// Divides the limits among the members that the log names, or that the other peers report.
    fn count_members(&self, status: &Status, reported_members: Option<u32>) {
        if !status.peers.is_empty() {
            self.record_contact();
        }
        let includes_this_peer = status.peers.iter().any(|peer| peer.name == status.name);
        let mut count = self.member_count.lock();
        count.follow_log(status.peers.len(), includes_this_peer);
        count.follow_reports(reported_members);
        self.limits.set_members(count.get(), Instant::now());
    }

    /// Makes this peer's share smaller if the caller is a member that it did not know of.
    fn count_caller(&self, peer: &str) {
        self.record_contact();
        let mut count = self.member_count.lock();
        if count.record_caller(peer) {
            self.limits.set_members(count.get(), Instant::now());
        }
    }

    /// The first call or log entry from its cluster shows a joining peer that it has become a member.
    fn record_contact(&self) {
        if self.is_joining.swap(false, Ordering::Relaxed) {
            self.limits.record_join(Instant::now());
        }
    }

    fn answer(
        &self,
        peer: &str,
        current_term: u64,
        question: &message::Question,
    ) -> Option<Grants> {
        let mut shares = self.shares.lock();
        let (protocol, members) = self.cluster.lock().clone();
        let now = self.offset + self.began.elapsed();
        let stands = shares
            .as_ref()
            .is_some_and(|(term, known)| *term == current_term && known.is_for(protocol, &members));
        if !stands {
            let (terms, fingerprint) =
                (self.timing.terms(protocol), self.limits.fingerprint(protocol));
            *shares = Some((current_term, Shares::new(terms, fingerprint, members, now)));
        }
        let (term, shares) = shares.as_mut()?;
        let this_term = question.term == *term;
        shares.offers_yielded = self.limits.watches_quorum();
        let grants = shares.answer(peer, question, this_term, now)?;
        if !question.claims.is_empty() || grants.outlook.is_some_and(|it| it.is_provisional) {
            self.needs_peers.notify_one();
        }
        Some(grants)
    }
}
