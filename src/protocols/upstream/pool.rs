//! The connection pool of one server, per core.
//!
//! HTTP/1 connections wait idle in LIFO order, so that those which are not needed can expire. HTTP/2 connections are
//! shared by requests. A server may turn out to speak either: ALPN says so on each new connection.
//!
//! A connection whose address has left the server's name, or whose path has changed, finishes its requests, and gets no more.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::{cores, timer};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::connector::{ConnectError, Protocol, Scheme, Stream, Target, Validity};
use super::descriptors::{Account, SHORTAGE, SHORTAGE_IDLE_TIMEOUT, Wait};
use super::gauge::Open;
use super::h1::Connection;
use super::h2::{self, Multiplexed};
use super::io_timeout;
use super::tls::Configs;

/// Times that a request waits for a connection which others then have filled, before it makes one of its own.
const SHARED_DIALS_MAX: usize = 4;
/// The idle timeout of connections above the pool's limit. Closing them at once would make each burst of requests reopen
/// them.
const SURPLUS_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The hard cap on idle connections, as a multiple of the pool's limit.
const SURPLUS_FACTOR_MAX: usize = 16;
/// How often idle connections are checked for whether the upstream has closed them. This takes no system call for open ones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);
/// Servers close idle connections after as little as a second, mostly without saying when.
const SAFE_IDLE_TIME: Duration = Duration::from_millis(900);

/// What a transport says about its pools.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) dial_timeout: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) idle_per_core: usize,
    pub(super) silence: io_timeout::Limits,
    pub(super) http2: h2::Settings,
    pub(super) tls: Arc<Configs>,
    /// `https` servers may choose HTTP/2.
    pub(super) offers_http2: bool,
}

/// The connections to one server.
pub(super) struct Pool {
    target: Arc<Target>,
    settings: Settings,
    /// One per core, and the last for threads that are none: health probes and the like keep their connections to
    /// themselves, since a connection wakes the runtime on which it was made.
    cells: Box<[Arc<LocalPool>]>,
    /// One of its connections has led to an entry point of the cluster.
    leads_back: AtomicBool,
}

/// The kind of connection that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    /// Any connection.
    Any,
    /// One that its server is not about to close, for a request that cannot be repeated.
    Recent,
    /// A connection that may leave HTTP.
    Http1,
    /// A new one: an idle connection has just turned out to be closed.
    Fresh,
}

/// A connection for one request.
pub(super) enum Lease {
    /// It goes back to the cell.
    Http1(Connection<Stream>, Arc<LocalPool>),
    Http2(h2::Lease),
}

impl Pool {
    pub(super) fn new(target: Target, settings: Settings) -> Self {
        let cells = (0..=cores::count()).map(|_| LocalPool::new(&settings)).collect();
        Self { cells, target: Arc::new(target), settings, leads_back: false.into() }
    }

    /// A pool for the same server that never reuses connections.
    pub(super) fn unpooled(&self) -> Self {
        let settings = Settings { idle_timeout: None, idle_per_core: 0, ..self.settings.clone() };
        Self {
            cells: Box::new([LocalPool::new(&settings)]),
            target: Arc::clone(&self.target),
            leads_back: false.into(),
            settings,
        }
    }

    #[inline]
    pub(super) fn leads_back(&self) -> bool {
        self.leads_back.load(Relaxed)
    }

    /// A connection of the calling core that is there already: an idle one, or a stream on a shared one.
    pub(super) fn ready(&self, want: Requirement, now: Instant) -> Option<Lease> {
        let home = self.local();
        home.lock().take(self.effective_requirement(want), now, home)
    }

    /// Leases a connection that was kept outside the pool.
    pub(super) fn adopt(&self, connection: Connection<Stream>) -> Lease {
        Lease::Http1(connection, self.local().clone())
    }

