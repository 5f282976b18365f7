//! Documents to plan: pure, incremental, one object's mistake disables that object alone.
//!
//! No I/O and no clock. An object whose options are unchanged is the *same* `Arc` in the next plan, so that its
//! connections, health, counters and windows live on. What a compilation costs goes by what has changed since the
//! last one, not by what there is: everything is in maps that share what is the same, and only objects that changed,
//! or that hold one that did, are looked at. The result is that of compiling all of it anew.
//!
//! Differs: `rateLimit`, `inFlightReq` and `circuitBreaker` whose options are unchanged go on counting after a reload, where
//! Traefik's start anew.

mod advice;
mod change;
mod conflicts;
mod digest;
pub(crate) mod explain;
mod hint;
mod intern;
mod layers;
mod models;
pub(crate) mod named_files;
mod objects;
mod report;
mod routers;
pub(crate) mod source;
mod streams;
mod tables;
#[cfg(test)]
pub(crate) mod tests;
mod tls;
pub(crate) mod verdict;
mod wanted;
mod withheld;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use crate::config::decode::nearest_of;
use crate::entrypoint::ports;
use crate::http::SharedHandler;
use crate::middleware::plugin::Registry;
use crate::plan::{self, Plan};
use crate::replica::limits::Limits;
use crate::replica::sessions::Sessions;
use crate::router::{self, Syntax};
use crate::service::health::Checker;
use crate::tcp;
use crate::upstream::{Identity, Transport};

pub(crate) use hint::HINTS_MAX;
pub(crate) use report::{
    ObjectReport, Report, RouterReport, ServiceReport, Status, StreamServiceReport,
};
pub(crate) use source::{Source, Sources};
pub(crate) use streams::Streams;

/// What the startup configuration says to the compiler.
pub(crate) struct Settings {
    /// By name.
    pub(crate) entry_points: BTreeMap<String, Model>,
    /// Routers of the Gateway API may name ports, which are opened for them.
    pub(crate) opens_ports: bool,
    /// Providers whose routers win a tie, best first.
    pub(crate) precedence: Vec<String>,
    pub(crate) default_syntax: Syntax,
    /// `core.defaultRuleSyntax` where it is written: it is shown with routers that name none.
    pub(crate) written_syntax: Option<String>,
    /// Routers that ask for different TLS options for one host are disabled.
    pub(crate) strict_tls_options: bool,
    /// Objects of the provider `internal`.
    pub(crate) internal: Arc<Source>,
    /// Handlers of internal services, by qualified name (`api@internal`).
    pub(crate) internal_services: HashMap<String, SharedHandler>,
    /// `default@internal`
    pub(crate) default_transport: Arc<Transport>,
    /// `default@internal` of TCP.
    pub(crate) default_tcp_transport: Arc<tcp::Transport>,
    /// Who we are to servers that are verified by SPIFFE; `None` where nobody tells.
    pub(crate) identity: Option<Identity>,
    /// Requests may be traced: routers and middlewares get spans.
    pub(crate) traced: bool,
    /// What limits count by that hold over all peers.
    pub(crate) limits: Arc<Limits>,
    /// What `plugin` middlewares can name.
    pub(crate) plugins: Arc<Registry>,
    /// Builds services of the type `ai`.
    pub(crate) ai: Option<Arc<dyn crate::service::ai::options::Builder>>,
    /// Reads what the matcher `Model` compares, for nested routers.
    pub(crate) model_reader: router::ModelReader,
    /// Names of the certificate resolvers that can order.
    pub(crate) resolvers: BTreeSet<String>,
    /// Learned sessions, which outlive plans.
    pub(crate) sessions: Sessions,
}

impl Settings {
    /// Logs where a router's `certResolver` does not exist: the router works, with the certificates that there are.
    fn check_resolver(&self, router: &str, name: &str) {
        if let Some(problem) = self.missing_resolver(name) {
            tracing::error!(router, "{problem}");
        }
    }

    /// What an entry point adds, by a name that routers use: its own, or `web@192.0.2.7` for those who connect to that address
    /// of the machine. For gateways, a port will do: `:9300`.
    pub(crate) fn entry_point(&self, name: &str, provider: &str) -> Option<&Model> {
        if let Some(model) = self.entry_points.get(name) {
            return Some(model);
        }
        let name = plan::near_name(name).map_or(name, |(name, _address)| name);
        self.entry_points.get(name).or_else(|| {
            let options = ports::options_of(name);
            let options = options.filter(|_| self.opens_ports && provider == GATEWAYS)?;
            Some(if options.is_udp() { &DATAGRAMS } else { &CONNECTIONS })
        })
    }

