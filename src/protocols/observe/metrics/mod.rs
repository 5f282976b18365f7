//! `metrics`: what is counted of requests, once for all sinks.
//!
//! Traefik v3: observability, metrics. Same names, same labels. Requests are counted in cells of their cores; each sink
//! reads sums of its own, when it is asked (Prometheus) or at its interval (the others).
//!
//! Differs: there are no `go_*` metrics, and of label values from headers at most 10000 series are kept apart; further
//! ones count as `other`. Bytes of a service's responses are those that clients got, whatever `compress` or a page for an
//! error made of them.

mod cells;
mod conventions;
mod exponential;
mod failures;
mod families;
pub mod family;
mod influx;
mod layout;
mod lines;
mod otlp;
mod process;
mod prometheus;
mod push;
mod reader;
mod sinks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::clock;
use pontoon_base::cores::PerCore;

use self::cells::{Core, Resolution, Scope};
use self::failures::Failures;
use self::families::Families;
use self::family::Family;
use self::reader::{Keeps, Reader};
use super::Summary;

pub(super) use cells::Mix;

pub(super) use layout::Layout;
pub(super) use reader::ReaderId;

pub(super) use prometheus::Exposition;

pub(super) use push::{Pushed, push};

pub(super) use sinks::Sinks;

/// A certificate in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    pub common_name: String,
    /// In decimal.
    pub serial: String,
    pub sans: Vec<String>,
    /// Seconds since the Unix epoch.
    pub not_after: i64,
}

/// Whether a server of a service is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerUp {
    /// `name@provider`
    pub service: Arc<str>,
    pub url: Arc<str>,
    pub up: bool,
}

/// What kind of number it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
}

/// A number of the cluster's or the program's, such as `pontoon_cluster_term`.
#[derive(Debug, Clone, PartialEq)]
pub struct Number {
    pub name: &'static str,
    pub help: &'static str,
    pub kind: Kind,
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

/// What is read at the moment when metrics are asked for. It must not wait.
pub trait Source: Send + Sync {
    fn certificates(&self) -> Vec<Certificate>;
    fn servers(&self) -> Vec<ServerUp>;
    fn numbers(&self) -> Vec<Number>;
    /// What is gathered in families already.
    fn families(&self) -> Vec<Family> {
        Vec::new()
    }
    /// Whether the plan in force has a router of this qualified name.
    fn has_router(&self, name: &str) -> bool;
    fn has_service(&self, name: &str) -> bool;
}

/// Counters of requests and connections. They last as long as the process, whichever sinks are configured.
pub(super) struct Metrics {
    cores: PerCore<Counting>,
    failures: Failures,
    state: Mutex<State>,
    source: OnceLock<Arc<dyn Source>>,
}

/// One lock covers both, so that a core's cells always match their layout.
#[derive(Default)]
struct Counting {
    layout: Arc<Layout>,
    core: Core,
}

#[derive(Default)]
struct State {
    layout: Arc<Layout>,
    readers: Vec<Reader>,
    reloads: u64,
    last_reload: f64,
}

impl State {
    fn add(&mut self, cells: &[cells::Cell]) {
        for reader in &mut self.readers {
            for cell in cells {
                reader.add(cell);
            }
        }
    }
}

impl Metrics {
    /// Without any reader.
    pub(super) fn new() -> Self {
        Self {
            cores: PerCore::new(Counting::default),
            failures: Failures::new(),
            state: Mutex::default(),
            source: OnceLock::new(),
        }
    }

    /// Counts by `layout` from now on. A sink that stays keeps its sums.
    pub(super) fn configure(&self, layout: Layout) {
        let (layout, mut state) = (Arc::new(layout), self.state());
        let old = std::mem::replace(&mut state.layout, layout.clone());
        self.collect(&mut state);
        let mut previous = std::mem::take(&mut state.readers);
        for reading in &layout.readings {
            let mut reader = Reader::new(reading, &layout.bounds);
            reader.reloads = state.reloads;
            if let Some(index) = previous.iter().position(|it| it.id == reading.id) {
                reader.inherit(previous.swap_remove(index));
            }
            if old.header_labels != layout.header_labels || old.headers != layout.headers {
                reader.totals.by_header.clear();
            }
            state.readers.push(reader);
        }
    }

