//! Keeps the A and AAAA records of some names at the operator's DNS provider equal to the addresses of the fittest peers.
//!
//! Every peer follows the verdicts and the records, so a new leader continues where the old one has stopped. Nothing is in the
//! Raft log: the provider holds the only state that matters, and a peer without a quorum must be able to act.

mod keeper;
mod owners;
mod plan;
pub mod provider;
pub(crate) mod runner;
#[cfg(test)]
mod simulation;
pub(crate) mod status;
mod tracker;

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pontoon_settings as settings;
use tokio::time::Instant;

use self::keeper::{Keeper, Name};
use self::owners::Owners;
use self::provider::Provider;
use self::status::Counts;

/// The address records on one peer.
pub(crate) struct Records {
    provider: Box<dyn Provider>,
    /// The provider's code.
    code: String,
    owners_path: PathBuf,
    keeper: Mutex<Keeper>,
    counts: Counts,
}

impl Records {
    pub(crate) fn new(
        options: &settings::AddressRecords,
        data_dir: &Path,
        provider: Box<dyn Provider>,
    ) -> Self {
        let owners_path = data_dir.join(owners::FILE);
        let (names, owners) = (options.canonical_names(), Owners::load(&owners_path));
        let keeper = Keeper::new(names, provider.read_interval(), options.dry_run, owners);
        Self {
            provider,
            code: options.provider.clone(),
            owners_path,
            keeper: Mutex::new(keeper),
            counts: Counts::default(),
        }
    }

    /// Whether another leader might do better. A rate limit applies to the whole account, so it does not count.
    pub(crate) fn is_failing(&self) -> bool {
        let keeper = self.keeper.lock();
        !keeper.is_rate_limited(Instant::now())
            && keeper.names.values().any(|name| name.error().is_some())
    }

    /// Whether this peer could keep the records. It reads the name that is most likely to fail.
    pub(crate) async fn probe(&self) -> bool {
        let name = {
            let keeper = self.keeper.lock();
            if keeper.is_rate_limited(Instant::now())
                || keeper.names.values().any(Name::has_failed_to_write)
            {
                return false;
            }
            let worst = keeper.names.iter().max_by_key(|(_, state)| state.error().is_some());
            worst.map_or_default(|(name, _)| name.clone())
        };
        self.provider.update(&name, &|_| Vec::new()).await.is_ok()
    }
}
