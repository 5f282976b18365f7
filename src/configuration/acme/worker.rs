//! The leader's loop: decides what is due, starts orders, queries and operations, and stores their results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use pontoon_base::{clock, log_throttle};
use pontoon_state::records::{Kind, Write};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::agenda::Agenda;
use super::book::{Batch, Book, BookError};
use super::lanes::{Cause, Lanes, Wait};
use super::order::{Desk, Failure, Job, Outcome};
pub use super::outcome::Counts;
use super::reachability::{self, Outages};
use super::renewal_info::{self, Response};
use super::resolver::Resolver;
use super::schedule::Decision;
use super::state::{self, Key, Place, Record, RenewalInfo, key_of};
use super::{migration, operations, outcome};

/// Queries for renewal information at the same time.
const QUERIES_MAX: usize = 8;
/// Their results are collected this long, to be stored together.
const QUERIES_BATCH: Duration = Duration::from_secs(1);
/// Longest sleep: the wall clock may be set.
const SLEEP_MAX: Duration = Duration::from_secs(30);
/// Everything is reviewed this often, whatever happens.
const REVIEW: Duration = Duration::from_hours(24);
/// A clock that is off by more has been set.
const JUMP: Duration = Duration::from_secs(5);
/// All orders of a new leader wait for its probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// After something could not be stored.
const RETRY: Duration = Duration::from_secs(2);

/// Orders and renews.
pub struct Worker {
    resolvers: BTreeMap<String, Arc<Resolver>>,
    book: Arc<dyn Book>,
    desk: Desk,
    counts: Arc<Counts>,
    outages: Arc<Outages>,
}

/// What this leader knows beside the replicated state.
struct Memory<'a> {
    agenda: Agenda,
    lanes: Lanes,
    tasks: FuturesUnordered<BoxFuture<'a, Done>>,
    querying: BTreeSet<Place>,
    operating: BTreeSet<Arc<str>>,
    /// When the next decision is due even if nothing changes.
    wake: Instant,
}

/// Tells when the wall clock has been set: what was decided by it does not count any more.
struct Wall {
    time: Duration,
    since: Instant,
}

impl Wall {
    fn new() -> Self {
        Self { time: clock::now(), since: Instant::now() }
    }

    /// Whether it was since the last question.
    fn was_set(&mut self) -> bool {
        let expected = self.time + self.since.elapsed();
        *self = Self::new();
        self.time.abs_diff(expected) > JUMP
    }
}

/// What has ended.
enum Done {
    Order(Box<Job>, Result<Outcome, Failure>),
    /// The result of an order is stored, and another may start.
    Stored(Place),
    Query(Place, RenewalInfo),
    Operation(Arc<str>),
}

impl Worker {
    pub fn new(
        resolvers: Vec<Resolver>,
        book: Arc<dyn Book>,
        counts: Arc<Counts>,
        outages: Arc<Outages>,
    ) -> Self {
        Self {
            resolvers: resolvers.into_iter().map(|one| (one.name.clone(), Arc::new(one))).collect(),
            desk: Desk::new(book.clone()),
            book,
            counts,
            outages,
        }
    }

    /// Works until `stop`; what is on its way then is left to the next leader.
    pub async fn run(&self, stop: CancellationToken) {
        stop.run_until_cancelled(self.work()).await;
    }

    /// Ends the backoff of orders for which an earlier leader could not reach the CA, if this one can.
    async fn retry_unreachable(&self, resolver: &Resolver) -> Result<(), BookError> {
        let mut delayed = Vec::new();
        for (key, record) in self.book.inventory().unsettled() {
            let (name, id) = state::place_of(key);
            if name == resolver.name
                && record.unreachable
                && record.next_try > clock::now().as_secs()
            {
                delayed.push((id, record));
            }
        }
        if delayed.is_empty() {
            return Ok(());
        }
        if timeout(PROBE_TIMEOUT, reachability::probe(resolver)).await != Ok(true) {
            self.outages.set(&resolver.name, true);
            return Ok(());
        }
        let mut batch = Batch::default();
        for (id, record) in delayed {
            batch.order(
                &resolver.name,
                &id,
                Some(Record { next_try: 0, unreachable: false, ..record }),
            );
            if batch.is_full() {
                self.store(std::mem::take(&mut batch)).await?;
            }
        }
        self.store(batch).await
    }

