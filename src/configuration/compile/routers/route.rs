//! Builds a draft's route: its middlewares, then its service or child routers.

use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_config::text::shared;
use pontoon_http::outcomes::Outcomes;
use pontoon_http::{SharedHandler, TimeoutHandler};
use pontoon_middleware::recursion::Guarded;
use pontoon_middleware::router_span::Traced;
use pontoon_middleware::{Chain, Link};
use pontoon_observe::trace::Traces;
use pontoon_plan::{Below, Observed, Route};
use pontoon_router::options::{Observability, USER_PRIORITY_MAX};
use pontoon_router::{Entry, ModelReader};

use super::all::All;
use super::compiled::{Kept, Parts};
use super::draft::{Context, Draft};
use crate::change::Key;
use crate::layers::{self, LAYERS_MAX};
use crate::object_report::{Applied, RouterReport, Status};
use crate::source::{qualify, split};
use crate::{intern, withheld};

/// Builds the plan's routers, children before parents.
pub(super) fn finish_all(
    context: &Context<'_>,
    mut drafts: Vec<Draft>,
    previous: &All,
) -> Vec<Arc<Kept>> {
    let layers = layers::arrange(&mut drafts);
    let mut drafts: Vec<Option<Draft>> = drafts.into_iter().map(Some).collect();
    let mut done: Vec<Option<Arc<Kept>>> = vec![None; drafts.len()];
    for &place in &layers.order {
        let below = layers.below(place).iter();
        let below: Vec<Arc<Kept>> =
            below.filter_map(|child| done.get(*child).cloned().flatten()).collect();
        if let (Some(draft), Some(done)) =
            (drafts.get_mut(place).and_then(Option::take), done.get_mut(place))
        {
            *done = Some(finish(context, draft, &below, previous));
        }
    }
    done.into_iter().flatten().collect()
}

/// Middlewares and service of a draft; the router as the plan has it.
fn finish(
    context: &Context<'_>,
    mut draft: Draft,
    below: &[Arc<Kept>],
    previous: &All,
) -> Arc<Kept> {
    context.objects.begin(&draft.name);
    let layered = draft.is_layered();
    let idle = draft.status == Status::Disabled;
    // Traefik computes a priority only for routers that it starts to build.
    let begun = if layered { draft.errors.is_empty() } else { !draft.using.is_empty() };
    let priority = if begun { draft.options.effective_priority() } else { draft.options.priority };
    let parts = if idle { None } else { parts(context, &mut draft, below, previous) };
    // For a working router, only its parent needs this.
    let guarded = draft.withheld
        || (parts.is_none() || layered) && withheld::has_guard(context, &draft, below, !idle);
    draft.withheld = guarded && parts.is_none();
    let has_tls = draft.options.tls.is_some() && !layered;
    // A router without a host uses the TLS options of each request's host.
    let proving =
        context.tls.proving(&draft.tls_options).filter(|_| has_tls && !draft.hosts.is_empty());
    let report = RouterReport {
        priority,
        options: draft.options,
        applied: (!layered).then(|| {
            let (entry_points, observability) = (draft.entry_points, draft.observed);
            let tls = has_tls.then(|| draft.tls_options.clone());
            intern::applied(Applied { entry_points, observability, tls })
        }),
        status: draft.status,
        using: draft.using.into(),
        errors: draft.errors.into(),
    };
    let same = |old: &Arc<Kept>| {
        old.report == report
            && old.is_made_of(parts.as_ref())
            && old.entry.as_ref().is_none_or(|entry| entry.value.proving.as_ref() == proving)
            && (old.idle, old.withheld, old.guarded) == (idle, draft.withheld, guarded)
            && Arc::ptr_eq(&old.original, &draft.original)
            && *old.origin() == draft.origin
    };
    if let Some(old) = previous.get(&draft.name).filter(|old| same(old)) {
        return old.clone();
    }
    let route = match &parts {
        Some(parts) => Some(route(context.settings.traced, parts, &draft.name, &report)),
        None => draft.withheld.then(withheld::route),
    };
    let route = route.map(|route| Route { proving: proving.cloned(), ..route });
    // A priority that is too high must not put a withheld router before the internal ones.
    let priority_max = if draft.withheld { USER_PRIORITY_MAX } else { i64::MAX };
    let entry = route.zip(draft.rule.as_ref()).map(|(value, rule)| {
        let mut providers = (0..).zip(&context.settings.precedence);
        let place = providers.find(|(_, name)| **name == *draft.provider);
        Arc::new(Entry {
            rule: rule.clone(),
            priority: report.priority.min(priority_max),
            precedence: place.map_or(u32::MAX, |(place, _)| place),
            name: draft.name.clone(),
            value,
        })
    });
    Arc::new(Kept {
        origin: (draft.origin != draft.name).then(|| Box::new(draft.origin)),
        name: draft.name,
        original: draft.original,
        report,
        rule: draft.rule,
        entry,
        parts: parts.filter(|parts| !parts.is_service()).map(Box::new),
        idle,
        withheld: draft.withheld,
        guarded,
    })
}

