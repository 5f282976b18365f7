//! The report of all compiled objects. The API shows it, and the plan's digest is computed from it.

use std::collections::BTreeSet;
use std::ops::Index;
use std::sync::Arc;

use pontoon_middleware as middleware;
use pontoon_service::State;
use pontoon_state::Map;

use super::change::{Key, Kind};
use super::digest::Sum;
use super::object_report::{ObjectReport, RouterReport, ServiceReport, Status, Users};
use super::objects::Built;
use super::routers::all::Outcome;
use super::routers::compiled::Kept;
use super::source::{Sources, qualify, split};
use super::streams::Streams;
use super::tls::Tls;

/// The reports of routers, by qualified name. It is a view of the compiled routers.
#[derive(Clone, Default)]
pub struct Routers(Map<Arc<str>, Arc<Kept>>);

impl Routers {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, name: &str) -> Option<&RouterReport> {
        self.0.get(name).map(|router| &router.report)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// By rising names.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &RouterReport)> {
        self.0.iter().map(|(name, router)| (name, &router.report))
    }
}

impl Index<&str> for Routers {
    type Output = RouterReport;

    /// Panics if the router is missing, like the standard library's maps.
    fn index(&self, name: &str) -> &RouterReport {
        self.get(name).expect("the router is in the report")
    }
}

/// The reports of all objects, by qualified name.
#[derive(Clone, Default)]
pub struct Report {
    pub routers: Routers,
    /// The routers that are disabled or have warnings.
    pub faulty: Routers,
    pub services: Map<Arc<str>, ServiceReport>,
    pub middlewares: Map<Arc<str>, ObjectReport<middleware::Options>>,
    /// TCP and UDP.
    pub streams: Arc<Streams>,
    /// Other problems: undecodable entries, certificates and TLS options. Each line names its object.
    pub problems: Vec<String>,
    /// Counts only HTTP.
    disabled: usize,
}

impl Report {
    /// Applies the state that an operator set to a server of an HTTP, TCP or UDP service.
    pub fn rule(&self, service: &str, server: &str, state: State) {
        let Streams { tcp, udp, .. } = &*self.streams;
        if let Some(built) = self.services.get(service).and_then(|found| found.built.as_ref()) {
            built.set_server_state(server, state);
        }
        if let Some(built) = tcp.services.get(service).and_then(|found| found.built.as_ref()) {
            built.set_server_state(server, state);
        }
        if let Some(built) = udp.service(service) {
            built.set_server_state(server, state);
        }
    }

    /// Objects that do not work.
    pub fn disabled(&self) -> usize {
        self.disabled + self.streams.disabled
    }

    /// All objects.
    pub fn objects(&self) -> usize {
        self.routers.len() + self.services.len() + self.middlewares.len() + self.streams.objects()
    }

    fn count(&mut self, old: Option<Status>, new: Option<Status>) {
        let disabled = |status| usize::from(status == Some(Status::Disabled));
        self.disabled = self.disabled + disabled(new) - disabled(old);
    }

    /// Notes routers that are gone and those that are new, by name each once.
    fn note_faulty<'a>(
        &mut self,
        gone: impl Iterator<Item = &'a Arc<Kept>>,
        new: impl Iterator<Item = &'a Arc<Kept>>,
    ) {
        for router in gone.filter(|one| one.report.status != Status::Enabled) {
            self.faulty.0.remove(&*router.name);
            self.count(Some(router.report.status), None);
        }
        for router in new.filter(|one| one.report.status != Status::Enabled) {
            self.faulty.0.insert(router.name.clone(), router.clone());
            self.count(None, Some(router.report.status));
        }
    }
}

/// The inputs of a report.
pub(crate) struct Input<'a> {
    pub sources: &'a Sources,
    pub built: &'a Built,
    pub tls: &'a Tls,
    pub routers: &'a Outcome,
    pub streams: &'a Arc<Streams>,
    /// The services and middlewares whose options, result or users have changed.
    pub(crate) touched: &'a BTreeSet<Key>,
}

