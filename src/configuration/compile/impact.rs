//! Compares two compilations: which routers and hosts a change affects, and whether it leaves requests with fewer
//! guards.
//!
//! After a change, the control plane (`sets/watch/`) observes the traffic of the affected routers, and may roll the
//! change back if that traffic fails. [`affected_routers`] tells it what to observe. [`lost_guard`] tells it whether a
//! rollback is unsafe: for example, a change that adds a login must not be rolled back automatically.
//!
//! A *guard* is anything that can reject a request, such as a login, an address list, a limit or TLS options.
//!
//! A router on several entry points may be compiled into one renamed copy for each: `web-app@file` is a copy of the
//! router with the configured name `app@file`.

mod hosts;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::HostPattern;
use pontoon_middleware::guard::Access;
use pontoon_router::Syntax;
use serde::{Deserialize, Serialize};

use self::succession::{SuccessorMap, has_all_listeners_of};
use super::change::{Changes, Kind, ObjectKey};
use super::routers::compiled::CompiledRouter;
use super::source::{INTERNAL, Objects, qualify, split};
use super::tls::DEFAULT;
use super::{Compiled, Settings, Source};

pub use self::hosts::{HostGroup, Role, touched_hosts};
pub use self::succession::reopened_route;

/// A configured HTTP router that exists after a change and is affected by it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AffectedRouter {
    /// The router's names before and after the change, including those of the copies that entry points make.
    pub names: Vec<Arc<str>>,
    /// The hosts that it names before and after the change.
    pub hosts: BTreeSet<String>,
    /// What the router matched before the change. It is filled only if `hosts` is not enough to recognize those
    /// requests: the router has moved to another host or entry point, or its old rule also matched unnamed hosts.
    pub former_routes: Vec<FormerRoute>,
}

/// The requests that a router matched before a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FormerRoute {
    pub rule: String,
    /// Whether `rule` is in the syntax of Traefik v2.
    pub is_v2: bool,
    pub entry_points: Vec<String>,
    pub is_tls: bool,
    pub priority: i64,
}

/// Returns the routers that have changed, use an object that has changed, or are the parent of such a router, by
/// configured name.
pub fn affected_routers(
    before: &Compiled,
    after: &Compiled,
    settings: &Settings,
) -> BTreeMap<Arc<str>, AffectedRouter> {
    // `to_rebuild` has the changed services, middlewares and transports, and all objects that depend on them.
    let changes = Changes::between(&before.state.sources, &after.state.sources);
    let to_rebuild = before.state.objects.objects_to_rebuild(&changes);
    let mut configured_names: BTreeSet<Arc<str>> = changes.routers.into_iter().collect();
    for router in after.state.routers.iter() {
        // A router is affected if it was edited, if it gets other requests for any other reason, or if it uses one of
        // those objects. Its parents are affected with it.
        if configured_names.contains(router.configured_name())
            || !matches_same_requests(router, before)
            || router.named_objects().any(|key| to_rebuild.contains(&key))
        {
            configured_names.insert(router.configured_name().clone());
            configured_names.extend(parents(router).map(Arc::from));
        }
    }

    // Describe each affected router that still exists. If it was renamed, its old version is found under its former
    // name. `old` and `new` are lists, because a router may have several copies.
    let successor_map = SuccessorMap::new(before, after);
    let former_names: BTreeMap<_, _> =
        successor_map.renamed.iter().map(|(old, new)| (new, old)).collect();
    let affected = configured_names.into_iter().filter_map(|configured_name| {
        let old = before
            .state
            .routers
            .copies_of(former_names.get(&configured_name).copied().unwrap_or(&configured_name));
        let new = after.state.routers.copies_of(&configured_name);
        let new_hosts = exact_hosts(new.first()?);
        let has_left_host_or_listener = |old: &CompiledRouter| {
            exact_hosts(old).iter().any(|host| !new_hosts.contains(host))
                || !new.iter().any(|new| has_all_listeners_of(new, old))
        };
        // Requests that the router used to get are normally recognized by their host. The old rule is recorded in two
        // cases: it also matched hosts that it did not name, or the router has moved away. A router that was only
        // narrowed, to a part of its former requests, has not moved.
        let former_routes = old
            .iter()
            .filter(|old| !matches_same_requests(old, after))
            .filter(|old| {
                let has_moved =
                    || has_left_host_or_listener(old) && !successor_map.is_narrowed(old);
                matches_unnamed_hosts(old) || has_moved()
            })
            .filter_map(|old| former_route(old, settings))
            .collect();
        let names: BTreeSet<_> = old.iter().chain(&new).map(|router| router.name.clone()).collect();
        let hosts = old.iter().chain(&new).flat_map(|router| exact_hosts(router)).collect();
        Some((
            configured_name,
            AffectedRouter { names: names.into_iter().collect(), hosts, former_routes },
        ))
    });
    affected.collect()
}

