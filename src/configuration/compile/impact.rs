//! Compares two compilations: which routers and hosts a change affects, and whether it leaves requests with fewer guards.

mod hosts;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::HostPattern;
use pontoon_middleware::guard::Access;
use pontoon_router::Syntax;
use serde::{Deserialize, Serialize};

use self::succession::{Succession, listens_like};
use super::change::{Changes, Key, Kind};
use super::routers::compiled::Kept;
use super::source::{INTERNAL, Objects, qualify, split};
use super::tls::DEFAULT;
use super::{Compiled, Settings, Source};

pub use self::hosts::{HostGroup, Role, touched_hosts};
pub use self::succession::reopened_route;

/// An HTTP router, as it is written, that exists after a change and is affected by it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AffectedRouter {
    /// Its names before and after the change. Entry points make copies with other names.
    pub names: Vec<Arc<str>>,
    /// The hosts that it names before and after the change.
    pub hosts: BTreeSet<String>,
    /// Empty unless it has moved to another host or entry point, or has no host by which to recognize its requests.
    pub former_routes: Vec<FormerRoute>,
}

/// The requests that a router matched before a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FormerRoute {
    pub rule: String,
    pub is_v2: bool,
    pub entry_points: Vec<String>,
    pub is_tls: bool,
    pub priority: i64,
}

/// The routers that have changed, use an object that has, or are the parent of such a router; by their written names.
pub fn affected_routers(
    before: &Compiled,
    after: &Compiled,
    settings: &Settings,
) -> BTreeMap<Arc<str>, AffectedRouter> {
    let changes = Changes::between(&before.memory.sources, &after.memory.sources);
    let dirty = before.memory.objects.dirty(&changes);
    let mut origins: BTreeSet<Arc<str>> = changes.routers.into_iter().collect();
    for router in after.memory.routers.iter() {
        if origins.contains(router.origin())
            || !matches_alike(router, before)
            || router.uses().any(|key| dirty.contains(&key))
        {
            origins.insert(router.origin().clone());
            origins.extend(parents(router).map(Arc::from));
        }
    }
    let succession = Succession::new(before, after);
    let former_names: BTreeMap<_, _> =
        succession.renamed.iter().map(|(old, new)| (new, old)).collect();
    let affected = origins.into_iter().filter_map(|origin| {
        let old = before.memory.routers.of(former_names.get(&origin).copied().unwrap_or(&origin));
        let new = after.memory.routers.of(&origin);
        let kept = exact_hosts(new.first()?);
        let has_moved = |old: &Kept| {
            exact_hosts(old).iter().any(|host| !kept.contains(host))
                || !new.iter().any(|new| listens_like(new, old))
        };
        let former_routes = old
            .iter()
            .filter(|old| !matches_alike(old, after))
            .filter(|old| is_open(old) || (has_moved(old) && !succession.is_narrowed(old)))
            .filter_map(|old| former_route(old, settings))
            .collect();
        let names: BTreeSet<_> = old.iter().chain(&new).map(|it| it.name.clone()).collect();
        let hosts = old.iter().chain(&new).flat_map(|it| exact_hosts(it)).collect();
        Some((origin, AffectedRouter { names: names.into_iter().collect(), hosts, former_routes }))
    });
    affected.collect()
}

fn former_route(old: &Kept, settings: &Settings) -> Option<FormerRoute> {
    let options = &old.report.options;
    (old.entry.is_some() && options.parent_refs.is_empty()).then(|| FormerRoute {
        rule: options.rule.to_string(),
        is_v2: Syntax::of(&options.rule_syntax, settings.default_syntax) == Syntax::V2,
        entry_points: old.report.using.iter().map(ToString::to_string).collect(),
        is_tls: options.tls.is_some(),
        priority: old.report.priority,
    })
}

