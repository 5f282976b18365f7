//! Finds middlewares that cannot work together, from the [effects](Effect) that they declare when they are built, such
//! as "removes this header" or "responds from a cache".
//!
//! Each path of a request is followed: through the entry point, parent and child routers, chains, and nested services.
//! The results are warnings, because Traefik accepts these configurations.
//!
//! For example, a login that is listed after a cache would be skipped by every cache hit. This file walks the paths.
//! `combinations/order.rs` and `combinations/redirects.rs` check the middlewares on each path.

mod order;
mod redirects;

use std::sync::Arc;

use pontoon_middleware::effect::Effect;

use super::advice::{Advice, Severity};
use super::compilation::Compiled;
use super::routers::compiled::CompiledRouter;
use super::source::{INTERNAL, provider_of, qualify};

/// The maximum number of middlewares and services that are visited for one router. It bounds both the work and the
/// depth of the recursion.
const VISITS_MAX: usize = 128;
/// The checks apply the middlewares' rewrites and redirects to sample URLs. They give up on a result that is longer
/// than this, which bounds the work of regular expressions.
const URL_BYTES_MAX: usize = 1024;

/// A middleware on the current path that has declared effects.
struct MiddlewareEffects<'a> {
    name: String,
    effects: &'a [Effect],
}

/// A combination that cannot work.
pub(super) struct Conflict {
    /// The warning, which is about the router.
    pub(super) advice: Advice,
    /// The kinds and qualified names of the objects on the path to the conflict, including the router.
    pub(super) objects: Vec<(&'static str, String)>,
}

impl Compiled {
    /// Follows all paths from all routers without a parent, and returns the conflicts on them.
    pub(super) fn conflicting_middlewares(&self) -> Vec<Conflict> {
        let mut found = Vec::new();
        if self.state.objects.effects.is_empty() {
            return found;
        }
        for router in self.state.routers.iter() {
            // Users cannot reorder what these providers generate.
            let is_generated = matches!(router.provider(), INTERNAL | "kubernetesingressnginx");
            if !router.is_child() && !is_generated {
                let no_paths = None;
                self.walk(router, &mut found, no_paths);
            }
        }
        found
    }

    /// Returns the qualified names of the middlewares on each path from `router` to a service, in the order in which
    /// they run. A chain is listed too, before its members.
    pub(super) fn paths_from(&self, router: &CompiledRouter) -> Vec<Vec<String>> {
        let mut paths = Vec::new();
        let mut ignored_conflicts = Vec::new();
        self.walk(router, &mut ignored_conflicts, Some(&mut paths));
        paths
    }

    /// Follows each path from `router`. It adds the conflicts to `found`, and the paths to `paths` if that is given.
    fn walk(
        &self,
        router: &CompiledRouter,
        found: &mut Vec<Conflict>,
        paths: Option<&mut Vec<Vec<String>>>,
    ) {
        let mut walk = Walk {
            compiled: self,
            router,
            middlewares: Vec::new(),
            objects: Vec::new(),
            visits: 0,
            found,
            paths,
        };
        walk.visit_router(router);
    }
}

/// A depth-first search from one router.
struct Walk<'a> {
    compiled: &'a Compiled,
    /// The innermost router of the current path.
    router: &'a CompiledRouter,
    /// The middlewares with effects on the current path, in order.
    middlewares: Vec<MiddlewareEffects<'a>>,
    /// The kinds and names of all objects on the current path.
    objects: Vec<(&'static str, String)>,
    /// The number of visits so far, which [`VISITS_MAX`] limits.
    visits: usize,
    found: &'a mut Vec<Conflict>,
    paths: Option<&'a mut Vec<Vec<String>>>,
}

impl<'a> Walk<'a> {
    fn visit_router(&mut self, router: &'a CompiledRouter) {
        // A disabled router runs no middlewares: it is either in no routing table, or fails closed and responds with
        // 503.
        if router.table_entry.is_none() || router.fails_closed {
            return;
        }

        self.router = router;
        self.objects.push(("http/routers", router.configured_name().to_string()));
        let compiled = self.compiled;
        let options = &router.report.options;
        for name in &options.middlewares {
            self.visit_middleware(qualify(name, router.provider()));
        }
        let Some(children) = router.children() else {
            self.visit_service(&qualify(&options.service, router.provider()));
            return;
        };

        // The count of visits restarts for each child of a root router, so that all those children are checked. It does
        // not restart further down, because routers may have several parents, which multiplies the paths.
        for child in
            children.entries().iter().filter_map(|entry| compiled.state.routers.get(&entry.name))
        {
            let is_root = options.parent_refs.is_empty();
            self.visits = if is_root { 0 } else { self.visits + 1 };
            if self.visits < VISITS_MAX {
                self.branch(|walk| walk.visit_router(child));
            }
        }
    }

