//! Parses the servers of an HTTP load balancer.
//!
//! Differs: a server whose URL cannot be used gets no requests, and the service has a warning; Traefik answers 500 or 502
//! whenever it is that server's turn. Without any other server, the answer is 502.

use std::net::SocketAddr;
use std::sync::Arc;

use pontoon_http::outcomes::Subject;
use pontoon_upstream as upstream;
use pontoon_upstream::descriptors::Account;
use pontoon_upstream::gauge::Gauge;
use pontoon_upstream::peer::{Path, Placement};
use pontoon_upstream::resolver::{Name, Target};

use crate::endpoints::{ConnectionTest, Server, Upstream};
use crate::{BuildError, options};

impl Upstream for upstream::Server {
    const TEST: Option<ConnectionTest<Self>> = Some(|server| Box::pin(server.test_connection()));

    fn name(&self) -> Option<&Name> {
        Self::name(self)
    }

    fn bind(&self, target: &Target) -> Self {
        self.bound_to(target.address)
    }

    fn path(&self) -> Option<&Path> {
        Self::path(self)
    }

    fn socket_address(&self) -> Option<SocketAddr> {
        Self::socket_address(self)
    }

    fn gauge(&self) -> Option<Gauge> {
        Some(Self::gauge(self))
    }

    fn subject(service: Arc<str>, server: Arc<str>) -> Subject {
        Subject::Server { service, url: server }
    }
}

/// A server that can never get a request.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Unusable {
    pub(super) url: String,
    pub(super) problem: String,
}

impl Unusable {
    pub(super) fn error(&self) -> BuildError {
        BuildError::Server { url: self.url.clone(), problem: self.problem.clone() }
    }
}

pub(super) fn parse(
    options: &options::LoadBalancer,
    service: &str,
    transport: &Arc<upstream::Transport>,
) -> Result<(Vec<Server<upstream::Server>>, Vec<Unusable>), BuildError> {
    let (pass_host, account) =
        (options.pass_host_header.unwrap_or(true), Account::of_service(service));
    let (mut usable, mut unusable) = (Vec::with_capacity(options.servers.len()), Vec::new());
    for server in &options.servers {
        let (url, transport) = (&server.url, transport.clone());
        let placement =
            Placement { owner: server.owner.as_ref(), fallback: options.relay_fallback };
        let parsed = upstream::Server::for_service(url, server.preserve_path, pass_host, transport);
        match parsed.and_then(|upstream| upstream.placed(placement)) {
            Ok(upstream) => usable.push(Server {
                weight: server.weight,
                fenced: server.fenced,
                is_standby: server.standby,
                is_secondary: server.secondary,
                ..Server::new(upstream.url().clone(), upstream.charged_to(account.clone()))
            }),
            Err(error) => unusable.push(Unusable { url: url.clone(), problem: error.to_string() }),
        }
    }
    unusable.sort_unstable();
    match unusable.iter().find(|server| is_invalid_url(&server.url)) {
        Some(invalid) => Err(invalid.error()),
        None => Ok((usable, unusable)),
    }
}

/// Whether Go's `url.Parse` rejects it, which makes Traefik reject the whole service. Usually the scheme is missing.
pub(super) fn is_invalid_url(text: &str) -> bool {
    let first = |text: &str| text.split(['/', '?', '#']).next().unwrap_or_default().to_owned();
    let Some((scheme, _)) = first(text).split_once(':').map(|(a, b)| (a.to_owned(), b.to_owned()))
    else {
        return false;
    };
    let is_scheme = scheme.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let rest = text.get(scheme.len() + 1..).unwrap_or_default();
    let Some(authority) = rest.strip_prefix("//").map(first).filter(|_| is_scheme) else {
        return !is_scheme;
    };
    let host = authority.rsplit('@').next().unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|behind| behind.rsplit_once(':'));
    host.contains(|letter: char| letter.is_whitespace() || letter.is_control())
        || host.starts_with('[') != host.contains(']')
        || port.is_some_and(|(_, port)| !port.bytes().all(|byte| byte.is_ascii_digit()))
}