/// Updates the previous report and the sum of its digests incrementally.
pub(crate) fn make(input: &Input<'_>, previous: &Report, sum: &Sum) -> (Report, Sum) {
    let (mut report, mut sum) = (previous.clone(), sum.clone());
    routers(&mut report, &mut sum, input.routers);
    for key in input.touched {
        match key.kind {
            Kind::Service => set_service(&mut report, &mut sum, input, &key.name),
            Kind::Middleware => set_middleware(&mut report, &mut sum, input, &key.name),
            Kind::Transport => {}
        }
    }
    report.streams = input.streams.clone();
    report.problems.clear();
    for (provider, source) in input.sources {
        for (key, error) in &source.errors {
            report.problems.push(format!("{key} of provider {provider}: {error}"));
        }
    }
    report.problems.extend(input.tls.problems.iter().map(|problem| problem.text.clone()));
    (report, sum)
}

fn routers(report: &mut Report, sum: &mut Sum, routers: &Outcome) {
    for router in &routers.removed {
        sum.remove_router(router);
    }
    for router in &routers.added {
        sum.add_router(router);
    }
    let mut all = routers.all.names().clone();
    all.remove(HIDDEN);
    let before = std::mem::replace(&mut report.routers, Routers(all.clone()));
    let seen = |router: &&Arc<Kept>| !hidden(&router.name);
    if routers.is_irregular {
        report.note_faulty(before.0.values(), all.values());
    } else {
        report.note_faulty(routers.removed.iter().filter(seen), routers.added.iter().filter(seen));
    }
}

fn set_service(report: &mut Report, sum: &mut Sum, input: &Input<'_>, name: &Arc<str>) {
    if hidden(name) {
        return;
    }
    let (short, provider) = split(name);
    let options = input.sources.get(provider).and_then(|source| source.services.get(short));
    let (built, error) = input.built.service(name);
    let new = options.map(|options| {
        let warnings = built.as_ref().map_or(&[][..], |built| built.warnings());
        let mut object = ObjectReport::new(options.clone()).disabled(error).warned(warnings);
        object.used_by = used_by(input, &Key::service(name.clone()));
        ServiceReport { object, built }
    });
    sum.add_object(name, new.as_ref().map(|new| &new.object));
    let status = new.as_ref().map(|new| new.object.status);
    let old = match new {
        Some(new) => report.services.insert(name.clone(), new),
        None => report.services.remove(&**name),
    };
    sum.remove_object(name, old.as_ref().map(|old| &old.object));
    report.count(old.map(|old| old.object.status), status);
}

fn set_middleware(report: &mut Report, sum: &mut Sum, input: &Input<'_>, name: &Arc<str>) {
    let (short, provider) = split(name);
    let options = input.sources.get(provider).and_then(|source| source.middlewares.get(short));
    let new = options.map(|options| {
        let error = input.built.middleware_error(name);
        let warnings = input.built.middleware_warnings(name);
        let options = shown(options, provider, input.built.has_middleware(name));
        let mut object = ObjectReport::new(options).disabled(error.as_ref()).warned(warnings);
        object.used_by = used_by(input, &Key::middleware(name.clone()));
        object
    });
    sum.add_object(name, new.as_ref());
    let status = new.as_ref().map(|new| new.status);
    let old = match new {
        Some(new) => report.middlewares.insert(name.clone(), new),
        None => report.middlewares.remove(&**name),
    };
    sum.remove_object(name, old.as_ref());
    report.count(old.map(|old| old.status), status);
}

/// Options as Traefik shows them: a chain that is in use names its parts with their providers. Secrets of plugins stay named.
fn shown(
    options: &Arc<middleware::Options>,
    provider: &str,
    in_use: bool,
) -> Arc<middleware::Options> {
    let mut options = options.clone();
    if options
        .plugin
        .as_ref()
        .is_some_and(|plugin| plugin.0.contains_key(middleware::plugin::SECRETS))
        && let Some(plugin) = &mut Arc::make_mut(&mut options).plugin
    {
        plugin.0.remove(middleware::plugin::SECRETS);
    }
    if in_use
        && options.chain.is_some()
        && let Some(chain) = &mut Arc::make_mut(&mut options).chain
    {
        for part in &mut chain.middlewares {
            *part = qualify(part, provider);
        }
    }
    options
}

fn used_by(input: &Input<'_>, key: &Key) -> Users {
    let mut users = input.built.users(key).cloned().unwrap_or_default();
    users.remove(HIDDEN);
    users
}

/// An internal object that is hidden from tools written for Traefik.
const HIDDEN: &str = "ready@internal";

fn hidden(name: &str) -> bool {
    name == HIDDEN
}
