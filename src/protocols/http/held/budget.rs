//! The memory that held bodies may take, shared among clients and routers.
//!
//! A client, a router and the peer may each hold a multiple of what is free (dynamic thresholds, Choudhury and Hahne 1998).
//! So shares shrink as demand grows, and some memory always remains for whoever holds little.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ::http::StatusCode;
use parking_lot::Mutex;
use pontoon_base::{log_throttle, memory};
use tracing::{error, warn};

use crate::{Exchange, ProxyError, networks};

pub static BUDGET: Budget = Budget::new(DEFAULT_BYTES_MAX);

const DEFAULT_BYTES_MAX: usize = 1 << 30;
/// Required bodies up to this size are not counted, so that ordinary requests always pass, and take no lock.
pub(super) const UNCOUNTED_BYTES: usize = 64 << 10;
/// Lower, because a copy can outlive the connection that would bound it.
const UNCOUNTED_COPY_BYTES: usize = 4 << 10;
/// Required bodies up to this size may use what larger ones and copies must leave free.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// Eighths of the budget for a client, a router and the peer.
type Shares = [u64; 3];
const HIGH_SHARES: Shares = [6, 7, 8];
const MEDIUM_SHARES: Shares = [4, 6, 7];
const LOW_SHARES: Shares = [3, 4, 5];

pub struct Budget {
    limit: AtomicUsize,
    held: Mutex<BTreeMap<Holder, usize>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    /// An IPv4 address or an IPv6 /64.
    Client(IpAddr),
    Router(Arc<str>),
    Peer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The request may fail without the memory.
    Required,
    /// The request goes on in any case.
    Optional,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    #[error("the bodies of this client exceed its share of `bodies.maxMemory`")]
    Client,
    #[error("the bodies on this router exceed its share of `bodies.maxMemory`")]
    Router,
    #[error("the bodies on this peer exceed `bodies.maxMemory`")]
    Peer,
}

impl From<Exhausted> for ProxyError {
    fn from(error: Exhausted) -> Self {
        Self::Unread { status: StatusCode::SERVICE_UNAVAILABLE, reason: error.to_string() }
    }
}

impl Budget {
    pub(super) const fn new(limit: usize) -> Self {
        Self { limit: AtomicUsize::new(limit), held: Mutex::new(BTreeMap::new()) }
    }

    /// Without `bytes`, a quarter of the available memory: guards also parse and rewrite what they hold.
    pub fn set_limit(&self, bytes: Option<u64>) {
        let default = || (memory::limit().unwrap_or(u64::MAX) / 4).min(DEFAULT_BYTES_MAX as u64);
        self.limit.store(bytes.unwrap_or_else(default).try_into().unwrap_or(usize::MAX), Relaxed);
    }

    /// A larger body cannot be held, even alone.
    pub fn body_bytes_max(&self) -> u64 {
        self.limit.load(Relaxed) as u64 / 8 * MEDIUM_SHARES[2]
    }

    pub fn held_bytes(&self) -> usize {
        self.held.lock().get(&Holder::Peer).copied().unwrap_or(0)
    }

    /// An empty lease that counts for no client or router.
    pub fn lease(&'static self, purpose: Purpose) -> Lease {
        let holders = [None, None, Some(Holder::Peer)];
        Lease { budget: self, holders, purpose, expected: 0, bytes: 0 }
    }
}

/// The part of the budget that one body has. Dropping it gives that back.
pub struct Lease {
    budget: &'static Budget,
    holders: [Option<Holder>; 3],
    purpose: Purpose,
    pub(super) expected: usize,
    bytes: usize,
}

impl Lease {
    /// An empty lease for the client and the router of `exchange`.
    pub fn new(exchange: &Exchange, purpose: Purpose) -> Self {
        let router = exchange.record().router.clone();
        BUDGET.lease(purpose).owned_by(exchange.client(), router)
    }

