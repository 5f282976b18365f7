//! How a peer comes into a cluster, and tells the others where it is.
//!
//! A peer with a new data directory has an id that nobody knows, and waits. Where the others are in a cluster already, they
//! add it: as a learner, and as a voter once it has caught up; a peer of its name that is gone leaves with that. Where none
//! is in a cluster, and all of `initialPeers` are there, the first of them by name forms one with all of them. Since all are
//! needed, nobody can take a lost disk, or a cut network, for a cluster that does not exist yet.
//! A peer that has `join` instead founds a cluster only with the permission of [`crate::membership::founding`].

mod responder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_state::level;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::address_check::Places;
use super::changes::{ChangeError, Changes, Newcomer, Tried};
use super::founding;
use crate::common::host::{Host, Work};
use crate::common::options::Options;
use crate::consensus::contacts::Contacts;
use crate::consensus::context::Base;
use crate::consensus::leadership::Lead;
use crate::consensus::raft::Raft;
use crate::health::condition::{Health, Hold};
use crate::protocol::codec::proto::arrive_response::Result as Answer;
use crate::protocol::codec::{self, proto};
use crate::protocol::status::{Role, Standing};
use crate::protocol::types::Peer;
use crate::storage::identity;
use crate::storage::identity::Identity;
use crate::storage::log::LogStore;
use crate::storage::replicated::{ClusterIds, Shared};
use crate::transport::client::{Failure, Links};

/// Wait between two rounds of questions: the first ones, and later ones.
const PAUSE: Duration = Duration::from_millis(100);
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Rounds after which the pause is long and the reason is logged.
const EAGER_ROUNDS: u32 = 30;
/// After so many long pauses a member that is not sure asks whether it is one.
const DOUBTS_MAX: u32 = 3;
const ARRIVE_TIMEOUT: Duration = Duration::from_secs(12);
/// Where a peer may ask to be added.
const ADDRESSES_MAX: usize = 128;

/// What came of one round.
enum Round {
    /// This peer is where it belongs.
    Settled,
    /// Something has been done: ask on at once.
    Moved,
    /// Not yet, and why.
    Waiting(String),
    Removed,
}

pub(crate) struct Arrival {
    options: Options,
    identity: Identity,
    host: Arc<dyn Host>,
    raft: Raft,
    log: LogStore,
    shared: Arc<Shared>,
    links: Arc<Links>,
    contacts: Arc<Contacts>,
    lead: Arc<Lead>,
    health: Arc<Health>,
    changes: Arc<Changes>,
    places: Places,
    /// See [`Identity::arrived`].
    arrived: AtomicBool,
    standing: watch::Sender<Standing>,
    /// Where to ask for a cluster, as somebody wished while this peer ran.
    wish: watch::Sender<Vec<String>>,
    /// Another peer says that this one is no member any more.
    doubt: Notify,
    /// An operator has asked this peer to join, which overrides an earlier removal or demotion.
    is_join_requested: AtomicBool,
    /// The address of a peer that has called this one as the member that it was before it lost its data.
    former_member: Mutex<Option<String>>,
}

impl Arrival {
    pub(crate) fn new(
        base: &Base,
        health: Arc<Health>,
        changes: Arc<Changes>,
        places: Places,
    ) -> Self {
        let arrived = base.identity.arrived;
        let standing = if arrived {
            Standing::Member
        } else {
            Standing::Outside("it has just started".to_owned())
        };
        Self {
            options: base.options.clone(),
            identity: base.identity.clone(),
            host: Arc::clone(&base.host),
            raft: base.raft.clone(),
            log: base.log.clone(),
            shared: Arc::clone(&base.shared),
            links: Arc::clone(&base.links),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            health,
            changes,
            places,
            arrived: AtomicBool::new(arrived),
            standing: watch::Sender::new(standing),
            wish: watch::Sender::default(),
            doubt: Notify::new(),
            is_join_requested: AtomicBool::new(false),
            former_member: Mutex::default(),
        }
    }

