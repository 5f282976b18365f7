//! Sticky cookies with a cache: the cache never sees them, and a client that gets a stored response is still bound to a server.

use std::sync::Arc;

use ::http::HeaderValue;
use ::http::header::SET_COOKIE;
use pontoon_async_methods::async_methods;
use pontoon_http::edge::Cached;
use pontoon_http::{Handler, ProxyError, Request, Response, ResponseFuture};

use super::LoadBalancer;
use crate::Service;

/// A note of the exchange: the cookie of the server that has responded.
#[derive(Clone)]
struct Withheld(HeaderValue);

/// A load balancer as the cache sees it. [`bind`] puts the cookie back.
pub(crate) struct WithoutCookie(pub(crate) Arc<dyn Service>);

#[async_methods]
impl Handler for WithoutCookie {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let exchange = request.exchange().clone();
        let mut response = self.0.handle(request).await?;
        let headers = response.headers_mut();
        let mut cookies: Vec<_> = headers.get_all(SET_COOKIE).iter().cloned().collect();
        if let Some(own) = cookies.pop().filter(|last| is_sticky_cookie(&*self.0, last)) {
            headers.remove(SET_COOKIE);
            headers.extend(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
            exchange.record().notes.insert(Withheld(own));
        }
        Ok(response)
    }
}

fn balancer(service: &dyn Service) -> Option<&LoadBalancer> {
    service.as_any().downcast_ref()
}

fn is_sticky_cookie(service: &dyn Service, cookie: &HeaderValue) -> bool {
    let Some(balancer) = balancer(service) else { return false };
    let endpoints = balancer.endpoints.current();
    let sticky = balancer.session_table(&endpoints).and_then(super::SessionTable::sticky);
    sticky.is_some_and(|sticky| sticky.has_issued(cookie))
}

/// Runs `serve`, and adds the cookie that the client needs.
pub(crate) async fn bind<'a>(
    service: &'a dyn Service,
    mut request: Request,
    serve: impl FnOnce(Request) -> ResponseFuture<'a>,
) -> Result<Response, ProxyError> {
    let Some(balancer) = balancer(service) else { return serve(request).await };
    let (exchange, endpoints) = (request.exchange().clone(), balancer.endpoints.current());
    let affinity = balancer.affinity(&endpoints, &request, &|_| false);
    let sticky = balancer.session_table(&endpoints).and_then(super::SessionTable::sticky);
    if let Some(sticky) = sticky {
        sticky.declare_to_cache(&mut request);
    }
    let mut response = serve(request).await?;
    let withheld = exchange.record().notes.remove::<Withheld>();
    let cookie = withheld.map(|withheld| withheld.0).or_else(|| {
        // A stored response shows nothing about another server, so it moves no session.
        let binding = affinity.binding.filter(|it| affinity.home.is_some() || !it.is_move)?;
        Cached::of(&response)?;
        sticky?.issue(endpoints.assign(affinity)?.index, binding, &response)
    });
    if let Some(cookie) = cookie {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    Ok(response)
}
