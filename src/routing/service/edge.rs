//! The upstream's edge: the last stage before a service that produces responses, where the selected cache applies.

use std::sync::Arc;

use pontoon_http::edge::{Cached, Selection, Upstream, offline_copy};
use pontoon_http::{Handler, Needs, Request, Response, ResponseFuture, SharedHandler};
use sha2::{Digest as _, Sha256};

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
    /// Equal on all peers and after a restart. Options that only distribute or check requests are left out, so that tuning them
    /// keeps the cache. `None` for a load balancer without servers.
    fn digest(self) -> Option<[u8; 32]> {
        let Self { name, options, transport } = self;
        let text = if let Some(balancer) = &options.load_balancer {
            let used = balancer.servers.iter().filter(|it| it.weight.is_none_or(|it| it > 0));
            let mut servers: Vec<_> = used.map(|it| (it.name(), it.preserve_path)).collect();
            if servers.is_empty() {
                return None;
            }
            servers.sort_unstable();
            serde_json::to_vec(&(name, servers, balancer.pass_host_header, transport))
        } else {
            serde_json::to_vec(&(name, &options.files, &options.respond))
        };
        Some(Sha256::digest(text.ok()?).into())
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
    // Providers remove servers that are not ready. Stored responses bridge that like any other outage.
    let digest = definition.digest().or_else(|| previous?.digest());
    let digest = digest.unwrap_or_else(|| Sha256::digest(definition.name).into());
    let is_sticky = options.sticky_cookie().is_some();
    let mut handler: SharedHandler = service.clone();
    if is_sticky {
        handler = Arc::new(WithoutCookie(service.clone()));
    }
    let handler =
        Edge { service: service.clone(), upstream: Upstream { handler, digest }, is_sticky };
    Arc::new(Wrapped { handler, service, digest: Some(digest) })
}

struct Edge {
    service: Arc<dyn Service>,
    upstream: Upstream,
    is_sticky: bool,
}

impl Handler for Edge {
    fn handle(&self, mut request: Request) -> ResponseFuture<'_> {
        let Some(Selection { cache, route }) = request.extensions_mut().remove::<Selection>()
        else {
            return self.service.handle(request);
        };
        let serve = move |request: Request| cache.serve(request, route, &self.upstream);
        if self.is_sticky {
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
