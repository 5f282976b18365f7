//! The shared state of one name, and the task that refreshes it while it is in use.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use std::{io, thread};

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::log_throttle;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, info, warn};

use super::records::{Answer, Records};
use super::{Error, system};

/// The bounds on the interval between two lookups, whatever the TTL.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_secs(30);
/// The interval after a failure grows from [`TTL_MIN`] to this.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A name that has not been used for this long is no longer refreshed.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a lookup is waited for if there is an earlier result to go on with.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// Early lookups are limited to one per [`TTL_MIN`], with a burst of this many.
const EARLY_LOOKUPS_BURST: u32 = 3;

static ENTRIES: LazyLock<Mutex<HashMap<Arc<str>, Weak<Entry>>>> = LazyLock::new(Mutex::default);
static STALE: Mutex<BTreeMap<Arc<str>, Error>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub(super) struct Entry {
    host: Arc<str>,
    /// Changes only while `state` is locked.
    version: AtomicU64,
    /// Set by the first use after each lookup, so that further uses only read.
    is_used: AtomicBool,
    subscribers: AtomicUsize,
    state: Mutex<State>,
    updated: Notify,
    refresh_requested: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) records: Records,
    pub(super) error: Option<Error>,
    pub(super) is_pending: bool,
    has_task: bool,
    failures: u32,
    /// When the lookup in progress was requested.
    lookup_started: Option<Instant>,
    /// When the whole burst of early lookups is available again.
    burst_restored: Option<Instant>,
}

/// Keeps a name refreshed.
#[derive(Debug)]
pub struct Subscription(Arc<Entry>);