    /// As [`Self::ready`], or a new one, which is charged to `service`.
    pub(super) async fn lease(
        &self,
        want: Requirement,
        service: Option<&Account>,
    ) -> Result<Lease, ConnectError> {
        let (want, home) = (self.effective_requirement(want), self.local());
        for _ in 0..SHARED_DIALS_MAX {
            match self.checkout(want, home) {
                Checkout::Ready(lease) => return Ok(lease),
                Checkout::Alone => break,
                Checkout::First(sender) => {
                    let ending = DialGuard { home, sender };
                    let result = self.connect(want, home, service).await;
                    ending.end(result.as_ref().err());
                    return result;
                }
                Checkout::Wait(mut dial) => {
                    // An error here means that whoever dialled has gone: look again.
                    if let Ok(ended) = dial.wait_for(Option::is_some).await
                        && let Some(Err(error)) = &*ended
                    {
                        return Err(error.clone());
                    }
                }
            }
        }
        self.connect(want, home, service).await
    }

    /// An h2c server gets HTTP/2, and HTTP/1.1 only for upgrades. Its idle HTTP/1 connections are reserved for those.
    fn effective_requirement(&self, want: Requirement) -> Requirement {
        if self.target.scheme == Scheme::H2c && want != Requirement::Http1 {
            Requirement::Fresh
        } else {
            want
        }
    }

    fn checkout(&self, want: Requirement, home: &Arc<LocalPool>) -> Checkout {
        let mut state = home.lock();
        if let Some(lease) = state.take(want, Instant::now(), home) {
            return Checkout::Ready(lease);
        }
        if !self.expects_multiplexing(want, state.speaks) {
            return Checkout::Alone;
        }
        if let Some(dial) = &state.dial {
            return Checkout::Wait(dial.clone());
        }
        let (sender, receiver) = watch::channel(None);
        state.dial = Some(receiver);
        Checkout::First(sender)
    }

    /// Whether a new connection will probably serve many requests, so that one dial at a time is enough.
    fn expects_multiplexing(&self, want: Requirement, speaks: Option<Protocol>) -> bool {
        match self.target.scheme {
            Scheme::Http => false,
            Scheme::H2c => want != Requirement::Http1,
            Scheme::Https => {
                want != Requirement::Http1
                    && self.settings.offers_http2
                    && speaks != Some(Protocol::Http1)
            }
        }
    }

    async fn connect(
        &self,
        want: Requirement,
        home: &Arc<LocalPool>,
        service: Option<&Account>,
    ) -> Result<Lease, ConnectError> {
        let mut wait = Wait::default();
        let permit = loop {
            match self.target.account.try_acquire_for(service) {
                Ok(permit) => break permit,
                Err(error) => wait.retry(error, &self.target).await.map_err(ConnectError::of_io)?,
            }
            if let Some(lease) = self.ready(want, Instant::now()) {
                return Ok(lease);
            }
        };
        let settings = &self.settings;
        let http1_only = want == Requirement::Http1;
        let started = Instant::now();
        let (stream, protocol) =
            self.target.connect(permit, settings.dial_timeout, &settings.tls, http1_only).await?;
        if stream.leads_back() {
            self.leads_back.store(true, Relaxed);
        }
        let stream = settings.silence.wrap(stream);
        home.lock().opened += 1;
        if !http1_only {
            home.lock().speaks = Some(protocol);
        }
        match protocol {
            Protocol::Http1 => Ok(Lease::Http1(Connection::new(stream), home.clone())),
            Protocol::Http2 => {
                let validity = stream.validity().clone();
                let mut shared =
                    Multiplexed::open(stream, started.elapsed(), settings.http2).await?;
                let lease = shared.lease(Instant::now()).ok_or_else(|| {
                    ConnectError::Refused("the connection closed immediately".into())
                })?;
                home.lock().http2.push((shared, validity));
                home.watch_expiry();
                Ok(Lease::Http2(lease))
            }
        }
    }

    /// How many connections the calling core has opened so far.
    pub(super) fn opened(&self) -> u64 {
        self.local().lock().opened
    }