    /// Whether this peer is in a cluster.
    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Another peer says that this one is no member any more: it asks.
    pub(crate) fn doubt(&self) {
        self.doubt.notify_one();
    }

    /// Notices a call that is meant for this peer's former self, whose data is lost.
    pub(crate) fn note_caller(&self, request: &proto::ExchangeRequest) {
        let Some((caller, report)) = request.caller.zip(request.report.as_ref()) else { return };
        // Earlier releases send neither the name nor their address.
        let is_named = request.target_name == self.identity.name;
        if caller.target == self.identity.id || !is_named && !report.address.is_empty() {
            return;
        }
        let theirs = ClusterIds { current: caller.cluster, former: caller.former_cluster };
        if self.is_new() && is_named {
            *self.former_member.lock() = Some(report.address.clone());
        } else if self.founders().len() == 1
            && self.contacts.members().len() == 1
            && self.shared.progress().cluster.exclude(theirs)
        {
            self.health.note_former_cluster(is_named.then(|| report.address.clone()));
        }
    }

    /// Nothing has ever been said about who is in the cluster.
    fn is_new(&self) -> bool {
        self.contacts.members().is_empty()
    }

    /// With whom this peer would form a cluster; with nobody where it is to join one.
    fn founders(&self) -> Vec<String> {
        let forms = self.options.join.is_empty();
        self.options.initial_peers.keys().filter(|_| forms).cloned().collect()
    }

    /// Asks until this peer is a member; later only when no leader is known, which may be because it was removed.
    pub(crate) async fn run(self: Arc<Self>) {
        if let Some(reason) = self.places.twin().await {
            tracing::error!(%reason, "this peer is not participating in the cluster");
            loop {
                self.stand(Standing::Outside(reason.clone()));
                sleep(LONG_PAUSE).await;
            }
        }
        self.health.hold_elections(Hold::Twin, false);
        let mut wishes = self.wish.subscribe();
        let (mut rounds, mut doubts, mut told) = (0, 0, false);
        loop {
            wishes.mark_unchanged();
            doubts = if self.is_led() { 0 } else { doubts + 1 };
            let in_doubt = std::mem::take(&mut told) || doubts >= DOUBTS_MAX;
            let pause = match self.arrive(in_doubt).await {
                Round::Settled => {
                    rounds = 0;
                    self.stand(Standing::Member);
                    LONG_PAUSE
                }
                Round::Moved => {
                    doubts = 0;
                    PAUSE / 10
                }
                // A member without a leader, or one whose new address nobody takes yet.
                Round::Waiting(reason) if self.arrived.load(Ordering::Relaxed) => {
                    rounds += 1;
                    if rounds == EAGER_ROUNDS {
                        tracing::warn!(%reason, "this peer receives no updates from its cluster");
                    }
                    if rounds < EAGER_ROUNDS { PAUSE } else { LONG_PAUSE }
                }
                Round::Waiting(reason) => {
                    rounds += 1;
                    let news = self.stand(Standing::Outside(reason.clone()));
                    if rounds == EAGER_ROUNDS || rounds > EAGER_ROUNDS && news {
                        tracing::warn!(%reason, "this peer has not joined a cluster yet");
                    }
                    if rounds < EAGER_ROUNDS { PAUSE } else { LONG_PAUSE }
                }
                Round::Removed => {
                    self.leave_off(&mut wishes).await;
                    rounds = 0;
                    continue;
                }
            };
            tokio::select! {
                _ = timeout(pause, wishes.changed()) => {}
                () = self.doubt.notified() => told = true,
            }
        }
    }

    /// Removed: stands for no election any more, until somebody wants it back.
    async fn leave_off(&self, wishes: &mut watch::Receiver<Vec<String>>) {
        if self.stand(Standing::Removed) {
            tracing::error!(
                "this peer was removed from the cluster: it serves its last configuration and \
                 receives no updates. Run `pontoon cluster join` to rejoin"
            );
        }
        self.health.hold_elections(Hold::Removed, true);
        // Whoever ends this has stopped the peer.
        drop(wishes.changed().await);
    }

