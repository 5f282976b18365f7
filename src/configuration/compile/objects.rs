//! Builds services and transports when a router references them, and reuses them until a dependency changes.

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

use super::change::{Key, Kind};
use super::hint::enabling_option;
use super::limited::{guarded, is_limited};
use super::settings::Settings;
use super::source::{Source, Sources, abridged, is_rejected, over_budget, qualify, split};

pub(crate) use built::Built;

use built::{Own, Record, circle, service_user};

/// Builds objects, each at most once.
pub(crate) struct Objects<'a> {
    sources: &'a Sources,
    settings: &'a Settings,
    previous: &'a Built,
    dirty: &'a BTreeSet<Key>,
    built: RefCell<Built>,
    /// The objects that this compilation has built or released.
    made: RefCell<Vec<Key>>,
    /// The per-user middleware instances of the routers and services that are rebuilt.
    own: RefCell<HashMap<Arc<str>, Own>>,
    /// Services that are being built, outermost first.
    stack: RefCell<Vec<String>>,
}

impl<'a> Objects<'a> {
    pub(crate) fn new(
        sources: &'a Sources,
        settings: &'a Settings,
        previous: &'a Built,
        dirty: &'a BTreeSet<Key>,
    ) -> Self {
        let mut built = previous.clone();
        // The dependencies of a changed object may now be unused.
        let released = dirty.iter().flat_map(|key| previous.needs(key).iter().cloned()).collect();
        let mut own = HashMap::<Arc<str>, Own>::new();
        for key in dirty {
            built.forget(key);
            if key.kind == Kind::Service {
                own.insert(service_user(&key.name).into(), BTreeMap::new());
            }
        }
        Self {
            sources,
            settings,
            previous,
            dirty,
            built: RefCell::new(built),
            made: RefCell::new(released),
            own: RefCell::new(own),
            stack: RefCell::default(),
        }
    }

    /// Returns all current objects, and the keys of those that were built or released.
    pub(crate) fn finish(self) -> (Built, Vec<Key>) {
        let mut built = self.built.into_inner();
        for (user, own) in self.own.into_inner() {
            if own.is_empty() {
                built.own.remove(&user);
            } else {
                built.own.insert(user, Arc::new(own));
            }
        }
        (built, self.made.into_inner())
    }

