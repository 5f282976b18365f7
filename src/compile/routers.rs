//! HTTP routers: entry points and their models, rule, TLS options, chain and service of each.
//!
//! Traefik: routers.

mod all;
mod route;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use pontoon_cluster::Map;

use super::change::{Changes, Key};
use super::models::draft;
use super::objects::Objects;
use super::report::{RouterReport, Status};
use super::source::{INTERNAL, Sources, no_entry_point, qualify, split};
use super::tls::{DEFAULT, Tls};
use super::wanted::no_certificate;
use super::{Memory, Settings, conflicts};
use crate::config::reason::{self, Reason};
use crate::config::text::{Text, Texts};
use crate::http::SharedHandler;
use crate::middleware::{Link, Shared};
use crate::plan::{Below, Route};
use crate::router::options::{Observability, Options};
use crate::router::{Entry, Rule, Syntax};

pub(crate) use all::All;
use route::finish_all;

/// From this number of changed routers on, and if they are half of all, all are compiled.
const WHOLE_FROM: usize = 1000;

/// What routers are compiled from.
pub(crate) struct Context<'a> {
    pub(crate) sources: &'a Sources,
    pub(crate) settings: &'a Settings,
    pub(crate) tls: &'a Tls,
    pub(crate) objects: &'a Objects<'a>,
}

/// A router, compiled, and what it was compiled from. There may be a hundred thousand: what is rare is boxed.
pub(crate) struct Kept {
    /// Qualified, with the prefix of the entry point where the model made a copy.
    pub(crate) name: Arc<str>,
    /// Qualified name of the router as it was written, where that is another one.
    origin: Option<Box<Arc<str>>>,
    /// As written.
    original: Arc<Options>,
    pub(crate) report: RouterReport,
    pub(crate) rule: Option<Arc<Rule>>,
    /// Absent where the router is disabled.
    pub(crate) entry: Option<Arc<Entry<Route>>>,
    /// What the route was built with, where that is more than a service.
    parts: Option<Box<Parts>>,
    /// Disabled whatever its middlewares and its service are.
    idle: bool,
    /// Disabled, and its requests go to no other router: see [`Objects::have_mistake`].
    withheld: bool,
}

impl Kept {
    /// The provider that wrote it.
    pub(crate) fn provider(&self) -> &str {
        split(&self.name).1
    }

    /// Qualified name of the router as it was written.
    pub(crate) fn origin(&self) -> &Arc<str> {
        self.origin.as_deref().unwrap_or(&self.name)
    }

    /// Qualified name of the TLS options that its names are shaken with; `None` without TLS.
    pub(crate) fn tls(&self) -> Option<&Text> {
        self.report.applied.as_ref()?.tls.as_ref()
    }

    /// True if it takes part in conflicts between TLS options.
    pub(crate) fn asks_other_tls(&self) -> bool {
        self.tls().is_some_and(|options| *options != DEFAULT)
    }

    /// True if its route is made of these middlewares and this service, or there is no route, as there are no parts.
    fn is_made_of(&self, parts: Option<&Parts>) -> bool {
        match (&self.entry, parts) {
            (Some(entry), Some(new)) => match &self.parts {
                Some(old) => old.same(new),
                None => new.is_service() && same_handler(&entry.value.handler, &new.service),
            },
            (None, None) => true,
            (Some(_), None) => self.withheld,
            (None, Some(_)) => false,
        }
    }

    /// True if it is disabled whatever its middlewares and its service are.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle
    }

    /// True if it stands below others.
    fn is_layered(&self) -> bool {
        !self.original.parent_refs.is_empty()
    }

    /// The routers below it that take part.
    pub(crate) fn below(&self) -> Option<&Below> {
        self.parts.as_ref()?.below.as_deref()
    }
}

struct Parts {
    middlewares: Box<[Link]>,
    /// The service, or the routers below.
    service: SharedHandler,
    below: Option<Arc<Below>>,
}

fn same_handler(one: &SharedHandler, other: &SharedHandler) -> bool {
    Arc::as_ptr(one).cast::<()>() == Arc::as_ptr(other).cast::<()>()
}

impl Parts {
    /// No middlewares, no routers below.
    fn is_service(&self) -> bool {
        self.middlewares.is_empty() && self.below.is_none()
    }

    fn same(&self, other: &Self) -> bool {
        let pointer = |shared: &Shared| Arc::as_ptr(shared).cast::<()>();
        same_handler(&self.service, &other.service)
            && self.middlewares.len() == other.middlewares.len()
            && self
                .middlewares
                .iter()
                .zip(&other.middlewares)
                .all(|(mine, other)| pointer(&mine.middleware) == pointer(&other.middleware))
    }
}

/// What came of a compilation.
pub(crate) struct Outcome {
    pub(crate) all: All,
    /// Routers that are no longer there as they were.
    pub(crate) removed: Vec<Arc<Kept>>,
    pub(crate) added: Vec<Arc<Kept>>,
    /// Names do not tell routers apart, now or before.
    pub(crate) anew: bool,
}

