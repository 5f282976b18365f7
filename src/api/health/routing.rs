//! Which router serves a host, and what happens to its requests without TLS.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use http::{HeaderMap, HeaderValue, Method, Uri, header};
use pontoon_compile::Status;
use pontoon_config::host_pattern::patterns_covering;
use pontoon_router::Target;

use super::router::{ANY_HOST, Router};
use super::site::{Fault, PlainHttp, State};
use super::{Health, UNREACHABLE};
use crate::items::Kind;

/// The service of a router that only redirects.
const NOOP: &str = "noop@internal";

impl<'a> Health<'a> {
    /// Puts the router that serves `/` first. It need not be one of those that name the host.
    pub(super) fn put_main_first(&self, host: &str, routers: &mut Vec<Router<'a>>) {
        routers.sort_by_key(|it| (it.item.service() == NOOP, !it.item.ends_tls()));
        let first = routers.first().filter(|it| it.kind == Kind::HttpRouter && host != ANY_HOST);
        let main = first
            .and_then(|it| self.root_router(it.item.using().first()?, it.item.ends_tls(), host));
        if let Some(main) = main.filter(|it| it.item.service() != NOOP) {
            routers.retain(|it| it.item.name != main.item.name);
            routers.insert(0, main);
        }
    }

    /// On port 80, or on any entry point if none listens there or the host's own plain routers are elsewhere.
    pub(super) fn plain_http(&self, host: &str, routers: &[Router<'a>]) -> PlainHttp {
        let all = &self.startup.entry_points;
        let has_usual = all.values().any(|it| it.port() == Some(80));
        let mut usual = all.iter().filter(|(_, it)| !has_usual || it.port() == Some(80));
        let own = routers.iter().copied().find(|it| {
            it.item.status() != Status::Disabled
                && !it.item.ends_tls()
                && !it.item.using().is_empty()
                && !self.is_behind_redirect(*it)
        });
        let router =
            own.or_else(|| usual.find_map(|(name, _)| self.root_router(name, false, host)));
        match router.and_then(|it| self.compiled.way(it.item.name)) {
            Some(way) if way.middlewares.iter().any(|it| it.kind == "redirectscheme") => {
                PlainHttp::Redirected
            }
            Some(_) => PlainHttp::Served,
            None => PlainHttp::Unrouted,
        }
    }

    /// A fault if entry points redirect all requests of `router`, and no other router takes them then.
    pub(super) fn dead_end(&self, host: &str, router: Router<'a>) -> Option<Fault> {
        let is_dead = self.is_behind_redirect(router)
            && self
                .startup
                .entry_points
                .keys()
                .all(|it| self.root_router(it, true, host).is_none())
            && !patterns_covering(host).any(|name| self.reachable().contains(&name));
        is_dead.then(|| {
            let detail = "Its entry point redirects all requests, and no router serves the host at the target.";
            let hint = "Move the router to the target's entry point, with TLS, or lower the `priority` of the redirection.";
            Fault::new(State::Bad, detail, hint).raising(UNREACHABLE)
        })
    }

    fn reachable(&self) -> &HashSet<String> {
        self.reachable.get_or_init(|| {
            let routers =
                Router::all(&self.compiled.report).filter(|it| !self.is_behind_redirect(*it));
            routers.flat_map(|it| it.hosts(self.compiled)).collect()
        })
    }

    fn is_behind_redirect(&self, Router { kind, item }: Router<'_>) -> bool {
        let priority = |name: &str| {
            let options =
                self.startup.entry_points.get(name).filter(|it| !it.allow_acme_by_pass)?;
            Some(options.http.redirections.as_ref()?.entry_point.as_ref()?.priority)
        };
        kind == Kind::HttpRouter
            && !item.ends_tls()
            && !item.using().is_empty()
            && item.using().iter().all(|name| priority(name) > Some(item.priority()))
    }

    /// The router that the plan's table has for `GET /`, unless that is the API or the dashboard on their own port.
    fn root_router(&self, entry_point: &str, is_secure: bool, host: &str) -> Option<Router<'a>> {
        let compiled = self.compiled;
        let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_str(host).ok()?)]);
        let (method, uri) = (Method::GET, Uri::from_static("/"));
        let target = Target::new(&method, &uri, &headers, Ipv4Addr::UNSPECIFIED.into()).ok()?;
        let entry = compiled.plan.entry_points.get(entry_point)?.table(is_secure).find(&target)?;
        let router = Router::named(&compiled.report, &entry.name).next()?;
        (!entry.name.ends_with("@internal") || router.item.service() == NOOP).then_some(router)
    }
}
