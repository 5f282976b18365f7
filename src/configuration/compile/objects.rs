//! Builds HTTP services and transports when a router references them, and reuses them until a dependency changes.
//!
//! One [`ObjectBuilder`] exists for each compilation. It starts with the previous compilation's objects, minus those
//! that have changed or depend on a change. When a router requests an object that is missing, it builds that object.
//! `objects/middlewares.rs` adds the methods for middlewares, and `objects/built.rs` holds the results between
//! compilations.
//!
//! The *user* of a middleware is the router or service that lists it. Most middlewares are shared by all their users,
//! but some stateful ones, such as `rateLimit`, have an instance for each user. A qualified name includes the provider,
//! as in `whoami@docker`.

mod built;
mod middlewares;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use pontoon_config::reason::{self, Reason};
use pontoon_http::SharedHandler;
use pontoon_middleware::{self as middleware, Chain, Link, Lookup as MiddlewareLookup, Shared};
use pontoon_replica::sessions::Sessions;
use pontoon_service::{self as service, Lookup as ServiceLookup, Service};
use pontoon_upstream::Transport;

use super::change::{Kind, ObjectKey};
use super::hint::enabling_option;
use super::limited::{deny_limited_sets, is_limited};
use super::settings::Settings;
use super::source::{
    Source, Sources, is_over_budget, over_budget_error, provider_of, qualify, shorten_error, split,
};

pub(crate) use built::BuiltObjects;

use built::{BuildOutcome, PerUserInstances, cycle_error, service_user};

/// Builds the objects of one compilation on demand, each at most once.
pub(crate) struct ObjectBuilder<'a> {
    sources: &'a Sources,
    settings: &'a Settings,
    /// The objects of the last compilation, including those in `to_rebuild`, whose state a rebuilt object may take
    /// over.
    previous: &'a BuiltObjects,
    /// The objects that cannot be reused from `previous`, because they or a dependency have changed.
    to_rebuild: &'a BTreeSet<ObjectKey>,
    /// The objects that are valid now: those reused from `previous`, and those built so far.
    built: RefCell<BuiltObjects>,
    /// The objects that this compilation has built, or that may no longer be referenced. Afterward, their status in the
    /// API is updated, and the unreferenced ones are dropped.
    touched: RefCell<Vec<ObjectKey>>,
    /// The per-user middleware instances of the routers and services that are rebuilt, by user. [`Self::finish`] moves
    /// them into `built`, where an empty map removes the user's old instances.
    per_user: RefCell<HashMap<Arc<str>, PerUserInstances>>,
    /// Services that are being built, outermost first.
    stack: RefCell<Vec<String>>,
}

impl<'a> ObjectBuilder<'a> {
    pub(crate) fn new(
        sources: &'a Sources,
        settings: &'a Settings,
        previous: &'a BuiltObjects,
        to_rebuild: &'a BTreeSet<ObjectKey>,
    ) -> Self {
        let mut built = previous.clone();
        // An object that is rebuilt may no longer refer to its old dependencies, so those count as touched.
        let released =
            to_rebuild.iter().flat_map(|key| previous.dependencies(key).iter().cloned()).collect();

        // Remove the objects to rebuild. A service among them also loses its per-user middleware instances, unless it
        // requests them again.
        let mut per_user = HashMap::<Arc<str>, PerUserInstances>::new();
        for key in to_rebuild {
            built.remove(key);
            if key.kind == Kind::Service {
                per_user.insert(service_user(&key.name).into(), BTreeMap::new());
            }
        }
        Self {
            sources,
            settings,
            previous,
            to_rebuild,
            built: RefCell::new(built),
            touched: RefCell::new(released),
            per_user: RefCell::new(per_user),
            stack: RefCell::default(),
        }
    }

    /// Returns all current objects, and the keys of those that were built or may have lost their last user.
    pub(crate) fn finish(self) -> (BuiltObjects, Vec<ObjectKey>) {
        let mut built = self.built.into_inner();
        for (user, instances) in self.per_user.into_inner() {
            if instances.is_empty() {
                built.per_user.remove(&user);
            } else {
                built.per_user.insert(user, Arc::new(instances));
            }
        }
        (built, self.touched.into_inner())
    }

