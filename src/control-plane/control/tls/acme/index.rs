//! Keeps this peer's [`Inventory`] up to date, and finds certificates in it for handshakes.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use pontoon_acme::inventory::Inventory;
use pontoon_acme::on_demand::Gate;
use pontoon_cluster::Replica;
use pontoon_tls::issued::{Candidate, Issued, Listing, Pending};

#[derive(Default)]
pub(crate) struct Index {
    current: ArcSwap<Inventory>,
    updating: Mutex<()>,
}

impl Index {
    /// As of the last update; it never waits.
    pub(crate) fn load(&self) -> Arc<Inventory> {
        self.current.load_full()
    }

    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        self.current.load().is_current(
            &replica.documents(),
            &replica.records(),
            replica.has_records(),
        )
    }

    pub(crate) fn update(&self, replica: &Replica) -> Arc<Inventory> {
        let _one_at_a_time = self.updating.lock();
        // Documents first: a certificate that moves to a record is then never missing from both.
        let (documents, records, has_records) =
            (replica.documents(), replica.records(), replica.has_records());
        let mut inventory = self.current.load_full();
        if !inventory.is_current(&documents, &records, has_records) {
            Arc::make_mut(&mut inventory).update(&documents, &records, has_records);
            self.current.store(inventory.clone());
        }
        inventory
    }
}

/// What handshakes see. They never wait for an update.
pub(super) struct Served {
    pub(super) index: Arc<Index>,
    pub(super) gate: Arc<ArcSwapOption<Gate>>,
}

impl Listing for Served {
    fn listing(&self, name: &str) -> Vec<Candidate> {
        Listing::listing(&**self.index.current.load(), name)
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.index.current.load().addresses()
    }
}

impl Issued for Served {
    fn is_on_demand(&self) -> bool {
        self.gate.load().is_some()
    }

    fn demand(&self, name: &str) -> Option<Pending> {
        self.gate.load().as_ref()?.demand(&self.index.current.load(), name)
    }
}

impl fmt::Debug for Served {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Served").finish_non_exhaustive()
    }
}
