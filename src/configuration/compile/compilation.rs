//! The steps of one compilation, and the state that the next one reuses.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use pontoon_config::local_names::LocalResolvers;
use pontoon_middleware::maintenance;
use pontoon_plan::Plan;
use pontoon_service::health::Checker;

use super::advice::Advice;
use super::reconfigured::Basis;
use super::report::{self, Report};
use super::settings::Settings;
use super::source::{self, Sources};
use super::streams::{self, Streams};
use super::tables::Routed;
use super::{budget, change, digest, objects, routers, tables, tls};

/// The result of a compilation, with the state that the next one reuses.
#[derive(Clone, Default)]
pub struct Compiled {
    pub plan: Arc<Plan>,
    pub report: Arc<Report>,
    /// Equal on every peer that compiled the same documents: hex of a SHA-256.
    pub digest: Arc<str>,
    /// Health checks that must run while this plan is active.
    pub checkers: Vec<Arc<Checker>>,
    /// The configured certificates, with the default one.
    pub certificates: Arc<[Arc<pontoon_tls::Pair>]>,
    /// Those of them that metrics and the API list.
    pub listed_certificates: Arc<[Arc<pontoon_tls::Pair>]>,
    pub(super) memory: Arc<Memory>,
}

/// The built objects, which are reused until their inputs change.
#[derive(Default)]
pub(super) struct Memory {
    /// The input, including the provider `internal` and excluding objects that exceed the budget.
    pub(super) sources: Sources,
    basis: Option<Basis>,
    pub(super) local_resolvers: LocalResolvers,
    ledger: budget::Ledger,
    /// The generation of the registry of plugins.
    plugins: u64,
    pub(crate) maintenance: Arc<maintenance::Routers>,
    pub(super) objects: objects::Built,
    pub(super) tls: Arc<tls::Tls>,
    pub(super) routers: routers::all::All,
    pub(super) streams: Arc<Streams>,
    tables: tables::Kept,
    digest: digest::Sum,
    advice: OnceLock<BTreeSet<Advice>>,
    pub(super) tls_hosts: OnceLock<Arc<pontoon_tls::hosts::Hosts>>,
}

impl Memory {
    fn outdated_basis(&self, settings: &Settings) -> Option<&Basis> {
        self.basis.as_ref().filter(|basis| basis.generation != settings.generation)
    }

    fn next_ledger(&self, sources: &Sources, settings: &Settings) -> budget::Ledger {
        match self.outdated_basis(settings) {
            Some(_) => budget::Ledger::default().updated(sources, settings),
            None => self.ledger.updated(sources, settings),
        }
    }

    fn has_streams_of(&self, sources: &Sources, settings: &Settings) -> bool {
        self.outdated_basis(settings).is_none() && streams::same(&self.sources, sources)
    }

    fn changes(
        &self,
        sources: &Sources,
        settings: &Settings,
        plugins: u64,
        maintenance: &maintenance::Routers,
    ) -> change::Changes {
        let mut changes = change::Changes::between(&self.sources, sources);
        if plugins != self.plugins {
            changes.add_plugins(sources);
        }
        changes.add_maintenance(&self.maintenance, maintenance);
        if let Some(basis) = self.outdated_basis(settings) {
            basis.invalidate(settings, sources, &mut changes);
        }
        changes
    }
}

impl Compiled {
    /// [`Self::advice`], computed once for all callers. `settings` are those of the compilation.
    pub fn cached_advice(&self, settings: &Settings) -> &BTreeSet<Advice> {
        self.memory.advice.get_or_init(|| self.advice(Some(settings)))
    }

    /// False where the startup configuration has been reloaded since.
    pub fn has_generation_of(&self, settings: &Settings) -> bool {
        self.memory.outdated_basis(settings).is_none()
    }

    /// False where a plugin or a rule set has been loaded since.
    pub fn has_plugins_of(&self, settings: &Settings) -> bool {
        self.memory.plugins == settings.plugins.generation()
    }

    /// Provider, key and reason of each entry that exceeds the budget.
    pub fn rejected(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.memory.sources.iter().flat_map(|(provider, source)| {
            let keys = source.rejected.iter();
            keys.filter_map(|key| Some((&**provider, &**key, &**source.errors.get(key)?)))
        })
    }

    /// Errors in certificates and TLS options.
    pub fn tls_problems(&self) -> &[tls::Problem] {
        &self.memory.tls.problems
    }

    /// The certificates of all providers, without the default one.
    pub fn configured_certificates(&self) -> impl Iterator<Item = &Arc<pontoon_tls::Pair>> {
        self.memory.tls.named()
    }
}

/// Compiles `sources`, and keeps the unchanged objects of `previous`.
pub fn compile(sources: &Sources, settings: &Settings, previous: &Compiled) -> Compiled {
    let memory = &previous.memory;
    let ledger = memory.next_ledger(sources, settings);
    let mut sources = ledger.admitted(settings, &memory.sources);
    sources.insert(source::INTERNAL.into(), settings.internal.clone());
    let (plugins, maintenance) = (settings.plugins.generation(), settings.maintenance.load_full());
    let changes = memory.changes(&sources, settings, plugins, &maintenance);
    let tls = if changes.tls || memory.sources.is_empty() {
        Arc::new(tls::Tls::compile(&sources, settings, &memory.tls))
    } else {
        memory.tls.clone()
    };
    let dirty = memory.objects.dirty(&changes);
    let objects = objects::Objects::new(&sources, settings, &memory.objects, &dirty);
    let context = routers::draft::Context {
        sources: &sources,
        settings,
        tls: &tls,
        objects: &objects,
        maintenance: &maintenance,
    };
    let before =
        routers::Previous { routers: &memory.routers, tls: &memory.tls, objects: &memory.objects };
    let routers = routers::compile(&context, &changes, &dirty, &before);
    let (mut built, made) = objects.finish();
    let same_tls = Arc::ptr_eq(&tls, &memory.tls);
    let streams = if same_tls && memory.has_streams_of(&sources, settings) {
        memory.streams.clone()
    } else {
        streams::compile(&sources, settings, &tls, &memory.streams)
    };
    let mut touched = dirty;
    touched.extend(made.into_iter().chain(built.note_users(&routers)));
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
    let same_streams = Arc::ptr_eq(&streams, &memory.streams);
    let routed = Routed { routers: &routers, streams: &streams, tls: &tls, same_streams, same_tls };
    let (plan, tables) = tables::make(&routed, &sources, settings, &memory.tables, generation);
    let [certificates, listed_certificates] = certificates(&tls, same_tls.then_some(previous));
    Compiled {
        plan: Arc::new(plan),
        digest: digest.text(&report.problems, &streams.digest),
        report: Arc::new(report),
        checkers: built.checkers().into_iter().chain(streams.checkers()).collect(),
        certificates,
        listed_certificates,
        memory: Arc::new(Memory {
            sources,
            basis: Some(Basis::of(settings)),
            local_resolvers: settings.local_resolvers.clone(),
            ledger,
            plugins,
            maintenance,
            objects: built,
            tls,
            routers: routers.all,
            streams,
            tables,
            digest,
            ..Memory::default()
        }),
    }
}

/// All configured certificates, and the listed ones. They are reused from `unchanged` if it is given.
fn certificates(
    tls: &tls::Tls,
    unchanged: Option<&Compiled>,
) -> [Arc<[Arc<pontoon_tls::Pair>]>; 2] {
    match unchanged {
        Some(it) => [it.certificates.clone(), it.listed_certificates.clone()],
        None => [tls.pairs().cloned().collect(), tls.listed().cloned().collect()],
    }
}