    /// What the cores have in flight. A socket that is in no list carries one request, or is a retired HTTP/2 connection.
    pub(super) fn open(&self) -> Open {
        // With all cells locked, no connection can become idle between the two readings and hide a busy one.
        let cells: Vec<_> = self.cells.iter().take(cores::count()).map(|it| it.lock()).collect();
        let mut unlisted = self.target.account.count();
        let mut shared = Open::default();
        for cell in &cells {
            unlisted = unlisted.saturating_sub(cell.http1.entries.len());
            for streams in cell.http2.iter().filter_map(|(connection, _)| connection.streams()) {
                unlisted = unlisted.saturating_sub(1);
                shared = shared + Open { requests: streams, connections: streams.min(1) };
            }
        }
        shared + Open { requests: unlisted, connections: unlisted }
    }

    /// Makes the calling core's next request open a new connection.
    pub(super) fn discard(&self) {
        let mut state = self.local().lock();
        state.http1.entries.clear();
        state.http2.clear();
    }

    pub(super) fn target(&self) -> &Target {
        &self.target
    }

    fn local(&self) -> &Arc<LocalPool> {
        let cell = cores::here().and_then(|core| self.cells.get(core)).or(self.cells.last());
        cell.expect("there is at least one core")
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("target", &self.target).finish_non_exhaustive()
    }
}

/// How a dial ended; `None` while it goes on.
type Dial = Option<Result<(), ConnectError>>;

/// How a request obtains its connection.
enum Checkout {
    Ready(Lease),
    /// Others dial already.
    Wait(watch::Receiver<Dial>),
    /// Dial, and tell those who wait.
    First(watch::Sender<Dial>),
    /// Dial; nobody waits for it.
    Alone,
}

/// Tells those who wait how the dial ended, even if it was given up.
struct DialGuard<'a> {
    home: &'a Arc<LocalPool>,
    sender: watch::Sender<Dial>,
}

impl DialGuard<'_> {
    fn end(self, error: Option<&ConnectError>) {
        self.home.lock().dial = None;
        self.sender.send_replace(Some(error.map_or(Ok(()), |error| Err(error.clone()))));
    }
}

impl Drop for DialGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.home.lock();
        // After `end`, this may already be somebody else's dial.
        if state.dial.as_ref().is_some_and(|dial| dial.same_channel(&self.sender.subscribe())) {
            state.dial = None;
        }
    }
}

/// One core's connections to the server.
#[repr(align(64))] // The cells of all cores are allocated side by side.
pub(super) struct LocalPool {
    state: Mutex<State>,
    idle_timeout: Option<Duration>,
}

struct State {
    http1: Idle<Connection<Stream>>,
    http2: Vec<(Multiplexed, Validity)>,
    /// What the last new connection turned out to speak.
    speaks: Option<Protocol>,
    /// A dial that others wait for.
    dial: Option<watch::Receiver<Dial>>,
    /// A task closes what expires.
    watched: bool,
    /// A task closes what is above the limit.
    trimmed: bool,
    opened: u64,
}

impl State {
    fn new(idle_max: usize) -> Self {
        Self {
            http1: Idle::new(idle_max),
            http2: Vec::new(),
            speaks: None,
            dial: None,
            watched: false,
            trimmed: false,
            opened: 0,
        }
    }

    fn take(&mut self, want: Requirement, now: Instant, home: &Arc<LocalPool>) -> Option<Lease> {
        if want != Requirement::Http1 && !self.http2.is_empty() {
            self.drop_unusable_http2();
            if let Some(lease) = self.http2.iter_mut().find_map(|(shared, _)| shared.lease(now)) {
                return Some(Lease::Http2(lease));
            }
        }
        if want == Requirement::Fresh {
            return None;
        }
        loop {
            let is_at_risk =
                want == Requirement::Recent && self.http1.entries.back()?.1 + SAFE_IDLE_TIME <= now;
            let mut connection = self.http1.pop(now, home.idle_timeout)?;
            // It is closed, so that its replacement does not add to the server's connections.
            if is_at_risk {
                return None;
            }
            if is_usable(&mut connection) {
                return Some(Lease::Http1(connection, home.clone()));
            }
        }
    }

