//! Compiles HTTP routers: their entry points, rules, TLS options, middlewares and services.
//!
//! A configured router first becomes one or more drafts (`models.rs`), which collect the results and errors of each
//! step. Each draft is parsed and checked here, conflicts between TLS options are resolved (`conflicts.rs`), and
//! `routers/route.rs` turns it into a compiled router.
//!
//! Only the routers that a change affects are recompiled, but the result must equal that of a full compilation, because
//! peers compare hashes of their results. So all routers are compiled while routers *clash*: two have the same name, or
//! require different TLS options for one host. A change to one router can then change an unrelated router.
//!
//! The behavior follows Traefik's documentation of routers.
//!
//! A router on several entry points may be compiled into one renamed copy for each: `web-app@file` is a copy of the
//! router with the configured name `app@file`.
//!
//! A disabled router that has a guard, such as a login, *fails closed*: it still takes its requests and responds with
//! 503, so that no broader router serves them without that guard.

pub(super) mod all;
pub(super) mod compiled;
pub(super) mod draft;
mod route;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use pontoon_config::reason::{self, Reason};
use pontoon_config::text::Text;
use pontoon_router::options::Options;
use pontoon_router::{Rule, Syntax};
use pontoon_state::Map;

use self::all::{RouterIndex, RouterUpdate};
use self::compiled::{CompiledRouter, parents};
use self::draft::{Context, Draft};
use self::route::finish_routers;
use super::certificate_names::invalid_domain_warning;
use super::change::{Changes, ObjectKey};
use super::conflicts;
use super::models::make_drafts;
use super::object_report::Status;
use super::objects::BuiltObjects;
use super::reconfigured::Invalidation;
use super::source::{INTERNAL, is_over_budget, split, unknown_entry_point_error};
use super::tls::{DEFAULT, Tls};

/// All routers are compiled if a change affects at least this many routers, and also at least half of all routers. An
/// incremental update would then save little over one pass through all of them.
const FULL_COMPILATION_MIN: usize = 1000;

/// The results of the previous compilation.
pub(super) struct Previous<'a> {
    pub(super) routers: &'a RouterIndex,
    pub(super) tls: &'a Tls,
    pub(super) objects: &'a BuiltObjects,
}

/// Returns the configured names of the routers that a change affects, or `None` if all routers must be compiled.
fn affected_router_names(
    context: &Context<'_>,
    changes: &Changes,
    to_rebuild: &BTreeSet<ObjectKey>,
    previous: &Previous<'_>,
) -> Option<BTreeSet<Arc<str>>> {
    let routers = previous.routers;
    // Any router may be affected if routers clashed, if the startup configuration has been reloaded, or if any TLS
    // options have been rebuilt.
    if routers.all_if_clashing.is_some()
        || changes.all_routers != Invalidation::Unaffected
        || !context.tls.has_same_handshake_settings(previous.tls)
    {
        return None;
    }

    // A router is affected if it has changed itself, or if it names an object that must be rebuilt.
    let mut configured_names: BTreeSet<Arc<str>> = changes.routers.iter().cloned().collect();
    let users = to_rebuild.iter().filter_map(|key| previous.objects.users(key));
    let dependents = users.flat_map(Map::keys).filter_map(|name| routers.get(name));
    configured_names.extend(dependents.map(|router| router.configured_name().clone()));

    let are_few = configured_names.len() < FULL_COMPILATION_MIN
        || configured_names.len() * 2 < routers.names().len();
    if !are_few {
        return None;
    }
    Some(with_parents_and_children(context, configured_names, routers))
}

/// Compiles the routers that `changes` and the objects in `to_rebuild` affect, and keeps all others as they are.
pub(super) fn compile(
    context: &Context<'_>,
    changes: &Changes,
    to_rebuild: &BTreeSet<ObjectKey>,
    previous: &Previous<'_>,
) -> RouterUpdate {
    if let Some(configured_names) = affected_router_names(context, changes, to_rebuild, previous)
        && let Some(update) = compile_only(context, &configured_names, previous.routers)
    {
        return update;
    }
    compile_all(context, previous.routers, changes.all_routers)
}

/// Looks up a router's provider and options in the sources. Returns `None` if it has been deleted.
fn find_configured<'a>(
    context: &Context<'a>,
    configured_name: &str,
) -> Option<(&'a Arc<str>, &'a Arc<Options>)> {
    let (short_name, provider) = split(configured_name);
    let (provider, source) = context.sources.get_key_value(provider)?;
    source.routers.get(short_name).map(|options| (provider, options))
}

/// Extends `configured_names` by all parent and child routers if one of them is or was a parent or a child, because the
/// hierarchy is built as a whole.
fn with_parents_and_children(
    context: &Context<'_>,
    mut configured_names: BTreeSet<Arc<str>>,
    previous: &RouterIndex,
) -> BTreeSet<Arc<str>> {
    let mut named_parents: BTreeSet<Arc<str>> = BTreeSet::new();
    for configured_name in &configured_names {
        if let Some((provider, options)) = find_configured(context, configured_name) {
            named_parents.extend(parents(options, provider).map(Arc::from));
        }
    }
    if !named_parents.is_empty()
        || configured_names
            .iter()
            .any(|configured_name| previous.parents_and_children.contains(configured_name))
    {
        configured_names.extend(previous.parents_and_children.iter().cloned());
        configured_names.extend(named_parents);
    }
    configured_names
}

