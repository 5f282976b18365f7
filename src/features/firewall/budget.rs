//! The memory that bodies may take while they are inspected, shared among clients and routers.
//!
//! A body may grow while the other bodies of its client, of its router and of the peer hold no more than a multiple of what
//! is free (dynamic thresholds, Choudhury and Hahne 1998). So shares shrink as demand grows, and some memory always remains
//! for whoever holds little.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use super::client::Client;
use super::overload::Overload;

pub(super) const BYTES: usize = 512 << 20;
/// Of all firewalls of this peer.
pub(super) static BUDGET: LazyLock<Budget> = LazyLock::new(|| Budget::new(BYTES));

/// Leases grow by this much, so that small frames do not each take the lock.
const STEP: usize = 16 << 10;
/// The beginning of a held body is not counted, so that ordinary forms always pass.
const HELD_FREE_BYTES: usize = 64 << 10;
const COPIED_FREE_BYTES: usize = 4 << 10;
/// Held bodies up to this size may use what larger ones and copies must leave free.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// For client, router and peer: 1/2, 3/4 and 7/8 of the budget.
const LARGE_MULTIPLES: [usize; 3] = [1, 3, 7];
/// For client, router and peer: 3/4, 7/8 and all of the budget.
const SMALL_MULTIPLES: [usize; 3] = [3, 7, usize::MAX];

pub(super) struct Budget {
    bytes: usize,
    held: Mutex<HashMap<Holder, usize>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Holder {
    Client(Client),
    Router(Arc<str>),
    Peer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The request waits, and fails without the memory.
    Hold,
    /// The request goes on in any case.
    Copy,
}

/// The part of the budget that one body has. Dropping it gives that back.
pub(super) struct Lease<'a> {
    budget: &'a Budget,
    holders: [Holder; 3],
    purpose: Purpose,
    bytes: usize,
}

impl Budget {
    fn new(bytes: usize) -> Self {
        Self { bytes, held: Mutex::default() }
    }

    pub(super) fn lease(&self, client: Client, router: Arc<str>, purpose: Purpose) -> Lease<'_> {
        let holders = [Holder::Client(client), Holder::Router(router), Holder::Peer];
        Lease { budget: self, holders, purpose, bytes: 0 }
    }
}

impl Lease<'_> {
    /// Grows to a body of `length` bytes. It never waits: bodies that wait for each other's memory would all time out.
    pub(super) fn cover(&mut self, length: usize) -> Result<(), Overload> {
        let (free_bytes, multiples) = match self.purpose {
            Purpose::Hold if length <= SMALL_BYTES_MAX => (HELD_FREE_BYTES, SMALL_MULTIPLES),
            Purpose::Hold => (HELD_FREE_BYTES, LARGE_MULTIPLES),
            Purpose::Copy => (COPIED_FREE_BYTES, LARGE_MULTIPLES),
        };
        let more =
            length.saturating_sub(free_bytes).next_multiple_of(STEP).saturating_sub(self.bytes);
        if more == 0 {
            return Ok(());
        }
        let mut held = self.budget.held.lock();
        let of = |holder: &Holder| held.get(holder).copied().unwrap_or(0);
        let free =
            self.budget.bytes.checked_sub(of(&Holder::Peer) + more).ok_or(Overload::Memory)?;
        for (holder, multiple) in self.holders.iter().zip(multiples) {
            if of(holder) - self.bytes > free.saturating_mul(multiple) {
                return Err(match holder {
                    Holder::Client(_) => Overload::ClientShare,
                    Holder::Router(_) => Overload::RouterShare,
                    Holder::Peer => Overload::Memory,
                });
            }
        }
        for holder in &self.holders {
            *held.entry(holder.clone()).or_default() += more;
        }
        self.bytes += more;
        Ok(())
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let mut held = self.budget.held.lock();
        for holder in &self.holders {
            match held.get_mut(holder) {
                Some(bytes) if *bytes > self.bytes => *bytes -= self.bytes,
                _ => drop(held.remove(holder)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const UPLOAD: usize = 12 << 20;
    const FORM: usize = 200_000;

    fn take<'a>(
        budget: &'a Budget,
        client: u32,
        router: &str,
        length: usize,
    ) -> Result<Lease<'a>, Overload> {
        let client = IpAddr::from(Ipv4Addr::from(client)).into();
        let mut lease = budget.lease(client, router.into(), Purpose::Hold);
        lease.cover(length).map(|()| lease)
    }

    /// Takes leases until one is refused.
    fn fill<'a>(
        mut take: impl FnMut(u32) -> Result<Lease<'a>, Overload>,
    ) -> (Vec<Lease<'a>>, Overload) {
        let mut leases = Vec::new();
        for number in 100..10_000 {
            match take(number) {
                Ok(lease) => leases.push(lease),
                Err(overload) => return (leases, overload),
            }
        }
        panic!("the budget has no end");
    }

    #[test]
    fn one_client_leaves_room_for_others_and_for_its_own_forms() {
        for length in [UPLOAD, SMALL_BYTES_MAX] {
            let budget = Budget::new(BYTES);
            let (_leases, overload) = fill(|_| take(&budget, 1, "a", length));
            assert_eq!(overload, Overload::ClientShare);
            assert!(take(&budget, 2, "a", length).is_ok());
            assert!(length != UPLOAD || take(&budget, 1, "a", FORM).is_ok());
        }
    }

    #[test]
    fn one_router_leaves_room_for_others_and_for_its_own_forms() {
        for length in [UPLOAD, SMALL_BYTES_MAX] {
            let budget = Budget::new(BYTES);
            let (_leases, overload) = fill(|client| take(&budget, client, "a", length));
            assert_eq!(overload, Overload::RouterShare);
            assert!(take(&budget, 1, "b", length).is_ok());
            assert!(length != UPLOAD || take(&budget, 1, "a", FORM).is_ok());
        }
    }

    #[test]
    fn uploads_of_all_together_leave_room_for_forms_and_give_everything_back() {
        let budget = Budget::new(BYTES);
        let (uploads, overload) = fill(|client| take(&budget, client, &client.to_string(), UPLOAD));
        assert_eq!(overload, Overload::Memory);
        let (forms, _) = fill(|client| take(&budget, client + 10_000, &format!("f{client}"), FORM));
        assert!(forms.len() > 300, "{}", forms.len());
        assert!(budget.held.lock()[&Holder::Peer] <= BYTES);
        assert!(take(&budget, 1, "a", HELD_FREE_BYTES).is_ok());
        drop((uploads, forms));
        assert!(budget.held.lock().is_empty());
    }

    #[test]
    fn a_single_body_may_be_larger_than_a_share() {
        let budget = Budget::new(BYTES);
        let mut lease = take(&budget, 1, "a", 300 << 20).unwrap();
        assert_eq!(lease.cover(500 << 20), Ok(()));
        assert_eq!(lease.cover(600 << 20), Err(Overload::Memory));
    }
}
