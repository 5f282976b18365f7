//! Peers borrow unused capacity directly from each other, so that dividing a limit does not strand it.
//!
//! A *round* is one call to each responsive peer, for all sources in the backlog. A source is in one round at a time. No leader
//! takes part, and a lender gives up capacity before it responds, so a lost message can only waste capacity. `rates/loans.rs`
//! and `flights/loans.rs` have the rules. This module does no I/O: `pontoon_limits::rate` makes the calls.

mod backlog;
mod lenders;
pub(super) mod message;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::backlog::{Backlog, Priority, Waiter};
pub use self::backlog::{Decision, Pending};
pub use self::lenders::Peer;
pub(super) use self::lenders::{Conditions, HANDOVER_LIFETIME, SharedConditions};
use self::lenders::{Lenders, PROBE_INTERVAL};
use self::message::{ITEMS_MAX, Item, Reply};
pub use self::message::{Request, Response};
use super::message::LeaseOf;
use super::{Flights, Limits, Protocol, Rates};

/// The average time between two rounds is at least this, whatever the traffic.
pub const ROUND_INTERVAL: Duration = Duration::from_millis(10);
/// The average seconds between two rounds for deferred sources, of which so many may follow each other without a pause.
pub(super) const DEFERRAL: f64 = 5.0;
const DEFERRED_BURST: f64 = 8.0;
/// Sources that a round takes from each queue.
const BATCH: usize = 1024;
/// The timeout is so many round trips, or so many times the last round's duration, within these bounds.
const TIMEOUT_ROUND_TRIPS: u32 = 5;
const TIMEOUT_LATENCIES: f64 = 4.0;
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
const TIMEOUT_MAX: Duration = Duration::from_millis(2500);
/// Limiters that are kept only for other peers. Nothing is lent of further ones.
const ADOPTED_MAX: usize = 1024;

/// This peer's side of the protocol, as borrower and as lender.
pub struct Broker {
    limits: Arc<Limits>,
    boot: u64,
    fingerprint: u64,
    lenders: Mutex<Lenders>,
    /// Limiters that only other peers' plans have, each with the time at which its loans no longer count.
    adopted: Mutex<BTreeMap<u64, (Limiter, f64)>>,
    rounds: AtomicU64,
    /// When a round may take deferred sources again.
    deferred_until: Mutex<f64>,
    has_exited: AtomicBool,
}

/// A call to make to each of `peers`. Its responses must go to [`Broker::finish`].
pub struct Round {
    pub peers: Vec<String>,
    pub request: Request,
    pub timeout: Duration,
    info: RoundInfo,
}

/// What limiters know of a round.
#[derive(Clone, Copy)]
pub(crate) struct RoundInfo {
    /// Pseudorandom.
    pub(super) id: u64,
    /// In seconds since the start.
    pub(super) sent: f64,
    /// How many peers it calls, and how many other members there are.
    pub(super) lenders: usize,
    pub(super) others: usize,
}

#[derive(Clone)]
enum Limiter {
    Rates(Arc<Rates>),
    Flights(Arc<Flights>),
}

impl Broker {
    pub fn new(limits: Arc<Limits>) -> Self {
        Self {
            boot: limits.shared.as_ref().map_or(0, |shared| shared.boot),
            fingerprint: limits.fingerprint(Protocol::Pipelined),
            limits,
            lenders: Mutex::default(),
            adopted: Mutex::default(),
            rounds: AtomicU64::new(0),
            deferred_until: Mutex::new(f64::NEG_INFINITY),
            has_exited: AtomicBool::new(false),
        }
    }