    /// Moves the counts of all cores to the readers, and gives the cores the layout of `state`.
    fn collect(&self, state: &mut State) {
        let (mut cells, mut conventions) = (Vec::new(), Vec::new());
        self.cores.each(|Counting { layout, core }| {
            cells.append(&mut core.take());
            conventions.push(std::mem::take(&mut core.conventions));
            layout.clone_from(&state.layout);
        });
        state.add(&cells);
        for reader in &mut state.readers {
            for more in &conventions {
                reader.add_conventions(more);
            }
        }
    }

    pub(super) fn finished(&self, summary: &Summary<'_>) {
        let mut counting = self.cores.local();
        let Counting { layout, core } = &mut *counting;
        if !summary.metrics || (summary.internal && !layout.add_internals) {
            return;
        }
        if let Some(failure) = summary.failure {
            self.failures.count(failure, summary.router);
        }
        let labels = layout.wants_headers().then(|| layout.labels_of(summary.request_headers));
        core.count(summary, Resolution { bounds: &layout.bounds, samples: layout.samples }, labels);
        if layout.conventions {
            core.conventions.count(summary, &layout.bounds);
        }
        if core.is_full() {
            // The state is always locked before a core.
            drop(counting);
            let mut state = self.state();
            let cells = self.cores.local().core.take();
            state.add(&cells);
        }
    }

    pub(super) fn connections(&self, entry_point: &Arc<str>, change: i64) {
        self.cores.local().core.connections(entry_point, change);
    }

    /// These entry points have a series even without connections.
    pub(super) fn set_entry_points<'a>(&self, names: impl Iterator<Item = &'a str>) {
        self.cores.each(|counting| counting.core.forget_idle_entry_points());
        for name in names {
            self.connections(&name.into(), 0);
        }
    }

    /// Counts a plan that is now in force. Series of routers and services that it does not have are told once more.
    pub(super) fn plan_applied(&self) {
        let mut state = self.state();
        state.reloads += 1;
        state.last_reload = clock::now().as_secs() as f64;
    }

    /// Where the rest is read; the first one stays.
    pub(super) fn connect(&self, source: Arc<dyn Source>) {
        self.source.get_or_init(|| source);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// What a reader is told.
    fn gather(&self, id: ReaderId) -> Vec<Family> {
        let mut open: Vec<(Arc<str>, i64)> = Vec::new();
        self.cores.each(|counting| open.extend(counting.core.open_connections().cloned()));
        let mut connections = BTreeMap::new();
        for (name, count) in &open {
            *connections.entry(&**name).or_default() += count;
        }
        let mut families = Families::default();
        families.open_connections(&connections);
        let mut state = self.state();
        self.collect(&mut state);
        let State { layout, readers, reloads, last_reload } = &mut *state;
        let Some(reader) = readers.iter_mut().find(|it| it.id == id) else { return Vec::new() };
        let changes = reader.keeps == Keeps::Changes;
        let told = if changes { std::mem::replace(&mut reader.reloads, *reloads) } else { 0 };
        families.counter(RELOADS, "Configuration reloads.", *reloads - told);
        families.gauge(
            LAST_RELOAD,
            "Time of the last successful configuration reload, in seconds since the Unix epoch.",
            *last_reload,
        );
        let by_header = reader.wanted.by_header;
        let header_labels = if by_header { &layout.header_labels[..] } else { &[] };
        families.totals(&reader.totals, &reader.bounds, header_labels);
        families.conventions(&reader.conventions, &reader.bounds);
        let source = self.source.get();
        if changes {
            reader.totals = cells::Totals::default();
        } else if let Some(source) = source.filter(|_| *reloads > 0) {
            reader.totals.retain(|scope| match scope {
                Scope::EntryPoint(_) => true,
                Scope::Router { router, .. } => source.has_router(router),
                Scope::Service(service) => source.has_service(service),
            });
        }
        let services = reader.wanted.services;
        drop(state);
        if let Some(source) = source {
            families.certificates(&source.certificates());
            if services {
                families.servers(&source.servers());
            }
            families.numbers(source.numbers());
            families.numbers(self.failures.numbers(|router| source.has_router(router)));
            families.extend(source.families());
        }
        families.into_inner()
    }
}

const RELOADS: &str = "traefik_config_reloads_total";
const LAST_RELOAD: &str = "traefik_config_last_reload_success";
