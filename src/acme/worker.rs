//! The leader's work: looks at what is asked for, has it ordered, and notes what came of it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pontoon_base::clock;
use pontoon_state::{Document, Documents, Revision};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::accounts::Accounts;
use super::book::{Asked, Book, Changes};
use super::leaf::Leaf;
use super::order::{Desk, Failure, Job, Outcome};
use super::resolver::Resolver;
use super::schedule::{Decision, Facts, decide, pause, share};
use super::state::{self, DOCUMENT, Issued, Key, Place, Record, State, encoded};

/// Orders at the same time.
const JOBS_MAX: usize = 20;
/// Longest sleep: the wall clock may be set.
const SLEEP_MAX: Duration = Duration::from_secs(30);
/// All is looked through so often, whatever happens.
const LOOK: Duration = Duration::from_hours(24);
/// A clock that is off by more has been set.
const JUMP: Duration = Duration::from_secs(5);
/// After something could not be stored.
const AGAIN: Duration = Duration::from_secs(2);
/// How long a resolver orders nothing after its authority has called it too busy, where that names no time.
const PAUSE: Duration = Duration::from_mins(1);
/// The longest: one order in an hour does no harm, and tells whether the limit is over.
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// Between two questions when to renew, where the authority names no time (RFC 9773 §4.3.2).
const ADVICE: Duration = Duration::from_hours(6);
const ADVICE_MAX: Duration = Duration::from_hours(24);

/// Orders that have ended, by result.
#[derive(Debug, Default)]
pub struct Counts {
    pub issued: AtomicU64,
    pub renewed: AtomicU64,
    pub failed: AtomicU64,
}

/// Orders and renews.
pub struct Worker {
    resolvers: BTreeMap<String, Arc<Resolver>>,
    book: Arc<dyn Book>,
    desk: Desk,
    counts: Arc<Counts>,
    keep_unused: BTreeMap<String, u64>,
    /// Those that can prove them.
    wildcards: BTreeSet<String>,
    lifetimes: BTreeMap<String, u64>,
}

/// What this leader knows beside the documents.
#[derive(Default)]
struct Memory {
    /// Certificates that resolvers have got, and the entries that they were read from.
    held: BTreeMap<Place, Leaf>,
    read: BTreeMap<Place, Revision>,
    /// When authorities want them renewed, and when they are asked again.
    advised: BTreeMap<Place, u64>,
    ask_again: BTreeMap<Place, Instant>,
    /// Those whose authority has answered, or cannot be asked.
    answered: BTreeSet<Place>,
    running: BTreeMap<Place, Vec<String>>,
    /// Until when authorities want no orders, by resolver.
    paused: BTreeMap<String, Instant>,
    /// Orders at the same time, of resolvers whose authority has limited the account: a slow start, which each success doubles.
    room: BTreeMap<String, usize>,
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
    Order {
        job: Box<Job>,
        renewal: bool,
        result: Result<Outcome, Failure>,
    },
    /// From and until when to renew, and when to ask again.
    Advice {
        place: Place,
        window: Option<(u64, u64)>,
        after: Duration,
    },
    /// What came of an order is stored, and another may begin.
    Noted(Place),
}

type Task<'a> = Pin<Box<dyn Future<Output = Done> + Send + 'a>>;

impl Worker {
    pub fn new(resolvers: Vec<Resolver>, book: Arc<dyn Book>, counts: Arc<Counts>) -> Self {
        let of = |value: fn(&Resolver) -> u64| {
            resolvers.iter().map(|one| (one.name.clone(), value(one))).collect()
        };
        let able = resolvers.iter().filter(|one| one.proves_wildcards());
        let wildcards = able.map(|one| one.name.clone()).collect();
        let keep_unused = of(|one| Duration::from(one.options.keep_unused).as_secs());
        let hours = |one: &Resolver| u64::try_from(one.options.certificates_duration).unwrap_or(1);
        Self {
            keep_unused,
            wildcards,
            lifetimes: of(hours).into_iter().map(|(name, hours)| (name, hours * 3600)).collect(),
            resolvers: resolvers.into_iter().map(|one| (one.name.clone(), Arc::new(one))).collect(),
            desk: Desk { book: book.clone(), accounts: Accounts::default() },
            book,
            counts,
        }
    }

    /// Works until `stop`; what is on its way then is left to the next leader.
    pub async fn run(&self, stop: CancellationToken) {
        stop.run_until_cancelled(self.work()).await;
    }

