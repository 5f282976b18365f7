//! The upstream's edge: the last stage before a service that produces responses, where the selected cache applies.

use std::sync::Arc;

use pontoon_http::edge::{Cached, Scope, Selection, Servers, Upstream, offline_copy};
use pontoon_http::{Handler, Needs, Request, Response, ResponseFuture, SharedHandler};
use sha2::{Digest as _, Sha256};
use siphasher::sip::SipHasher13;

use super::load_balancer::cached_sessions::{self, WithoutCookie};
use super::{Options, Service, Wrapped};

/// What determines the responses of a service.
#[derive(Clone, Copy)]
pub struct Definition<'a> {
    pub name: &'a str,
    pub options: &'a Options,
    pub transport: Option<&'a pontoon_upstream::Options>,
}

impl Definition<'_> {
    /// Options that only distribute or check requests are left out, so that tuning them keeps the cache.
    fn scope(self, previous: Option<Scope>) -> Scope {
        let Self { name, options, transport } = self;
        let text = match &options.load_balancer {
            Some(balancer) => serde_json::to_vec(&(name, balancer.pass_host_header, transport)),
            None => serde_json::to_vec(&(name, &options.files, &options.respond)),
        };
        let ids: Vec<_> = options
            .load_balancer
            .iter()
            .flat_map(|it| &it.servers)
            .filter(|it| it.weight.is_none_or(|it| it > 0))
            .map(|it| {
                SipHasher13::new_with_keys(it.preserve_path.into(), 0).hash(it.name().as_bytes())
            })
            .collect();
        match previous {
            // Providers remove servers that are not ready. Stored responses bridge that like any other outage.
            Some(previous) if options.load_balancer.is_some() && ids.is_empty() => previous,
            _ => Scope {
                digest: Sha256::digest(text.unwrap_or_else(|_| name.into())).into(),
                servers: Arc::new(Servers::new(ids, previous.as_ref().map(|it| &*it.servers))),
            },
        }
    }
}

/// Adds the edge to a service that produces responses. One that chooses among other services is returned as it is.
pub fn attach(
    service: Arc<dyn Service>,
    definition: Definition<'_>,
    previous: Option<&Arc<dyn Service>>,
) -> Arc<dyn Service> {
    let options = definition.options;
    if options.load_balancer.is_none() && options.files.is_none() && options.respond.is_none() {
        return service;
    }
    let scope = definition.scope(previous.and_then(|it| it.cache_scope()));
    let is_sticky = options.sticky_cookie().is_some();
    let mut handler: SharedHandler = service.clone();
    if is_sticky {
        handler = Arc::new(WithoutCookie(service.clone()));
    }
    let handler = Edge {
        service: service.clone(),
        upstream: Upstream { handler, scope: scope.clone() },
        is_sticky,
    };
    Arc::new(Wrapped { handler, service, cache_scope: Some(scope) })
}

struct Edge {
    service: Arc<dyn Service>,
    upstream: Upstream,
    is_sticky: bool,
}

impl Handler for Edge {
    fn handle(&self, request: Request) -> ResponseFuture<'_> {
        let serve = move |mut request: Request| match request.extensions_mut().remove() {
            Some(Selection { cache, route }) => cache.serve(request, route, &self.upstream),
            None => self.service.handle(request),
        };
        if self.is_sticky && request.extensions().get::<Selection>().is_some() {
            return Box::pin(cached_sessions::bind(&*self.service, request, serve));
        }
        serve(request)
    }

    fn reads_forwarded(&self) -> bool {
        self.service.reads_forwarded()
    }

    fn needs(&self) -> Needs {
        self.service.needs()
    }
}

/// The first usable stored response of `services`, which are down. Their middlewares run as for any request.
pub(super) async fn stored(mut request: Request, services: Vec<&dyn Service>) -> Option<Response> {
    for service in services {
        let result = service.handle(offline_copy(&mut request)?).await;
        if let Some(response) = result.ok().filter(|response| Cached::of(response).is_some()) {
            return Some(response);
        }
    }
    None
}
