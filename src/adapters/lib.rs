//! Built-in equivalents of the Go plugins that Traefik's users run: each reads the plugin's options, and is chosen by `moduleName`.
//!
//! They follow the plugins' behavior, except for the bugs that docs/guides/PLUGINS.md lists.

mod advice;
mod api_key;
mod badger;
mod block_path;
mod body;
mod context;
mod crowdsec;
mod deny_ip;
mod endpoint;
mod fail2ban;
mod geoblock;
mod geoblock_local;
mod htransformation;
mod jwt;
mod log4shell;
mod lookups;
mod modsecurity;
mod real_ip;
mod respond;
mod rewrite_body;
mod rewrite_headers;
mod sablier;
mod theme_park;
mod wrap;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_bans::Bans;
use pontoon_base::task::Group;
use pontoon_cluster::Replica;
use pontoon_middleware::plugin::Builder;
use pontoon_middleware::{BuildContext, BuildError, Shared};
use pontoon_startup::{Plugin, Startup};
use serde_json::Value;

use self::context::Context;
use self::crowdsec::Streams;

pub use self::advice::advice;

type Make = fn(&Context<'_>) -> Result<Shared, BuildError>;

/// By module, in lower case and without `github.com/`.
const MODULES: &[(&str, Make)] = &[
    ("maxlerebourg/crowdsec-bouncer-traefik-plugin", crowdsec::build),
    ("david-garcia-garcia/crowdsec-bouncer-traefik-plugin", crowdsec::build),
    ("fosrl/badger", badger::build),
    ("pascalminder/geoblock", geoblock::build),
    ("nscuro/traefik-plugin-geoblock", geoblock_local::build),
    ("david-garcia-garcia/traefik-geoblock", geoblock_local::build),
    ("tommoulard/fail2ban", fail2ban::build),
    ("sablierapp/sablier-traefik-plugin", sablier::build),
    ("sablierapp/sablier", sablier::build),
    ("sablierapp/sablier/plugins/traefik", sablier::build),
    ("acouvreur/sablier", sablier::build),
    ("acouvreur/sablier/plugins/traefik", sablier::build),
    ("bettercorp/cloudflarewarp", real_ip::cloudflare_warp),
    ("saltyorg/cloudflarewarp", real_ip::cloudflare_warp),
    ("agence-gaya/traefik-plugin-cloudflare", real_ip::cloudflare_only),
    ("zekihan/traefik-real-ip", real_ip::first_header),
    ("soulbalz/traefik-real-ip", real_ip::outside_networks),
    ("paxxs/traefik-get-real-ip", real_ip::by_marker),
    ("packruler/traefik-themepark", theme_park::build),
    ("traefik/plugin-rewritebody", rewrite_body::always),
    ("packruler/rewrite-body", rewrite_body::monitored),
    ("xcid/traefik-plugin-rewrite-headers", rewrite_headers::build),
    ("tommoulard/htransformation", htransformation::build),
    ("kevtainer/denyip", deny_ip::build),
    ("kvncrw/denyip", deny_ip::build),
    ("traefik/plugin-blockpath", block_path::build),
    ("traefik/plugin-log4shell", log4shell::build),
    ("dtomlinson91/traefik-api-key-middleware", api_key::build),
    ("traefik-plugins/traefik-jwt-plugin", jwt::build),
    ("team-carepay/traefik-jwt-plugin", jwt::build),
    ("acouvreur/traefik-modsecurity-plugin", modsecurity::build),
    ("madebymode/traefik-modsecurity-plugin", modsecurity::build),
    ("david-garcia-garcia/traefik-modsecurity", modsecurity::build),
    ("jcchavezs/coraza-http-wasm-traefik", |context| context.delegate("coraza", context.written)),
];

/// As in [`MODULES`], and without a major version such as `/v2`.
fn plain(module: &str) -> String {
    let module = module.trim().to_ascii_lowercase();
    let module = module.strip_prefix("github.com/").unwrap_or(&module);
    let versioned = module.rsplit_once("/v").filter(|(_, version)| version.parse::<u8>().is_ok());
    versioned.map_or(module, |(module, _)| module).to_owned()
}

fn find(plugin: &Plugin) -> Option<Make> {
    let module = plain(&plugin.module_name);
    MODULES
        .iter()
        .find(|(known, _)| *known == module && plugin.source.is_empty())
        .map(|(_, make)| *make)
}

/// Whether an adapter takes the place of this plugin, so that nothing has to be loaded.
pub fn is_built_in(plugin: &Plugin) -> bool {
    find(plugin).is_some()
}

struct Declared {
    make: Make,
    /// Directories with files that providers other than `file` may name.
    mounts: Vec<String>,
}

/// Builds the plugins of a startup configuration that are built in.
pub struct Adapters {
    /// By the name that the user has chosen.
    declared: BTreeMap<String, Declared>,
    /// Builders of Pontoon's own plugins. The registry would give a declared name precedence.
    native: Vec<Arc<dyn Builder>>,
    bans: Arc<Bans>,
    streams: Arc<Streams>,
}

impl Adapters {
    pub fn new(startup: &Startup, bans: Arc<Bans>, native: Vec<Arc<dyn Builder>>) -> Self {
        let all = startup
            .experimental
            .iter()
            .flat_map(|all| all.plugins.iter().chain(&all.local_plugins));
        let declared = all.filter_map(|(name, plugin)| {
            let mounts = plugin.settings.mounts.iter().filter_map(|mount| mount.split(':').next());
            Some((
                name.clone(),
                Declared { make: find(plugin)?, mounts: mounts.map(str::to_owned).collect() },
            ))
        });
        Self { declared: declared.collect(), native, bans, streams: Streams::new() }
    }

    /// Starts what adapters do in the background.
    pub async fn start(&self, replica: &Replica, tasks: &Group) {
        if !self.declared.is_empty() {
            self.streams.start(replica, tasks).await;
        }
    }

    /// The middlewares whose decisions cannot be fetched, with the reason.
    pub fn stream_errors(&self) -> BTreeMap<String, String> {
        self.streams.errors()
    }
}

impl Builder for Adapters {
    fn names(&self) -> Vec<String> {
        self.declared.keys().cloned().collect()
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        core: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        let declared = self.declared.get(name)?;
        let built = (declared.make)(&Context {
            core,
            name,
            written: options,
            mounts: &declared.mounts,
            adapters: self,
        });
        Some(built.map_err(|error| BuildError::Other(format!("plugin `{name}`: {error}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_known_in_any_case_and_major_version_unless_it_has_a_source() {
        let plugin = |module: &str| Plugin { module_name: module.to_owned(), ..Plugin::default() };
        for module in ["github.com/PascalMinder/geoblock", "GitHub.com/pascalminder/GeoBlock/v2"] {
            assert!(is_built_in(&plugin(module)), "{module}");
            assert!(!is_built_in(&Plugin { source: "own.wasm".to_owned(), ..plugin(module) }));
        }
        assert!(!is_built_in(&plugin("github.com/other/geoblock")));
        assert!(MODULES.iter().all(|(module, _)| plain(module) == *module));
    }
}