    async fn work(&self) {
        let mut watch = self.book.watch();
        let mut tasks: FuturesUnordered<Task<'_>> = FuturesUnordered::new();
        let mut memory = Memory::default();
        let mut seen: Option<Seen> = None;
        let mut wake = Instant::now();
        let mut wall = Wall::new();
        loop {
            watch.borrow_and_update();
            let documents = self.book.documents();
            let now = clock::now().as_secs();
            let new = Seen::of(&documents, self.book.asked());
            // Most revisions are not about certificates.
            if wall.was_set() || Instant::now() >= wake || seen.as_ref() != Some(&new) {
                let state = State::of(&documents);
                memory.read(&documents, &self.resolvers);
                let decision = self.decide(&state, &new.asked, &memory, now);
                if !self.note(&state, &decision, memory.running.is_empty()).await {
                    tokio::time::sleep(AGAIN).await;
                    continue;
                }
                let next = decision.next.map(|next| Duration::from_secs(next.saturating_sub(now)));
                wake = Instant::now() + next.unwrap_or(LOOK).min(LOOK);
                self.begin(&state, decision, &mut memory, &tasks);
                let asked = self.ask(&state, &mut memory, &tasks);
                let others = memory.paused.values().copied().chain(asked);
                wake = others.fold(wake, Instant::min);
                seen = Some(new);
            }
            let sleep = wake.saturating_duration_since(Instant::now()).clamp(AGAIN / 2, SLEEP_MAX);
            tokio::select! {
                Some(done) = tasks.next(), if !tasks.is_empty() => {
                    self.settle(done, &mut memory, &tasks);
                    seen = None;
                }
                changed = watch.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(sleep) => {}
            }
        }
    }

    fn decide(&self, state: &State, asked: &Asked, memory: &Memory, now: u64) -> Decision {
        let unadvised = memory.held.iter().filter(|(place, leaf)| {
            !leaf.identifier.is_empty()
                && !memory.answered.contains(*place)
                && self.resolvers.contains_key(&place.0)
        });
        decide(&Facts {
            wanted: &asked.wanted,
            held: &memory.held,
            others: &asked.others,
            state,
            advised: &memory.advised,
            unadvised: &unadvised.map(|(place, _)| place.clone()).collect(),
            running: &memory.running,
            keep_unused: &self.keep_unused,
            wildcards: &self.wildcards,
            lifetimes: &self.lifetimes,
            now,
        })
    }