    fn stand(&self, now: Standing) -> bool {
        let news = self.standing.send_if_modified(|before| {
            let now = match (&*before, now) {
                (Standing::Removed | Standing::Returning(_), Standing::Outside(reason)) => {
                    Standing::Returning(reason)
                }
                (_, now) => now,
            };
            let news = *before != now;
            *before = now;
            news
        });
        if news {
            self.health.tell_news();
        }
        news
    }

    /// A voter with a leader knows that it is a member. Others may have been removed without having heard of it.
    fn is_led(&self) -> bool {
        let me = self.contacts.members().remove(&self.identity.id);
        let led = self.contacts.leader().is_some();
        led && me.is_some_and(|(_, role)| role == Role::Voter)
    }

    async fn arrive(&self, in_doubt: bool) -> Round {
        if !self.arrived.load(Ordering::Relaxed) {
            if self.is_new() && self.founders().len() == 1 {
                return self.form(BTreeMap::new()).await;
            }
            // What the log of this peer says may be from before it was removed: the leader decides.
            if !self.lead.leads() {
                return self.announce(true).await;
            }
            if let Err(reason) = self.note_arrival().await {
                return Round::Waiting(reason);
            }
        }
        let me = self.contacts.members().remove(&self.identity.id);
        let right = me.is_some_and(|(peer, _)| peer.address == self.options.advertise);
        if right && !in_doubt {
            return Round::Settled;
        }
        if !right && self.lead.leads() {
            return self.note_own_address().await;
        }
        self.announce(false).await
    }

    /// A leader tells its new address to nobody but itself: there may be no other peer yet.
    async fn note_own_address(&self) -> Round {
        let proto::PeerAddress { id, name, address } = self.own_address();
        let peer = Peer { name, address };
        let newcomer = Newcomer {
            id,
            peer,
            joins: false,
            learner: false,
            retirement: None,
            level: level::OWN,
        };
        match self.changes.lead_admission(&newcomer).await {
            Tried::Done | Tried::Stepped => Round::Moved,
            Tried::Refused(reason) => Round::Waiting(reason),
            Tried::Stranger | Tried::NotLeader | Tried::NoQuorum | Tried::Unknown => {
                Round::Waiting("the new address of this peer is not stored yet".to_owned())
            }
        }
    }

