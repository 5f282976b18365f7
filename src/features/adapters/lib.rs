//! Built-in equivalents of the Go plugins that Traefik's users run: each reads the plugin's options, and is chosen by `moduleName`.
//!
//! They follow the plugins' behavior, except for the bugs that docs/guides/PLUGINS.md lists.

mod address_file;
mod advice;
mod api_key;
mod badger;
mod block_path;
mod body;
mod client_header;
mod context;
mod crowdsec;
mod deny_ip;
mod endpoint;
mod fail2ban;
mod feature;
pub mod fuzzing;
mod geoblock;
mod geoblock_local;
mod htransformation;
mod jwt;
mod log4shell;
mod modsecurity;
mod oidc_auth;
mod real_ip;
mod respond;
mod rewrite_body;
mod rewrite_headers;
mod sablier;
mod simple_cache;
mod souin;
mod special;
mod theme_park;
mod wrap;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_bans::Bans;
use pontoon_middleware::guard::Access::{self, Identified, Open, Restricted};
use pontoon_middleware::plugin::Builder;
use pontoon_middleware::{BuildContext, BuildError, Shared};
use pontoon_settings::{Plugin, Settings};
use schemars::Schema;
use serde_json::Value;

use self::context::{Adapter, Context};
use self::crowdsec::Streams;

pub use self::advice::advice;

const CORAZA: Adapter = Adapter {
    build: |context| context.delegate("coraza", context.written),
    schema: |adapters| {
        let firewall =
            adapters.native.iter().find(|it| it.names().iter().any(|name| name == "coraza"));
        firewall?.schema("coraza")
    },
};

/// By module, in lower case and without `github.com/`.
const MODULES: &[(&str, Access, Adapter)] = &[
    ("maxlerebourg/crowdsec-bouncer-traefik-plugin", Restricted, crowdsec::ADAPTER),
    ("david-garcia-garcia/crowdsec-bouncer-traefik-plugin", Restricted, crowdsec::ADAPTER),
    ("fosrl/badger", Identified, badger::ADAPTER),
    ("pascalminder/geoblock", Restricted, geoblock::ADAPTER),
    ("nscuro/traefik-plugin-geoblock", Restricted, geoblock_local::ADAPTER),
    ("david-garcia-garcia/traefik-geoblock", Restricted, geoblock_local::ADAPTER),
    ("tommoulard/fail2ban", Restricted, fail2ban::ADAPTER),
    ("sablierapp/sablier-traefik-plugin", Open, sablier::ADAPTER),
    ("sablierapp/sablier", Open, sablier::ADAPTER),
    ("sablierapp/sablier/plugins/traefik", Open, sablier::ADAPTER),
    ("acouvreur/sablier", Open, sablier::ADAPTER),
    ("acouvreur/sablier/plugins/traefik", Open, sablier::ADAPTER),
    ("bettercorp/cloudflarewarp", Open, real_ip::CLOUDFLARE_WARP),
    ("saltyorg/cloudflarewarp", Open, real_ip::CLOUDFLARE_WARP),
    ("pseudoresonance/cloudflarewarp", Open, real_ip::STRICT_WARP),
    ("agence-gaya/traefik-plugin-cloudflare", Restricted, real_ip::CLOUDFLARE_ONLY),
    ("zekihan/traefik-real-ip", Open, real_ip::FIRST_HEADER),
    ("soulbalz/traefik-real-ip", Open, real_ip::OUTSIDE_NETWORKS),
    ("paxxs/traefik-get-real-ip", Open, real_ip::BY_MARKER),
    ("packruler/traefik-themepark", Open, theme_park::ADAPTER),
    ("traefik/plugin-rewritebody", Open, rewrite_body::ALWAYS),
    ("packruler/rewrite-body", Open, rewrite_body::MONITORED),
    ("xcid/traefik-plugin-rewrite-headers", Open, rewrite_headers::ADAPTER),
    ("tommoulard/htransformation", Open, htransformation::ADAPTER),
    ("kevtainer/denyip", Restricted, deny_ip::ADAPTER),
    ("kvncrw/denyip", Restricted, deny_ip::ADAPTER),
    ("traefik/plugin-blockpath", Restricted, block_path::ADAPTER),
    ("traefik/plugin-log4shell", Restricted, log4shell::ADAPTER),
    ("dtomlinson91/traefik-api-key-middleware", Identified, api_key::ADAPTER),
    ("traefik-plugins/traefik-jwt-plugin", Identified, jwt::ADAPTER),
    ("team-carepay/traefik-jwt-plugin", Identified, jwt::ADAPTER),
    ("acouvreur/traefik-modsecurity-plugin", Restricted, modsecurity::ADAPTER),
    ("madebymode/traefik-modsecurity-plugin", Restricted, modsecurity::ADAPTER),
    ("david-garcia-garcia/traefik-modsecurity", Restricted, modsecurity::ADAPTER),
    ("traefik/plugin-simplecache", Open, simple_cache::ADAPTER),
    ("darkweak/souin", Open, souin::ADAPTER),
    ("sevensolutions/traefik-oidc-auth", Identified, oidc_auth::ADAPTER),
    ("jcchavezs/coraza-http-wasm-traefik", Restricted, CORAZA),
];