    /// Calls `follow`, and then removes what it has added to the current path.
    fn branch(&mut self, follow: impl FnOnce(&mut Self)) {
        let middleware_count = self.middlewares.len();
        let object_count = self.objects.len();
        follow(self);
        self.middlewares.truncate(middleware_count);
        self.objects.truncate(object_count);
    }

    /// Counts a visit, and adds the object to the current path. Returns false once [`VISITS_MAX`] is exceeded.
    fn count_visit(&mut self, kind: &'static str, name: &str) -> bool {
        self.visits += 1;
        self.objects.push((kind, name.to_owned()));
        self.visits <= VISITS_MAX
    }

    /// Expands a chain, or checks a middleware against those before it.
    fn visit_middleware(&mut self, name: String) {
        if !self.count_visit("http/middlewares", &name) {
            return;
        }
        let compiled = self.compiled;
        let report = compiled.report.middlewares.get(name.as_str());
        if let Some(chain) = report.and_then(|report| report.options.chain.as_ref()) {
            for part in &chain.middlewares {
                self.visit_middleware(qualify(part, provider_of(&name)));
            }
        } else if let Some(effects) = compiled.state.objects.effects.get(name.as_str()) {
            let middleware = MiddlewareEffects { name, effects };
            self.record_conflict(order::find_conflict(&self.middlewares, &middleware));
            self.middlewares.push(middleware);
        }
    }

    /// Visits a service's middlewares, and then its child services. A service without children ends the path.
    fn visit_service(&mut self, name: &str) {
        if !self.count_visit("http/services", name) {
            return;
        }
        let compiled = self.compiled;
        let provider = provider_of(name);
        let service = compiled.report.services.get(name);
        let options = service.map(|service| &*service.object.options);
        for middleware in options.iter().flat_map(|options| &options.middlewares) {
            self.visit_middleware(qualify(middleware, provider));
        }

        let children = options.map_or_default(pontoon_service::Options::children);
        if children.is_empty() {
            if let Some(paths) = &mut self.paths {
                let middlewares =
                    self.objects.iter().filter(|(kind, _)| *kind == "http/middlewares");
                paths.push(middlewares.map(|(_, name)| name.clone()).collect());
            }
            self.record_conflict(
                service
                    .and_then(|service| order::service_conflict(&self.middlewares, name, service)),
            );
            self.record_conflict(redirects::find_loop(
                &compiled.plan,
                self.router,
                &self.middlewares,
            ));
        }
        // Each child service continues the path separately.
        for child in children {
            self.branch(|walk| walk.visit_service(&qualify(child, provider)));
        }
    }

    /// Records `problem`, if there is one, as a conflict on the current path.
    fn record_conflict(&mut self, problem: Option<String>) {
        let Some(problem) = problem else { return };
        let kind = "http/routers";
        let name = Arc::clone(self.router.configured_name());
        let advice = Advice { severity: Severity::Warning, kind, name, reason: problem.into() };
        self.found.push(Conflict { advice, objects: self.objects.clone() });
    }
}
