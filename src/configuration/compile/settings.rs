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
    /// Settings that differ in anything must differ in this.
    pub generation: u64,
    /// By name.
    pub entry_points: BTreeMap<String, Model>,
    /// Routers of the Gateway API may name ports, which are opened for them.
    pub opens_ports: bool,
    /// Providers whose routers win a tie, best first.
    pub precedence: Vec<String>,
    pub default_syntax: Syntax,
    /// `core.defaultRuleSyntax` where it is written: it is shown with routers that name none.
    pub written_syntax: Option<String>,
    /// Disables routers that require different TLS options for one host.
    pub strict_tls_options: bool,
    /// Objects of the provider `internal`.
    pub internal: Arc<Source>,
    /// Handlers of internal services, by qualified name (`api@internal`).
    pub internal_services: HashMap<String, SharedHandler>,
    /// `default@internal`
    pub default_transport: Arc<Transport>,
    /// `default@internal` of TCP.
    pub default_tcp_transport: Arc<tcp::Transport>,
    /// The SPIFFE identity for upstream connections; `None` without a Workload API.
    pub identity: Option<Identity>,
    /// Requests may be traced: routers and middlewares get spans.
    pub traced: bool,
    /// The state of cluster-wide limits.
    pub limits: Arc<Limits>,
    /// What `plugin` middlewares can name.
    pub plugins: Arc<Registry>,
    /// The routers that are in maintenance. The control plane replaces them, and then compiles.
    pub maintenance: ArcSwap<maintenance::Routers>,
    /// Builds services of the type `ai`.
    pub ai: Option<Arc<dyn pontoon_service::ai::Builder>>,
    /// Reads what the matcher `Model` compares, for nested routers.
    pub model_reader: router::ModelReader,
    /// Names of the certificate resolvers that can order.
    pub resolvers: BTreeSet<String>,
    /// The certificate resolvers that are local CAs.
    pub local_resolvers: LocalResolvers,
    /// The certificates of resolvers; none where a configuration is only checked.
    pub issued: Option<Arc<dyn pontoon_tls::issued::Issued>>,
    /// Learned sessions, which outlive plans.
    pub sessions: Sessions,
    pub budget: Budget,
    /// How long a start waits for the first plan.
    pub startup_timeout: Duration,
    /// How long the routers of a lost Docker host stay.
    pub deletion_grace_period: Duration,
    /// Set if requests may wait for recreated containers.
    pub successors: Option<plan::successors::Limits>,
}

impl Settings {
    /// An entry point's model, by a name that routers use: its own, or `web@192.0.2.7` for connections to that local address.
    /// Gateways may give only a port: `:9300`.
    pub fn entry_point(&self, name: &str, provider: &str) -> Option<&Model> {
        if let Some(model) = self.entry_points.get(name) {
            return Some(model);
        }
        let name = plan::near_name(name).map_or(name, |(name, _address)| name);
        self.entry_points.get(name).or_else(|| {
            let options = ports::options_for(name);
            let options = options.filter(|_| self.opens_ports && provider == GATEWAYS)?;
            Some(if options.is_udp() { &DATAGRAMS } else { &CONNECTIONS })
        })
    }

    /// Returns an error message if no certificate resolver has this name.
    pub(super) fn missing_resolver(&self, name: &str) -> Option<String> {
        if name.is_empty() || self.resolvers.contains(name) {
            return None;
        }
        let known = nearest_of(name, self.resolvers.iter().map(String::as_str));
        let hint = known.map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
        Some(format!("router uses a nonexistent certificate resolver: there is no `{name}`{hint}"))
    }
}

/// The provider whose routers may name ports.
const GATEWAYS: &str = "kubernetesgateway";

/// The models of ports that have no configured entry point.
static CONNECTIONS: LazyLock<Model> = LazyLock::new(Model::default);

static DATAGRAMS: LazyLock<Model> = LazyLock::new(|| Model { udp: true, ..Model::default() });

/// The defaults that an entry point applies to its routers.
#[derive(Debug, Clone, Default)]
pub struct Model {
    pub udp: bool,
    /// The port that it listens on, if that is fixed.
    pub port: Option<u16>,
    pub as_default: bool,
    /// Another option for which Traefik creates a model is set: observability, or encoded characters.
    pub written: bool,
    /// Put in front of each router's own.
    pub middlewares: Vec<String>,
    /// For routers without `tls`.
    pub tls: Option<router::options::Tls>,
    pub observability: router::options::Observability,
    /// Whose `X-Forwarded-*` headers are trusted. Only for warnings.
    pub forwarded_headers: Proxies,
    /// Whose PROXY header is trusted, if one is read. Only for warnings.
    pub proxy_protocol: Option<Proxies>,
}

impl Model {
    /// True if routers are changed by it, so that each entry point needs a copy of its own.
    pub(super) fn changes_routers(&self) -> bool {
        self.written || !self.middlewares.is_empty() || self.tls.is_some()
    }
}