    async fn work(&self) {
        for resolver in self.resolvers.values() {
            if let Err(error) = self.retry_unreachable(resolver).await {
                warn!(%error, resolver = resolver.name, "failed orders keep their backoff");
            }
        }
        let policies = self.resolvers.iter().map(|(name, one)| (name.clone(), one.policy()));
        let mut memory = Memory {
            agenda: Agenda::new(policies.collect()),
            lanes: Lanes::default(),
            tasks: FuturesUnordered::new(),
            querying: BTreeSet::new(),
            operating: BTreeSet::new(),
            wake: Instant::now(),
        };
        for (name, resolver) in &self.resolvers {
            if let Some(on_demand) = &resolver.options.on_demand {
                memory.lanes.set_quota(name, on_demand.max_orders);
            }
        }
        let (mut watch, mut wall) = (self.book.watch(), Wall::new());
        let (mut reviewed, mut rest_until) = (Instant::now(), Instant::now());
        loop {
            watch.borrow_and_update();
            let start = Instant::now();
            let is_changed = memory.agenda.follow(self.book.inventory(), self.book.asked());
            if wall.was_set() || reviewed.elapsed() >= REVIEW {
                memory.agenda.review_all();
                (reviewed, memory.wake) = (start, start);
                // A conflict means that the chain is in use again.
                drop(self.store(migration::unused_chains(&memory.agenda.inventory)).await);
            }
            if is_changed {
                memory.wake = memory.wake.min(start);
            }
            if start >= memory.wake.max(rest_until) {
                rest_until = self.decide(&mut memory).await;
            }
            self.start_queries(&mut memory);
            let wake = memory.wake.max(rest_until).min(Instant::now() + SLEEP_MAX);
            tokio::select! {
                Some(done) = memory.tasks.next() => self.settle(done, &mut memory),
                changed = watch.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(wake) => {}
            }
        }
    }