    fn source(&self, provider: &str) -> Option<&'a Source> {
        self.sources.get(provider).map(|source| &**source)
    }

    /// The error for a reference to an object that is undefined, invalid, or over budget (rejected for exceeding a
    /// limit such as `plan.maxMemory`).
    fn missing_error(&self, kind: Kind, name: &str) -> Reason {
        let (short_name, provider) = split(name);
        let source = self.source(provider);
        let is_invalid =
            source.is_some_and(|source| source.has_invalid(kind.key_prefix(), short_name));
        let (missing_kind, object) = match kind {
            Kind::Service => (reason::Kind::Service, format!("the service \"{name}\"")),
            Kind::Middleware => (reason::Kind::Middleware, format!("middleware \"{name}\"")),
            Kind::Transport => (reason::Kind::Transport, format!("servers transport {name}")),
        };
        match kind {
            _ if is_over_budget(self.sources, kind.key_prefix(), name) => {
                over_budget_error(&object)
            }
            _ if is_invalid => format!("{object} has an error").into(),
            Kind::Service | Kind::Middleware => {
                // An internal service such as `api@internal` exists only if a startup option enables it.
                let remedy = enabling_option(name)
                    .map(|option| format!(": enable `{option}` in the startup configuration"));
                Reason::missing(
                    missing_kind,
                    name,
                    format!("{object} does not exist{}", remedy.unwrap_or_default()),
                )
            }
            Kind::Transport => {
                Reason::missing(missing_kind, name, format!("servers transport not found {name}"))
            }
        }
    }

    /// Whether the object itself is a guard (it can reject a request) or might be one. An object that does not decode
    /// might be, and so might a middleware that does not exist.
    pub(crate) fn may_be_guard(&self, key: &ObjectKey) -> bool {
        if key.kind == Kind::Middleware {
            return self
                .middleware_options(&key.name)
                .ok()
                .is_none_or(|options| options.is_guard());
        }
        let (short_name, provider) = split(&key.name);
        self.source(provider)
            .is_some_and(|source| source.has_invalid(key.kind.key_prefix(), short_name))
    }

    /// Whether one of the `pending` objects, or one of their dependencies, [may be a guard](Self::may_be_guard). The
    /// objects must already have been built, because only then are their dependencies known.
    pub(crate) fn reaches_guard(&self, mut pending: Vec<ObjectKey>) -> bool {
        let built = self.built.borrow();
        let mut seen = BTreeSet::new();
        while let Some(key) = pending.pop() {
            // `may_be_guard` is true for every chain. Once a chain is built, its members are known as its dependencies,
            // so the members are tested instead.
            let is_chain = key.kind == Kind::Middleware
                && built.middlewares.contains_key(&key.name)
                && self
                    .middleware_options(&key.name)
                    .is_ok_and(|options| options.kinds() == ["chain"]);
            if !is_chain && self.may_be_guard(&key) {
                return true;
            }
            if seen.insert(key.clone()) {
                pending.extend(built.dependencies(&key).iter().cloned());
            }
        }
        false
    }

    /// Must be called for a router or service that is rebuilt or deleted. The per-user middleware instances of `user`
    /// are then dropped, unless it requests them again in this compilation.
    pub(crate) fn release_per_user_instances(&self, user: &Arc<str>) {
        self.per_user.borrow_mut().insert(user.clone(), BTreeMap::new());
    }

    /// Builds or reuses the service with the qualified `name`. The limit `plan.maxDepth` bounds the recursion.
    pub(crate) fn service(&self, name: &str) -> Result<Arc<dyn Service>, Reason> {
        if let Some(outcome) = self.built.borrow().services.get(name) {
            return outcome.result.clone();
        }

        // A service that is still being built refers to itself through a cycle.
        {
            let stack = self.stack.borrow();
            let start = stack.iter().position(|outer| outer == name);
            if let Some(start) = start {
                return Err(cycle_error("service", stack.iter().skip(start).map(String::as_str)));
            }
        }

        self.stack.borrow_mut().push(name.to_owned());
        let (result, dependencies) = self.make_service(name);
        self.stack.borrow_mut().pop();

        // Store the result, and the service's health checks, which must run while it is in use.
        let name: Arc<str> = name.into();
        let checkers = result.as_ref().map_or_default(|service| service.checkers());
        let mut built = self.built.borrow_mut();
        if !checkers.is_empty() {
            built.checkers_by_service.insert(name.clone(), checkers.into());
        }
        self.touched.borrow_mut().push(ObjectKey::service(name.clone()));
        let outcome = BuildOutcome { dependencies: dependencies.into(), result: result.clone() };
        built.services.insert(name, outcome);
        result
    }

    /// Builds a service with its middlewares. Returns the result, and the objects that it depends on.
    fn make_service(&self, name: &str) -> (Result<Arc<dyn Service>, Reason>, Vec<ObjectKey>) {
        // An internal service such as `api@internal` is a ready-made handler without dependencies. If it manages the
        // proxy, `deny_limited_sets` makes it reject requests from routes that were written with a limited API token
        // (see `DependencyRecorder::is_limited`).
        if let Some(handler) = self.settings.internal_services.get(name) {
            return (
                Ok(Arc::new(service::HandlerService(deny_limited_sets(name, handler)))),
                Vec::new(),
            );
        }
        let (short_name, provider) = split(name);
        let options = self.source(provider).and_then(|source| source.services.get(short_name));
        let Some(options) = options else {
            let reason = self.missing_error(Kind::Service, name);
            return (Err(reason), Vec::new());
        };

        // Build the service. The previous instance is passed along, so that the new one can take over its state.
        let user: Arc<str> = service_user(name).into();
        self.release_per_user_instances(&user);
        let lookup = DependencyRecorder::new(self, Kind::Service, name);
        let previous = self.previous.services.get(name);
        let previous = previous.and_then(|outcome| outcome.result.as_ref().ok());
        let transport = options.load_balancer.as_ref().and_then(|balancer| {
            self.transport_options(&qualify(&balancer.servers_transport, provider))
        });
        // `edge::add_cache_stage` adds the stage at which the HTTP cache runs, if the service itself produces responses.
        let definition = service::edge::ServiceDefinition { name, options, transport };
        let mut result = service::build(options, name, &lookup, previous)
            .map(|built| service::edge::add_cache_stage(built, definition, previous))
            .map_err(Reason::from);
        for problem in result.iter().flat_map(|service| service.warnings()) {
            tracing::warn!(service = name, problem, "a service is running with warnings");
        }

        let mut dependencies = lookup.dependencies.into_inner();
        // Resolve the service's own middlewares even if the service has failed, so that they are known as its
        // dependencies. If one of them is a guard, the service's routers must respond with 503 instead of leaving their
        // requests to other routers (see `withheld.rs`). `result.and` keeps the first error.
        let mut chain = Vec::new();
        for middleware in &options.middlewares {
            let middleware = qualify(middleware, provider);
            dependencies.push(ObjectKey::middleware(middleware.as_str()));
            match self.expand_and_build(&middleware, &user) {
                Ok(links) => chain.extend(links),
                Err(error) => result = result.and(Err(error)),
            }
        }

        // Put the middlewares in front of the service.
        if let Ok(service) = result.as_mut()
            && !chain.is_empty()
        {
            let handler: SharedHandler = service.clone();
            let chain = Chain::new(chain.iter().map(Link::shared).collect(), handler);
            *service = Arc::new(service::ServiceWithStage {
                handler: chain,
                service: service.clone(),
                cache_scope: service.cache_scope(),
            });
        }
        // A very long error is shortened, because every router that uses the service gets a copy of it.
        (result.map_err(shorten_error), dependencies)
    }

    fn transport_options(&self, name: &str) -> Option<&'a pontoon_upstream::Options> {
        let (short_name, provider) = split(name);
        self.source(provider)?.transports.get(short_name).map(|options| &**options)
    }

    /// Builds or reuses the transport with the qualified `name`.
    fn transport(&self, name: &str) -> Result<Arc<Transport>, Reason> {
        if name == "default@internal" {
            return Ok(self.settings.default_transport.clone());
        }
        if let Some(outcome) = self.built.borrow().transports.get(name) {
            return outcome.result.clone();
        }
        let result = match self.transport_options(name) {
            Some(options) => {
                Transport::for_services(name, options, self.settings.identity.as_ref())
                    .map_err(|error| format!("servers transport {name}: {error}").into())
            }
            None => Err(self.missing_error(Kind::Transport, name)),
        };
        let outcome = BuildOutcome { dependencies: Arc::new([]), result: result.clone() };
        self.built.borrow_mut().transports.insert(name.into(), outcome);
        result
    }
}