    fn source(&self, provider: &str) -> Option<&'a Source> {
        self.sources.get(provider).map(|source| &**source)
    }

    /// The error for a reference to an object that is undefined or invalid.
    fn missing(&self, kind: Kind, name: &str) -> Reason {
        let (short, provider) = split(name);
        let source = self.source(provider);
        let is_written = source.is_some_and(|source| source.has_invalid(kind.place(), short));
        let (absent, object) = match kind {
            Kind::Service => (reason::Kind::Service, format!("the service \"{name}\"")),
            Kind::Middleware => (reason::Kind::Middleware, format!("middleware \"{name}\"")),
            Kind::Transport => (reason::Kind::Transport, format!("servers transport {name}")),
        };
        match kind {
            _ if is_rejected(self.sources, kind.place(), name) => over_budget(&object),
            _ if is_written => format!("{object} has an error").into(),
            Kind::Service | Kind::Middleware => {
                let remedy = enabling_option(name)
                    .map(|option| format!(": enable `{option}` in the startup configuration"));
                Reason::missing(
                    absent,
                    name,
                    format!("{object} does not exist{}", remedy.unwrap_or_default()),
                )
            }
            Kind::Transport => {
                Reason::missing(absent, name, format!("servers transport not found {name}"))
            }
        }
    }

    /// Whether an object by itself is a guard, or it is unknown whether it is one: it does not decode, or is a missing middleware.
    pub(crate) fn may_be_guard(&self, key: &Key) -> bool {
        if key.kind == Kind::Middleware {
            return self
                .middleware_options(&key.name)
                .ok()
                .is_none_or(|options| options.is_guard());
        }
        let (short, provider) = split(&key.name);
        self.source(provider).is_some_and(|source| source.has_invalid(key.kind.place(), short))
    }

    /// Whether one of these already resolved objects, or a dependency, [may be a guard](Self::may_be_guard). A chain counts only
    /// through its members.
    pub(crate) fn reach_guard(&self, mut open: Vec<Key>) -> bool {
        let (built, mut seen) = (self.built.borrow(), BTreeSet::new());
        while let Some(key) = open.pop() {
            let is_chain = key.kind == Kind::Middleware
                && built.middlewares.contains_key(&key.name)
                && self.middleware_options(&key.name).is_ok_and(|it| it.kinds() == ["chain"]);
            if !is_chain && self.may_be_guard(&key) {
                return true;
            }
            if seen.insert(key.clone()) {
                open.extend(built.needs(&key).iter().cloned());
            }
        }
        false
    }

    /// Called when a router or service is rebuilt or deleted. Its per-user middlewares are dropped unless it requests them again.
    pub(crate) fn begin(&self, user: &Arc<str>) {
        self.own.borrow_mut().insert(user.clone(), BTreeMap::new());
    }

    /// The service of a qualified name. The budget bounds the recursion.
    pub(crate) fn service(&self, name: &str) -> Result<Arc<dyn Service>, Reason> {
        if let Some(known) = self.built.borrow().services.get(name) {
            return known.result.clone();
        }
        {
            let stack = self.stack.borrow();
            let start = stack.iter().position(|open| open == name);
            if let Some(start) = start {
                return Err(circle("service", stack.iter().skip(start).map(String::as_str)));
            }
        }
        self.stack.borrow_mut().push(name.to_owned());
        let (result, needs) = self.make_service(name);
        self.stack.borrow_mut().pop();
        let name: Arc<str> = name.into();
        let checkers = result.as_ref().map(|service| service.checkers()).unwrap_or_default();
        let mut built = self.built.borrow_mut();
        if !checkers.is_empty() {
            built.checked.insert(name.clone(), checkers.into());
        }
        self.made.borrow_mut().push(Key::service(name.clone()));
        let record = Record { needs: needs.into(), result: result.clone() };
        built.services.insert(name, record);
        result
    }

    fn make_service(&self, name: &str) -> (Result<Arc<dyn Service>, Reason>, Vec<Key>) {
        if let Some(handler) = self.settings.internal_services.get(name) {
            return (Ok(Arc::new(service::Endpoint(guarded(name, handler)))), Vec::new());
        }
        let (short, provider) = split(name);
        let options = self.source(provider).and_then(|source| source.services.get(short));
        let Some(options) = options else {
            let reason = self.missing(Kind::Service, name);
            return (Err(reason), Vec::new());
        };
        let user: Arc<str> = service_user(name).into();
        self.begin(&user);
        let lookup = Recorder::new(self, Kind::Service, name);
        let before = self.previous.services.get(name);
        let before = before.and_then(|record| record.result.as_ref().ok());
        let transport = options.load_balancer.as_ref().and_then(|balancer| {
            self.transport_options(&qualify(&balancer.servers_transport, provider))
        });
        let definition = service::edge::Definition { name, options, transport };
        let mut result = service::build(options, name, &lookup, before)
            .map(|built| service::edge::attach(built, definition, before))
            .map_err(Reason::from);
        for problem in result.iter().flat_map(|service| service.warnings()) {
            tracing::warn!(service = name, problem, "a service is running with warnings");
        }
        let mut needs = lookup.seen.into_inner();
        // Also for a service that has failed: its routers must know whether it has a guard.
        let mut chain = Vec::new();
        for middleware in &options.middlewares {
            let middleware = qualify(middleware, provider);
            needs.push(Key::middleware(middleware.as_str()));
            match self.chain(&middleware, &user) {
                Ok(some) => chain.extend(some),
                Err(error) => result = result.and(Err(error)),
            }
        }
        if let Ok(service) = result.as_mut()
            && !chain.is_empty()
        {
            let handler: SharedHandler = service.clone();
            let chain = Chain::new(chain.iter().map(Link::shared).collect(), handler);
            *service = Arc::new(service::Wrapped {
                handler: chain,
                service: service.clone(),
                cache_scope: service.cache_scope(),
            });
        }
        (result.map_err(abridged), needs)
    }

    fn transport_options(&self, name: &str) -> Option<&'a pontoon_upstream::Options> {
        let (short, provider) = split(name);
        self.source(provider)?.transports.get(short).map(|options| &**options)
    }

    /// The transport of a qualified name.
    fn transport(&self, name: &str) -> Result<Arc<Transport>, Reason> {
        if name == "default@internal" {
            return Ok(self.settings.default_transport.clone());
        }
        if let Some(known) = self.built.borrow().transports.get(name) {
            return known.result.clone();
        }
        let result = match self.transport_options(name) {
            Some(options) => Transport::of_services(name, options, self.settings.identity.as_ref())
                .map_err(|error| format!("servers transport {name}: {error}").into()),
            None => Err(self.missing(Kind::Transport, name)),
        };
        let record = Record { needs: Arc::new([]), result: result.clone() };
        self.built.borrow_mut().transports.insert(name.into(), record);
        result
    }
}

/// Resolves the references of one object, and records them as its dependencies.
struct Recorder<'a, 'b> {
    objects: &'b Objects<'a>,
    provider: &'b str,
    is_limited: bool,
    seen: RefCell<Vec<Key>>,
}

impl<'a, 'b> Recorder<'a, 'b> {
    fn new(objects: &'b Objects<'a>, kind: Kind, name: &'b str) -> Self {
        let is_limited = is_limited(objects.sources, kind.place(), name);
        Self { objects, provider: split(name).1, is_limited, seen: RefCell::default() }
    }

    fn note(&self, kind: Kind, name: &str) {
        self.seen.borrow_mut().push(Key::new(kind, name));
    }
}

impl ServiceLookup for Recorder<'_, '_> {
    fn service(&self, name: &str) -> Result<Arc<dyn Service>, service::BuildError> {
        let name = qualify(name, self.provider);
        self.note(Kind::Service, &name);
        self.objects.service(&name).map_err(service::BuildError::Other)
    }

    fn transport(&self, name: &str) -> Result<Arc<Transport>, service::BuildError> {
        if name.is_empty() {
            return Ok(self.objects.settings.default_transport.clone().limited_if(self.is_limited));
        }
        let name = qualify(name, self.provider);
        self.note(Kind::Transport, &name);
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

impl MiddlewareLookup for Recorder<'_, '_> {
    fn is_limited(&self) -> bool {
        self.is_limited
    }

    fn middleware_options(
        &self,
        name: &str,
    ) -> Result<Arc<middleware::Options>, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.note(Kind::Middleware, &name);
        self.objects.middleware_options(&name).cloned().map_err(middleware::BuildError::Reference)
    }

    fn middleware(&self, name: &str) -> Result<Shared, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.note(Kind::Middleware, &name);
        self.objects.one(&name, &"".into()).map_err(middleware::BuildError::Reference)
    }

    fn service(&self, name: &str) -> Result<SharedHandler, middleware::BuildError> {
        let name = qualify(name, self.provider);
        self.note(Kind::Service, &name);
        let service = self.objects.service(&name);
        service.map(|service| service as SharedHandler).map_err(middleware::BuildError::Reference)
    }
}

#[cfg(test)]
mod tests;