    /// Stores what has been decided; false if that was not possible.
    async fn note(&self, state: &State, decision: &Decision, idle: bool) -> bool {
        let mut changes = Changes::default();
        for ((resolver, id), record) in &decision.records {
            let key = Key::Certificate { resolver, id }.to_string();
            match record {
                Some(record) => changes.set.push((key, encoded(record))),
                None => changes.delete.push(key),
            }
        }
        if idle && decision.due.is_empty() {
            // Answers whose leader has ended before it could take them away.
            let answers = state.answers.keys().map(|(kind, of)| Key::Answer { kind, of });
            changes.delete.extend(answers.map(|key| key.to_string()));
            let renewals =
                state.renewals.keys().map(|(resolver, id)| Key::Renewal { resolver, id });
            changes.delete.extend(renewals.map(|key| key.to_string()));
        }
        if !changes.is_empty() && self.book.store(DOCUMENT, changes).await.is_err() {
            return false;
        }
        let mut ended: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (resolver, id) in &decision.ended {
            info!(resolver, certificate = id, "certificate removed: it has expired and is unused");
            let document = state::document_of(resolver);
            ended.entry(document).or_default().push(state::certificate_key(id));
        }
        for (document, delete) in ended {
            let changes = Changes { delete, ..Changes::default() };
            if self.book.store(&document, changes).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Starts what is due, as far as there is room.
    fn begin<'a>(
        &'a self,
        state: &State,
        decision: Decision,
        memory: &mut Memory,
        tasks: &FuturesUnordered<Task<'a>>,
    ) {
        let now = Instant::now();
        memory.paused.retain(|_, until| *until > now);
        for (place, names) in decision.due {
            if memory.running.len() >= JOBS_MAX {
                return;
            }
            let Some(resolver) = self.resolvers.get(&place.0) else { continue };
            let running = memory.running.keys().filter(|(resolver, _)| *resolver == place.0);
            let room = memory.room.get(&place.0).copied().unwrap_or(JOBS_MAX);
            if memory.paused.contains_key(&place.0) || running.count() >= room {
                continue;
            }
            let mut known = state.records.get(&place).cloned().unwrap_or_default();
            if state::id(&known.names) != state::id(&names) {
                // It is for other names.
                known.order = None;
            }
            let held = memory.held.get(&place);
            let mut job = Box::new(Job {
                resolver: resolver.clone(),
                id: place.1.clone(),
                record: Record { names: names.clone(), ..known },
                replaces: held.map(|leaf| leaf.identifier.clone()).unwrap_or_default(),
            });
            let renewal = held.is_some();
            info!(resolver = place.0, ?names, renewal, "certificate ordered");
            memory.running.insert(place, names);
            tasks.push(Box::pin(async move {
                let result = self.desk.carry_out(&mut job).await;
                Done::Order { job, renewal, result }
            }));
        }
    }

    /// Notes what came of an order, or of a question.
    fn settle<'a>(&'a self, done: Done, memory: &mut Memory, tasks: &FuturesUnordered<Task<'a>>) {
        let (job, renewal, result) = match done {
            Done::Order { job, renewal, result } => (job, renewal, result),
            Done::Noted(place) => {
                memory.running.remove(&place);
                return;
            }
            Done::Advice { place, window, after } => {
                memory.ask_again.insert(place.clone(), Instant::now() + after);
                memory.answered.insert(place.clone());
                if let Some((start, end)) = window {
                    memory.advised.insert(place.clone(), start + share(&place.1, end - start));
                }
                return;
            }
        };
        let Job { resolver, id, record, .. } = *job;
        let place = (resolver.name.clone(), id);
        let record = match result {
            Ok(Outcome::Rehearsed) => {
                Record { order: None, rehearsed: true, next_try: 0, ..record }
            }
            Ok(Outcome::Issued) => {
                memory.advised.remove(&place);
                memory.ask_again.remove(&place);
                memory.widen(&place.0);
                let count = if renewal { &self.counts.renewed } else { &self.counts.issued };
                count.fetch_add(1, Ordering::Relaxed);
                let told = if renewal { "certificate renewed" } else { "certificate issued" };
                info!(resolver = resolver.name, names = ?record.names, "{told}");
                let Record { names, directory, .. } = record;
                let issued_at = clock::now().as_secs();
                Record { names, directory, issued_at, ..Record::default() }
            }
            Err(Failure::Book(error)) => {
                // The order is where it was, and is taken up as by another leader.
                warn!(%error, names = ?record.names, "certificate order interrupted");
                tasks.push(Box::pin(async move {
                    tokio::time::sleep(AGAIN).await;
                    Done::Noted(place)
                }));
                return;
            }
            Err(failure) if failure.is_about_account(&record.names) => {
                limited(&resolver.name, record, &failure, memory)
            }
            Err(failure) => self.failed(&place, record, &failure, memory),
        };
        tasks.push(Box::pin(self.noted(place, record)));
    }