    #[must_use]
    pub fn owned_by(self, client: IpAddr, router: Option<Arc<str>>) -> Self {
        let client = Holder::Client(networks::of_host(client).addr());
        let holders = [Some(client), router.map(Holder::Router), Some(Holder::Peer)];
        Self { holders, bytes: 0, ..self }
    }

    /// A body that announces a large size never counts as a small one. Nothing is reserved, since announcing is free.
    #[must_use]
    pub fn expecting(mut self, announced: u64, limit: usize) -> Self {
        self.expected = usize::try_from(announced).unwrap_or(usize::MAX).min(limit);
        self
    }

    /// An empty lease on the same terms.
    #[must_use]
    pub fn another(&self) -> Self {
        Self { holders: self.holders.clone(), bytes: 0, ..*self }
    }

    /// Grows to `bytes`. It never waits: bodies that wait for each other's memory would all time out.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let size = bytes.max(self.expected);
        let shares = match self.purpose {
            _ if bytes <= self.bytes => return Ok(()),
            Purpose::Required if size <= UNCOUNTED_BYTES => return Ok(()),
            Purpose::Required if size <= SMALL_BYTES_MAX => HIGH_SHARES,
            Purpose::Required => MEDIUM_SHARES,
            Purpose::Optional if size <= UNCOUNTED_COPY_BYTES => return Ok(()),
            Purpose::Optional if size <= UNCOUNTED_BYTES => MEDIUM_SHARES,
            Purpose::Optional => LOW_SHARES,
        };
        self.acquire(bytes - self.bytes, shares).inspect_err(|error| self.log(*error))
    }

    fn acquire(&mut self, more: usize, shares: Shares) -> Result<(), Exhausted> {
        let mut held = self.budget.held.lock();
        let of = |holder: &Holder| held.get(holder).copied().unwrap_or(0);
        let total = of(&Holder::Peer).saturating_add(more);
        let free = self.budget.limit.load(Relaxed).checked_sub(total).ok_or(Exhausted::Peer)?;
        for (holder, eighths) in self.holders.iter().zip(shares) {
            // One body may exceed the shares of its client and its router, but not that of the peer.
            let (bytes, error) = match holder {
                Some(client @ Holder::Client(_)) => (of(client) - self.bytes, Exhausted::Client),
                Some(router @ Holder::Router(_)) => (of(router) - self.bytes, Exhausted::Router),
                Some(Holder::Peer) => (total, Exhausted::Peer),
                None => continue,
            };
            if (bytes as u64).saturating_mul(8 - eighths) > (free as u64).saturating_mul(eighths) {
                return Err(error);
            }
        }
        for holder in self.holders.iter().flatten() {
            *held.entry(holder.clone()).or_default() += more;
        }
        self.bytes += more;
        Ok(())
    }

    #[cold]
    fn log(&self, exhausted: Exhausted) {
        let is_required = self.purpose == Purpose::Required;
        let cause = if is_required { "required" } else { "optional" };
        let Some(left_out) = log_throttle::due("bodies.maxMemory", cause) else { return };
        let limit = self.budget.limit.load(Relaxed);
        let router =
            if let [_, Some(Holder::Router(name)), _] = &self.holders { &**name } else { "" };
        if is_required {
            error!(router, share = ?exhausted, limit, left_out, "no memory to hold a body: raise `bodies.maxMemory`, or limit uploads");
        } else {
            warn!(router, share = ?exhausted, limit, left_out, "no memory to copy a body: raise `bodies.maxMemory`, or limit uploads");
        }
    }
}