/// Describes the requests that `old` matched, if it was in a routing table and had no parent router.
fn former_route(old: &CompiledRouter, settings: &Settings) -> Option<FormerRoute> {
    let options = &old.report.options;
    (old.table_entry.is_some() && options.parent_refs.is_empty()).then(|| FormerRoute {
        rule: options.rule.to_string(),
        is_v2: Syntax::of(&options.rule_syntax, settings.default_syntax) == Syntax::V2,
        entry_points: old.report.valid_entry_points().iter().map(ToString::to_string).collect(),
        is_tls: options.tls.is_some(),
        priority: old.report.priority,
    })
}

/// Returns the routers that receive requests, except the internal ones.
fn active_routers(compiled: &Compiled) -> impl Iterator<Item = &CompiledRouter> {
    let routers = compiled.state.routers.iter().map(Arc::as_ref);
    routers.filter(|router| router.table_entry.is_some() && router.provider() != INTERNAL)
}

/// Returns the qualified name of the router's service.
fn service_name(router: &CompiledRouter) -> String {
    qualify(&router.report.options.service, router.provider())
}

fn service_options<'a>(
    compiled: &'a Compiled,
    router: &CompiledRouter,
) -> Option<&'a pontoon_service::Options> {
    let qualified = service_name(router);
    let (name, provider) = split(&qualified);
    compiled.state.sources.get(provider)?.services.get(name).map(Arc::as_ref)
}

/// Returns the hosts in a router's rule, without the wildcards.
fn exact_hosts(router: &CompiledRouter) -> Vec<String> {
    hosts(router).into_iter().filter(|host| HostPattern::parse(host).is_exact()).collect()
}

/// Whether a router also matches hosts that it does not name, because its rule requires no host or has a wildcard.
fn matches_unnamed_hosts(router: &CompiledRouter) -> bool {
    !router.rule.as_ref().is_some_and(|rule| rule.requires_host())
        || hosts(router).iter().any(|host| !HostPattern::parse(host).is_exact())
}

/// Whether the compilation `other` has a router of the same name that gets the same requests. The middlewares and the
/// service may differ.
fn matches_same_requests(router: &CompiledRouter, other: &Compiled) -> bool {
    other.state.routers.get(&router.name).is_some_and(|other| {
        let left = &router.report;
        let right = &other.report;
        router.table_entry.is_some() == other.table_entry.is_some()
            && (left.priority, left.valid_entry_points())
                == (right.priority, right.valid_entry_points())
            && left.options.rule == right.options.rule
            && left.options.parent_refs == right.options.parent_refs
            && left.options.rule_syntax == right.options.rule_syntax
            && left.options.tls.is_some() == right.options.tls.is_some()
    })
}

/// Returns the qualified names of the router's parents.
fn parents(router: &CompiledRouter) -> impl Iterator<Item = String> {
    router.report.options.parent_refs.iter().map(|parent| qualify(parent, router.provider()))
}