fn route(traced: bool, parts: &Parts, name: &str, report: &RouterReport) -> Route {
    let provider = split(name).1;
    let observed = report.applied.as_ref().map(|applied| &applied.observability);
    let verbosity = observed.map_or("", |one| one.trace_verbosity.as_str());
    let metadata = observed.and_then(|one| one.metadata.as_ref());
    let ingress = metadata.and_then(|metadata| metadata.ingress.clone());
    let observed =
        |choose: fn(&Observability) -> Option<bool>| observed.and_then(choose).unwrap_or(true);
    let traces = Traces::of(observed(|one| one.tracing), verbosity);
    let service: Arc<str> = match &parts.below {
        Some(_) => format!("{name}-muxer").into(),
        None => shared(&qualify(&report.options.service, provider)),
    };
    // Child routers are matched within their parent's trace, whose verbosity applies.
    let layered = report.applied.is_none();
    let detailed = traced && (traces == Traces::Detailed || layered);
    let handler: SharedHandler = if parts.middlewares.is_empty() {
        parts.service.clone()
    } else {
        let links = parts.middlewares.iter();
        let middlewares = if detailed {
            links.map(Link::shared).collect()
        } else {
            links.map(|link| link.middleware.clone()).collect()
        };
        Arc::new(Chain::new(middlewares, parts.service.clone()))
    };
    let needs = handler.needs();
    let handler =
        if report.options.default_rule { Arc::new(Guarded::new(name, handler)) } else { handler };
    let handler = match &report.options.responding_timeouts {
        Some(timeouts) => {
            let (read, write) = (timeouts.read_timeout, timeouts.write_timeout);
            Arc::new(TimeoutHandler { read, write, inner: handler })
        }
        None => handler,
    };
    Route {
        leads_on: parts.below.is_some(),
        needs,
        handler: if detailed {
            let rule = (*report.options.rule).into();
            Arc::new(Traced { router: name.into(), rule, service: service.clone(), inner: handler })
        } else {
            handler
        },
        observed: Observed {
            access_logs: observed(|one| one.access_logs),
            metrics: observed(|one| one.metrics),
            traces,
        },
        proving: None,
        ingress,
        outcomes: Outcomes::default(),
        internal: service.ends_with("@internal"),
        service,
    }
}

fn parts(
    context: &Context<'_>,
    draft: &mut Draft,
    below: &[Arc<Kept>],
    previous: &All,
) -> Option<Parts> {
    let provider = draft.provider.clone();
    let options = draft.options.clone();
    let names = options.middlewares.iter();
    // Builds all of them, so that the set of built objects does not depend on earlier errors.
    let chains: Vec<_> =
        names.map(|name| context.objects.chain(&qualify(name, &provider), &draft.name)).collect();
    // This includes the entry point's middlewares.
    let failed = options.middlewares.iter().zip(&chains).filter(|(_, chain)| chain.is_err());
    let failed = failed.map(|(name, _)| Key::middleware(qualify(name, &provider))).collect();
    let chains: Result<Vec<Vec<Link>>, Reason> = chains.into_iter().collect();
    let last = match &*options.service {
        _ if !below.is_empty() => {
            let old = previous.get(&draft.name).and_then(|old| old.parts.as_ref()?.below.clone());
            layer(&draft.name, below, old, context.settings.model_reader).map(|below| {
                let handler: SharedHandler = below.clone();
                (handler, Some(below))
            })
        }
        "" => Err(layers::NO_SERVICE.into()),
        name => context.objects.service(&qualify(name, &provider)).map(|service| {
            let handler: SharedHandler = service;
            (handler, None)
        }),
    };
    match (last, chains) {
        (Ok((service, below)), Ok(chains)) => {
            let closed = context.maintenance.get(&draft.origin).cloned();
            let closed = closed.map(|middleware| Link { middleware, span: None });
            Some(Parts {
                middlewares: chains.into_iter().flatten().chain(closed).collect(),
                service,
                below,
            })
        }
        (Err(error), _) | (_, Err(error)) => {
            draft.withheld = context.objects.reach_guard(failed);
            draft.disable(error);
            None
        }
    }
}

/// The children of `name` that have no errors, as in Traefik.
fn layer(
    name: &Arc<str>,
    below: &[Arc<Kept>],
    old: Option<Arc<Below>>,
    model_reader: ModelReader,
) -> Result<Arc<Below>, Reason> {
    let sound = below.iter().filter(|child| child.withheld || child.report.errors.is_empty());
    let mut sound: Vec<&Arc<Kept>> = sound.filter(|child| child.entry.is_some()).collect();
    if sound.is_empty() {
        let skipped = below.len();
        let text = "building child routers muxer: no child routers could be added to muxer";
        return Err(format!("{text} ({skipped} skipped)").into());
    }
    let deepest = sound.iter().filter_map(|child| child.below()).map(Below::depth).max();
    let depth = deepest.unwrap_or(0) + 1;
    if depth >= LAYERS_MAX {
        return Err(format!("routers may be nested {LAYERS_MAX} deep").into());
    }
    sound.sort_by(|a, b| a.name.cmp(&b.name));
    let entries: Vec<_> = sound.iter().filter_map(|child| child.entry.clone()).collect();
    Ok(match old {
        Some(old) if old.is_of(&entries) => old,
        _ => Arc::new(Below::new(name.clone(), entries, depth, model_reader)),
    })
}