impl Default for Lease {
    fn default() -> Self {
        BUDGET.lease(Purpose::Required)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let mut held = self.budget.held.lock();
        for holder in self.holders.iter().flatten() {
            match held.get_mut(holder) {
                Some(bytes) if *bytes > self.bytes => *bytes -= self.bytes,
                _ => drop(held.remove(holder)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const BYTES: usize = 512 << 20;
    const UPLOAD: usize = 12 << 20;
    const FORM: usize = 200_000;

    fn budget() -> &'static Budget {
        Box::leak(Box::new(Budget::new(BYTES)))
    }

    fn lease(budget: &'static Budget, purpose: Purpose, client: u32, router: &str) -> Lease {
        budget.lease(purpose).owned_by(Ipv4Addr::from(client).into(), Some(router.into()))
    }

    fn grown(mut lease: Lease, length: usize) -> Result<Lease, Exhausted> {
        lease.grow_to(length).map(|()| lease)
    }

    fn take(
        budget: &'static Budget,
        client: u32,
        router: &str,
        length: usize,
    ) -> Result<Lease, Exhausted> {
        grown(lease(budget, Purpose::Required, client, router), length)
    }

    /// Takes leases until one is refused.
    fn fill(mut take: impl FnMut(u32) -> Result<Lease, Exhausted>) -> (Vec<Lease>, Exhausted) {
        let mut leases = Vec::new();
        for number in 100..10_000 {
            match take(number) {
                Ok(lease) => leases.push(lease),
                Err(error) => return (leases, error),
            }
        }
        panic!("the budget has no end");
    }

    #[test]
    fn one_client_leaves_room_for_others_and_for_its_own_forms() {
        for length in [UPLOAD, SMALL_BYTES_MAX] {
            let budget = budget();
            let (_leases, error) = fill(|_| take(budget, 1, "a", length));
            assert_eq!(error, Exhausted::Client);
            assert!(take(budget, 2, "a", length).is_ok());
            assert!(length != UPLOAD || take(budget, 1, "a", FORM).is_ok());
        }
    }

    #[test]
    fn one_router_leaves_room_for_others_and_for_its_own_forms() {
        for length in [UPLOAD, SMALL_BYTES_MAX] {
            let budget = budget();
            let (_leases, error) = fill(|client| take(budget, client, "a", length));
            assert_eq!(error, Exhausted::Router);
            assert!(take(budget, 1, "b", length).is_ok());
            assert!(length != UPLOAD || take(budget, 1, "a", FORM).is_ok());
        }
    }

    #[test]
    fn uploads_of_all_together_leave_room_for_forms_and_give_everything_back() {
        let budget = budget();
        let (uploads, error) = fill(|client| take(budget, client, &client.to_string(), UPLOAD));
        assert_eq!(error, Exhausted::Peer);
        let (forms, _) = fill(|client| take(budget, client + 10_000, &format!("f{client}"), FORM));
        assert!(forms.len() > 300, "{}", forms.len());
        assert!(budget.held.lock()[&Holder::Peer] <= BYTES);
        assert!(take(budget, 1, "a", UNCOUNTED_BYTES).is_ok());
        drop((uploads, forms));
        assert!(budget.held.lock().is_empty());
    }

    #[test]
    fn a_single_body_may_be_larger_than_a_share() {
        let budget = budget();
        let mut lease = take(budget, 1, "a", 300 << 20).unwrap();
        assert_eq!(lease.grow_to(448 << 20), Ok(()));
        assert_eq!(lease.grow_to(449 << 20), Err(Exhausted::Peer));
    }

    #[test]
    fn copies_leave_room_for_guards() {
        let budget = budget();
        let copy = |client: u32| lease(budget, Purpose::Optional, client, &client.to_string());
        let _copies = fill(|client| grown(copy(client), FORM));
        assert!(take(budget, 100, "100", UPLOAD).is_ok());
    }

    #[test]
    fn large_uploads_that_have_only_begun_leave_room_for_forms() {
        let budget = budget();
        let upload = || lease(budget, Purpose::Required, 1, "a").expecting(u64::MAX, UPLOAD);
        let _uploads = fill(|_| grown(upload(), UNCOUNTED_BYTES));
        assert!(take(budget, 1, "a", FORM).is_ok());
    }
}
