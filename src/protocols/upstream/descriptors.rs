//! Shares the file descriptors for upstream connections among services, and recognizes a shortage on this machine.
//!
//! Any service may use all but a reserve. Of the reserve, it gets only a part of what is still free, so that each further hung
//! service leaves some to the rest. Health probes and the control plane are exempt.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::{cores, log_throttle};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::connector::Target;

/// The reserve is an eighth of the budget, but at least this, and at most a third.
const RESERVE_MIN: usize = 256;
/// A server gets this many connections even if a hung one has used up their service's share.
const CONNECTIONS_PER_SERVER_MIN: usize = 4;
/// A request that finds the budget exhausted tries again this often, at this interval.
const RETRIES_MAX: u8 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// During a shortage, connections that have been idle for this long are closed.
pub(crate) const SHORTAGE_IDLE_TIMEOUT: Duration = Duration::from_millis(100);

static CAPACITY: AtomicUsize = AtomicUsize::new(usize::MAX);
static USED: AtomicUsize = AtomicUsize::new(0);
/// Tells the pools to close their idle connections.
pub(crate) static SHORTAGE: Notify = Notify::const_new();

/// Counts the open connections of a service or a server.
#[derive(Debug, Clone, Default)]
pub struct Account(Arc<AtomicUsize>);

/// Refers to an [`Account`] without keeping it.
#[derive(Debug, Clone)]
pub(crate) struct WeakAccount(Weak<AtomicUsize>);

/// The right to one descriptor, until it is dropped. The default is exempt from the budget.
#[derive(Debug, Default)]
pub struct Permit([Option<Account>; 2]);

#[derive(Debug, thiserror::Error)]
#[error("too many upstream connections for the limit on open files")]
struct Exhausted;

/// Sets how many upstream connections the cores may hold together.
pub fn set_capacity(connections: usize) {
    CAPACITY.store(connections, Ordering::Relaxed);
}

/// Whether `error` is a shortage on this machine, which says nothing about the server.
pub fn is_local(error: &io::Error) -> bool {
    use libc::{EADDRINUSE, EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM, ENOSPC};
    // epoll reports its limit on watches as ENOSPC.
    let numbers = [EMFILE, ENFILE, ENOBUFS, ENOMEM, ENOSPC, EADDRNOTAVAIL, EADDRINUSE];
    error.raw_os_error().is_some_and(|number| numbers.contains(&number))
        || matches!(error.get_ref(), Some(source) if source.is::<Exhausted>())
}

impl Account {
    /// The account of a service, which lasts through changes of the configuration.
    pub fn of_service(name: &str) -> Self {
        static SERVICES: Mutex<BTreeMap<Box<str>, Weak<AtomicUsize>>> = Mutex::new(BTreeMap::new());
        let mut services = SERVICES.lock();
        if let Some(count) = services.get(name).and_then(Weak::upgrade) {
            return Self(count);
        }
        if cores::is_sweep_due(services.len()) {
            services.retain(|_, count| count.strong_count() > 0);
        }
        let account = Self::default();
        services.insert(name.into(), Arc::downgrade(&account.0));
        account
    }

    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn downgrade(&self) -> WeakAccount {
        WeakAccount(Arc::downgrade(&self.0))
    }

    pub fn try_acquire(&self) -> io::Result<Permit> {
        self.try_acquire_for(None)
    }

    /// Charges a descriptor to this server's account, and to that of its service.
    pub fn try_acquire_for(&self, service: Option<&Self>) -> io::Result<Permit> {
        if cores::here().is_none() {
            return Ok(Permit::default());
        }
        let [of_service, of_server] =
            [service.unwrap_or(self), self].map(|account| account.0.load(Ordering::Relaxed));
        let used = USED.fetch_add(1, Ordering::Relaxed);
        if !admits(CAPACITY.load(Ordering::Relaxed), used, of_service, of_server) {
            USED.fetch_sub(1, Ordering::Relaxed);
            announce_shortage();
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, Exhausted));
        }
        let accounts = [Some(self.clone()), service.cloned()];
        for account in accounts.iter().flatten() {
            account.0.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Permit(accounts))
    }
}

