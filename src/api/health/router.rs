//! HTTP and TCP routers, as far as they make up sites.

use std::collections::HashSet;

use pontoon_compile::certificate_names::ascii;
use pontoon_compile::hosts::Handshake;
use pontoon_compile::source::{INTERNAL, qualify, split};
use pontoon_compile::{Compiled, Report};

use crate::items::{Item, Kind};

/// The host of routers that name none.
pub(super) const ANY_HOST: &str = "*";
/// Parents may form a cycle.
const LAYERS_MAX: usize = 16;
const KINDS: [Kind; 2] = [Kind::HttpRouter, Kind::TcpRouter];

#[derive(Clone, Copy)]
pub(crate) struct Router<'a> {
    pub(crate) kind: Kind,
    pub(crate) item: Item<'a>,
}

/// How a router terminates TLS for one host.
pub(super) struct Termination<'a> {
    pub(super) handshake: Handshake,
    pub(super) resolver: &'a str,
    pub(super) has_domains: bool,
}

impl<'a> Router<'a> {
    /// Without internal ones.
    pub(crate) fn all(report: &'a Report) -> impl Iterator<Item = Self> {
        let of = |kind: Kind| kind.all(report).into_iter().map(move |item| Self { kind, item });
        KINDS.into_iter().flat_map(of).filter(|it| it.item.provider() != INTERNAL)
    }

    /// The HTTP router of this name, and then the TCP router.
    pub(crate) fn named(report: &'a Report, name: &'a str) -> impl Iterator<Item = Self> {
        KINDS.into_iter().filter_map(|kind| Some(Self { kind, item: kind.find(report, name)? }))
    }

    /// Never empty. A child router without hosts has those of its parents.
    pub(crate) fn hosts(self, compiled: &Compiled) -> Vec<String> {
        let hosts = if self.kind == Kind::HttpRouter {
            let mut layers = self.ancestry(&compiled.report).map(|name| compiled.hosts(&name));
            layers.find(|hosts| !hosts.is_empty())
        } else {
            compiled.report.streams.tcp.routers.get(self.item.name).map(|it| it.server_names())
        };
        let hosts = hosts.filter(|it| !it.is_empty()).unwrap_or_else(|| vec![ANY_HOST.to_owned()]);
        hosts.into_iter().map(|host| if host.is_ascii() { host } else { ascii(&host) }).collect()
    }

    pub(super) fn service_kind(self) -> Kind {
        match self.kind.protocol() {
            "http" => Kind::HttpService,
            "tcp" => Kind::TcpService,
            _ => Kind::UdpService,
        }
    }

    /// The qualified name of its service, followed by those of all services below that one.
    pub(super) fn services(self, report: &Report) -> Vec<String> {
        let root = qualify(self.item.service(), self.item.provider());
        let mut seen = HashSet::from([root.clone()]);
        let mut open = vec![root];
        let mut names = Vec::new();
        while let Some(name) = open.pop() {
            if let Some(service) = self.service_kind().find(report, &name) {
                let children =
                    service.parts().into_iter().map(|it| qualify(it, service.provider()));
                open.extend(children.filter(|child| seen.insert(child.clone())));
            }
            names.push(name);
        }
        names
    }

    /// The services and middlewares that its requests pass, with their qualified names.
    pub(crate) fn dependencies(self, compiled: &Compiled) -> Vec<(Kind, String)> {
        let services = self.services(&compiled.report).into_iter();
        let mut all: Vec<_> = services.map(|name| (self.service_kind(), name)).collect();
        if self.kind == Kind::HttpRouter {
            // Unlike the router's own list, this one includes the members of chains.
            let middlewares =
                compiled.way(self.item.name).into_iter().flat_map(|way| way.middlewares);
            all.extend(middlewares.map(|middleware| (Kind::HttpMiddleware, middleware.name)));
        } else {
            let names = self.item.middlewares().into_iter();
            all.extend(
                names.map(|name| (Kind::TcpMiddleware, qualify(name, self.item.provider()))),
            );
        }
        all
    }

    /// `None` without TLS, with passthrough, and without an entry point.
    pub(super) fn termination(self, compiled: &'a Compiled, host: &str) -> Option<Termination<'a>> {
        let (report, name) = (&compiled.report, self.item.name);
        let (handshake, resolver, domains) = if self.kind == Kind::HttpRouter {
            let root = report.routers.get(&self.ancestry(report).last()?)?;
            let tls = root.options.tls.as_ref()?;
            (compiled.handshake(root.using.first()?, host), &tls.cert_resolver, &tls.domains)
        } else {
            let options = &report.streams.tcp.routers.get(name)?.report.options;
            let tls = options.tls.as_ref().filter(|tls| !tls.passthrough)?;
            (compiled.tcp_handshake(name, &tls.options, host), &tls.cert_resolver, &tls.domains)
        };
        Some(Termination { handshake, resolver, has_domains: !domains.is_empty() })
    }

    /// The name of an HTTP router, of its first parent, and so on.
    fn ancestry(self, report: &Report) -> impl Iterator<Item = String> {
        let parent = |name: &String| {
            Some(qualify(report.routers.get(name)?.options.parent_refs.first()?, split(name).1))
        };
        std::iter::successors(Some(self.item.name.to_owned()), parent).take(LAYERS_MAX)
    }
}
