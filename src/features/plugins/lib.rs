//! Loads what `plugin` middlewares need into the registry: plugins of the startup configuration, the firewall's rule set, and
//! the databases of countries and networks.

mod archive;
pub mod artifacts;
pub mod backup;
mod error;
pub mod firewall;
pub mod geo;
pub(crate) mod guests;
mod installed;
pub mod package;
mod peer_queries;
#[cfg(feature = "wasm")]
pub(crate) mod wasm;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pontoon_adapters::Adapters;
use pontoon_bans::Bans;
use pontoon_base::backoff::Backoff;
use pontoon_base::task::Group;
use pontoon_cache::Caches;
use pontoon_control::documents::Store;
use pontoon_peers::lag::Monitored;
use pontoon_http::networks::{self, Networks};
use pontoon_login::Logins;
use pontoon_middleware::plugin::{Builder, Registry};
use pontoon_startup::Startup;
use tokio::time::sleep;
use tracing::{error, info};

use self::artifacts::{Artifacts, Digest};
use self::package::{Declared, Location};
use crate::firewall::Firewalls;
use crate::firewall::rule_set;
use crate::guests::{Guest, Guests, Stage};

pub use error::Error;
pub use installed::Upload;

/// Instances that were not used for so long are dropped.
const TRIM_INTERVAL: Duration = Duration::from_mins(1);

/// Loaded plugins and firewalls, and the registry through which `plugin` middlewares find them.
#[derive(Clone)]
pub struct Plugins {
    pub registry: Arc<Registry>,
    pub firewalls: Arc<Firewalls>,
    pub bans: Arc<Bans>,
    pub caches: Arc<Caches>,
    logins: Arc<Logins>,
    pub adapters: Arc<Adapters>,
    pub databases: Arc<geo::Databases>,
    guests: Arc<Guests>,
}

impl Plugins {
    /// Knows the names of all plugins, and has the rule set of `waf.rules`. A declared plugin replaces one of `built_in`
    /// that has the same name.
    pub fn new(startup: &Startup, built_in: Vec<Arc<dyn Builder>>) -> Self {
        let (guests, firewalls) = (Arc::<Guests>::default(), Arc::<Firewalls>::default());
        for plugin in package::declared(startup) {
            guests.set(&plugin.name, Stage::Declared, plugin.options.settings.on_failure);
        }
        if let Some(folder) = rule_set::folder(startup) {
            let read = rule_set::read(folder).map_err(|error| format!("waf.rules: {error}"));
            firewalls.rule_set.store(Arc::new(read));
        }
        let (bans, databases) =
            (Bans::new(&trusted_proxies(startup)), geo::Databases::new(startup));
        let (caches, logins) = (Caches::new(startup), Arc::<Logins>::default());
        let mut native: Vec<Arc<dyn Builder>> = vec![
            firewalls.clone(),
            Arc::new(pontoon_bans::Middlewares(bans.clone())),
            Arc::new(pontoon_cache::Middlewares(caches.clone())),
            Arc::new(pontoon_login::Middlewares(logins.clone())),
        ];
        native.extend(built_in);
        let adapters = Arc::new(Adapters::new(startup, bans.clone(), native.clone()));
        let declared: [Arc<dyn Builder>; 2] = [guests.clone(), adapters.clone()];
        let registry = Arc::new(Registry::new(declared.into_iter().chain(native).collect()));
        Self { registry, firewalls, bans, caches, logins, adapters, databases, guests }
    }
}

/// Of all entry points. An invalid entry stops the start elsewhere.
fn trusted_proxies(startup: &Startup) -> Networks {
    let listed = startup.entry_points.values().flat_map(|entry_point| {
        let of_protocol =
            entry_point.proxy_protocol.iter().flat_map(|options| &options.trusted_ips);
        entry_point.forwarded_headers.trusted_ips.iter().chain(of_protocol)
    });
    listed.filter_map(|entry| networks::network(entry).ok()).collect()
}

/// What is wrong with plugins and `waf.rules`, as far as can be told without a network or another peer.
pub fn problems(startup: &Startup) -> Vec<String> {
    let check = |plugin: &Declared| match plugin.location()? {
        Location::Folder(folder) => plugin.compile_folder(&folder).map(drop),
        Location::Artifact(wanted) => match wanted
            .path
            .filter(|path| path.exists() || wanted.url.is_none() && startup.cluster.is_none())
        {
            Some(path) => plugin
                .compile(&package::wasm_of_file(&wanted.digest.verify(artifacts::read(&path)?)?)?)
                .map(drop),
            None => Ok(()),
        },
    };
    let plugins = package::declared(startup);
    let plugins = plugins.iter().filter_map(|plugin| {
        Some(format!("plugin `{}`: {}", plugin.name, plugin.explain(&check(plugin).err()?)))
    });
    let rules = rule_set::folder(startup).and_then(|folder| rule_set::read(folder).err());
    plugins
        .chain(rules.map(|error| format!("waf.rules: {error}")))
        .chain(geo::problems(startup))
        .chain(pontoon_cache::startup_problem(startup))
        .collect()
}

