//! Compiles HTTP routers: their entry points and models, rules, TLS options, middlewares and services.
//!
//! Only the routers that a change affects are recompiled, but the result must equal that of a full compilation, because peers
//! compare the digests of their plans. So all are compiled whenever one router can change an unrelated one, through conflicting
//! TLS options or a duplicate name.
//!
//! Traefik: routers.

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

use self::all::{All, Outcome};
use self::compiled::{Kept, parents};
use self::draft::{Context, Draft};
use self::route::finish_all;
use super::certificate_names::no_certificate;
use super::change::{Changes, Key};
use super::conflicts;
use super::models::draft;
use super::object_report::Status;
use super::objects::Built;
use super::reconfigured::Routers;
use super::source::{INTERNAL, is_rejected, no_entry_point, split};
use super::tls::{DEFAULT, Tls};

/// All routers are compiled if at least this many, and at least half of them, are affected.
const FULL_COMPILATION_MIN: usize = 1000;

/// The results of the previous compilation.
pub(super) struct Previous<'a> {
    pub(super) routers: &'a All,
    pub(super) tls: &'a Tls,
    pub(super) objects: &'a Built,
}

/// The configured, qualified names of the routers that a change affects; `None` if all must be compiled.
fn affected(
    context: &Context<'_>,
    changes: &Changes,
    dirty: &BTreeSet<Key>,
    previous: &Previous<'_>,
) -> Option<BTreeSet<Arc<str>>> {
    let routers = previous.routers;
    if routers.irregular.is_some()
        || changes.all_routers != Routers::Unaffected
        || !context.tls.accepts_as(previous.tls)
    {
        return None;
    }
    let mut origins: BTreeSet<Arc<str>> = changes.routers.iter().cloned().collect();
    let users = dirty.iter().filter_map(|key| previous.objects.users(key));
    let named = users.flat_map(Map::keys).filter_map(|name| routers.get(name));
    origins.extend(named.map(|router| router.origin().clone()));
    let are_few = origins.len() < FULL_COMPILATION_MIN || origins.len() * 2 < routers.names().len();
    are_few.then(|| with_family(context, origins, routers))
}

/// Compiles the affected routers; all others stay.
pub(super) fn compile(
    context: &Context<'_>,
    changes: &Changes,
    dirty: &BTreeSet<Key>,
    previous: &Previous<'_>,
) -> Outcome {
    affected(context, changes, dirty, previous)
        .and_then(|origins| compile_only(context, &origins, previous.routers))
        .unwrap_or_else(|| compile_all(context, previous.routers, changes.all_routers))
}

/// A router as configured, with the name of its provider.
fn configured<'a>(context: &Context<'a>, origin: &str) -> Option<(&'a Arc<str>, &'a Arc<Options>)> {
    let (short, provider) = split(origin);
    let (provider, source) = context.sources.get_key_value(provider)?;
    source.routers.get(short).map(|options| (provider, options))
}

/// Adds all parent and child routers if one of `origins` is or was among them.
fn with_family(
    context: &Context<'_>,
    mut origins: BTreeSet<Arc<str>>,
    previous: &All,
) -> BTreeSet<Arc<str>> {
    let mut named: BTreeSet<Arc<str>> = BTreeSet::new();
    for origin in &origins {
        if let Some((provider, options)) = configured(context, origin) {
            named.extend(parents(options, provider).map(Arc::from));
        }
    }
    if !named.is_empty() || origins.iter().any(|origin| previous.family.contains(origin)) {
        origins.extend(previous.family.iter().cloned());
        origins.extend(named);
    }
    origins
}

/// Returns `None` if the change may affect other routers.
fn compile_only(
    context: &Context<'_>,
    origins: &BTreeSet<Arc<str>>,
    previous: &All,
) -> Option<Outcome> {
    let mut before: Vec<Arc<Kept>> = Vec::new();
    let mut drafts = Vec::new();
    for origin in origins {
        before.extend(previous.of(origin).into_iter().cloned());
        if let Some((provider, options)) = configured(context, origin) {
            drafts.extend(draft(context, provider, split(origin).0, origin, options));
        }
    }
    for draft in &mut drafts {
        parse(context, draft, previous);
    }
    let others =
        previous.custom_tls_count > before.iter().filter(|one| one.asks_other_tls()).count();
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
    let (removed, added) = removed_and_added(before, after);
    let all = previous.with(&removed, &added)?;
    Some(Outcome { all, removed, added, is_irregular: false })
}