    fn drop_unusable_http2(&mut self) {
        self.http2.retain(|(shared, validity)| shared.open_for_requests() && !validity.has_ended());
    }

    /// Closes what the upstream has closed, and what has been unused for `timeout`; gives when to look again.
    fn expire(&mut self, now: Instant, timeout: Option<Duration>) -> Option<Instant> {
        self.http1.entries.retain_mut(|(connection, _)| is_usable(connection));
        self.drop_unusable_http2();
        let mut next = now + SWEEP_INTERVAL;
        if let Some(timeout) = timeout {
            self.http1.expire(now, timeout);
            self.http2.retain(|(it, _)| it.idle_since().is_none_or(|since| now < since + timeout));
            let shared = self.http2.iter().map(|(shared, _)| shared.idle_since().unwrap_or(now));
            let oldest = shared.chain(self.http1.oldest()).min();
            next = oldest.map_or(next, |since| next.min(since + timeout));
        }
        (self.http1.oldest().is_some() || !self.http2.is_empty()).then_some(next)
    }
}

fn is_usable(connection: &mut Connection<Stream>) -> bool {
    connection.is_alive() && !connection.stream().validity().has_ended()
}

impl LocalPool {
    fn new(settings: &Settings) -> Arc<Self> {
        let state = Mutex::new(State::new(settings.idle_per_core));
        Arc::new(Self { state, idle_timeout: settings.idle_timeout })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Takes back an HTTP/1 connection that is ready for another request.
    pub(super) fn put_back(self: &Arc<Self>, connection: Connection<Stream>) {
        if connection.stream().validity().has_ended() {
            return;
        }
        let mut state = self.lock();
        let refused = state.http1.push(connection, timer::coarse_now());
        let (watched, trimmed) = (state.watched, state.trimmed || !state.http1.exceeds_limit());
        drop(state);
        // One too many is closed, outside of the lock.
        if refused.is_none() && !watched {
            self.watch_expiry();
        }
        if !trimmed {
            self.trim();
        }
    }

    /// Has a task close what is above the limit, until nothing is.
    fn trim(self: &Arc<Self>) {
        if Handle::try_current().is_err() {
            return;
        }
        self.lock().trimmed = true;
        let cell = Arc::downgrade(self);
        super::spawn(async move {
            loop {
                sleep_until(Instant::now() + SURPLUS_IDLE_TIMEOUT).await;
                let Some(cell) = cell.upgrade() else { return };
                let mut state = cell.lock();
                state.http1.trim(Instant::now());
                if !state.http1.exceeds_limit() {
                    state.trimmed = false;
                    return;
                }
            }
        });
    }

    /// Has a task close what expires, as long as there is something to close.
    fn watch_expiry(self: &Arc<Self>) {
        let timeout = self.idle_timeout;
        {
            let mut state = self.lock();
            if state.watched || Handle::try_current().is_err() {
                return;
            }
            state.watched = true;
        }
        let cell = Arc::downgrade(self);
        super::spawn(async move {
            let mut next =
                Some(Instant::now() + timeout.map_or(SWEEP_INTERVAL, |it| it.min(SWEEP_INTERVAL)));
            while let Some(at) = next {
                let is_shortage = timeout_at(at, SHORTAGE.notified()).await.is_ok();
                let timeout = if is_shortage { Some(SHORTAGE_IDLE_TIMEOUT) } else { timeout };
                let Some(cell) = cell.upgrade() else { return };
                let mut state = cell.lock();
                next = state.expire(Instant::now(), timeout);
                state.watched = next.is_some();
            }
        });
    }
}

/// A stack of idle connections.
struct Idle<C> {
    /// The one used last is at the end.
    entries: VecDeque<(C, Instant)>,
    max: usize,
}

impl<C> Idle<C> {
    fn new(max: usize) -> Self {
        Self { entries: VecDeque::new(), max }
    }