/// The users' routers that receive requests.
fn active(compiled: &Compiled) -> impl Iterator<Item = &Kept> {
    let routers = compiled.memory.routers.iter().map(Arc::as_ref);
    routers.filter(|it| it.entry.is_some() && it.provider() != INTERNAL)
}

fn service_name(router: &Kept) -> String {
    qualify(&router.report.options.service, router.provider())
}

fn service_options<'a>(
    compiled: &'a Compiled,
    router: &Kept,
) -> Option<&'a pontoon_service::Options> {
    let qualified = service_name(router);
    let (name, provider) = split(&qualified);
    compiled.memory.sources.get(provider)?.services.get(name).map(Arc::as_ref)
}

fn exact_hosts(router: &Kept) -> Vec<String> {
    hosts(router).into_iter().filter(|host| HostPattern::parse(host).is_exact()).collect()
}

/// Whether it also takes requests for hosts that it does not name.
fn is_open(router: &Kept) -> bool {
    !router.rule.as_ref().is_some_and(|rule| rule.requires_host())
        || hosts(router).iter().any(|host| !HostPattern::parse(host).is_exact())
}

/// Whether `other` has a router of this name that gets the same requests.
fn matches_alike(router: &Kept, other: &Compiled) -> bool {
    other.memory.routers.get(&router.name).is_some_and(|other| {
        let (one, two) = (&router.report, &other.report);
        router.entry.is_some() == other.entry.is_some()
            && (one.priority, &one.using) == (two.priority, &two.using)
            && one.options.rule == two.options.rule
            && one.options.parent_refs == two.options.parent_refs
            && one.options.rule_syntax == two.options.rule_syntax
            && one.options.tls.is_some() == two.options.tls.is_some()
    })
}

fn parents(router: &Kept) -> impl Iterator<Item = String> {
    router.report.options.parent_refs.iter().map(|parent| qualify(parent, router.provider()))
}

fn hosts(router: &Kept) -> Vec<String> {
    router.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default()
}

/// Describes a guard that `after` lacks, has with other options, or lets requests bypass. Which of two versions of a guard is
/// stricter cannot be known, so each difference counts.
pub fn lost_guard(before: &Compiled, after: &Compiled, settings: &Settings) -> Option<String> {
    let empty = Arc::<Source>::default();
    let changed = before.memory.sources.iter().find_map(|(provider, old)| {
        let new = after.memory.sources.get(provider).unwrap_or(&empty);
        Some(format!("{}@{provider}", changed_guard(old, new, settings)?))
    });
    changed.or_else(|| bypassed_guard(before, after, settings))
}

fn changed_guard(old: &Source, new: &Source, settings: &Settings) -> Option<String> {
    let middleware = changed(&old.middlewares, &new.middlewares, |old, _| is_guard(old, settings));
    let tcp_router = changed(&old.tcp_routers, &new.tcp_routers, |old, new| {
        let is_guarded = !old.middlewares.is_empty()
            || old.tls.as_ref().is_some_and(|tls| !matches!(&*tls.options, "" | DEFAULT));
        let has_only_another_service = new.is_some_and(|new| {
            *old == pontoon_tcp::options::Router { service: old.service.clone(), ..new.clone() }
        });
        is_guarded && !has_only_another_service
    });
    [
        ("the middleware", middleware),
        ("the TCP middleware", changed(&old.tcp_middlewares, &new.tcp_middlewares, |_, _| true)),
        ("the TLS options", changed(&old.tls_options, &new.tls_options, |_, _| true)),
        ("the restrictions of the TCP router", tcp_router),
    ]
    .into_iter()
    .find_map(|(kind, name)| Some(format!("{kind} {}", name?)))
}

/// The first object of `old` that `new` lacks or has in another version, and that `counts`.
fn changed<T: PartialEq>(
    old: &Objects<T>,
    new: &Objects<T>,
    counts: impl Fn(&T, Option<&T>) -> bool,
) -> Option<Arc<str>> {
    old.differences(new, |old, new| old == new).into_iter().find_map(|found| {
        counts(found.old?.as_ref(), found.new.map(Arc::as_ref)).then(|| found.key.clone())
    })
}