/// Recompiles only the routers of `configured_names`. Returns `None` if that may affect other routers, through a
/// conflict between TLS options or a duplicate name.
fn compile_only(
    context: &Context<'_>,
    configured_names: &BTreeSet<Arc<str>>,
    previous: &RouterIndex,
) -> Option<RouterUpdate> {
    // Collect the old versions of these routers, and make drafts for the routers that still exist.
    let mut before: Vec<Arc<CompiledRouter>> = Vec::new();
    let mut drafts = Vec::new();
    for configured_name in configured_names {
        before.extend(previous.copies_of(configured_name).into_iter().cloned());
        if let Some((provider, options)) = find_configured(context, configured_name) {
            let (short_name, _) = split(configured_name);
            drafts.extend(make_drafts(context, provider, short_name, configured_name, options));
        }
    }
    for draft in &mut drafts {
        parse_and_check(context, draft, previous);
    }

    // Look for conflicts between TLS options. They are possible only if a draft, or a router that is not being
    // recompiled, has non-default TLS options.
    let others_have_custom_tls =
        previous.custom_tls_count > before.iter().filter(|router| router.has_custom_tls()).count();
    if others_have_custom_tls || drafts.iter().any(|draft| draft.tls_options != DEFAULT) {
        let replaced: HashSet<*const CompiledRouter> = before.iter().map(Arc::as_ptr).collect();
        let staying = previous.iter().filter(|router| !replaced.contains(&Arc::as_ptr(router)));
        if !conflicts::find(&drafts, staying).is_empty() {
            return None;
        }
    }

    // Some middlewares have one instance for each router. Release the old routers' instances; a router that still lists
    // such a middleware gets its instance back in `finish_routers`.
    for router in &before {
        context.objects.release_per_user_instances(&router.name);
    }
    let after = finish_routers(context, drafts, previous);
    let (removed, added) = removed_and_added(before, after);
    // The replacement fails if two routers would have the same name.
    let all = previous.try_replace(&removed, &added)?;
    Some(RouterUpdate { all, removed, added, has_clashes: false })
}

/// Compiles every router. One whose result is unchanged keeps its `Arc`, unless `invalidation` forbids that.
fn compile_all(
    context: &Context<'_>,
    previous: &RouterIndex,
    invalidation: Invalidation,
) -> RouterUpdate {
    let empty = RouterIndex::default();
    let reusable = if invalidation == Invalidation::Rebuilt { &empty } else { previous };
    let mut drafts = Vec::new();
    for (provider, source) in context.sources {
        for (name, options) in &source.routers {
            let configured_name: Arc<str> = format!("{name}@{provider}").into();
            drafts.extend(make_drafts(context, provider, name, &configured_name, options));
        }
    }

    for draft in &mut drafts {
        parse_and_check(context, draft, reusable);
    }
    let has_conflicts = conflicts::resolve(context, &mut drafts);
    // Release the middleware instances that belong to single routers, as in `compile_only`.
    previous.iter().for_each(|router| context.objects.release_per_user_instances(&router.name));

    let mut after = finish_routers(context, drafts, reusable);
    after.sort_by(|a, b| a.name.cmp(&b.name));
    let all = RouterIndex::new(after.clone(), has_conflicts);
    let has_clashes = all.all_if_clashing.is_some() || previous.all_if_clashing.is_some();
    let (removed, added) = removed_and_added(previous.iter().cloned().collect(), after);
    RouterUpdate { all, removed, added, has_clashes }
}

/// Returns the removed and the added routers, compared by identity.
fn removed_and_added(
    before: Vec<Arc<CompiledRouter>>,
    after: Vec<Arc<CompiledRouter>>,
) -> (Vec<Arc<CompiledRouter>>, Vec<Arc<CompiledRouter>>) {
    let old: HashSet<*const CompiledRouter> = before.iter().map(Arc::as_ptr).collect();
    let new: HashSet<*const CompiledRouter> = after.iter().map(Arc::as_ptr).collect();
    let without = |routers: Vec<Arc<CompiledRouter>>, others: &HashSet<*const CompiledRouter>| {
        routers.into_iter().filter(|router| !others.contains(&Arc::as_ptr(router))).collect()
    };
    (without(before, &new), without(after, &old))
}