/// Keeps the registry of a running peer filled.
pub struct Loader {
    pub loaded: Plugins,
    store: Store,
    artifacts: Artifacts,
    plugins: Vec<Declared>,
    /// `waf.rules` is set: what is installed does not count here.
    has_own_rules: bool,
    /// Held while an archive is on its way into the log, and while those that the log does not name are removed.
    installing: tokio::sync::Mutex<()>,
}

impl Loader {
    /// Tries to load everything once, so that the first plan has it. What may come later is tried again in `tasks`.
    pub async fn start(
        loaded: Plugins,
        startup: &Startup,
        store: &Store,
        tasks: &Group,
    ) -> Result<Arc<Self>, Error> {
        let folder = startup
            .cluster
            .as_ref()
            .map(|cluster| artifacts::directory(Path::new(&cluster.data_dir)));
        let loader = Arc::new(Self {
            loaded,
            store: store.clone(),
            artifacts: Artifacts::new(store.cluster().cloned(), folder),
            plugins: package::declared(startup),
            has_own_rules: rule_set::folder(startup).is_some(),
            installing: tokio::sync::Mutex::default(),
        });
        loader.answer_surveys();
        let first = join_all(loader.plugins.iter().map(|plugin| loader.load(plugin)));
        let (results, ()) = tokio::join!(first, loader.start_installed(tasks));
        let Plugins { bans, caches, logins, adapters, databases, registry, .. } = &loader.loaded;
        let node = Monitored::new(store.replica(), tasks);
        caches.attach(&node);
        logins.attach(&node);
        if let Some(problem) = pontoon_cache::startup_problem(startup) {
            error!("{problem}: the cache uses only memory");
        }
        bans.start(store.replica(), tasks).await;
        adapters.start(store.replica(), tasks).await;
        databases.watch(registry, tasks);
        let aborts = startup.experimental.as_ref().is_some_and(|all| all.abort_on_plugin_failure);
        for (plugin, result) in loader.plugins.iter().zip(results) {
            match result {
                Err(source) if aborts => {
                    return Err(Error::Abort {
                        name: plugin.name.clone(),
                        source: Box::new(source),
                    });
                }
                Err(error) if error.may_pass() => {
                    tasks.spawn_until_stopped(loader.clone().retry(plugin.clone()));
                }
                Ok(()) | Err(_) => {}
            }
        }
        if !loader.plugins.is_empty() {
            tasks.spawn_until_stopped(trim(loader.loaded.guests.clone()));
        }
        Ok(loader)
    }

    /// Tries once, and tells log and registry what came of it.
    async fn load(&self, plugin: &Declared) -> Result<(), Error> {
        info!(plugin = plugin.name, "loading plugin");
        let result = self.compile(plugin.clone()).await;
        let stage = match &result {
            Ok(guest) => {
                info!(plugin = plugin.name, "plugin loaded");
                Stage::Loaded(guest.clone())
            }
            Err(error) => {
                let error = plugin.explain(error);
                error!(plugin = plugin.name, %error, "plugin cannot be loaded");
                Stage::Missing(error)
            }
        };
        self.loaded.guests.set(&plugin.name, stage, plugin.options.settings.on_failure);
        self.loaded.registry.note_change();
        result.map(drop)
    }

    async fn compile(&self, plugin: Declared) -> Result<Arc<dyn Guest>, Error> {
        match plugin.location()? {
            Location::Folder(folder) => blocking(move || plugin.compile_folder(&folder)).await,
            Location::Artifact(wanted) => {
                self.artifacts
                    .load(&wanted, move |file| plugin.compile(&package::wasm_of_file(file)?))
                    .await
            }
        }
    }

    async fn retry(self: Arc<Self>, plugin: Declared) {
        for pause in backoff() {
            drop(tokio::time::timeout(pause, self.restored()).await);
            if !self.load(&plugin).await.is_err_and(|error| error.may_pass()) {
                return;
            }
        }
    }

    /// The artifacts that plugins are.
    fn digests(&self) -> Vec<Digest> {
        self.plugins
            .iter()
            .filter_map(|plugin| plugin.options.hash.clone().try_into().ok())
            .collect()
    }
}

async fn trim(guests: Arc<Guests>) {
    loop {
        sleep(TRIM_INTERVAL).await;
        for instances in guests.running() {
            instances.trim();
        }
    }
}

/// Exponential backoff, from a second to five minutes: each try may download megabytes.
fn backoff() -> impl Iterator<Item = Duration> {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));
    std::iter::repeat_with(move || backoff.next_delay())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await?
}