fn is_guard(options: &pontoon_middleware::Options, settings: &Settings) -> bool {
    options.kinds() != ["chain"] && options.access(&settings.plugins) != Access::Open
}

/// A router that receives requests, with all that protects it.
struct Protected<'a> {
    router: &'a Kept,
    hosts: Vec<String>,
    is_open: bool,
    guards: BTreeSet<String>,
    /// The other compilation gives it other requests.
    has_moved: bool,
}

impl<'a> Protected<'a> {
    fn all(
        compiled: &'a Compiled,
        other: &Compiled,
        settings: &Settings,
    ) -> BTreeMap<&'a str, Self> {
        let protected = active(compiled).map(|router| Self {
            router,
            hosts: hosts(router),
            is_open: is_open(router),
            guards: guards(compiled, router, settings),
            has_moved: !matches_alike(router, other),
        });
        protected.map(|it| (&*it.router.name, it)).collect()
    }

    /// False only if no request can match both.
    fn overlaps(&self, other: &Self) -> bool {
        let (one, two) = (&self.router.report, &other.router.report);
        let is_layered = !one.options.parent_refs.is_empty() || !two.options.parent_refs.is_empty();
        let shares_listener = one.options.tls.is_some() == two.options.tls.is_some()
            && one.using.iter().any(|name| two.using.contains(name));
        (is_layered || shares_listener)
            && (self.is_open
                || other.is_open
                || self.hosts.iter().any(|it| other.hosts.contains(it)))
    }
}

fn bypassed_guard(before: &Compiled, after: &Compiled, settings: &Settings) -> Option<String> {
    let (old, new) =
        (Protected::all(before, after, settings), Protected::all(after, before, settings));
    let all: Vec<&Protected<'_>> = new.values().collect();
    let moved: Vec<_> = all.iter().copied().filter(|it| it.has_moved).collect();
    old.values().filter(|old| !old.guards.is_empty()).find_map(|old| {
        let candidates = if old.has_moved { &all } else { &moved };
        let rivals = candidates.iter().copied().filter(|new| {
            let may_win = old.has_moved || new.router.report.priority >= old.router.report.priority;
            may_win && old.overlaps(new)
        });
        let mut successors = new.get(&*old.router.name).into_iter().chain(rivals);
        let guard = successors.find_map(|new| old.guards.difference(&new.guards).next())?;
        Some(format!("{guard} of the router {}", old.router.name))
    })
}

/// The guards of a router and of its parents, including those in chains and services.
fn guards(compiled: &Compiled, router: &Kept, settings: &Settings) -> BTreeSet<String> {
    let (mut found, mut keys) = (BTreeSet::new(), Vec::<Key>::new());
    let (mut routers, mut seen) = (vec![router], BTreeSet::new());
    while let Some(router) = routers.pop() {
        keys.extend(router.uses());
        let tls = router.tls().filter(|_| router.asks_other_tls());
        found.extend(tls.map(|name| format!("the TLS options {name}")));
        for parent in parents(router).filter(|parent| seen.insert(parent.clone())) {
            routers.extend(compiled.memory.routers.of(&parent).into_iter().map(Arc::as_ref));
        }
    }
    let mut seen = BTreeSet::new();
    while let Some(key) = keys.pop() {
        let (name, provider) = split(&key.name);
        let options = compiled.memory.sources.get(provider).and_then(|it| it.middlewares.get(name));
        if key.kind == Kind::Middleware
            && options.is_some_and(|options| is_guard(options, settings))
        {
            found.insert(format!("the middleware {}", key.name));
        }
        if seen.insert(key.clone()) {
            keys.extend(compiled.memory.objects.needs(&key).iter().cloned());
        }
    }
    found
}

#[cfg(test)]
mod tests;