/// Returns the hosts in a router's rule, including wildcards.
fn hosts(router: &CompiledRouter) -> Vec<String> {
    router.rule.as_ref().map_or_default(|rule| rule.hosts())
}

/// Describes a guard of `before` that `after` lacks, has with other options, or lets requests bypass. Returns `None` if
/// all guards stay in place.
///
/// It cannot be known which of two versions of a guard is stricter, so every difference counts.
pub fn lost_guard(before: &Compiled, after: &Compiled, settings: &Settings) -> Option<String> {
    let empty = Arc::<Source>::default();
    let changed = before.state.sources.iter().find_map(|(provider, old)| {
        let new = after.state.sources.get(provider).unwrap_or(&empty);
        Some(format!("{}@{provider}", changed_guard(old, new, settings)?))
    });
    changed.or_else(|| bypassed_guard(before, after, settings))
}

/// Names a guard of one provider that is deleted or has other options.
fn changed_guard(old: &Source, new: &Source, settings: &Settings) -> Option<String> {
    let middleware =
        first_changed(&old.middlewares, &new.middlewares, |old, _| is_guard(old, settings));
    // A TCP router is guarded if it has middlewares or non-default TLS options (an empty name means the default). Every
    // change to such a router counts, except that of its service alone.
    let tcp_router = first_changed(&old.tcp_routers, &new.tcp_routers, |old, new| {
        let is_guarded = !old.middlewares.is_empty()
            || old.tls.as_ref().is_some_and(|tls| !matches!(&*tls.options, "" | DEFAULT));
        let has_only_another_service = new.is_some_and(|new| {
            *old == pontoon_tcp::options::Router { service: old.service.clone(), ..new.clone() }
        });
        is_guarded && !has_only_another_service
    });

    // All TCP middlewares and all TLS options are guards, so their filters accept every object.
    [
        ("the middleware", middleware),
        (
            "the TCP middleware",
            first_changed(&old.tcp_middlewares, &new.tcp_middlewares, |_, _| true),
        ),
        ("the TLS options", first_changed(&old.tls_options, &new.tls_options, |_, _| true)),
        ("the restrictions of the TCP router", tcp_router),
    ]
    .into_iter()
    .find_map(|(kind, name)| Some(format!("{kind} {}", name?)))
}

/// Returns the name of the first object of `old` that `new` lacks or has with other options. An object is skipped
/// unless `is_relevant` returns true for its old options and its new ones, which are `None` if it was deleted.
fn first_changed<T: PartialEq>(
    old: &Objects<T>,
    new: &Objects<T>,
    is_relevant: impl Fn(&T, Option<&T>) -> bool,
) -> Option<Arc<str>> {
    old.differences(new, |old, new| old == new).into_iter().find_map(|found| {
        is_relevant(found.old?.as_ref(), found.new.map(Arc::as_ref)).then(|| found.key.clone())
    })
}

/// Whether a middleware restricts access. A chain is not a guard itself, because its members are examined separately.
fn is_guard(options: &pontoon_middleware::Options, settings: &Settings) -> bool {
    options.kinds() != ["chain"] && options.access(&settings.plugins) != Access::Open
}

/// A router that receives requests, with all that protects it.
struct RouterWithGuards<'a> {
    router: &'a CompiledRouter,
    hosts: Vec<String>,
    matches_unnamed_hosts: bool,
    /// Descriptions of the guards, such as "the middleware auth@file".
    guards: BTreeSet<String>,
    /// Whether the router gets different requests in the other compilation, or does not exist there.
    has_other_requests: bool,
}