/// Which routers a change concerns, by the qualified names of what is written; `None` where all are to be compiled.
fn affected(
    context: &Context<'_>,
    changes: &Changes,
    dirty: &BTreeSet<Key>,
    memory: &Memory,
) -> Option<BTreeSet<Arc<str>>> {
    let routers = &memory.routers;
    if routers.irregular.is_some() || !context.tls.accepts_as(&memory.tls) {
        return None;
    }
    let mut origins: BTreeSet<Arc<str>> = changes.routers.iter().cloned().collect();
    let users = dirty.iter().filter_map(|key| memory.objects.users(key));
    let named = users.flat_map(Map::keys).filter_map(|name| routers.get(name));
    origins.extend(named.map(|router| router.origin().clone()));
    let are_few = origins.len() < WHOLE_FROM || origins.len() * 2 < routers.names().len();
    are_few.then(|| with_family(context, origins, routers))
}

/// A router on its way: options with the entry point's model applied.
#[derive(Clone)]
pub(crate) struct Draft {
    pub(super) name: Arc<str>,
    pub(super) origin: Arc<str>,
    pub(super) provider: Arc<str>,
    pub(super) original: Arc<Options>,
    pub(super) options: Arc<Options>,
    pub(super) entry_points: Texts,
    pub(super) observed: Observability,
    pub(super) rule: Option<Arc<Rule>>,
    pub(super) hosts: Vec<String>,
    /// Qualified name of its TLS options.
    pub(super) tls_options: Text,
    pub(super) status: Status,
    pub(super) errors: Vec<Reason>,
    pub(super) using: Vec<Text>,
    pub(super) withheld: bool,
}

impl Draft {
    /// True if it stands below others.
    pub(crate) fn is_layered(&self) -> bool {
        !self.original.parent_refs.is_empty()
    }

    /// Qualified names of the routers that it is written to stand below.
    pub(crate) fn parents(&self) -> Vec<String> {
        parents(&self.original, &self.provider).collect()
    }

    pub(super) fn disable(&mut self, error: impl Into<Reason>) {
        self.status = Status::Disabled;
        self.errors.push(error.into());
    }

    pub(super) fn warn(&mut self, error: impl Into<Reason>) {
        self.status = self.status.max(Status::Warning);
        self.errors.push(error.into());
    }
}

fn parents<'a>(options: &'a Options, provider: &'a str) -> impl Iterator<Item = String> + 'a {
    options.parent_refs.iter().map(move |parent| qualify(parent, provider))
}

/// Compiles the affected routers; all others stay.
pub(super) fn compile(
    context: &Context<'_>,
    changes: &Changes,
    dirty: &BTreeSet<Key>,
    memory: &Memory,
) -> Outcome {
    affected(context, changes, dirty, memory)
        .and_then(|origins| compile_only(context, &origins, &memory.routers))
        .unwrap_or_else(|| compile_all(context, &memory.routers))
}

/// A router as it is written, with the name of its provider.
fn written<'a>(context: &Context<'a>, origin: &str) -> Option<(&'a Arc<str>, &'a Arc<Options>)> {
    let (short, provider) = split(origin);
    let (provider, source) = context.sources.get_key_value(provider)?;
    source.routers.get(short).map(|options| (provider, options))
}

/// Adds the routers that stand in layers where one of `origins` does, or did.
fn with_family(
    context: &Context<'_>,
    mut origins: BTreeSet<Arc<str>>,
    previous: &All,
) -> BTreeSet<Arc<str>> {
    let mut named: BTreeSet<Arc<str>> = BTreeSet::new();
    for origin in &origins {
        if let Some((provider, options)) = written(context, origin) {
            named.extend(parents(options, provider).map(Arc::from));
        }
    }
    if !named.is_empty() || origins.iter().any(|origin| previous.family.contains(origin)) {
        origins.extend(previous.family.iter().cloned());
        origins.extend(named);
    }
    origins
}

/// `None` if what changes may change others.
fn compile_only(
    context: &Context<'_>,
    origins: &BTreeSet<Arc<str>>,
    previous: &All,
) -> Option<Outcome> {
    let mut before: Vec<Arc<Kept>> = Vec::new();
    let mut drafts = Vec::new();
    for origin in origins {
        before.extend(previous.of(origin).into_iter().cloned());
        if let Some((provider, options)) = written(context, origin) {
            drafts.extend(draft(context, provider, split(origin).0, origin, options));
        }
    }
    for draft in &mut drafts {
        parse(context, draft, previous);
    }
    let others = previous.specials > before.iter().filter(|one| one.asks_other_tls()).count();
    if others || drafts.iter().any(|draft| draft.tls_options != DEFAULT) {
        let gone: HashSet<*const Kept> = before.iter().map(Arc::as_ptr).collect();
        let staying = previous.iter().filter(|router| !gone.contains(&Arc::as_ptr(router)));
        if !conflicts::between(&drafts, staying).is_empty() {
            return None;
        }
    }
    for router in &before {
        context.objects.begin(&router.name);
    }
    let after = finish_all(context, drafts, previous);
    let (removed, added) = differing(before, after);
    let all = previous.with(&removed, &added)?;
    Some(Outcome { all, removed, added, anew: false })
}