    /// Gives the connection back where there are more than enough.
    fn push(&mut self, connection: C, now: Instant) -> Option<C> {
        if self.entries.len() >= self.max.saturating_mul(SURPLUS_FACTOR_MAX) {
            return Some(connection);
        }
        self.entries.push_back((connection, now));
        None
    }

    fn exceeds_limit(&self) -> bool {
        self.entries.len() > self.max
    }

    /// Closes what is above the limit and was not used for a while.
    fn trim(&mut self, now: Instant) {
        while self.exceeds_limit()
            && self.oldest().is_some_and(|since| since + SURPLUS_IDLE_TIMEOUT <= now)
        {
            self.entries.pop_front();
        }
    }

    /// The one used last, unless all have expired.
    fn pop(&mut self, now: Instant, timeout: Option<Duration>) -> Option<C> {
        let (connection, since) = self.entries.pop_back()?;
        if timeout.is_some_and(|timeout| since + timeout <= now) {
            self.entries.clear();
            return None;
        }
        Some(connection)
    }

    fn expire(&mut self, now: Instant, timeout: Duration) {
        while self.oldest().is_some_and(|since| since + timeout <= now) {
            self.entries.pop_front();
        }
    }

    fn oldest(&self) -> Option<Instant> {
        self.entries.front().map(|(_, since)| *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(90);

    #[test]
    fn the_last_used_connection_is_taken_first() {
        let now = Instant::now();
        let mut idle = Idle::new(2);
        assert_eq!(idle.push("a", now), None);
        assert_eq!(idle.push("b", now), None);
        assert_eq!(idle.pop(now, Some(TIMEOUT)), Some("b"));
        assert_eq!(idle.pop(now, Some(TIMEOUT)), Some("a"));
        assert_eq!(idle.pop(now, Some(TIMEOUT)), None);
    }

    #[test]
    fn what_is_above_the_limit_stays_for_a_moment_only() {
        let start = Instant::now();
        let mut idle = Idle::new(2);
        for name in 0..4 {
            assert_eq!(idle.push(name, start + SURPLUS_IDLE_TIMEOUT * name), None);
        }
        idle.trim(start);
        assert_eq!(idle.entries.len(), 4);
        idle.trim(start + SURPLUS_IDLE_TIMEOUT);
        assert_eq!(idle.oldest(), Some(start + SURPLUS_IDLE_TIMEOUT));
        idle.trim(start + SURPLUS_IDLE_TIMEOUT * 9);
        assert_eq!(idle.entries.len(), 2, "not below the limit");
        assert!(!idle.exceeds_limit());
        let refused = (0..100).filter(|&name| idle.push(name, start).is_some()).count();
        assert_eq!(refused, 100 + 2 - 2 * SURPLUS_FACTOR_MAX);
        assert_eq!(Idle::new(0).push("a", start), Some("a"), "none are kept at all");
    }

    #[test]
    fn expired_connections_are_neither_taken_nor_kept() {
        let start = Instant::now();
        let mut idle = Idle::new(9);
        for (name, at) in [("a", 0), ("b", 50), ("c", 60)] {
            assert_eq!(idle.push(name, start + Duration::from_secs(at)), None);
        }
        idle.expire(start + Duration::from_secs(100), TIMEOUT);
        assert_eq!(idle.oldest(), Some(start + Duration::from_secs(50)));
        assert_eq!(idle.pop(start + Duration::from_secs(145), Some(TIMEOUT)), Some("c"));
        assert_eq!(idle.pop(start + Duration::from_secs(145), Some(TIMEOUT)), None);
        let mut forever = Idle::new(1);
        assert_eq!(forever.push("a", start), None);
        assert_eq!(forever.pop(start + TIMEOUT * 100, None), Some("a"));
    }
}