impl Subscription {
    pub(super) fn new(entry: &Arc<Entry>) -> Self {
        entry.subscribers.fetch_add(1, Ordering::Relaxed);
        entry.mark_used();
        Self(Arc::clone(entry))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.0.subscribers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The names in use that keep an earlier answer because their lookups fail.
pub fn stale_names() -> BTreeMap<Arc<str>, Error> {
    STALE.lock().clone()
}

impl Entry {
    pub(super) fn of(host: &str) -> Arc<Self> {
        let mut entries = ENTRIES.lock();
        if let Some(entry) = entries.get(host).and_then(Weak::upgrade) {
            return entry;
        }
        let entry = Arc::new(Self {
            host: host.into(),
            version: AtomicU64::new(1),
            is_used: AtomicBool::new(false),
            subscribers: AtomicUsize::new(0),
            state: Mutex::new(State { is_pending: true, ..State::default() }),
            updated: Notify::new(),
            refresh_requested: Notify::new(),
        });
        entries.insert(Arc::clone(&entry.host), Arc::downgrade(&entry));
        entry
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    #[inline]
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn mark_used(self: &Arc<Self>) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.activate();
        }
    }

    #[cold]
    fn activate(self: &Arc<Self>) {
        let mut state = self.state();
        if !state.has_task {
            let runtime = match runtime() {
                Ok(runtime) => runtime,
                Err(error) => {
                    state.error = Some(Error::Local(error.raw_os_error().unwrap_or(libc::ENOMEM)));
                    state.is_pending = false;
                    self.announce();
                    return;
                }
            };
            let now = Instant::now();
            if state.records.expire(now) {
                self.announce();
            }
            (state.has_task, state.lookup_started) = (true, Some(now));
            drop(runtime.spawn(Arc::clone(self).run()));
        }
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        loop {
            let updated = self.updated.notified();
            if condition(&self.state()) {
                return;
            }
            updated.await;
        }
    }

    pub(super) async fn resolved(self: &Arc<Self>) {
        self.mark_used();
        let (is_pending, is_empty) = {
            let state = self.state();
            (state.is_pending, state.records.is_empty())
        };
        if is_pending {
            self.wait_until(|state| !state.is_pending).await;
        } else if is_empty {
            self.refreshed().await;
        }
    }

    pub(super) fn refresh(self: &Arc<Self>) {
        self.mark_used();
        let (mut state, now) = (self.state(), Instant::now());
        if state.has_task && state.lookup_started.is_none() && state.admit_early_lookup(now) {
            state.lookup_started = Some(now);
            self.refresh_requested.notify_one();
        }
    }

    pub(super) async fn refreshed(self: &Arc<Self>) {
        self.refresh();
        let Some(started) = self.state().lookup_started else { return };
        let finished = self.wait_until(move |state| state.lookup_started != Some(started));
        _ = timeout_at(started + REFRESH_WAIT, finished).await;
    }

    async fn run(self: Arc<Self>) {
        let mut last_used = Instant::now();
        loop {
            // Boxed, so that the task is small while it sleeps.
            let result = Box::pin(self.look_up()).await;
            let interval = self.publish(result);
            _ = timeout(interval, self.refresh_requested.notified()).await;
            let (mut state, now) = (self.state(), Instant::now());
            if self.is_used.swap(false, Ordering::Relaxed)
                || self.subscribers.load(Ordering::Relaxed) > 0
            {
                last_used = now;
            }
            if Arc::strong_count(&self) == 1 || now >= last_used + IDLE_TIMEOUT {
                (state.has_task, state.is_pending) = (false, true);
                STALE.lock().remove(&self.host);
                self.announce();
                return;
            }
            state.lookup_started.get_or_insert(now);
        }
    }

    async fn look_up(&self) -> Result<Answer, Error> {
        let previous = self.state().records.full_name();
        let mut lookup = pin!(system::look_up(&self.host, previous.as_deref()));
        if let Ok(result) = timeout(REFRESH_WAIT, &mut lookup).await {
            return result;
        }
        self.release_outdated_records();
        lookup.await
    }

    /// Lets those who wait for a slow lookup go on with the addresses from before the name became idle.
    fn release_outdated_records(&self) {
        let mut state = self.state();
        if state.is_pending && !state.records.is_empty() {
            state.is_pending = false;
            self.announce();
        }
    }

    /// Stores the result of a lookup, and returns the interval until the next.
    fn publish(&self, result: Result<Answer, Error>) -> Duration {
        let mut state = self.state();
        let before = (state.records.targets(0), state.is_pending, state.error.clone());
        let interval = state.apply(result, Instant::now());
        let (targets, error) = (state.records.targets(0), state.error.clone());
        if (&before.0, before.1, &before.2) != (&targets, false, &error) {
            self.version.fetch_add(1, Ordering::Relaxed);
        }
        drop(state);
        self.updated.notify_waiters();
        if before.0 != targets {
            debug!(name = %self.host, ?targets, "the addresses of a name have changed");
        }
        self.report(error, !before.0.is_empty(), !targets.is_empty());
        interval
    }

    fn report(&self, error: Option<Error>, had_addresses: bool, has_addresses: bool) {
        let name = &*self.host;
        let was_stale = match &error {
            Some(error) if has_addresses => {
                STALE.lock().insert(Arc::clone(&self.host), error.clone()).is_some()
            }
            _ => STALE.lock().remove(name).is_some(),
        };
        // One outage fails all names at once, so they share the throttle.
        let due = |cause| log_throttle::due("resolver", cause);
        match error {
            Some(error) if has_addresses => {
                if let Some(left_out) = due("stale") {
                    warn!(name, %error, left_out, "cannot refresh a name: keeping its last addresses");
                }
            }
            Some(error) if had_addresses => warn!(name, %error, "a name has lost its addresses"),
            None if was_stale => {
                if let Some(left_out) = due("recovered") {
                    info!(name, left_out, "a name resolves again");
                }
            }
            _ => {}
        }
    }

    fn announce(&self) {
        self.version.fetch_add(1, Ordering::Relaxed);
        self.updated.notify_waiters();
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut entries = ENTRIES.lock();
        // The host may already have a new entry.
        if entries.get(&self.host).is_some_and(|entry| entry.strong_count() == 0) {
            entries.remove(&self.host);
        }
    }
}

impl State {
    /// Returns the interval until the next lookup.
    fn apply(&mut self, result: Result<Answer, Error>, now: Instant) -> Duration {
        (self.is_pending, self.lookup_started) = (false, None);
        match result {
            Ok(answer) => {
                let interval = answer.ttl.clamp(TTL_MIN, TTL_MAX);
                self.records.update(answer, now);
                (self.error, self.failures) = (None, 0);
                interval
            }
            Err(error) => {
                if error == Error::NotFound {
                    self.records.remove_all();
                } else {
                    self.records.expire(now);
                }
                (self.error, self.failures) = (Some(error), self.failures.saturating_add(1));
                TTL_MIN.saturating_mul(self.failures).min(RETRY_INTERVAL_MAX)
            }
        }
    }