    /// From now on this data directory is one of a member: it is not added again unless somebody says so.
    async fn note_arrival(&self) -> Result<(), String> {
        self.health.hold_elections(Hold::Removed, false);
        let identity = Identity { arrived: true, ..self.identity.clone() };
        let directory = self.options.data_dir.clone();
        let saved = self
            .host
            .run(Work::Sync, move || {
                founding::withdraw(&directory);
                identity.save(&directory)
            })
            .await;
        let reason = match saved {
            Ok(Ok(())) => {
                self.arrived.store(true, Ordering::Relaxed);
                self.is_join_requested.store(false, Ordering::Relaxed);
                return Ok(());
            }
            Ok(Err(identity::Error::Store(error))) => error.whole(),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(format!("this peer is a member, but cannot store its membership: {reason}"))
    }

    /// Where others may be: as configured, as wished, and as the membership says.
    fn addresses(&self) -> BTreeSet<String> {
        let members = self.contacts.members();
        let configured = self.options.join.iter().chain(self.options.initial_peers.values());
        let mut wished = self.wish.borrow().clone();
        wished.extend(self.former_member.lock().clone());
        let known = members.values().map(|(peer, _)| &peer.address);
        let all = configured.chain(&wished).chain(known);
        let all = all.filter(|address| **address != self.options.advertise);
        all.take(ADDRESSES_MAX).cloned().collect()
    }

    fn announcement(&self, joins: bool) -> proto::ArriveRequest {
        let applied = self.shared.read().applied.filter(|_| joins);
        let own_cluster = self.shared.progress().cluster;
        let is_requested = self.is_join_requested.load(Ordering::Relaxed);
        proto::ArriveRequest {
            learner: self.options.learner,
            overrides_removal: is_requested || self.options.is_orchestrated,
            overrides_demotion: is_requested,
            cluster: own_cluster.current,
            former_cluster: own_cluster.former,
            peer: Some(self.own_address()),
            joins,
            level: level::OWN,
            forwarded: false,
            release: self.options.release.clone(),
            applied: applied.as_ref().map(codec::log_id_to),
        }
    }

    /// Asks all others at once. The first that is in a cluster decides.
    async fn announce(&self, joins: bool) -> Round {
        let request = self.announcement(joins);
        let calls = self.addresses().into_iter().map(|address| {
            let request = request.clone();
            async move {
                let answer = self.links.arrive(&address, request, ARRIVE_TIMEOUT).await;
                (address, answer)
            }
        });
        let mut calls: FuturesUnordered<_> = calls.collect();
        let mut others = BTreeMap::new();
        let mut reason = "no other peer answers".to_owned();
        let mut leaderless = BTreeSet::new();
        while let Some((address, answer)) = calls.next().await {
            match answer {
                Ok(answer) => match answer.result() {
                    Answer::Done => return Round::Moved,
                    Answer::Member => {
                        let noted = if joins { self.note_arrival().await } else { Ok(()) };
                        return noted.map_or_else(Round::Waiting, |()| Round::Moved);
                    }
                    Answer::Stranger => return Round::Removed,
                    Answer::OtherCluster => {
                        reason = format!(
                            "the peer at {address} has the same secret, but belongs to another cluster"
                        );
                    }
                    Answer::Refused => return Round::Waiting(answer.reason),
                    Answer::New => {
                        let Some(peer) = answer.peer else { continue };
                        self.contacts.note_name(&peer);
                        if answer.initial.is_empty() || answer.initial == self.founders() {
                            others.insert(peer.name.clone(), peer);
                        } else {
                            reason = format!(
                                "`{}` has different `initialPeers`: use the same list on all peers",
                                peer.name
                            );
                        }
                    }
                    Answer::Unspecified | Answer::Later => _ = leaderless.insert(address),
                },
                Err(error) if error.is_unimplemented() => {
                    reason = format!(
                        "{address} runs an older release that cannot add peers: upgrade it"
                    );
                }
                Err(error @ Failure::Refused(_)) => reason = format!("{address}: {error}"),
                Err(Failure::Untrusted(why)) => {
                    reason = format!("{address} has a different cluster secret: {why}");
                }
                Err(_) => {}
            }
        }
        if !leaderless.is_empty() {
            return Round::Waiting(self.why_leaderless(&leaderless));
        }
        self.gather(others, reason).await
    }

    /// What to do about a cluster whose peers at `addresses` answer, but have no leader.
    fn why_leaderless(&self, addresses: &BTreeSet<String>) -> String {
        let members = self.contacts.members();
        let voters = members.iter().filter(|(_, (_, role))| *role == Role::Voter);
        let runs = voters
            .map(|(id, (peer, _))| *id == self.identity.id || addresses.contains(&peer.address));
        let (running, stopped): (Vec<bool>, Vec<bool>) = runs.partition(|runs| *runs);
        if running.len() > stopped.len() {
            return "a majority of voters is running, but no leader was elected: check the network \
                 between them, and their disks".to_owned();
        }
        let address = addresses.first().map_or("", String::as_str);
        format!(
            "the cluster of the peer at {address} has no leader with a quorum: start its other \
             peers. If a majority is permanently lost, `pontoon cluster recover` turns that peer \
             into a single-peer cluster"
        )
    }

    /// Forms a cluster, if all are there and it is for this peer to do so.
    async fn gather(&self, others: BTreeMap<String, proto::PeerAddress>, reason: String) -> Round {
        if !self.is_new() {
            return Round::Waiting(reason);
        }
        if founding::is_permitted(&self.options.data_dir) {
            return self.form(BTreeMap::new()).await;
        }
        let founders = self.founders();
        if founders.is_empty() {
            return Round::Waiting(format!(
                "{reason}. If its cluster is running, `pontoon cluster join HOST:PORT` here names a member; \
                 if all peers have lost their data, `pontoon cluster found` on one of them founds a new one"
            ));
        }
        let names = founders.iter().filter(|name| **name != self.identity.name);
        let missing: Vec<&str> =
            names.filter(|name| !others.contains_key(*name)).map(String::as_str).collect();
        if !missing.is_empty() {
            let missing = missing.join("`, `");
            return Round::Waiting(format!(
                "a new cluster forms once all of `initialPeers` are reachable; missing: \
                 `{missing}` ({reason})"
            ));
        }
        let first = founders.first();
        if first != Some(&self.identity.name) {
            let first = first.map_or("", String::as_str);
            return Round::Waiting(format!("`{first}` is about to form the cluster"));
        }
        self.form(others).await
    }

    async fn form(&self, others: BTreeMap<String, proto::PeerAddress>) -> Round {
        let initial = &self.options.initial_peers;
        let others = others.into_values().filter(|peer| initial.contains_key(&peer.name));
        let all = others.chain([self.own_address()]);
        let peers = all.map(|peer| (peer.id, Peer { name: peer.name, address: peer.address }));
        match self.raft.initialize(peers.collect::<BTreeMap<_, _>>()).await {
            Ok(()) => Round::Moved,
            Err(error) => Round::Waiting(error.to_string()),
        }
    }

    fn own_address(&self) -> proto::PeerAddress {
        proto::PeerAddress {
            id: self.identity.id,
            name: self.identity.name.clone(),
            address: self.options.advertise.clone(),
        }
    }

    /// Asks these, beside those that are configured, to add this peer; waits until it is a member.
    pub(crate) async fn join(&self, addresses: Vec<String>) -> Result<(), ChangeError> {
        let arrived = || self.arrived.load(Ordering::Relaxed);
        if arrived() && *self.standing.borrow() == Standing::Member {
            self.has_joined(&addresses)?;
            // Others may have been removed without having heard of it: the leader decides.
            if self.lead.leads() {
                return Ok(());
            }
        }
        self.is_join_requested.store(true, Ordering::Relaxed);
        self.arrived.store(false, Ordering::Relaxed);
        self.stand(Standing::Outside("join requested".to_owned()));
        self.wish.send_replace(addresses);
        let deadline = Instant::now() + self.options.request_timeout;
        while !(arrived() && (self.is_led() || self.options.learner)) {
            if Instant::now() >= deadline {
                return match &*self.standing.borrow() {
                    Standing::Outside(reason) | Standing::Returning(reason) => {
                        Err(ChangeError::Refused(format!("not a voter yet, retrying: {reason}")))
                    }
                    Standing::Member | Standing::Removed => Err(ChangeError::Unknown),
                };
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// A member cannot join another cluster: what it holds would be gone, and the others would miss it.
    fn has_joined(&self, addresses: &[String]) -> Result<(), ChangeError> {
        let members = self.contacts.members();
        let known = |address: &String| members.values().any(|(peer, _)| peer.address == *address);
        if addresses.is_empty() || addresses.iter().any(known) {
            return Ok(());
        }
        let names: Vec<&str> = members.values().map(|(peer, _)| peer.name.as_str()).collect();
        Err(ChangeError::Refused(format!(
            "this peer is already in the cluster of `{}`: to join another one, stop it \
             (with `pontoon cluster leave` if there are other peers), list the other cluster's peers \
             in `cluster.join` instead of `initialPeers`, and start it with an empty data directory",
            names.join("`, `")
        )))
    }
}