impl<'a> RouterWithGuards<'a> {
    /// Describes the active routers of `compiled`, by name. `other` is the compilation that it is compared with.
    fn all(
        compiled: &'a Compiled,
        other: &Compiled,
        settings: &Settings,
    ) -> BTreeMap<&'a str, Self> {
        let protected = active_routers(compiled).map(|router| Self {
            router,
            hosts: hosts(router),
            matches_unnamed_hosts: matches_unnamed_hosts(router),
            guards: describe_guards(compiled, router, settings),
            has_other_requests: !matches_same_requests(router, other),
        });
        protected.map(|entry| (&*entry.router.name, entry)).collect()
    }

    /// Whether a request may match both routers. It errs toward true.
    fn overlaps(&self, other: &Self) -> bool {
        let left = &self.router.report;
        let right = &other.router.report;
        // A child router has no entry points of its own, so it may share any.
        let involves_child =
            !left.options.parent_refs.is_empty() || !right.options.parent_refs.is_empty();
        let shares_listener = left.options.tls.is_some() == right.options.tls.is_some()
            && left
                .valid_entry_points()
                .iter()
                .any(|name| right.valid_entry_points().contains(name));
        if !involves_child && !shares_listener {
            return false;
        }
        self.matches_unnamed_hosts
            || other.matches_unnamed_hosts
            || self.hosts.iter().any(|host| other.hosts.contains(host))
    }
}

/// Describes a guard whose requests may, after the change, reach a router that lacks it.
fn bypassed_guard(before: &Compiled, after: &Compiled, settings: &Settings) -> Option<String> {
    let old = RouterWithGuards::all(before, after, settings);
    let new = RouterWithGuards::all(after, before, settings);
    let all: Vec<&RouterWithGuards<'_>> = new.values().collect();
    let changed: Vec<_> = all.iter().copied().filter(|router| router.has_other_requests).collect();

    old.values().filter(|old| !old.guards.is_empty()).find_map(|old| {
        // If `old` is deleted or matches other requests now, its former requests may go to any router. Otherwise, they
        // can only be taken by a router that is new or matches other requests now, and has at least the same priority.
        let candidates = if old.has_other_requests { &all } else { &changed };
        let rivals = candidates.iter().copied().filter(|new| {
            let may_win =
                old.has_other_requests || new.router.report.priority >= old.router.report.priority;
            may_win && old.overlaps(new)
        });
        // The router's own new version and each rival must have all the guards that the router had.
        let mut receivers = new.get(&*old.router.name).into_iter().chain(rivals);
        let guard = receivers.find_map(|new| old.guards.difference(&new.guards).next())?;
        Some(format!("{guard} of the router {}", old.router.name))
    })
}

/// Describes the guards of a router and of its parents, including those in chains and services.
fn describe_guards(
    compiled: &Compiled,
    router: &CompiledRouter,
    settings: &Settings,
) -> BTreeSet<String> {
    let mut found = BTreeSet::new();

    // Walk up through the parents, and collect their TLS options and the objects that they name.
    let mut keys = Vec::<ObjectKey>::new();
    let mut routers = vec![router];
    let mut seen = BTreeSet::new();
    while let Some(router) = routers.pop() {
        keys.extend(router.named_objects());
        if router.has_custom_tls() {
            found.extend(router.tls_options_name().map(|name| format!("the TLS options {name}")));
        }
        for parent in parents(router).filter(|parent| seen.insert(parent.clone())) {
            routers.extend(compiled.state.routers.copies_of(&parent).into_iter().map(Arc::as_ref));
        }
    }

    // Walk down through the dependencies of those objects.
    let mut seen = BTreeSet::new();
    while let Some(key) = keys.pop() {
        let (name, provider) = split(&key.name);
        let options =
            compiled.state.sources.get(provider).and_then(|source| source.middlewares.get(name));
        if key.kind == Kind::Middleware
            && options.is_some_and(|options| is_guard(options, settings))
        {
            found.insert(format!("the middleware {}", key.name));
        }
        if seen.insert(key.clone()) {
            keys.extend(compiled.state.objects.dependencies(&key).iter().cloned());
        }
    }
    found
}

#[cfg(test)]
mod tests;