    /// Stores what came of an order, however long that takes: without it, it would be ordered again at once.
    async fn noted(&self, place: Place, mut record: Record) -> Done {
        let (resolver, id) = (&*place.0, &*place.1);
        loop {
            // The entry of a request overrides the backoff, so the record takes over one that this order has not satisfied.
            record.requested |= state::has_open_request(&self.book.documents(), resolver, id);
            let changes = Changes {
                set: vec![(Key::Certificate { resolver, id }.to_string(), encoded(&record))],
                delete: vec![Key::Renewal { resolver, id }.to_string()],
            };
            match self.book.store(DOCUMENT, changes).await {
                Ok(_) => return Done::Noted(place),
                Err(error) => {
                    warn!(%error, names = ?record.names, "certificate order not recorded");
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// The record after a failure.
    fn failed(
        &self,
        place: &Place,
        record: Record,
        failure: &Failure,
        memory: &mut Memory,
    ) -> Record {
        let now = clock::now().as_secs();
        self.counts.failed.fetch_add(1, Ordering::Relaxed);
        let failures = record.failures.saturating_add(1);
        let after = failure.after().map(|after| after.as_secs());
        let held = memory.held.get(place);
        let life = held.map(|leaf| leaf.not_after.saturating_sub(leaf.not_before));
        let wait = pause(failures, after, life);
        // As in Traefik: whoever has not set a level must see it, too.
        error!(
            error = %failure,
            resolver = place.0,
            names = ?record.names,
            failures,
            next_try_seconds = wait,
            "certificate not issued"
        );
        Record {
            order: record.order.filter(|order| failure.leaves_order() && !order.url.is_empty()),
            failures,
            rehearsed: false,
            next_try: now.saturating_add(wait),
            failed_at: now,
            last_error: failure.to_string(),
            ..record
        }
    }

    /// Asks authorities when they want certificates renewed. When to do so again.
    fn ask<'a>(
        &'a self,
        state: &State,
        memory: &mut Memory,
        tasks: &FuturesUnordered<Task<'a>>,
    ) -> Option<Instant> {
        let now = Instant::now();
        let mut next: Option<Instant> = None;
        let mut free = JOBS_MAX.saturating_sub(tasks.len());
        for (place, leaf) in &memory.held {
            let Some(resolver) = self.resolvers.get(&place.0) else { continue };
            if leaf.identifier.is_empty() {
                continue;
            }
            let at = memory.ask_again.get(place).copied().unwrap_or(now);
            if at > now || free == 0 {
                next = Some(next.map_or(at, |next| next.min(at)));
                continue;
            }
            free -= 1;
            // Until there is an answer.
            memory.ask_again.insert(place.clone(), now + ADVICE);
            let directory = state.records.get(place).map(|record| record.directory.clone());
            let directory = directory.filter(|directory| !directory.is_empty());
            let directory = directory.unwrap_or_else(|| resolver.options.ca_server.clone());
            let (place, identifier) = (place.clone(), leaf.identifier.clone());
            tasks.push(Box::pin(async move {
                let session = self.desk.accounts.session(&self.book, resolver, &directory).await;
                let said = match session {
                    Ok(session) => session.renewal(&identifier).await.ok().flatten(),
                    Err(_) => None,
                };
                let after = said.map_or(ADVICE, |(_, after)| after);
                let window = said.map(|(window, _)| window);
                let after = after.clamp(Duration::from_mins(1), ADVICE_MAX);
                Done::Advice { place, window, after }
            }));
        }
        next
    }
}

/// The record of an order that the authority has refused for the sake of the account: nothing is wrong with its names.
/// All orders of the resolver wait, and begin again one by one.
fn limited(resolver: &str, record: Record, failure: &Failure, memory: &mut Memory) -> Record {
    let wait = failure.after().unwrap_or(PAUSE).clamp(Duration::from_secs(1), PAUSE_MAX);
    memory.paused.insert(resolver.to_owned(), Instant::now() + wait);
    memory.room.insert(resolver.to_owned(), 1);
    warn!(
        error = %failure,
        resolver,
        next_try_seconds = wait.as_secs(),
        "the CA is rate limiting the account; all orders are delayed"
    );
    let now = clock::now().as_secs();
    Record {
        order: record.order.filter(|order| failure.leaves_order() && !order.url.is_empty()),
        next_try: now.saturating_add(wait.as_secs()),
        failed_at: now,
        last_error: failure.to_string(),
        ..record
    }
}

/// What a decision went by, to see whether it is still good.
#[derive(PartialEq)]
struct Seen {
    documents: Vec<(String, Revision)>,
    asked: Arc<Asked>,
}

impl Seen {
    fn of(documents: &Documents, asked: Arc<Asked>) -> Self {
        let mine = documents.documents.iter().filter(|(name, _)| name.ends_with(DOCUMENT));
        let revision =
            |(name, document): (&String, &Arc<Document>)| (name.clone(), document.revision);
        Self { documents: mine.map(revision).collect(), asked }
    }
}

impl Memory {
    /// After a success: the authority has room again.
    fn widen(&mut self, resolver: &str) {
        if let Some(room) = self.room.get_mut(resolver) {
            *room = room.saturating_mul(2);
            if *room >= JOBS_MAX {
                self.room.remove(resolver);
            }
        }
    }

    /// Reads the certificates that are new.
    fn read(&mut self, documents: &Documents, resolvers: &BTreeMap<String, Arc<Resolver>>) {
        let mut there = BTreeSet::new();
        for resolver in resolvers.keys() {
            for (id, entry) in state::entries(documents, resolver) {
                let place = (resolver.clone(), id);
                if self.read.get(&place) != Some(&entry.revision)
                    && let Some(issued) = Issued::read(&place.1, &entry.bytes)
                    && let Some(leaf) = Leaf::of(&issued.chain)
                {
                    // Those of the leaf have no main name.
                    let leaf = Leaf { names: issued.names, ..leaf };
                    self.held.insert(place.clone(), leaf);
                    self.read.insert(place.clone(), entry.revision);
                }
                there.insert(place);
            }
        }
        self.held.retain(|place, _| there.contains(place));
        self.read.retain(|place, _| there.contains(place));
        self.advised.retain(|place, _| there.contains(place));
        self.ask_again.retain(|place, _| there.contains(place));
        self.answered.retain(|place| there.contains(place));
    }
}
