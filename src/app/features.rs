//! The only list of features. The core and the API know them as [`Feature`].

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::try_join_all;
use pontoon_adapters::Adapters;
use pontoon_ai::gateway::Gateway;
use pontoon_api::{Diagnosis, RunningFeatures};
use pontoon_artifacts::Artifacts;
use pontoon_auth::Auth;
use pontoon_bans::{Bans, trusted_proxies};
use pontoon_base::task::Group;
use pontoon_cache::Caches;
use pontoon_control::documents::Store;
use pontoon_control::leadership::handover::Dependencies;
use pontoon_feature::{Context, Feature};
use pontoon_firewall::Firewalls;
use pontoon_geoip::Databases;
use pontoon_login::Logins;
use pontoon_middleware::plugin::distributed_rate_limit::DistributedRateLimit;
use pontoon_middleware::plugin::{Builder, Registry};
use pontoon_peers::lag::Monitored;
use pontoon_plugins::{BuiltIn, Plugins};
use pontoon_presence::{Presence, Steering};
use pontoon_relay::Relay;
use pontoon_router::ModelReader;
use pontoon_startup::{Current, Settings, Startup};
use pontoon_webhooks::Webhooks;
use tokio::sync::watch;

use super::address_records::DnsProvider;
use super::presence::{PublicNetwork, RegularRole};
use super::{crowdsec, services};

const BUILT_IN: BuiltIn = BuiltIn {
    replaces: |name, plugin| {
        name == pontoon_firewall::NAME || pontoon_adapters::is_built_in(plugin)
    },
    advice: pontoon_adapters::advice,
};

pub(super) struct Features {
    all: Vec<Arc<dyn Feature>>,
    settings: watch::Sender<Arc<Settings>>,
    pub(super) registry: Arc<Registry>,
    pub(super) diagnosis: Diagnosis,
    pub(super) ai_services: Arc<dyn pontoon_service::ai::Builder>,
    /// External services that the leader must reach.
    pub(super) dependencies: Vec<Arc<dyn Dependencies>>,
}

impl Features {
    pub(super) const MODEL_READER: ModelReader = pontoon_ai::body::MODEL_READER;

    /// Enough to check a configuration. `presence` runs already, because it has its own runtime and privileges.
    pub(super) fn new(startup: &Startup, presence: Option<Presence>) -> Self {
        let settings = Arc::new(startup.settings());
        let gateway = Arc::new(Gateway::default());
        let bans = Bans::new(&trusted_proxies(&settings));
        let diagnosis = Diagnosis::default();
        let logins = Arc::new(Logins::default());
        if let Some(presence) = &presence {
            let logins = Arc::downgrade(&logins);
            presence
                .require_quorum_while(move || logins.upgrade().is_some_and(|it| it.needs_quorum()));
        }
        let mut all: Vec<Arc<dyn Feature>> = vec![
            Arc::new(Firewalls::new(&settings)),
            Databases::new(&settings),
            bans.clone(),
            Caches::new(&settings),
            logins,
            Arc::new(Webhooks::new(Arc::new(diagnosis.clone()))),
            Arc::new(Auth(gateway.clone())),
            gateway.clone(),
        ];
        all.push(Arc::new(Steering(presence.clone())));
        all.extend(Relay::current().map(|relay| Arc::new(relay) as Arc<dyn Feature>));
        // A declared plugin comes first: it replaces a native one of the same name.
        let adapters = Arc::new(Adapters::new(&settings, bans, builders(&all)));
        all.insert(0, adapters.clone());
        all.insert(0, Arc::new(Plugins::new(&settings, BUILT_IN)));
        Self {
            registry: Arc::new(Registry::new(builders(&all))),
            diagnosis,
            ai_services: Arc::new(pontoon_ai::service::Services(gateway)),
            dependencies: vec![
                Arc::new(crowdsec::Streams(adapters)),
                Arc::new(DnsProvider(presence.clone())),
                Arc::new(RegularRole(presence.clone())),
                Arc::new(PublicNetwork(presence)),
            ],
            all,
            settings: watch::Sender::new(settings),
        }
    }

    pub(super) fn check(&self, startup: &Startup) -> Vec<String> {
        let settings = startup.settings();
        self.all.iter().flat_map(|feature| feature.check(&settings)).collect()
    }

    pub(super) fn check_reload(&self, startup: &Startup) -> Vec<String> {
        let settings = startup.settings();
        self.all.iter().flat_map(|feature| feature.check_reload(&settings)).collect()
    }

    pub(super) fn reload(&self, startup: &Startup) {
        let settings = Arc::new(startup.settings());
        self.all.iter().for_each(|feature| feature.reload(&settings));
        self.settings.send_replace(settings);
    }

    pub(super) async fn start(
        &self,
        current: &Current,
        store: &Store,
        tasks: &Group,
    ) -> Result<RunningFeatures> {
        let settings = self.settings.borrow().clone();
        let context = Arc::new(Context {
            settings: self.settings.subscribe(),
            name: services::own_name(store),
            replica: store.replica().clone(),
            lag: Monitored::new(store.replica(), tasks),
            artifacts: Artifacts::new(&settings, store.replica().clone()),
            registry: self.registry.clone(),
            tasks: tasks.clone(),
        });
        let starts = self.all.iter().map(|feature| feature.clone().start(&settings, &context));
        try_join_all(starts).await.map_err(anyhow::Error::from_boxed)?;
        let replica = store.replica().clone();
        let artifacts = context.artifacts.clone();
        tasks.spawn_until_stopped(store.replica().until_released(async move {
            // After a crash, the log may end with an acknowledged installation that is not applied yet.
            if replica.linearizable().await.is_ok() {
                artifacts.remove_unused().await;
            }
        }));
        Ok(RunningFeatures { all: self.all.clone(), context, startup: current.clone() })
    }
}

fn builders(features: &[Arc<dyn Feature>]) -> Vec<Arc<dyn Builder>> {
    let core: Arc<dyn Builder> = Arc::new(DistributedRateLimit);
    features.iter().filter_map(|feature| feature.clone().middlewares()).chain([core]).collect()
}