    /// Sets the other members and the round trip to the farthest. It also drives the timers: see [`Self::next_update`].
    pub fn update(&self, peers: Vec<Peer>, round_trip: Duration, now: Instant) {
        let now = self.limits.seconds(now);
        let timeout = (TIMEOUT_ROUND_TRIPS * round_trip).max(self.limits.lease_delay());
        self.change_lenders(now, |lenders| {
            lenders.set_peers(peers, now);
            // During an outage, limits on concurrent requests have leases and make no rounds.
            if self.limits.has_claims() {
                lenders.keep_probing(now);
            }
            let timeout = timeout.max(Duration::from_secs_f64(TIMEOUT_LATENCIES * lenders.latency));
            lenders.timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX).as_secs_f64();
            lenders.round_trip = round_trip.as_secs_f64();
        });
        self.adopted.lock().retain(|_, (_, until)| now < *until);
        if self.limits.backlog.has_deferred() || self.lenders.lock().is_probing(now) {
            self.limits.backlog.wake.notify_one();
        }
    }

    /// When [`Self::update`] is due. It can become earlier with a round, and when [`Self::notified`] returns.
    pub fn next_update(&self, now: Instant) -> Instant {
        let seconds = self.limits.seconds(now);
        let inherits = self.limits.conditions.load().is_some_and(|it| it.inherited > 0.0);
        let pause = if inherits || self.lenders.lock().is_probing(seconds) {
            PROBE_INTERVAL
        } else if self.limits.backlog.has_deferred() {
            (*self.deferred_until.lock() - seconds).max(PROBE_INTERVAL)
        } else {
            DEFERRAL
        };
        now + Duration::from_secs_f64(pause)
    }

    /// Waits until a round or a probe may be due.
    pub async fn notified(&self) {
        self.limits.backlog.wake.notified().await;
    }

    /// Begins a round for the sources in the backlog, if any is due.
    pub fn begin(&self, now: Instant) -> Option<Round> {
        let peers = self.lenders.lock().responsive();
        let mut round = self.round(peers, now);
        self.add_items(&mut round, self.limits.backlog.pop(BATCH));
        let (sent, pressing) = (round.info.sent, round.request.items.len());
        let mut deferred_until = self.deferred_until.lock();
        if sent >= *deferred_until {
            self.add_items(&mut round, self.limits.backlog.pop_deferred(BATCH));
        }
        if round.request.items.len() > pressing {
            *deferred_until = deferred_until.max(sent - DEFERRED_BURST * DEFERRAL) + DEFERRAL;
        }
        drop(deferred_until);
        if round.request.items.is_empty() {
            return None;
        }
        self.lenders.lock().keep_probing(sent);
        Some(round)
    }

    fn add_items(&self, round: &mut Round, sources: Vec<LeaseOf>) {
        for of in sources {
            let item = self.borrower(of).and_then(|limiter| match limiter {
                Limiter::Rates(rates) => rates.begin(of.source, &round.info).map(Item::Tokens),
                Limiter::Flights(flights) => flights.begin(of.source, &round.info).map(Item::Slots),
            });
            round.request.items.extend(item.map(|item| (of, item)));
        }
    }

    /// Begins an empty round for each peer that is not known to respond.
    pub fn probes(&self, now: Instant) -> Vec<Round> {
        let peers = self.lenders.lock().take_probes(self.limits.seconds(now));
        peers.into_iter().map(|peer| self.round(vec![peer], now)).collect()
    }

    /// Ends lending, and returns the round that leaves this peer's tokens to the others. Call it after the last request.
    /// `None` if it has none to leave, or too many buckets for one call.
    pub fn hand_over(&self, now: Instant) -> Option<Round> {
        self.has_exited.store(true, Ordering::SeqCst);
        let peers = self.lenders.lock().responsive();
        let mut round = self.round(peers, now);
        round.request.is_handover = true;
        let limiters: BTreeMap<_, _> = self.limits.rates.all().into_iter().collect();
        let items = &mut round.request.items;
        self.limits.buckets.for_each(|of, bucket| {
            if items.len() <= ITEMS_MAX
                && let Some(rates) = limiters.get(&of.limiter)
                && let Some(remainder) = rates.remainder(of.source, bucket, round.info.sent)
            {
                items.push((of, Item::Tokens(remainder)));
            }
        });
        (!limiters.is_empty() && items.len() <= ITEMS_MAX).then_some(round)
    }

    /// Ends a round. `responses` are in the order of its peers.
    pub fn finish(&self, round: &Round, responses: &[Option<Response>], now: Instant) {
        let now = self.limits.seconds(now);
        self.change_lenders(now, |lenders| {
            // A probe may have had to connect.
            if !round.request.items.is_empty() && responses.iter().all(Option::is_some) {
                lenders.latency = (now - round.info.sent).max(0.0);
            }
            for (peer, response) in round.peers.iter().zip(responses) {
                match response {
                    Some(response) => lenders.record_response(peer, response.boot),
                    None if round.request.items.is_empty() => {
                        lenders.record_failed_probe(peer, round.info.sent);
                    }
                    None => lenders.record_failure(peer, round.info.sent),
                }
            }
        });
        let (mut tokens, mut slots) = (Vec::new(), Vec::new());
        for (index, (of, _)) in round.request.items.iter().enumerate() {
            tokens.clear();
            slots.clear();
            for reply in responses.iter().flatten().filter_map(|it| it.replies.get(index)) {
                match *reply {
                    Reply::Tokens(reply) => tokens.push(reply),
                    Reply::Slots(reply) => slots.push(reply),
                }
            }
            match self.borrower(*of) {
                Some(Limiter::Rates(it)) => it.finish(of.source, &round.info, &tokens, now),
                Some(Limiter::Flights(it)) => it.finish(of.source, &round.info, &slots, now),
                None => {}
            }
        }
    }

    /// Handles another peer's round.
    pub fn respond(&self, peer: &str, request: &Request, now: Instant) -> Option<Response> {
        if request.fingerprint != self.fingerprint {
            return None;
        }
        let now = self.limits.seconds(now);
        let replies = if request.is_handover {
            self.inherit(request, now)?;
            self.change_lenders(now, |lenders| lenders.record_handover(peer, request.boot, now));
            self.limits.backlog.wake.notify_one();
            Vec::new()
        } else {
            self.change_lenders(now, |lenders| lenders.record_call(peer, request.boot));
            if self.lenders.lock().probe_after_call(peer, !request.items.is_empty(), now) {
                self.limits.backlog.wake.notify_one();
            }
            let has_priority = request.boot > self.boot;
            request.items.iter().map(|(of, item)| self.lend(*of, item, has_priority, now)).collect()
        };
        // Checked last, so that no token is both lent and handed over.
        (!self.has_exited.load(Ordering::SeqCst)).then_some(Response { boot: self.boot, replies })
    }

    fn lend(&self, of: LeaseOf, item: &Item, has_priority: bool, now: f64) -> Reply {
        let reply = match (self.adopt(of.limiter, item, now), item) {
            (Some(Limiter::Rates(rates)), Item::Tokens(request)) => {
                rates.lend(of.source, request, now).map(Reply::Tokens)
            }
            (Some(Limiter::Flights(flights)), Item::Slots(request)) => {
                flights.lend(of.source, *request, has_priority, now).map(Reply::Slots)
            }
            _ => None,
        };
        // This gives neither tokens nor slots.
        reply.unwrap_or(Reply::Slots(u32::MAX))
    }

    fn inherit(&self, request: &Request, now: f64) -> Option<()> {
        self.change_lenders(now, Lenders::end_handover);
        // What was spent of the part of another absent peer must stay spent.
        if self.limits.conditions.load().is_none_or(|conditions| conditions.absence.is_none()) {
            self.limits.buckets.for_each(|_, bucket| bucket.expect_handover(now));
        }
        for (of, item) in &request.items {
            if let (Limiter::Rates(rates), Item::Tokens(bucket)) =
                (self.adopt(of.limiter, item, now)?, item)
            {
                rates.inherit(of.source, bucket, now);
            }
        }
        Some(())
    }

    fn limiter(&self, id: u64) -> Option<Limiter> {
        let rates = self.limits.rates.find(&id).map(Limiter::Rates);
        rates.or_else(|| self.limits.flights.find(&id).map(Limiter::Flights))
    }

    /// The limiter of a source that is queued or in a round. If it is gone, a later one must not find the source in that state.
    fn borrower(&self, of: LeaseOf) -> Option<Limiter> {
        let limiter = self.limiter(of.limiter);
        if limiter.is_none() {
            self.limits.slots.shard(of)?.sources.remove(&of);
            self.limits.buckets.shard(of)?.sources.get_mut(&of)?.abandon_loan();
        }
        limiter
    }

    /// Finds a limiter, or creates it: this peer's plan may be behind, or lack the router's entry point.
    fn adopt(&self, id: u64, item: &Item, now: f64) -> Option<Limiter> {
        let mut adopted = self.adopted.lock();
        if !adopted.contains_key(&id) {
            let known = self.limiter(id);
            if known.is_some() || adopted.len() >= ADOPTED_MAX {
                return known;
            }
        }
        let (limiter, lifetime) = match item {
            Item::Tokens(request) => {
                let rates = self.limits.rates_by_id(id, request.rate);
                if request.yields {
                    rates.yield_without_quorum();
                }
                (Limiter::Rates(rates), request.rate.refill_time(self.limits.rules().even))
            }
            Item::Slots(request) => {
                (Limiter::Flights(self.limits.flights_by_id(id, request.amount)), 0.0)
            }
        };
        adopted.insert(id, (limiter.clone(), now + lifetime + super::timing::LESS.as_secs_f64()));
        Some(limiter)
    }

    fn round(&self, peers: Vec<String>, now: Instant) -> Round {
        let lenders = self.lenders.lock();
        let number = self.rounds.fetch_add(1, Ordering::Relaxed);
        let info = RoundInfo {
            id: self.limits.hash(&[&self.boot.to_le_bytes(), &number.to_le_bytes()]),
            sent: self.limits.seconds(now),
            lenders: peers.len(),
            others: lenders.others,
        };
        let (fingerprint, boot) = (self.fingerprint, self.boot);
        let request = Request { fingerprint, boot, is_handover: false, items: Vec::new() };
        Round { peers, request, timeout: Duration::from_secs_f64(lenders.timeout), info }
    }

    fn change_lenders(&self, now: f64, change: impl FnOnce(&mut Lenders)) {
        let mut lenders = self.lenders.lock();
        change(&mut lenders);
        self.limits.conditions.store(&lenders.conditions(now));
    }
}