/// Resolves the references of one object, and records them as its dependencies.
struct DependencyRecorder<'a, 'b> {
    objects: &'b ObjectBuilder<'a>,
    /// The provider of the object, which qualifies its references.
    provider: &'b str,
    /// Whether the object was written with an API token that may route only its own hosts. It then gets transports that
    /// do not connect to the proxy's own ports.
    is_limited: bool,
    dependencies: RefCell<Vec<ObjectKey>>,
}

impl<'a, 'b> DependencyRecorder<'a, 'b> {
    fn new(objects: &'b ObjectBuilder<'a>, kind: Kind, name: &'b str) -> Self {
        let is_limited = is_limited(objects.sources, kind.key_prefix(), name);
        Self { objects, provider: provider_of(name), is_limited, dependencies: RefCell::default() }
    }

    fn record_dependency(&self, kind: Kind, name: &str) {
        self.dependencies.borrow_mut().push(ObjectKey::new(kind, name));
    }
}

impl ServiceLookup for DependencyRecorder<'_, '_> {
    fn service(&self, name: &str) -> Result<Arc<dyn Service>, service::BuildError> {
        let name = qualify(name, self.provider);
        self.record_dependency(Kind::Service, &name);
        self.objects.service(&name).map_err(service::BuildError::Other)
    }

