//! Lets a parent service choose a child by the servers behind it.

use std::cell::Cell;

use pontoon_http::{Pinned, Request};

use super::Service;
use super::health::Sample;

/// The child with an index, if it is usable.
type Children<'a, 's> = &'a dyn Fn(usize) -> Option<&'s dyn Service>;
/// The parent's strategy, among the indexes that its argument accepts.
type Strategy<'a> = &'a dyn Fn(&dyn Fn(usize) -> bool) -> Option<usize>;

pub(super) struct Parent<'a, 's> {
    pub(super) children: Children<'a, 's>,
    /// Also counts the children that are not usable.
    pub(super) count: usize,
    pub(super) strategy: Strategy<'a>,
    /// It has a `healthCheck`.
    pub(super) is_watched: bool,
}

impl Parent<'_, '_> {
    /// For a request that is sent again. With affinity at any level, it returns to the child whose server it has reached.
    /// Otherwise it gets a child with a server that it has not tried, or else with another than the last.
    #[inline]
    pub(super) fn for_retry(&self, request: &Request) -> Option<usize> {
        let exchange = Some(request.exchange()).filter(|it| it.is_repeated())?;
        let attempts = exchange.record().attempts.clone();
        let last = attempts.last().map(|last| last.server);
        let home = last.filter(|last| exchange.has_affinity() && !attempts.is_unreachable(*last));
        home.and_then(|home| {
            self.pick(&|child| {
                self.keeps(child, request)
                    && child.has_endpoint(request, &|it| it.upstream.id() == home)
            })
        })
        .or_else(|| {
            self.pick(&|child| child.has_server(request, &|it| !attempts.has_tried(it.id())))
        })
        .or_else(|| self.pick(&|child| child.has_server(request, &|it| Some(it.id()) != last)))
    }

    /// The child with the server of an MCP session, or with the one that has authenticated the client's connection.
    #[inline]
    pub(super) fn for_pinned(&self, request: &Request) -> Option<usize> {
        let (client, pin) = (&request.exchange().connection, request.extensions().get::<Pinned>());
        if pin.is_none() && !client.own.is_used() {
            return None;
        }
        let sender = Sample::of(request).client;
        self.pick(&|child| {
            child.has_endpoint(request, &|it| {
                let is_named = |pin| [Pinned::to(it.id()), Pinned::to(it.server())].contains(pin);
                pin.map_or_else(|| it.upstream.is_pinned_by(client), is_named)
                    && it.keeps_session(false, sender, &|matches| {
                        self.usable().any(|child| child.has_endpoint(request, matches))
                    })
            })
        })
    }

    /// A failing child is the last resort.
    pub(super) fn any(&self, request: &Request) -> Option<usize> {
        self.pick(&|child| !self.avoids(child, request)).or_else(|| self.pick(&|_| true))
    }

    /// A session leaves a failing child only when it would leave each of its servers, and another child is better.
    pub(super) fn keeps(&self, child: &dyn Service, request: &Request) -> bool {
        if !self.avoids(child, request) {
            return true;
        }
        let sender = Sample::of(request).client;
        let may_serve = child.has_endpoint(request, &|it| {
            it.accepts_new_sessions() && !it.health.has_only_failed(sender)
        });
        may_serve
            || !self
                .usable()
                .any(|other| !self.avoids(other, request) && is_better(other, child, request))
    }

    fn usable(&self) -> impl Iterator<Item = &dyn Service> {
        (0..self.count).filter_map(|index| (self.children)(index))
    }

    fn avoids(&self, child: &dyn Service, request: &Request) -> bool {
        self.is_watched && child.is_failing(request)
    }

    pub(super) fn pick(&self, accepts: &dyn Fn(&dyn Service) -> bool) -> Option<usize> {
        (self.strategy)(&|index| (self.children)(index).is_some_and(accepts))
    }
}

/// Whether `other` was serving requests when `failing` last did not. A service without servers cannot share their faults.
pub(super) fn is_better(other: &dyn Service, failing: &dyn Service, request: &Request) -> bool {
    let last_failure = Cell::new(None);
    failing.has_endpoint(request, &|it| {
        last_failure.set(last_failure.get().max(it.health.last_failure()));
        false
    });
    let Some(time) = last_failure.get() else { return true };
    !other.has_endpoint(request, &|_| true)
        || other.has_endpoint(request, &|it| it.was_serving_at(time))
}
