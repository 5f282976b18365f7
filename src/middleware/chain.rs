//! Runs the middlewares of a route, in order, then its service; and `chain`, which puts several under one name.
//!
//! Traefik v3: HTTP middlewares, `Chain`.
//!
//! Differs: a request passes at most 64 middlewares that do more than edit heads or check its address, those of
//! services and of routers above included; one more is answered 500.

use std::cell::Cell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;

use async_trait::async_trait;
use pontoon_http::{
    Answering, Failure, FromService, Handler, ProxyError, Request, Response, SharedHandler,
    has_failed, pinned,
};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::{Build, BuildContext, BuildError, Middleware, Shared};

/// Middlewares that wait for each other, at most: each takes some of the stack, and where that ends, the process does.
const DEPTH_MAX: usize = 64;

thread_local! {
    /// How many are being polled, each within the one before.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Sets the depth back, after a panic as well.
struct Outside(usize);

impl Drop for Outside {
    fn drop(&mut self) {
        DEPTH.set(self.0);
    }
}

/// A middleware at work; an error where it is too deep within others.
fn bounded(mut work: Answering<'_>) -> impl Future<Output = Result<Response, ProxyError>> + Send {
    poll_fn(move |cx| {
        let outside = Outside(DEPTH.get());
        if outside.0 >= DEPTH_MAX {
            let problem = format!("the request passes more than {DEPTH_MAX} middlewares");
            return Poll::Ready(Err(ProxyError::Internal(problem)));
        }
        DEPTH.set(outside.0 + 1);
        work.as_mut().poll(cx)
    })
}

/// Middlewares in front of a handler. With none, it costs nothing beyond the handler's own call.
pub struct Chain {
    middlewares: Box<[Shared]>,
    last: SharedHandler,
    reads_forwarded: bool,
}

impl Chain {
    pub fn new(middlewares: Vec<Shared>, last: SharedHandler) -> Self {
        let reads_forwarded =
            last.reads_forwarded() || middlewares.iter().any(|one| one.reads_forwarded());
        Self { middlewares: middlewares.into(), last, reads_forwarded }
    }
}

impl Handler for Chain {
    fn reads_forwarded(&self) -> bool {
        self.reads_forwarded
    }

    fn has_guard(&self) -> bool {
        Next { rest: &self.middlewares, last: Last::Handler(&self.last) }.has_guard()
    }

    fn handle<'s, 'f>(&'s self, request: Request) -> Answering<'f>
    where
        's: 'f,
        Self: 'f,
    {
        let next = Next { rest: &self.middlewares, last: Last::Handler(&self.last) };
        pinned(move || next.run(request))
    }
}

/// What comes behind a middleware. It is `Copy`: a retry runs it several times.
#[derive(Clone, Copy)]
pub struct Next<'a> {
    rest: &'a [Shared],
    last: Last<'a>,
}

/// What the middlewares end in: the service, or for those of a `chain` what comes behind the `chain`.
#[derive(Clone, Copy)]
enum Last<'a> {
    Handler(&'a SharedHandler),
    Outer(&'a Next<'a>),
}

impl Next<'_> {
    /// The first annotation of type `T` among the middlewares that follow.
    pub fn annotation<T: 'static>(&self) -> Option<&T> {
        self.rest.iter().find_map(|middleware| middleware.annotation()?.downcast_ref())
    }

    /// Whether a middleware that follows admits only some clients. Those of child routers are not known here.
    pub fn has_guard(&self) -> bool {
        self.rest.iter().any(|middleware| middleware.is_guard())
            || match self.last {
                Last::Handler(handler) => handler.has_guard(),
                Last::Outer(next) => next.has_guard(),
            }
    }

    /// What follows, for work that outlives the request.
    pub fn detached(self) -> Chain {
        let last = match self.last {
            Last::Handler(handler) => handler.clone(),
            Last::Outer(next) => Arc::new(next.detached()),
        };
        Chain::new(self.rest.to_vec(), last)
    }

    pub async fn run(self, mut request: Request) -> Result<Response, ProxyError> {
        let over_tls = request.exchange().connection.tls.is_some();
        let mut passed = Passed { count: 0, over_tls, client: None };
        for middleware in self.rest {
            if let Some(edits) = middleware.edits() {
                edits.request(&mut request);
            } else if let Some(gate) = middleware.gate() {
                if let Some(rejection) = gate.reject(&request) {
                    let mut result = Ok(rejection);
                    passed.leave(self.rest, &mut result);
                    return result;
                }
                passed.client = Some(request.exchange().client());
            } else {
                break;
            }
            passed.count += 1;
        }
        let mut result = match self.rest.split_at(passed.count).1.split_first() {
            Some((first, rest)) => {
                bounded(first.handle(request, Next { rest, last: self.last })).await
            }
            None => match self.last {
                Last::Handler(handler) => handler.handle(request).await,
                Last::Outer(next) => Box::pin(next.run(request)).await,
            },
        };
        passed.leave(self.rest, &mut result);
        result
    }
}