    fn transport(&self, name: &str) -> Result<Arc<Transport>, service::BuildError> {
        if name.is_empty() {
            return Ok(self.objects.settings.default_transport.clone().limited_if(self.is_limited));
        }
        let name = qualify(name, self.provider);
        self.record_dependency(Kind::Transport, &name);
        let transport = self.objects.transport(&name).map_err(service::BuildError::Other)?;
        Ok(transport.limited_if(self.is_limited))
    }

    fn ai(&self) -> Option<&dyn service::ai::Builder> {
        self.objects.settings.ai.as_deref()
    }

    fn sessions(&self) -> Sessions {
        self.objects.settings.sessions.clone()
    }
}

impl MiddlewareLookup for DependencyRecorder<'_, '_> {
    fn is_limited(&self) -> bool {
        self.is_limited
    }

    fn middleware_options(
        &self,
        name: &str,
    ) -> Result<Arc<middleware::Options>, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.record_dependency(Kind::Middleware, &name);
        self.objects.middleware_options(&name).cloned().map_err(middleware::BuildError::Reference)
    }

    fn middleware(&self, name: &str) -> Result<Shared, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.record_dependency(Kind::Middleware, &name);
        // The reference comes from another middleware, so there is no router or service to name as the user.
        let no_user: Arc<str> = "".into();
        self.objects.middleware_instance(&name, &no_user).map_err(middleware::BuildError::Reference)
    }

    fn service(&self, name: &str) -> Result<SharedHandler, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.record_dependency(Kind::Service, &name);
        let service = self.objects.service(&name);
        service.map(|service| service as SharedHandler).map_err(middleware::BuildError::Reference)
    }
}

#[cfg(test)]
mod tests;
