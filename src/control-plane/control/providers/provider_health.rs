//! How well this peer can read the sources of the providers that run on the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_provider::retention::{Missing, count_routers};
use pontoon_provider::{Health, Provider, source_errors};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::documents::Store;
use crate::leadership::handover::{Ability, Dependencies};

/// For this long after its election, or after its source has lost its last route, a leader checks whether other peers see routes.
const EMPTY_IS_SUSPECT: Duration = Duration::from_secs(15);

pub(crate) struct ProviderHealth {
    store: Store,
    providers: Mutex<Vec<Arc<dyn Provider>>>,
    /// The latest run of each provider, and when it has started or last had routes.
    runs: Mutex<BTreeMap<&'static str, (watch::Receiver<Health>, Instant)>>,
}

impl ProviderHealth {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, providers: Mutex::default(), runs: Mutex::default() }
    }

    pub(crate) fn set_providers(&self, providers: Vec<Arc<dyn Provider>>) {
        *self.providers.lock() = providers;
    }

    pub(crate) fn track(&self, provider: &'static str, health: watch::Receiver<Health>) {
        self.runs.lock().insert(provider, (health, Instant::now()));
    }

    /// The running providers that cannot read their sources, or have not published what they have read.
    pub(crate) fn unread(&self) -> BTreeSet<String> {
        let runs = self.runs.lock();
        let unread = runs.iter().filter(|(_, (health, _))| {
            health.has_changed().is_ok() && *health.borrow() != Health::Working
        });
        let unpublished = self.store.unpublished().documents();
        unread.map(|(name, _)| *name).chain(unpublished).map(str::to_owned).collect()
    }

    fn is_failing(&self, provider: &str) -> bool {
        let is_empty =
            self.store.document(provider).is_none_or(|it| count_routers(it.entries.keys()) == 0);
        let mut runs = self.runs.lock();
        let Some((health, since)) = runs.get_mut(provider) else { return false };
        if !is_empty {
            *since = Instant::now();
        }
        *health.borrow() != Health::Working
            || source_errors::retained(provider).is_some_and(|retained| retained.routers > 0)
            || (is_empty && since.elapsed() < EMPTY_IS_SUSPECT)
    }
}

#[async_methods]
impl Dependencies for ProviderHealth {
    fn kind(&self) -> &'static str {
        "provider"
    }

    fn failing(&self) -> BTreeMap<String, bool> {
        self.providers
            .lock()
            .iter()
            .map(|it| (it.name().to_owned(), self.is_failing(it.name())))
            .collect()
    }

    async fn probe(&self, name: &str) -> Ability {
        let provider = self.providers.lock().iter().find(|it| it.name() == name).cloned();
        let Some(provider) = provider else {
            return Ability::None;
        };
        let Some(source) = pontoon_provider::probe(&*provider).await else { return Ability::None };
        let active = self.store.document(name).unwrap_or_default();
        if count_routers(source.keys()) == 0
            || Missing::new(&active, &source).is_most_of(&active, &source)
        {
            Ability::Partial
        } else {
            Ability::Full
        }
    }
}