/// The edits and gates at the start of a chain that a request has passed without a future.
struct Passed {
    count: usize,
    over_tls: bool,
    /// Present if there is a gate among them. Later middlewares may name another client.
    client: Option<IpAddr>,
}

impl Passed {
    /// Takes the result of what stands behind them in `chain` back through them.
    #[inline]
    fn leave(&self, chain: &[Shared], result: &mut Result<Response, ProxyError>) {
        let (passed, rest) = chain.split_at(self.count);
        if let Ok(response) = result
            && has_failed(response)
        {
            match rest.first().map(|first| first.name()) {
                Some(Some(name)) => Failure::attribute(response, name),
                Some(None) => {}
                None => drop(response.extensions_mut().insert(FromService)),
            }
        }
        for middleware in passed.iter().rev() {
            if let Some(edits) = middleware.edits() {
                if let Err(error) = result {
                    *result = Ok(std::mem::replace(error, ProxyError::NotFound).into_response());
                }
                if let Ok(response) = result {
                    edits.response(response, self.over_tls);
                }
            } else if let (Some(gate), Some(client)) = (middleware.gate(), self.client) {
                gate.observe(client, result);
            }
        }
    }
}

#[cfg(test)]
impl<'a> Next<'a> {
    /// A chain that ends in `last` at once: for tests of single middlewares.
    pub(crate) fn directly(last: &'a SharedHandler) -> Self {
        Self { rest: &[], last: Last::Handler(last) }
    }
}

/// Combines several middlewares under one name.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "Chain")]
pub struct ChainOptions {
    /// Names of middlewares, run in this order.
    pub middlewares: Vec<String>,
}

impl Build for ChainOptions {
    const SPAN: Option<&'static str> = Some("Chain");

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let middlewares: Result<Vec<_>, _> =
            self.middlewares.iter().map(|name| context.lookup.middleware(name)).collect();
        Ok(Arc::new(Several { middlewares: middlewares?.into() }))
    }
}

struct Several {
    middlewares: Box<[Shared]>,
}

#[async_trait]
impl Middleware for Several {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        Next { rest: &self.middlewares, last: Last::Outer(&next) }.run(request).await
    }
}

#[cfg(test)]
mod tests {
    use pontoon_http::Body;

    use super::*;
    use crate::testing::{request, service};

    struct Passes;

    #[async_trait]
    impl Middleware for Passes {
        async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
            next.run(request).await
        }
    }

    /// The stack of a thread ended with some hundred middlewares, and the process with it.
    #[tokio::test]
    async fn too_many_middlewares_fail_their_request_alone() {
        let passes: Shared = Arc::new(Passes);
        for (count, is_answered) in [(DEPTH_MAX, true), (DEPTH_MAX + 1, false), (1, true)] {
            let last = service(|_| Ok(Response::new(Body::Empty)));
            let chain = Chain::new(vec![passes.clone(); count], last);
            let outcome = chain.handle(request("GET", "/", &[])).await;
            assert_eq!(outcome.is_ok(), is_answered, "{count}");
        }
    }
}