/// As in [`MODULES`], and without a major version such as `/v2`.
fn plain(module: &str) -> String {
    let module = module.trim().to_ascii_lowercase();
    let module = module.strip_prefix("github.com/").unwrap_or(&module);
    let versioned = module.rsplit_once("/v").filter(|(_, version)| version.parse::<u8>().is_ok());
    versioned.map_or(module, |(module, _)| module).to_owned()
}

fn find(plugin: &Plugin) -> Option<(Access, Adapter)> {
    let module = plain(&plugin.module_name);
    MODULES
        .iter()
        .find(|(known, ..)| *known == module && plugin.source.is_empty())
        .map(|(_, access, adapter)| (*access, *adapter))
}

/// What the adapters do, although the declared versions did not yet.
///
/// These are not notes of a middleware, because Pangolin's comes from a provider that `pontoon check` does not call.
pub fn version_notes(settings: &Settings) -> Vec<String> {
    const CHANGES: [(&str, [u32; 3], &str); 2] = [
        ("fosrl/badger", [1, 2, 0], "upstreams get `Remote-User` and related headers"),
        ("fosrl/badger", [1, 4, 0], "Pangolin's session cookie does not reach upstreams"),
    ];
    let mut notes = Vec::new();
    for (name, plugin) in settings.experimental.iter().flat_map(|all| &all.plugins) {
        for (module, since, change) in CHANGES {
            if plain(&plugin.module_name) == module
                && release(&plugin.version).is_some_and(|declared| declared < since)
            {
                let [major, minor, _] = since;
                notes.push(format!("plugin `{name}`: as from version {major}.{minor}, {change}"));
            }
        }
    }
    notes
}

/// Whether an adapter takes the place of this plugin, so that nothing has to be loaded.
pub fn is_built_in(plugin: &Plugin) -> bool {
    find(plugin).is_some()
}

/// `None` for a branch, a commit or a local plugin.
fn release(version: &str) -> Option<[u32; 3]> {
    let mut numbers = version.trim().trim_start_matches('v').split(['.', '-', '+']);
    let mut next = || numbers.next()?.parse::<u32>().ok();
    // Go names a commit `v0.0.0-DATE-HASH`.
    Some([next()?, next()?, next().unwrap_or(0)]).filter(|release| *release != [0; 3])
}

struct Declared {
    release: Option<[u32; 3]>,
    access: Access,
    adapter: Adapter,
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
    pub fn new(settings: &Settings, bans: Arc<Bans>, native: Vec<Arc<dyn Builder>>) -> Self {
        let all = settings
            .experimental
            .iter()
            .flat_map(|all| all.plugins.iter().chain(&all.local_plugins));
        let declared = all.filter_map(|(name, plugin)| {
            let mounts = plugin.settings.mounts.iter().filter_map(|mount| mount.split(':').next());
            let (access, adapter) = find(plugin)?;
            Some((
                name.clone(),
                Declared {
                    release: release(&plugin.version),
                    access,
                    adapter,
                    mounts: mounts.map(str::to_owned).collect(),
                },
            ))
        });
        Self { declared: declared.collect(), native, bans, streams: Streams::new() }
    }

    /// The middlewares for which the leader polls `CrowdSec`, and whether that fails.
    pub fn failing_streams(&self) -> BTreeMap<String, bool> {
        self.streams.failing()
    }

    /// Whether this peer could poll for a middleware.
    pub async fn probe_stream(&self, middleware: &str) -> bool {
        self.streams.probe(middleware).await
    }
}

impl Builder for Adapters {
    fn access(&self, name: &str) -> Access {
        self.declared.get(name).map_or(Identified, |declared| declared.access)
    }

    fn names(&self) -> Vec<String> {
        self.declared.keys().cloned().collect()
    }

    fn schema(&self, name: &str) -> Option<Schema> {
        (self.declared.get(name)?.adapter.schema)(self)
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        core: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        let declared = self.declared.get(name)?;
        let built = (declared.adapter.build)(&Context {
            core,
            name,
            written: options,
            declared,
            adapters: self,
        });
        Some(built.map_err(|error| BuildError::Other(format!("plugin `{name}`: {error}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helm_chart_lists_exactly_the_built_in_modules() {
        let listed = include_str!("../../../deploy/kubernetes/chart/files/built-in-plugins.txt");
        let modules: Vec<_> = MODULES.iter().map(|(module, ..)| *module).collect();
        assert_eq!(listed.lines().collect::<Vec<_>>(), modules);
    }

    #[test]
    fn only_a_numbered_version_is_a_release() {
        for version in ["v1.10.0", "1.10", "v1.10.0-beta1"] {
            assert_eq!(release(version), Some([1, 10, 0]), "{version}");
        }
        for version in ["", "main", "v20250903", "v0.0.0-20250903120000-abcdef"] {
            assert_eq!(release(version), None, "{version}");
        }
    }

    #[test]
    fn a_module_is_known_in_any_case_and_major_version_unless_it_has_a_source() {
        let plugin = |module: &str| Plugin { module_name: module.to_owned(), ..Plugin::default() };
        for module in ["github.com/PascalMinder/geoblock", "GitHub.com/pascalminder/GeoBlock/v2"] {
            assert!(is_built_in(&plugin(module)), "{module}");
            assert!(!is_built_in(&Plugin { source: "own.wasm".to_owned(), ..plugin(module) }));
        }
        assert!(!is_built_in(&plugin("github.com/other/geoblock")));
        assert!(MODULES.iter().all(|(module, ..)| plain(module) == *module));
    }
}
