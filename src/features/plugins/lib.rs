//! WebAssembly plugins that the startup configuration declares. The runtime is `pontoon-wasm`.

mod api;
mod error;
mod guests;
pub mod package;
#[cfg(feature = "wasm")]
mod wasm;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pontoon_artifacts::{self as artifacts, Artifacts, BACKOFF, blocking};
use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Feature, StartError};
use pontoon_middleware::plugin::{Builder, Registry};
use pontoon_settings::{Plugin, Settings};
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use self::guests::{Guest, Guests, Stage};
use self::package::{Declared, Location};

pub use error::Error;

/// Instances that were not used for so long are dropped.
const TRIM_INTERVAL: Duration = Duration::from_mins(1);

/// The plugins that other features implement natively.
#[derive(Clone, Copy)]
pub struct BuiltIn {
    /// Whether a declaration, given with its name, needs no WebAssembly.
    pub replaces: fn(&str, &Plugin) -> bool,
    /// What to use instead of a Go module that is not built in.
    pub advice: fn(&str) -> String,
}

pub struct Plugins {
    declared: Vec<Declared>,
    guests: Arc<Guests>,
}

impl Plugins {
    /// Knows the names of all plugins, and loads none.
    pub fn new(settings: &Settings, built_in: BuiltIn) -> Self {
        let (declared, guests) = (package::declared(settings, built_in), Arc::<Guests>::default());
        for plugin in &declared {
            guests.set(&plugin.name, Stage::Declared, plugin.options.settings.on_failure);
        }
        Self { declared, guests }
    }
}

#[async_methods]
impl Feature for Plugins {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(self.guests.clone())
    }

    fn check(&self, settings: &Settings) -> Vec<String> {
        let check = |plugin: &Declared| match plugin.location()? {
            Location::Folder(folder) => plugin.compile_folder(&folder).map(drop),
            Location::Artifact(source) => {
                let is_only_source = source.url.is_none() && settings.cluster.is_none();
                let Some(path) = source
                    .path
                    .filter(|path| pontoon_config::machine::path(path).exists() || is_only_source)
                else {
                    return Ok(());
                };
                plugin.compile_file(&source.digest.verify(artifacts::read(&path)?)?).map(drop)
            }
        };
        let describe = |plugin: &Declared| {
            Some(format!("plugin `{}`: {}", plugin.name, plugin.explain(&check(plugin).err()?)))
        };
        self.declared.iter().filter_map(describe).collect()
    }

    async fn start(
        self: Arc<Self>,
        settings: &Settings,
        context: &Context,
    ) -> Result<(), StartError> {
        if let Some(cluster) = context.replica.cluster() {
            api::serve_peers(&self.guests, cluster);
        }
        let loader = Loader {
            guests: self.guests.clone(),
            artifacts: context.artifacts.clone(),
            registry: context.registry.clone(),
        };
        let results = join_all(self.declared.iter().map(|plugin| loader.load(plugin))).await;
        let aborts = settings.experimental.as_ref().is_some_and(|all| all.abort_on_plugin_failure);
        for (plugin, result) in self.declared.iter().zip(results) {
            match result {
                Err(source) if aborts => {
                    let name = plugin.name.clone();
                    return Err(Error::Abort { name, source: Box::new(source) }.into());
                }
                Err(error) if error.is_transient() => {
                    context.tasks.spawn_until_stopped(loader.clone().retry(plugin.clone()));
                }
                Ok(()) | Err(_) => {}
            }
        }
        if !self.declared.is_empty() {
            context.tasks.spawn_until_stopped(trim(loader.guests));
        }
        Ok(())
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self.guests)
    }
}

#[derive(Clone)]
struct Loader {
    guests: Arc<Guests>,
    artifacts: Arc<Artifacts>,
    registry: Arc<Registry>,
}

impl Loader {
    /// Tries once, and reports the result to the log and the registry.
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
        self.guests.set(&plugin.name, stage, plugin.options.settings.on_failure);
        self.registry.note_change();
        result.map(drop)
    }

    async fn compile(&self, plugin: Declared) -> Result<Arc<dyn Guest>, Error> {
        match plugin.location()? {
            Location::Folder(folder) => {
                blocking(move || Ok(plugin.compile_folder(&folder))).await?
            }
            Location::Artifact(source) => {
                self.artifacts.load(&source, move |file| plugin.compile_file(file)).await
            }
        }
    }

    async fn retry(self, plugin: Declared) {
        let mut backoff = BACKOFF;
        loop {
            drop(timeout(backoff.next_delay(), self.artifacts.restored()).await);
            if !self.load(&plugin).await.is_err_and(|error| error.is_transient()) {
                return;
            }
        }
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