    fn admit_early_lookup(&mut self, now: Instant) -> bool {
        let restored = self.burst_restored.map_or(now, |at| at.max(now)) + TTL_MIN;
        let is_admitted = restored <= now + TTL_MIN * EARLY_LOOKUPS_BURST;
        if is_admitted {
            self.burst_restored = Some(restored);
        }
        is_admitted
    }
}

/// The resolver's runtime, which starts with the first lookup. A caller's runtime may be overloaded, or end before the name does.
pub(super) fn runtime() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
    let mut slot = RUNTIME.lock();
    if let Some(handle) = &*slot {
        return Ok(handle.clone());
    }
    // The thread comes first: if it could not start, dropping a runtime within another would panic.
    let (sender, receiver) = std::sync::mpsc::sync_channel::<tokio::runtime::Runtime>(1);
    thread::Builder::new().name("resolver".to_owned()).spawn(move || {
        if let Ok(runtime) = receiver.recv() {
            runtime.block_on(std::future::pending::<()>());
        }
    })?;
    let runtime = Builder::new_current_thread().enable_all().thread_name("resolver-nss").build()?;
    let handle = runtime.handle().clone();
    drop(sender.send(runtime));
    Ok(slot.insert(handle).clone())
}

#[cfg(test)]
mod tests {
    use super::super::records::STALE_MAX;
    use super::*;

    fn answer(ttl_seconds: u64) -> Answer {
        Answer::of_host("app.test", &[([10, 0, 0, 1], 0).into()], Duration::from_secs(ttl_seconds))
    }

    #[test]
    fn the_ttl_is_followed_within_bounds() {
        let interval = |ttl| State::default().apply(Ok(answer(ttl)), Instant::now()).as_secs();
        assert_eq!([0, 7, 600].map(interval), [1, 7, 30]);
    }

    #[test]
    fn an_answer_outlasts_failures_for_a_bounded_time() {
        for error in [Error::Timeout, Error::Rejected("Server Failure"), Error::Local(libc::EMFILE)]
        {
            let (mut state, start) = (State::default(), Instant::now());
            state.apply(Ok(answer(1)), start);
            state.apply(Err(error.clone()), start + STALE_MAX / 2);
            assert!(!state.records.is_empty(), "{error}");
            state.apply(Err(error.clone()), start + STALE_MAX);
            assert!(state.records.is_empty(), "{error}");
        }
    }

    #[test]
    fn a_name_that_is_gone_loses_its_answer_at_once() {
        let (mut state, now) = (State::default(), Instant::now());
        state.apply(Ok(answer(600)), now);
        let intervals = [(); 6].map(|()| state.apply(Err(Error::NotFound), now).as_secs());
        assert!(state.records.is_empty());
        assert_eq!(intervals, [1, 2, 3, 4, 5, 5]);
    }

    #[test]
    fn early_lookups_are_rate_limited() {
        let (mut state, start) = (State::default(), Instant::now());
        let admitted = [0, 1, 100].map(|seconds| {
            (0..10).filter(|_| state.admit_early_lookup(start + TTL_MIN * seconds)).count()
        });
        assert_eq!(admitted, [3, 1, 3]);
    }

    #[test]
    fn an_unused_name_has_no_task_and_ends_with_its_handles() {
        let entry = Entry::of("unused.test");
        assert!(Arc::ptr_eq(&entry, &Entry::of("unused.test")));
        assert!(!entry.state().has_task);
        drop(entry);
        assert!(!ENTRIES.lock().contains_key("unused.test"));
    }
}