    /// What is wrong if there is no certificate resolver of this name.
    pub(crate) fn missing_resolver(&self, name: &str) -> Option<String> {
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
/// What ports add that are no more than that.
static CONNECTIONS: LazyLock<Model> = LazyLock::new(Model::default);
static DATAGRAMS: LazyLock<Model> = LazyLock::new(|| Model { udp: true, ..Model::default() });

/// What an entry point adds to its routers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) udp: bool,
    pub(crate) as_default: bool,
    /// Something else is written that Traefik makes a model of: what is observed, or encoded characters.
    pub(crate) written: bool,
    /// Put in front of each router's own.
    pub(crate) middlewares: Vec<String>,
    /// For routers without `tls`.
    pub(crate) tls: Option<router::options::Tls>,
    pub(crate) observability: router::options::Observability,
}

impl Model {
    /// True if routers are changed by it, so that each entry point needs a copy of its own.
    fn changes_routers(&self) -> bool {
        self.written || !self.middlewares.is_empty() || self.tls.is_some()
    }
}

/// The result of a compilation, and what the next one keeps of it.
#[derive(Clone, Default)]
pub(crate) struct Compiled {
    pub(crate) plan: Arc<Plan>,
    pub(crate) report: Arc<Report>,
    /// Equal on every peer that compiled the same documents: hex of a SHA-256.
    pub(crate) digest: Arc<str>,
    /// Health checks that must run while this plan is in force.
    pub(crate) checkers: Vec<Arc<Checker>>,
    /// Certificates that are served.
    pub(crate) certificates: Arc<[Arc<crate::tls::Pair>]>,
    /// Those of them that metrics and the API tell of.
    pub(crate) listed_certificates: Arc<[Arc<crate::tls::Pair>]>,
    memory: Arc<Memory>,
}

/// What has been built, to be kept as long as nothing changes.
#[derive(Default)]
struct Memory {
    /// What it was built from, with that of the provider `internal`.
    sources: Sources,
    /// The generation of the registry of plugins.
    plugins: u64,
    objects: objects::Built,
    tls: Arc<tls::Tls>,
    routers: routers::All,
    streams: Arc<Streams>,
    tables: tables::Kept,
    digest: digest::Sum,
}

impl Compiled {
    /// False where a plugin or a rule set has been loaded since.
    pub(crate) fn has_plugins_of(&self, settings: &Settings) -> bool {
        self.memory.plugins == settings.plugins.generation()
    }

    /// What is wrong with certificates and TLS options.
    pub(crate) fn tls_problems(&self) -> &[tls::Problem] {
        &self.memory.tls.problems
    }

    /// The certificates of providers that `wanted` says yes to, by the provider's name.
    pub(crate) fn certificates_of(
        &self,
        wanted: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = &Arc<crate::tls::Pair>> {
        let named = self.memory.tls.named();
        named.filter(move |(name, _)| wanted(source::split(name).1)).map(|(_, pair)| pair)
    }
}

/// Compiles `sources`. `previous` is empty, or was compiled with these `settings`.
pub(crate) fn compile(sources: &Sources, settings: &Settings, previous: &Compiled) -> Compiled {
    let memory = &previous.memory;
    let mut sources = sources.clone();
    sources.insert(source::INTERNAL.into(), settings.internal.clone());
    let mut changes = change::Changes::between(&memory.sources, &sources);
    let plugins = settings.plugins.generation();
    if plugins != memory.plugins {
        changes.add_plugins(&sources);
    }
    let tls = if changes.tls || memory.sources.is_empty() {
        Arc::new(tls::Tls::compile(&sources, &memory.tls))
    } else {
        memory.tls.clone()
    };
    let dirty = memory.objects.dirty(&changes);
    let objects = objects::Objects::new(&sources, settings, &memory.objects, &dirty);
    let context = routers::Context { sources: &sources, settings, tls: &tls, objects: &objects };
    let routers = routers::compile(&context, &changes, &dirty, memory);
    let (mut built, made) = objects.finish();
    let same_tls = Arc::ptr_eq(&tls, &memory.tls);
    let streams = streams::compile(&sources, settings, &tls, memory);
    let mut touched = dirty;
    touched.extend(made);
    touched.extend(built.note_users(&routers));
    touched.extend(built.sweep(&touched, &routers.all));
    let input = report::Input {
        sources: &sources,
        built: &built,
        tls: &tls,
        routers: &routers,
        streams: &streams,
        touched: &touched,
    };
    let (report, digest) = report::make(&input, &previous.report, &memory.digest);
    let generation = previous.plan.generation + 1;
    let routed = tables::Routed { routers: &routers, streams: &streams, tls: &tls };
    let (plan, tables) = tables::make(&routed, settings, memory, generation);
    let (certificates, listed_certificates) = if same_tls {
        (previous.certificates.clone(), previous.listed_certificates.clone())
    } else {
        (tls.pairs().cloned().collect(), tls.listed().cloned().collect())
    };
    Compiled {
        plan: Arc::new(plan),
        digest: digest.text(&report, &streams.digest),
        report: Arc::new(report),
        checkers: built.checkers().into_iter().chain(streams.checkers()).collect(),
        certificates,
        listed_certificates,
        memory: Arc::new(Memory {
            sources,
            plugins,
            objects: built,
            tls,
            routers: routers.all,
            streams,
            tables,
            digest,
        }),
    }
}
