//! Bans that all peers share, and the middleware `ban`.
//!
//! Peers tell each other the failures that they count, outside the log, so each has the sum and enforces a ban at once, also
//! without a quorum (`tally.rs`). The leader then stores the ban as a record, at a bounded rate (`peers.rs`). Requests look records up
//! in an index (`index.rs`), and operators change them through `manual.rs`.

pub mod api;
mod audit;
pub mod client;
mod feature;
mod filter;
pub mod index;
mod jail;
mod lists;
pub mod manual;
mod middleware;
mod network_set;
mod peers;
pub mod published;
pub mod risks;
mod rotation;
mod senders;
mod tally;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pontoon_cluster::records::Kind;
use pontoon_http::networks::{self, Networks};
use pontoon_settings::Settings;
use tokio::sync::Notify;

use self::index::Index;
use self::tally::Tally;

pub use self::jail::Jail;
pub use self::middleware::Middlewares;
pub use self::senders::Senders;
pub use self::tally::Rule;

/// The scope of bans that an operator has added. Other scopes are names of middlewares.
const EVERYWHERE: &str = "";

/// What one peer knows about bans.
pub struct Bans {
    index: Arc<Index>,
    tally: Mutex<Tally>,
    /// Whether the tally has bans: only then do requests take its lock.
    has_provisional: AtomicBool,
    /// The tally has changed.
    news: Notify,
    proxies: ArcSwap<Networks>,
    peers: ArcSwap<Networks>,
    /// Each [`Jail`] holds a copy.
    jails: Arc<()>,
    senders: senders::Registry,
}

impl Bans {
    /// `proxies` are those that entry points trust.
    pub fn new(proxies: &Networks) -> Arc<Self> {
        Arc::new(Self {
            index: Index::new(Kind::Bans),
            tally: Mutex::default(),
            has_provisional: AtomicBool::new(false),
            news: Notify::new(),
            proxies: ArcSwap::from_pointee(exempt(proxies)),
            peers: ArcSwap::default(),
            jails: Arc::default(),
            senders: Mutex::default(),
        })
    }

    fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        self.proxies.load().contains(address)
    }

    fn is_exempt(&self, address: IpAddr) -> bool {
        self.is_trusted_proxy(address) || self.peers.load().contains(address)
    }

    /// False if no middleware enforces bans.
    pub fn are_enforced(&self) -> bool {
        Arc::strong_count(&self.jails) > 1
    }

    fn change_tally<T>(&self, change: impl FnOnce(&mut Tally) -> T) -> T {
        let mut tally = self.tally.lock();
        let result = change(&mut tally);
        // Every request reads the flag, so its cache line is written only when it changes.
        if self.has_provisional.load(Relaxed) != tally.has_bans() {
            self.has_provisional.store(tally.has_bans(), Relaxed);
        }
        result
    }
}

/// An entry point that trusts everybody must not make everybody immune.
fn exempt(proxies: &Networks) -> Networks {
    proxies.as_slice().iter().copied().filter(|network| network.prefix_len() > 0).collect()
}

/// Of all entry points. An invalid entry stops the start elsewhere.
pub fn trusted_proxies(settings: &Settings) -> Networks {
    settings.trusted_proxies.iter().filter_map(|entry| networks::network(entry).ok()).collect()
}