fn compile_all(context: &Context<'_>, previous: &All) -> Outcome {
    let mut drafts = Vec::new();
    for (provider, source) in context.sources {
        for (name, options) in &source.routers {
            let origin: Arc<str> = format!("{name}@{provider}").into();
            drafts.extend(draft(context, provider, name, &origin, options));
        }
    }
    for draft in &mut drafts {
        parse(context, draft, previous);
    }
    let conflicts = conflicts::settle(context, &mut drafts);
    previous.iter().for_each(|router| context.objects.begin(&router.name));
    let mut after = finish_all(context, drafts, previous);
    after.sort_by(|a, b| a.name.cmp(&b.name));
    let all = All::new(after.clone(), conflicts);
    let anew = all.irregular.is_some() || previous.irregular.is_some();
    let (removed, added) = differing(previous.iter().cloned().collect(), after);
    Outcome { all, removed, added, anew }
}

/// Those of the first that are not among the second, and the reverse.
fn differing(before: Vec<Arc<Kept>>, after: Vec<Arc<Kept>>) -> (Vec<Arc<Kept>>, Vec<Arc<Kept>>) {
    let old: HashSet<*const Kept> = before.iter().map(Arc::as_ptr).collect();
    let new: HashSet<*const Kept> = after.iter().map(Arc::as_ptr).collect();
    let without = |routers: Vec<Arc<Kept>>, others: &HashSet<*const Kept>| {
        routers.into_iter().filter(|one| !others.contains(&Arc::as_ptr(one))).collect()
    };
    (without(before, &new), without(after, &old))
}

/// Entry points, rule, priority and TLS options of a draft.
fn parse(context: &Context<'_>, draft: &mut Draft, previous: &All) {
    let settings = context.settings;
    let layered = draft.is_layered();
    for entry_point in &draft.entry_points.clone() {
        match settings.entry_point(entry_point, &draft.provider) {
            Some(model) if !model.udp => draft.using.push(entry_point.clone()),
            _ => draft.warn(no_entry_point(entry_point)),
        }
    }
    draft.using.sort();
    if draft.using.is_empty() && !layered {
        draft.disable("no valid entryPoint for this router");
        return;
    }
    // Traefik asks this of routers that listen only.
    if &*draft.provider != INTERNAL
        && !layered
        && let Err(error) = draft.options.check_priority()
    {
        draft.disable(error.to_string());
        return;
    }
    if let Some(timeouts) = &draft.options.responding_timeouts
        && let Err(error) = timeouts.check()
    {
        draft.disable(error.to_string());
        return;
    }
    let kept = previous.get(&draft.name);
    let kept = kept.filter(|kept| Arc::ptr_eq(&kept.original, &draft.original));
    if let Some(rule) = kept.and_then(|kept| kept.rule.clone()) {
        draft.rule = Some(rule);
    } else {
        // The default syntax comes with an entry point.
        let default = if layered { Syntax::V3 } else { settings.default_syntax };
        let syntax = Syntax::of(&draft.options.rule_syntax, default);
        match Rule::parse(&draft.options.rule, syntax) {
            Ok(rule) => draft.rule = Some(Arc::new(rule)),
            Err(error) => {
                draft.disable(error.of_requests());
                // Traefik reads the rule again for its handshakes.
                let again = error.of_handshakes().filter(|_| draft.options.tls.is_some());
                again.filter(|_| !layered).into_iter().for_each(|error| draft.disable(error));
            }
        }
    }
    if !layered {
        tls(context, draft);
    }
    if let Some(mistake) = &draft.original.mistake {
        draft.withheld = true;
        draft.disable(mistake.to_string());
    }
}

fn tls(context: &Context<'_>, draft: &mut Draft) {
    let options = draft.options.clone();
    let Some(tls) = &options.tls else { return };
    let name = Text::from(Tls::qualify(&tls.options, &draft.provider));
    context.settings.check_resolver(&draft.name, &tls.cert_resolver);
    match context.tls.acceptances.get(&*name) {
        Some(acceptance) if acceptance.config.is_some() => {}
        _ if name == DEFAULT => draft.disable("the default TLS options cannot be used"),
        _ => {
            let text = format!("building router handler: unknown TLS options: {name}");
            draft.disable(Reason::missing(reason::Kind::TlsOptions, &name, text));
        }
    }
    draft.hosts = draft.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default();
    if let Some(problem) = no_certificate(&tls.cert_resolver, &tls.domains, &draft.hosts) {
        draft.warn(problem);
    }
    if name == DEFAULT {
        return;
    }
    if draft.hosts.is_empty() && draft.status != Status::Disabled {
        let rule = &draft.options.rule;
        draft.warn(format!(
            "no domain found in rule {rule}, the TLS options applied for this router will depend on the SNI of each request",
        ));
        return;
    }
    draft.tls_options = name;
}