fn compile_all(context: &Context<'_>, previous: &All, effect: Routers) -> Outcome {
    let none = All::default();
    let reusable = if effect == Routers::Rebuilt { &none } else { previous };
    let mut drafts = Vec::new();
    for (provider, source) in context.sources {
        for (name, options) in &source.routers {
            let origin: Arc<str> = format!("{name}@{provider}").into();
            drafts.extend(draft(context, provider, name, &origin, options));
        }
    }
    for draft in &mut drafts {
        parse(context, draft, reusable);
    }
    let conflicts = conflicts::settle(context, &mut drafts);
    previous.iter().for_each(|router| context.objects.begin(&router.name));
    let mut after = finish_all(context, drafts, reusable);
    after.sort_by(|a, b| a.name.cmp(&b.name));
    let all = All::new(after.clone(), conflicts);
    let is_irregular = all.irregular.is_some() || previous.irregular.is_some();
    let (removed, added) = removed_and_added(previous.iter().cloned().collect(), after);
    Outcome { all, removed, added, is_irregular }
}

/// Returns the removed and the added routers, compared by identity.
fn removed_and_added(
    before: Vec<Arc<Kept>>,
    after: Vec<Arc<Kept>>,
) -> (Vec<Arc<Kept>>, Vec<Arc<Kept>>) {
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
    // Traefik checks this only for root routers.
    if &*draft.provider != INTERNAL
        && !layered
        && let Err(error) = draft.options.check_priority()
    {
        draft.disable(error.to_string());
    }
    if let Some(timeouts) = &draft.options.responding_timeouts
        && let Err(error) = timeouts.check()
    {
        draft.disable(error.to_string());
    }
    let kept = previous.get(&draft.name);
    let kept = kept.filter(|kept| Arc::ptr_eq(&kept.original, &draft.original));
    if let Some(rule) = kept.and_then(|kept| kept.rule.clone()) {
        draft.rule = Some(rule);
    } else {
        // The default syntax comes with an entry point.
        let default = if layered { Syntax::V3 } else { settings.default_syntax };
        let syntax = Syntax::of(&draft.options.rule_syntax, default);
        let is_rejected = is_rejected(context.sources, "http/routers", &draft.origin);
        let parse = if is_rejected { Rule::parse_widened } else { Rule::parse };
        match parse(&draft.options.rule, syntax) {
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
    match context.tls.acceptances.get(&*name) {
        Some(acceptance) if acceptance.config.is_some() => {}
        _ if name == DEFAULT => {
            draft.withheld = true;
            draft.disable("the default TLS options cannot be used");
        }
        _ => {
            draft.withheld = true;
            let text = format!("building router handler: unknown TLS options: {name}");
            draft.disable(Reason::missing(reason::Kind::TlsOptions, &name, text));
        }
    }
    draft.hosts = draft.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default();
    if let Some(problem) = no_certificate(&tls.cert_resolver, &tls.domains, &draft.hosts) {
        draft.warn(problem);
    }
    if let Some(problem) = lost_client_auth(context, draft).filter(|_| tls.options.is_empty()) {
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

/// A router's own `tls` replaces all of the entry point's, as in Traefik, and with it the demand for client certificates.
fn lost_client_auth(context: &Context<'_>, draft: &Draft) -> Option<String> {
    if context.tls.proving(DEFAULT).is_some() {
        return None;
    }
    draft.using.iter().find_map(|entry_point| {
        let model = context.settings.entry_point(entry_point, &draft.provider)?;
        let name = Tls::qualify(&model.tls.as_ref()?.options, &draft.provider);
        context.tls.proving(&name).map(|_| {
            format!(
                "its `tls` replaces that of the entry point {entry_point}, so no client certificate is requested: set \
                 `tls.options` to `{name}`, or to `default` if that is intended"
            )
        })
    })
}