impl WeakAccount {
    pub(crate) fn upgrade(&self) -> Option<Account> {
        self.0.upgrade().map(Account)
    }

    pub(crate) fn id(&self) -> usize {
        self.0.as_ptr().addr()
    }
}

impl Permit {
    /// Another permit for the same server and service.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        let [Some(server), service] = &self.0 else { return Ok(Self::default()) };
        server.try_acquire_for(service.as_ref())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for account in self.0.iter().flatten() {
            account.0.fetch_sub(1, Ordering::Relaxed);
        }
        if let [Some(_), _] = self.0 {
            USED.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The short wait for a descriptor, during which idle connections close and busy ones become idle.
#[derive(Default)]
pub(crate) struct Wait {
    retries: u8,
}

impl Wait {
    /// Sleeps until the next try, or returns `error` after the last.
    pub(crate) async fn retry(&mut self, error: io::Error, target: &Target) -> io::Result<()> {
        if self.retries < RETRIES_MAX {
            self.retries += 1;
            sleep(RETRY_INTERVAL).await;
            return Ok(());
        }
        let server = match &target.socket {
            Some(path) => path.display().to_string(),
            None => format!("{}:{}", target.host, target.port),
        };
        if let Some(left_out) = log_throttle::due(&server, "descriptors") {
            warn!(
                server,
                left_out,
                "too many upstream connections: check whether the server hangs, or raise the limit on open files"
            );
        }
        Err(error)
    }
}

fn admits(capacity: usize, used: usize, of_service: usize, of_server: usize) -> bool {
    let free = capacity.saturating_sub(used);
    let reserve = (capacity / 8).max(RESERVE_MIN).min(capacity / 3);
    free > reserve
        || free > 2 * of_service
        || (free > reserve / 2 && of_server < CONNECTIONS_PER_SERVER_MIN)
}

fn announce_shortage() {
    static ANNOUNCED: Mutex<Option<Instant>> = Mutex::new(None);
    let (mut announced, now) = (ANNOUNCED.lock(), Instant::now());
    if announced.is_none_or(|at| now >= at + SHORTAGE_IDLE_TIMEOUT) {
        *announced = Some(now);
        SHORTAGE.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many connections a service gets if it spreads them over its servers and closes none.
    fn share(capacity: usize, used: usize, servers: usize) -> usize {
        (0..=capacity).find(|&held| !admits(capacity, used + held, held, held / servers)).unwrap()
    }

    #[test]
    fn one_service_may_use_most() {
        assert_eq!((share(450, 0, 1), share(32_000, 0, 1)), (300, 28_000));
    }

    #[test]
    fn several_hung_services_leave_some() {
        for servers in [1, 10, 1000] {
            let used = (0..6).fold(0, |used, _| used + share(450, used, servers));
            assert!(share(450, used, 1) >= 3, "{servers}: {used}");
        }
        assert!(!admits(450, 450, 0, 0));
    }

    #[test]
    fn a_hung_server_leaves_some_to_its_siblings() {
        assert!(!admits(450, 300, 300, 300));
        assert!(admits(450, 300, 300, 0));
    }

    #[test]
    fn only_shortages_are_local() {
        let check = |number| is_local(&io::Error::from_raw_os_error(number));
        assert_eq!([libc::EMFILE, libc::ENOBUFS, libc::EADDRNOTAVAIL].map(check), [true; 3]);
        assert_eq!(
            [libc::ECONNREFUSED, libc::EHOSTUNREACH, libc::ETIMEDOUT].map(check),
            [false; 3]
        );
        assert!(is_local(&io::Error::other(Exhausted)));
    }
}