    /// Makes one decision and acts on it. Returns the earliest time for the next, so that deciding takes at most half a core.
    async fn decide<'a>(&'a self, memory: &mut Memory<'a>) -> Instant {
        let (start, now) = (Instant::now(), clock::now());
        let decision = memory.agenda.decide(&memory.lanes.running, now.as_secs());
        let rest_until = Instant::now() + start.elapsed();
        if let Err(error) = self.store_decision(&decision, memory).await {
            if log_throttle::due("acme", "decision").is_some() {
                warn!(%error, "the state of certificates was not stored; retrying");
            }
            decision.records.keys().for_each(|place| memory.agenda.review(place));
            return Instant::now() + RETRY;
        }
        let next =
            memory.agenda.next_time().map(|next| Duration::from_secs(next).saturating_sub(now));
        let next =
            if memory.agenda.has_changes() { Duration::ZERO } else { next.unwrap_or(REVIEW) };
        memory.wake = start + next.min(REVIEW);
        self.start_orders(decision, memory);
        self.start_operations(memory);
        if memory.lanes.running.is_empty() && memory.agenda.has_renewals() {
            // No order will end and cause the next decision.
            memory.wake = start;
        }
        rest_until
    }

    async fn store(&self, batch: Batch) -> Result<(), BookError> {
        if batch.is_empty() { Ok(()) } else { self.book.commit(batch).await.map(drop) }
    }

    async fn store_decision(
        &self,
        decision: &Decision,
        memory: &mut Memory<'_>,
    ) -> Result<(), BookError> {
        let mut batch = Batch::default();
        for (place @ (resolver, id), record) in &decision.records {
            if decision.ended.contains(place) {
                info!(
                    resolver,
                    certificate = id,
                    "certificate removed: it has expired and is unused"
                );
                batch.delete_certificate(resolver, id);
            } else {
                batch.order(resolver, id, record.clone());
            }
            if batch.is_full() {
                self.store(std::mem::take(&mut batch)).await?;
            }
        }
        if memory.lanes.running.is_empty() && decision.due.is_empty() {
            // Left behind by a leader that stopped, or about certificates that are not renewed.
            let state = memory.agenda.inventory.state();
            for (kind, of) in state.answers.keys() {
                batch.entry(Key::Answer { kind, of }, None);
            }
            for (resolver, id) in state.renewals.keys() {
                batch.entry(Key::Renewal { resolver, id }, None);
            }
        }
        self.store(batch).await
    }

    /// Starts what is due, as far as there is room: renewals, then what handshakes wait for, then the rest.
    fn start_orders<'a>(&'a self, decision: Decision, memory: &mut Memory<'a>) {
        let inventory = memory.agenda.inventory.clone();
        let due = decision.due.into_iter().map(|(place, names)| {
            let held = inventory.certificates().get(key_of(&place.0, &place.1).as_str());
            let is_configured = memory.agenda.asked.any(&place.0, &names);
            let cause = match held {
                Some(_) => Cause::Renewal,
                None if is_configured => Cause::Configured,
                None => Cause::OnDemand,
            };
            (cause, place, names, held, is_configured)
        });
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(cause, ..)| *cause == Cause::Configured);
        for (cause, place, names, held, is_configured) in due {
            let Some(resolver) = self.resolvers.get(&place.0) else { continue };
            if let Err(wait) = memory.lanes.start(&place, &names, cause) {
                memory.delay(&place, &wait);
                continue;
            }
            let mut known = inventory.order(&key_of(&place.0, &place.1)).unwrap_or_default();
            if state::id(&known.names) != state::id(&names) {
                // It is for other names.
                known.order = None;
            }
            info!(resolver = place.0, ?names, renewal = held.is_some(), "certificate ordered");
            let mut job = Box::new(Job {
                resolver: resolver.clone(),
                is_requested: known.requested || inventory.has_open_request(&place.0, &place.1),
                id: place.1,
                record: Record { names, ..known },
                replaces: held.map(|certificate| certificate.leaf()),
                cause,
                needs_permission: held.is_some() && !is_configured,
                account: String::new(),
            });
            memory.tasks.push(Box::pin(async move {
                let result = self.desk.carry_out(&mut job).await;
                Done::Order(job, result)
            }));
        }
    }

    fn start_queries<'a>(&'a self, memory: &mut Memory<'a>) {
        while memory.querying.len() < QUERIES_MAX
            && let Some(place) = memory.agenda.next_query()
        {
            let (inventory, key) = (&memory.agenda.inventory, key_of(&place.0, &place.1));
            let Some(resolver) = self.resolvers.get(&place.0) else { continue };
            let Some(certificate) = inventory.certificates().get(key.as_str()) else { continue };
            if memory.agenda.has_answer(&place) || !memory.querying.insert(place.clone()) {
                continue;
            }
            let (identifier, record) =
                (certificate.leaf().identifier, inventory.order(&key).unwrap_or_default());
            memory.tasks.push(Box::pin(async move {
                let directory = resolver.issuer(&record.directory);
                let response =
                    match self.desk.accounts.session(&self.book, resolver, directory).await {
                        Ok(session) => session.renewal(&identifier).await,
                        Err(_) => Response::TemporaryError,
                    };
                let now = clock::now().as_secs();
                Done::Query(
                    place,
                    renewal_info::updated(record.renewal_info, &identifier, response, now),
                )
            }));
        }
    }

    fn start_operations<'a>(&'a self, memory: &mut Memory<'a>) {
        for (key, operation) in operations::open(&memory.agenda.inventory) {
            if memory.operating.len() < QUERIES_MAX && memory.operating.insert(key.clone()) {
                memory.tasks.push(Box::pin(async move {
                    let resolver = self.resolvers.get(&operation.resolver);
                    operations::carry_out(&self.desk, resolver, &key, operation).await;
                    Done::Operation(key)
                }));
            }
        }
    }

    fn settle<'a>(&'a self, done: Done, memory: &mut Memory<'a>) {
        let mut wake = Instant::now();
        match done {
            Done::Order(job, result) => {
                let place = (job.resolver.name.clone(), job.id.clone());
                self.outages.set(&place.0, result.as_ref().is_err_and(Failure::is_unreachable));
                let record = outcome::record(*job, result, &mut memory.lanes, &self.counts);
                return memory.tasks.push(Box::pin(self.store_outcome(place, record)));
            }
            Done::Stored(place) => {
                memory.lanes.end(&place);
                memory.agenda.review(&place);
            }
            Done::Query(place, info) => {
                memory.querying.remove(&place);
                memory.agenda.answer(place, info);
                if !memory.querying.is_empty() || memory.agenda.has_queries() {
                    wake += QUERIES_BATCH;
                }
            }
            Done::Operation(key) => drop(memory.operating.remove(&key)),
        }
        memory.wake = memory.wake.min(wake);
    }

    /// Stores the result of an order, however long that takes: without it, it would be ordered again at once.
    async fn store_outcome(&self, place: Place, record: Option<Record>) -> Done {
        let Some(mut record) = record else {
            sleep(RETRY).await;
            return Done::Stored(place);
        };
        let (resolver, id, key) = (&*place.0, &*place.1, key_of(&place.0, &place.1));
        loop {
            let (inventory, mut batch) = (self.book.inventory(), Batch::default());
            // The entry of a request overrides the backoff, so the record takes over one that this order has not satisfied.
            record.requested |= inventory.has_open_request(resolver, id);
            batch.order(resolver, id, Some(record.clone()));
            if inventory.state().renewals.contains_key(&place) {
                batch.entry(Key::Renewal { resolver, id }, None);
            }
            if !record.rehearsed && inventory.records().of(Kind::RequestedNames).get(&key).is_some()
            {
                batch.record(Write::delete(Kind::RequestedNames, &*key));
            }
            match self.book.commit(batch).await {
                Ok(_) => return Done::Stored(place),
                Err(error) => {
                    warn!(%error, names = ?record.names, "certificate order not recorded");
                }
            }
            sleep(RETRY).await;
        }
    }
}

impl Memory<'_> {
    /// Notes when an order that cannot start is tried again.
    fn delay(&mut self, place: &Place, wait: &Wait) {
        let (Wait::Paused(delay) | Wait::Quota(delay)) = *wait else { return };
        if matches!(wait, Wait::Quota(_))
            && log_throttle::due(&place.0, "onDemand.maxOrders").is_some()
        {
            warn!(
                resolver = place.0,
                "on-demand certificates are delayed: `onDemand.maxOrders` is used up"
            );
        }
        self.agenda.postpone(place, (clock::now() + delay).as_secs());
        self.wake = self.wake.min(Instant::now() + delay);
    }
}
