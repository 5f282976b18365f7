//! The compiler's settings, derived from the startup configuration.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use pontoon_config::decode::nearest_of;
use pontoon_config::local_names::LocalResolvers;
use pontoon_entrypoint::ports;
use pontoon_http::SharedHandler;
use pontoon_http::client_address::Proxies;
use pontoon_middleware::maintenance;
use pontoon_middleware::plugin::Registry;
use pontoon_plan as plan;
use pontoon_replica::limits::Limits;
use pontoon_replica::sessions::Sessions;
use pontoon_router::{self as router, Syntax};
use pontoon_tcp as tcp;
use pontoon_upstream::{Identity, Transport};

use super::budget::Budget;
use super::source::Source;

/// The part of the startup configuration that compilation depends on.
pub struct Settings {
    /// Identifies these settings. It must change whenever any other field does, since the compiler compares only this.
    pub generation: u64,
    /// The settings of the configured entry points, by name.
    pub entry_points: BTreeMap<String, EntryPointSettings>,
    /// Whether routers of the Gateway API may name ports, which are then opened for them.
    pub opens_ports: bool,
    /// The order in which providers win a tie between routers of equal priority, first to last.
    pub precedence: Vec<String>,
    pub default_syntax: Syntax,
    /// The text of `core.defaultRuleSyntax`, if it is set. The API shows it for routers that name no syntax.
    pub default_syntax_name: Option<String>,
    /// Disables routers that require different TLS options for one host.
    pub strict_tls_options: bool,
    /// The objects of the provider `internal`, which follow from the startup configuration, such as `api@internal`.
    pub internal: Arc<Source>,
    /// Handlers of internal services, by qualified name (`api@internal`).
    pub internal_services: HashMap<String, SharedHandler>,
    /// The HTTP transport `default@internal`, for services that name none.
    pub default_transport: Arc<Transport>,
    /// The TCP transport `default@internal`, for services that name none.
    pub default_tcp_transport: Arc<tcp::Transport>,
    /// The SPIFFE identity for upstream connections; `None` without a Workload API.
    pub identity: Option<Identity>,
    /// Whether requests may be traced, in which case routers and middlewares get spans.
    pub traced: bool,
    /// The state of cluster-wide limits.
    pub limits: Arc<Limits>,
    /// The plugins that `plugin` middlewares can name.
    pub plugins: Arc<Registry>,
    /// The routers that are in maintenance. The control plane replaces them, and then compiles.
    pub maintenance: ArcSwap<maintenance::Routers>,
    /// Builds services of the type `ai`.
    pub ai: Option<Arc<dyn pontoon_service::ai::Builder>>,
    /// Reads the name of the AI model from a request, for the matcher `Model` in the rules of child routers.
    pub model_reader: router::ModelReader,
    /// The names of the certificate resolvers that can order certificates.
    pub resolvers: BTreeSet<String>,
    /// The certificate resolvers that are local CAs.
    pub local_resolvers: LocalResolvers,
    /// The certificates that resolvers have obtained. It is `None` if a configuration is only checked.
    pub issued: Option<Arc<dyn pontoon_tls::issued::IssuedCertificates>>,
    /// The sticky sessions that services have recorded: which session belongs to which server. They outlive plans.
    pub sessions: Sessions,
    /// The limits on the estimated memory of all objects, and on their nesting. An object that exceeds them is not
    /// built.
    pub budget: Budget,
    /// How long startup waits for the first plan.
    pub startup_timeout: Duration,
    /// How long the routers of an unreachable Docker host are kept.
    pub deletion_grace_period: Duration,
    /// The limits within which requests may wait for a Docker container that is being recreated. It is `None` if they
    /// may not wait.
    pub successors: Option<plan::successors::Limits>,
}

impl Settings {
    /// Looks up an entry point's settings by a name that a router of `provider` uses.
    ///
    /// That is the entry point's own name, or `web@192.0.2.7` for its connections to one local address. Routers of the
    /// Gateway API may also give only a port, such as `:9300`.
    pub fn entry_point(&self, name: &str, provider: &str) -> Option<&EntryPointSettings> {
        if let Some(settings) = self.entry_points.get(name) {
            return Some(settings);
        }
        // Strip the address from a name such as `web@192.0.2.7`.
        let name = plan::split_local_address(name).map_or(name, |(name, _address)| name);
        self.entry_points.get(name).or_else(|| {
            if !self.opens_ports || provider != GATEWAYS {
                return None;
            }
            let options = ports::options_for(name)?;
            Some(if options.is_udp() { &UDP_PORT_SETTINGS } else { &TCP_PORT_SETTINGS })
        })
    }

    /// Returns an error message if no certificate resolver has this name.
    pub(super) fn missing_resolver(&self, name: &str) -> Option<String> {
        if name.is_empty() || self.resolvers.contains(name) {
            return None;
        }
        let known = nearest_of(name, self.resolvers.iter().map(String::as_str));
        let hint = known.map_or_default(|known| format!("; did you mean `{known}`?"));
        Some(format!("router uses a nonexistent certificate resolver: there is no `{name}`{hint}"))
    }
}

/// The provider whose routers may name ports.
const GATEWAYS: &str = "kubernetesgateway";

/// The settings of a TCP port that has no configured entry point.
static TCP_PORT_SETTINGS: LazyLock<EntryPointSettings> = LazyLock::new(EntryPointSettings::default);

/// The settings of a UDP port that has no configured entry point.
static UDP_PORT_SETTINGS: LazyLock<EntryPointSettings> =
    LazyLock::new(|| EntryPointSettings { udp: true, ..EntryPointSettings::default() });

/// The settings of one entry point, including the defaults that it applies to its routers. Traefik calls those a
/// "model".
#[derive(Debug, Clone, Default)]
pub struct EntryPointSettings {
    pub udp: bool,
    /// The port that it listens on, if that is fixed.
    pub port: Option<u16>,
    /// Whether the entry point has `asDefault`, and so serves the routers that name no entry points.
    pub as_default: bool,
    /// Whether the entry point's configuration has the options `observability` or `encodedCharacters`. Traefik then
    /// gives the entry point its own copy of each router, even without `middlewares` or `tls`.
    pub sets_router_options: bool,
    /// The middlewares that run before each router's own.
    pub middlewares: Vec<String>,
    /// The TLS configuration for routers that have no `tls`.
    pub tls: Option<router::options::Tls>,
    pub observability: router::options::Observability,
    /// The proxies whose `X-Forwarded-*` headers are trusted. The compiler uses this only for warnings.
    pub forwarded_headers: Proxies,
    /// The proxies whose PROXY header is trusted, if one is read. The compiler uses this only for warnings.
    pub proxy_protocol: Option<Proxies>,
}

impl EntryPointSettings {
    /// Whether the entry point's defaults change its routers, so that it needs its own copy of each.
    pub(super) fn changes_routers(&self) -> bool {
        self.sets_router_options || !self.middlewares.is_empty() || self.tls.is_some()
    }
}