/// Resolves a draft's entry points, parses its rule, and checks its priority, timeouts and TLS options. Errors are
/// recorded in the draft.
fn parse_and_check(context: &Context<'_>, draft: &mut Draft, previous: &RouterIndex) {
    let settings = context.settings;
    let is_child = draft.is_child();

    for entry_point in &draft.entry_points.clone() {
        match settings.entry_point(entry_point, &draft.provider) {
            Some(entry_point_settings) if !entry_point_settings.udp => {
                draft.valid_entry_points.push(entry_point.clone());
            }
            _ => draft.warn(unknown_entry_point_error(entry_point)),
        }
    }
    draft.valid_entry_points.sort();
    if draft.valid_entry_points.is_empty() && !is_child {
        draft.disable("no valid entryPoint for this router");
        return;
    }

    // The highest priorities are reserved for internal routers. As in Traefik, child routers (those with `parentRefs`)
    // are not checked.
    if &*draft.provider != INTERNAL
        && !is_child
        && let Err(error) = draft.options.check_priority()
    {
        draft.disable(error.to_string());
    }
    if let Some(timeouts) = &draft.options.responding_timeouts
        && let Err(error) = timeouts.check()
    {
        draft.disable(error.to_string());
    }

    // The parsed rule is reused if the router's options are unchanged.
    let old = previous.get(&draft.name);
    let old = old.filter(|old| Arc::ptr_eq(&old.configured, &draft.configured));
    if let Some(rule) = old.and_then(|old| old.rule.clone()) {
        draft.rule = Some(rule);
    } else {
        // As in Traefik, the default syntax is one of an entry point's defaults, which child routers do not get.
        let default = if is_child { Syntax::V3 } else { settings.default_syntax };
        let syntax = Syntax::of(&draft.options.rule_syntax, default);
        // The regular expressions of a router that exceeds the budget (the limits on the size of a plan) must not be
        // compiled, yet the router may have to fail closed. `parse_widened` gives it a rule without regular expressions
        // that matches at least the same requests.
        let is_over_budget =
            is_over_budget(context.sources, "http/routers", &draft.configured_name);
        let parse = if is_over_budget { Rule::parse_widened } else { Rule::parse };
        match parse(&draft.options.rule, syntax) {
            Ok(rule) => draft.rule = Some(Arc::new(rule)),
            Err(error) => {
                draft.disable(error.to_http_reason());
                // Traefik parses the rule a second time for TLS handshakes, and reports that error too.
                if let Some(error) = error.to_handshake_reason()
                    && draft.options.tls.is_some()
                    && !is_child
                {
                    draft.disable(error);
                }
            }
        }
    }

    if !is_child {
        resolve_tls(context, draft);
    }
    // A router that does not decode, or exceeds the budget, arrives with its error message in its options. Such a
    // router may have a guard, so it fails closed.
    if let Some(load_error) = &draft.configured.mistake {
        draft.fails_closed = true;
        draft.disable(load_error.to_string());
    }
}

/// Checks the TLS options of a root router, and records them and its hosts in the draft.
fn resolve_tls(context: &Context<'_>, draft: &mut Draft) {
    let options = draft.options.clone();
    let Some(tls) = &options.tls else { return };
    let name = Text::from(Tls::qualify(&tls.options, &draft.provider));
    // Options are unusable if they are unknown, or have no rustls `config` because they are invalid. They may have been
    // meant to require client certificates, so the router fails closed.
    match context.tls.handshake_settings.get(&*name) {
        Some(built) if built.config.is_some() => {}
        _ if name == DEFAULT => {
            draft.fails_closed = true;
            draft.disable("the default TLS options cannot be used");
        }
        _ => {
            draft.fails_closed = true;
            let text = format!("building router handler: unknown TLS options: {name}");
            draft.disable(Reason::missing(reason::Kind::TlsOptions, &name, text));
        }
    }

    draft.hosts = draft.rule.as_ref().map_or_default(|rule| rule.hosts());
    // Warn if the router's resolver is asked for a name that no certificate can have.
    if let Some(problem) = invalid_domain_warning(&tls.cert_resolver, &tls.domains, &draft.hosts) {
        draft.warn(problem);
    }
    if tls.options.is_empty()
        && let Some(problem) = lost_client_auth_warning(context, draft)
    {
        draft.warn(problem);
    }

    // `draft.tls_options` starts as the default. Other options replace it only if the rule names a host, because a
    // handshake selects its options by host.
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

/// Returns a warning if the router's `tls` hides an entry point's request for client certificates. As in Traefik, a
/// router's own `tls` replaces that of the entry point as a whole.
fn lost_client_auth_warning(context: &Context<'_>, draft: &Draft) -> Option<String> {
    // `options_at_least_as_strict(name)` is `Some` exactly if the options `name` request a client certificate. The
    // router gets the default options, so nothing is lost if those request one too.
    if context.tls.options_at_least_as_strict(DEFAULT).is_some() {
        return None;
    }
    draft.valid_entry_points.iter().find_map(|entry_point| {
        let entry_point_settings = context.settings.entry_point(entry_point, &draft.provider)?;
        let name = Tls::qualify(&entry_point_settings.tls.as_ref()?.options, &draft.provider);
        context.tls.options_at_least_as_strict(&name).map(|_| {
            format!(
                "its `tls` replaces that of the entry point {entry_point}, so no client certificate is requested: set \
                 `tls.options` to `{name}`, or to `default` if that is intended"
            )
        })
    })
}
