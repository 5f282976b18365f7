//! `loadBalancer`: sticky session, then the balancer picks a healthy server.
//!
//! Differs: a server whose URL cannot be used gets no requests, and the service has a warning; Traefik answers 500 or 502
//! whenever it is that server's turn. Without any other server, the answer is 502.

use std::any::Any;
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use ::http::{HeaderMap, HeaderValue, header};
use pontoon_http::outcomes::{Outcomes, Subject};
use pontoon_http::{
    Failure, Handler, Pinned, ProxyError, Request, Response, ResponseFuture, Side, Template,
    guarded, pinned,
};
use pontoon_observe::trace::InSpan as _;
use pontoon_observe::trace::Span;
use pontoon_replica::sessions::Sessions;
use pontoon_upstream::{self as upstream, ConnectionChoice, Outgoing};
use tokio::time::Instant;
use tracing::warn;

use super::balancer::{self, Balancer, InFlight, Load, Member, Phases};
use super::cooldown::Cooldown;
use super::health::{Checker, Health, Passive};
use super::learned::LearnedSessions;
use super::state::{AdminState, ServerStatus, State};
use super::sticky::Sticky;
use super::{BuildError, HealthCheckDisabled, Service, options};

pub(crate) struct LoadBalancer {
    pub(super) name: Arc<str>,
    pub(super) servers: Box<[Server]>,
    balancer: Box<dyn Balancer>,
    /// What clients are told apart by, where it is not their address.
    hash_by: Option<Template>,
    sticky: Option<Sticky>,
    learned: Option<Box<LearnedSessions>>,
    passive: Option<Passive>,
    checker: Option<Arc<Checker>>,
    warnings: Box<[String]>,
    /// A server that can never be asked, and why.
    unusable: Option<(String, String)>,
}

pub(super) struct Server {
    pub(super) upstream: upstream::Server,
    /// False for a weight that takes the server out.
    used: bool,
    /// It is about to end: no session begins on it.
    fenced: bool,
    health: Arc<Health>,
    load: Arc<Load>,
    admin_state: AdminState,
    pub(super) rest: Cooldown,
    outcomes: Outcomes,
}

impl LoadBalancer {
    /// `random` gives a number below its argument: servers are shuffled, so that the peers and the plans do not all
    /// start with the same one.
    pub(super) fn new(
        options: &options::LoadBalancer,
        name: &str,
        transport: &Arc<upstream::Transport>,
        previous: Option<&Self>,
        random: &mut dyn FnMut(usize) -> usize,
    ) -> Result<Self, BuildError> {
        let name: Arc<str> = name.into();
        let mut order: Vec<&options::Server> = options.servers.iter().collect();
        for last in (1..order.len()).rev() {
            order.swap(last, random(last + 1).min(last));
        }
        let mut states = States::new(options, previous);
        let (order, warnings, unusable) = usable(options, order, transport)?;
        let mut servers = Vec::with_capacity(order.len());
        let mut members = Vec::with_capacity(order.len());
        for (server, upstream) in order {
            let (health, load) = states.for_url(upstream.url());
            let member = Member::new(Arc::clone(upstream.url()), server.weight, Arc::clone(&load));
            let (admin_state, rest) = (AdminState::default(), Cooldown::default());
            let (used, fenced) = (member.weight > 0, server.fenced);
            let outcomes = Outcomes::default();
            servers.push(Server {
                upstream,
                used,
                fenced,
                health,
                load,
                admin_state,
                rest,
                outcomes,
            });
            members.push(member);
        }
        let phases = previous.map_or_else(Phases::new, |previous| previous.balancer.phases());
        let balancer = balancer::build(&options.strategy, &members, &phases)
            .ok_or_else(|| BuildError::Strategy(options.strategy.clone()))?;
        if balancer.ignores_weights() {
            for server in &mut servers {
                server.used = true;
            }
        }
        let urls = || servers.iter().map(|server| &**server.upstream.url());
        let cookie = options.sticky.as_ref().and_then(|sticky| sticky.cookie.as_ref());
        let sticky = cookie.map(|cookie| Sticky::new(cookie, &name, urls())).transpose()?;
        let checker = options
            .health_check
            .as_ref()
            .map(|check| Checker::new(check, &name, states.into_servers(), transport))
            .transpose()?
            .map(Arc::new);
        let passive = options.passive_health_check.as_ref();
        let passive = passive.map(|check| Passive::new(check, checker.is_some()));
        let hash_by = options.nginx_upstream_hash_by.as_str();
        Ok(Self {
            name,
            servers: servers.into(),
            balancer,
            hash_by: (!hash_by.is_empty()).then(|| Template::new(hash_by)),
            sticky,
            learned: None,
            passive,
            checker,
            warnings,
            unusable,
        })
    }

    /// Adds `sticky.learn`, if that is configured.
    pub(super) fn with_learned_sessions(
        mut self,
        options: &options::LoadBalancer,
        sessions: &Sessions,
    ) -> Result<Self, BuildError> {
        let learn = options.sticky.as_ref().and_then(|sticky| sticky.learn.as_ref());
        let Some(learn) = learn else { return Ok(self) };
        if self.sticky.is_some() {
            return Err(BuildError::option("sticky", "set `cookie` or `learn`, not both"));
        }
        let servers = self.servers.iter().map(|server| {
            let url = &**server.upstream.url();
            let configured = options.servers.iter().find(|one| one.url == url);
            let weight = configured.and_then(|one| one.weight).unwrap_or(1);
            (url, u32::try_from(weight).unwrap_or(0))
        });
        self.learned = Some(Box::new(LearnedSessions::new(learn, &self.name, servers, sessions)?));
        Ok(self)
    }

    /// True for a server on which sessions may begin.
    fn usable(&self, index: usize) -> bool {
        let takes_new =
            |server: &Server| !server.fenced && server.admin_state.accepts_new_sessions();
        self.servers.get(index).is_some_and(|server| server.is_available() && takes_new(server))
    }

    /// True for a server that may go on with the sessions that it has.
    fn keeps_sessions(&self, index: usize) -> bool {
        self.servers
            .get(index)
            .is_some_and(|server| server.is_available() && server.admin_state.keeps_sessions())
    }

    /// The server for a request, and the cookie to set: none of those that were `asked` before, and one that was out of
    /// reach a moment ago only where there is no other.
    pub(super) fn choose(&self, request: &Request, asked: &[Choice<'_>]) -> Option<Choice<'_>> {
        let asked = |server: &Server| asked.iter().any(|(known, _)| std::ptr::eq(*known, server));
        let rested = |server: &Server| !server.rest.is_active() && !asked(server);
        self.choose_among(request, &rested)
            .or_else(|| self.choose_among(request, &|server| !asked(server)))
    }

    fn choose_among(&self, request: &Request, may: &dyn Fn(&Server) -> bool) -> Option<Choice<'_>> {
        if let Some(pinned) = request.extensions().get::<Pinned>()
            && let Some(index) = self
                .servers
                .iter()
                .position(|server| Pinned::to(server.upstream.url()) == *pinned && may(server))
            && self.keeps_sessions(index)
        {
            return Some((self.servers.get(index)?, None));
        }
        if let Some(learned) = &self.learned
            && let Some(value) = learned.value(request)
        {
            let among = |index: usize| self.servers.get(index).is_some_and(may);
            let keeps = |index| self.keeps_sessions(index) && among(index);
            let usable = |index| self.usable(index) && among(index);
            return Some((self.servers.get(learned.choose(&value, &keeps, &usable)?)?, None));
        }
        let client = match &self.hash_by {
            None => Cow::Borrowed(request.exchange().connection.remote_ip.as_bytes()),
            Some(text) => Cow::Owned(text.expand(request).into_bytes()),
        };
        self.pick(request.headers(), &client, may)
    }

    /// Picks a server where no session is learned.
    fn pick(
        &self,
        headers: &HeaderMap,
        client: &[u8],
        may: &dyn Fn(&Server) -> bool,
    ) -> Option<Choice<'_>> {
        let among = |index: usize| self.servers.get(index).is_some_and(may);
        let usable = |index| self.usable(index) && among(index);
        let pick = || self.balancer.pick(client, &usable);
        let keeps = |index| self.keeps_sessions(index) && among(index);
        let (index, cookie) = Sticky::choose(self.sticky.as_ref(), headers, &keeps, pick)?;
        Some((self.servers.get(index)?, cookie))
    }

    /// Counts a request of `server`, where that decides.
    pub(super) fn enter(&self, server: &Server) -> Option<InFlight> {
        self.balancer.uses_load().then(|| server.load.enter())
    }

    /// The error for a request for which no server is available.
    fn no_server_error(&self) -> ProxyError {
        match &self.unusable {
            Some((url, problem)) if self.servers.is_empty() => {
                ProxyError::Connect { server: url.clone(), reason: problem.as_str().into() }
            }
            _ => ProxyError::NoServer,
        }
    }

    /// Spans of the service and its metrics, the inner one first, where a request is recorded in detail.
    fn spans(&self, request: &mut Request) -> Option<Box<(Option<Span>, Span)>> {
        let mut span = request.span()?.inner("Service")?;
        span.text("traefik.service.name", &*self.name);
        let metrics = span.context().of_service_metrics();
        request.enter(metrics.as_ref().unwrap_or(&span));
        Some(Box::new((metrics, span)))
    }

    /// Records the outcome of a request to `server`.
    pub(super) fn record_outcome(&self, server: &Server, result: &Result<Response, ProxyError>) {
        let failure = match result {
            Ok(response) if response.status().is_server_error() => {
                Failure::from_status(response.status().as_u16())
            }
            Ok(_) => {
                server.outcomes.succeeded();
                if self.passive.is_some() {
                    server.health.request_succeeded();
                }
                return;
            }
            Err(error) if error.side() == Side::Upstream => error.into(),
            // The client's fault or ours says nothing of the server.
            Err(_) => return,
        };
        self.report(server, &failure);
        self.count_failure(server);
    }

    /// Counts a failure of `server` for the list of problems.
    pub(super) fn report(&self, server: &Server, failure: &Failure) {
        let subject =
            || Subject::Server { service: self.name.clone(), url: server.upstream.url().clone() };
        server.outcomes.failed(subject, failure);
    }

    /// Lets a passive check learn that a server failed.
    pub(super) fn count_failure(&self, server: &Server) {
        if let Some(passive) = &self.passive
            && passive.failed(&server.health, Instant::now())
        {
            warn!(service = %self.name, url = %server.upstream.url(), "server is skipped: requests fail");
        }
    }
}

impl Handler for LoadBalancer {
    fn handle<'s, 'f>(&'s self, request: Request) -> ResponseFuture<'f>
    where
        's: 'f,
        Self: 'f,
    {
        pinned(move || self.forward(request))
    }

    fn reads_forwarded(&self) -> bool {
        self.learned.is_some() || self.hash_by.is_some()
    }
}

impl LoadBalancer {
    async fn forward(&self, mut request: Request) -> Result<Response, ProxyError> {
        request.exchange().record().start_attempt(&self.name);
        // They end with the head of the response.
        let _spans = self.spans(&mut request);
        let Some(mut choice) = self.choose(&request, &[]) else {
            return Err(self.no_server_error());
        };
        let mut in_flight = self.enter(choice.0);
        let mut outgoing = Outgoing::new(request);
        let over =
            if self.servers.len() > 1 { ConnectionChoice::Ready } else { ConnectionChoice::Any };
        let mut result = choice.0.upstream.send(&mut outgoing, over).await;
        if result.as_ref().is_err_and(ProxyError::nothing_sent) {
            let redirected = Box::pin(self.fail_over(&mut outgoing, choice, result)).await;
            (choice, in_flight, result) = redirected;
        } else {
            self.record_outcome(choice.0, &result);
        }
        let (server, cookie) = choice;
        let mut response = result?;
        if self.balancer.uses_latency() {
            server.load.record_latency(outgoing.started().elapsed());
        }
        if let Some(in_flight) = in_flight {
            response = guarded(response, in_flight);
        }
        if let Some(cookie) = cookie {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        } else if let Some(learned) = &self.learned {
            learned.learn_from_response(response.headers(), server.upstream.url());
        }
        Ok(response)
    }
}

impl Service for LoadBalancer {
    fn up(&self) -> bool {
        (0..self.servers.len()).any(|index| self.usable(index))
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        match self.checker {
            Some(_) => Ok(()),
            None => Err(HealthCheckDisabled { kind: "weighted" }),
        }
    }

    fn server_statuses(&self) -> Vec<ServerStatus> {
        let status = |server: &Server| ServerStatus {
            server: Arc::clone(server.upstream.url()),
            healthy: server.health.is_up(),
            state: server.admin_state.state(),
            checked: server.health.checked(),
        };
        self.servers.iter().map(status).collect()
    }

    fn session_counts(&self) -> Option<Vec<(Arc<str>, usize)>> {
        let count = self.learned.as_ref()?.sessions();
        let urls = self.servers.iter().map(|server| server.upstream.url());
        Some(urls.map(|url| (Arc::clone(url), count(url))).collect())
    }

    fn set_server_state(&self, server: &str, state: State) {
        let named = self.servers.iter().filter(|known| **known.upstream.url() == *server);
        named.for_each(|known| known.admin_state.set(state));
    }

    fn checkers(&self) -> Vec<Arc<Checker>> {
        self.checker.iter().cloned().collect()
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// A server for a request, and the cookie to set.
pub(super) type Choice<'a> = (&'a Server, Option<HeaderValue>);

/// A server with its options.
type ConfiguredServer<'a> = (&'a options::Server, upstream::Server);
/// The usable servers, the warnings, and one unusable server.
type UsableServers<'a> = (Vec<ConfiguredServer<'a>>, Box<[String]>, Option<(String, String)>);

/// The servers that can be asked, in their order, and what is wrong with the options otherwise.
fn usable<'a>(
    options: &options::LoadBalancer,
    order: Vec<&'a options::Server>,
    transport: &Arc<upstream::Transport>,
) -> Result<UsableServers<'a>, BuildError> {
    let pass_host = options.pass_host_header.unwrap_or(true);
    let (mut usable, mut refused) = (Vec::with_capacity(order.len()), Vec::new());
    for server in order {
        let transport = Arc::clone(transport);
        match upstream::Server::for_service(&server.url, server.preserve_path, pass_host, transport)
        {
            Ok(upstream) => usable.push((server, upstream)),
            Err(error) => refused.push((&server.url, error.to_string())),
        }
    }
    // Servers were shuffled, and all peers tell the same.
    refused.sort_unstable();
    let first = refused.first().map(|(url, problem)| (String::clone(url), problem.clone()));
    let broken = refused.iter().position(|(url, _)| is_invalid_url(url));
    let mut refused =
        refused.into_iter().map(|(url, problem)| BuildError::Server { url: url.clone(), problem });
    if let Some(error) = broken.and_then(|place| refused.nth(place)) {
        return Err(error);
    }
    let of_servers = refused.map(|error| format!("{error}; the server is skipped"));
    let of_check = options.health_check.as_ref().and_then(options::HealthCheck::warning);
    Ok((usable, of_servers.chain(of_check).collect(), first))
}

/// Whether Go's `url.Parse` rejects it, which makes Traefik reject the whole service. Usually the scheme is missing.
fn is_invalid_url(text: &str) -> bool {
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

impl Server {
    fn is_available(&self) -> bool {
        self.used && self.health.is_up()
    }
}

/// What is known of each URL: taken over from the service before, where that still means something.
struct States<'a> {
    known: HashMap<&'a str, &'a Server>,
    /// Whether health is taken over.
    keeps_health: bool,
    by_url: HashMap<Arc<str>, (Arc<Health>, Arc<Load>)>,
    /// URLs in the order in which they were asked for.
    urls: Vec<Arc<str>>,
}

impl<'a> States<'a> {
    fn new(options: &options::LoadBalancer, previous: Option<&'a LoadBalancer>) -> Self {
        let servers = previous.map_or(&[][..], |previous| &previous.servers);
        let probed_before = previous.is_some_and(|previous| previous.checker.is_some());
        // What a probe found can only be undone by a probe, so it must not outlive the probes.
        let keeps_health = options.health_check.is_some()
            || (options.passive_health_check.is_some() && !probed_before);
        Self {
            known: servers.iter().map(|server| (&**server.upstream.url(), server)).collect(),
            keeps_health,
            by_url: HashMap::new(),
            urls: Vec::new(),
        }
    }

    /// Servers with the same URL share their state.
    fn for_url(&mut self, url: &Arc<str>) -> (Arc<Health>, Arc<Load>) {
        if let Some((health, load)) = self.by_url.get(url) {
            return (Arc::clone(health), Arc::clone(load));
        }
        let known = self.known.get(&**url);
        let health = known.filter(|_| self.keeps_health).map(|known| Arc::clone(&known.health));
        let state = (
            health.unwrap_or_default(),
            known.map(|known| Arc::clone(&known.load)).unwrap_or_default(),
        );
        self.urls.push(Arc::clone(url));
        self.by_url.insert(Arc::clone(url), state.clone());
        state
    }

    /// Each URL once, with its health.
    fn into_servers(self) -> impl Iterator<Item = (Arc<str>, Arc<Health>)> {
        let Self { mut by_url, urls, .. } = self;
        urls.into_iter().filter_map(move |url| {
            let (health, _) = by_url.remove(&url)?;
            Some((url, health))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use pontoon_http::Body;
    use serde_json::{Value, json};

    use super::super::testing::{request, transport};
    use super::*;

    fn built(options: Value, previous: Option<&LoadBalancer>) -> LoadBalancer {
        let options: options::LoadBalancer = serde_json::from_value(options).unwrap();
        LoadBalancer::new(&options, "x@p", &transport(), previous, &mut |below| below - 1).unwrap()
    }

    fn server<'a>(service: &'a LoadBalancer, url: &str) -> &'a Server {
        service.servers.iter().find(|server| &**server.upstream.url() == url).unwrap()
    }

    fn picked(service: &LoadBalancer) -> Option<String> {
        let (server, _) = service.pick(&HeaderMap::new(), b"192.0.2.1", &|_| true)?;
        Some(server.upstream.url().to_string())
    }

    #[tokio::test]
    async fn a_request_under_way_is_small() {
        let service = built(json!({"servers": [{"url": "http://a"}]}), None);
        let future = service.handle(request("/").0);
        let size = size_of_val(&*future);
        assert!(size <= 1500, "each request has one of these: {size} bytes");
    }

    #[tokio::test]
    async fn without_a_usable_server_it_is_503() {
        let service = built(json!({"servers": [{"url": "http://a", "weight": 0}]}), None);
        let (request, exchange) = request("/");
        let error = service.handle(request).await.unwrap_err();
        assert!(matches!(error, ProxyError::NoServer));
        assert_eq!(exchange.record().service.as_deref(), Some("x@p"), "the log names it anyway");
        assert!(!service.up());
    }

    #[test]
    fn servers_are_shuffled_by_what_random_says() {
        let options: options::LoadBalancer = serde_json::from_value(
            json!({"servers": [{"url": "http://a"}, {"url": "http://b"}, {"url": "http://c"}]}),
        )
        .unwrap();
        let first = |random: usize| {
            let random = &mut |below: usize| random % below;
            let built = LoadBalancer::new(&options, "x@p", &transport(), None, random).unwrap();
            picked(&built).unwrap()
        };
        assert_ne!(first(0), first(5));
    }

    /// One URL that was empty took the whole service away.
    #[test]
    fn servers_that_cannot_be_asked_are_left_out_with_a_warning() {
        let servers = json!([{"url": "http://a"}, {"url": ""}, {"url": "http://b:99999"}]);
        let service = built(json!({"servers": servers, "healthCheck": {"mode": "gprc"}}), None);
        assert!((0..4).all(|_| picked(&service).unwrap() == "http://a"));
        let [empty, port, mode] = service.warnings() else { panic!("{:?}", service.warnings()) };
        assert!(empty.starts_with("error parsing server URL : "), "{empty}");
        assert!(port.contains("http://b:99999") && mode.contains("`gprc`"), "{port} {mode}");
        assert!(built(json!({"servers": [{"url": "http://a"}]}), None).warnings().is_empty());
    }

    /// Its routers have to stay: a wider one would take their requests past their middlewares.
    #[test]
    fn a_service_is_refused_only_for_what_is_no_url() {
        for url in
            ["whoami:8000", "//h:1", "ws://h", "http://", "", "/x", "localhost", "http://a:99999"]
        {
            assert!(!is_invalid_url(url), "{url}");
            let service = built(json!({"servers": [{"url": url}]}), None);
            assert_eq!((picked(&service), service.warnings().len()), (None, 1), "{url}");
        }
        for url in ["10.0.0.1:80", ":80", "http://[::1", "http://a b", "http://a:b", "1x://a"] {
            assert!(is_invalid_url(url), "{url}");
        }
    }

    #[test]
    fn clients_may_be_told_apart_by_what_they_ask_for() {
        let servers = ["http://a", "http://b", "http://c"].map(|url| json!({"url": url}));
        let options =
            json!({"servers": servers, "strategy": "hrw", "nginxUpstreamHashBy": "$request_uri"});
        let service = built(options, None);
        let chosen = |path: &str| {
            let (server, _) = service.choose(&request(path).0, &[]).unwrap();
            server.upstream.url().to_string()
        };
        let all: BTreeSet<String> = (0..20).map(|number| chosen(&format!("/{number}"))).collect();
        assert_eq!(all.len(), 3);
        assert!((0..4).all(|_| chosen("/1") == chosen("/1")));
    }

    #[test]
    fn servers_that_are_down_are_left_out_and_shown() {
        let service = built(
            json!({"servers": [{"url": "http://a"}, {"url": "http://b"}], "healthCheck": {"path": "/"}}),
            None,
        );
        assert_eq!(service.reports_health(), Ok(()));
        assert!(service.server_statuses().iter().all(ServerStatus::up), "all start up");
        server(&service, "http://a").health.set_up(false);
        assert!((0..4).all(|_| picked(&service).unwrap() == "http://b"));
        assert_eq!(service.server_statuses().iter().filter(|one| one.up()).count(), 1);
        server(&service, "http://b").health.set_up(false);
        assert!(picked(&service).is_none() && !service.up());
    }

    #[test]
    fn a_sticky_server_is_kept_while_it_is_up() {
        let service = built(
            json!({"servers": [{"url": "http://a"}, {"url": "http://b"}], "sticky": {"cookie": {"name": "s"}}}),
            None,
        );
        let (first, cookie) = service.pick(&HeaderMap::new(), b"", &|_| true).unwrap();
        let cookie = cookie.unwrap().to_str().unwrap().split(';').next().unwrap().to_owned();
        let mut headers = HeaderMap::new();
        headers.insert(header::COOKIE, cookie.parse().unwrap());
        for _ in 0..3 {
            let (again, cookie) = service.pick(&headers, b"", &|_| true).unwrap();
            assert_eq!((again.upstream.url(), cookie), (first.upstream.url(), None));
        }
        first.health.set_up(false);
        let (other, cookie) = service.pick(&headers, b"", &|_| true).unwrap();
        assert!(other.upstream.url() != first.upstream.url() && cookie.is_some());
    }

    #[test]
    fn a_drained_server_keeps_its_sessions_and_gets_no_new_ones() {
        let service = built(
            json!({"servers": [{"url": "http://a"}, {"url": "http://b"}], "sticky": {"cookie": {"name": "s"}}}),
            None,
        );
        let (first, cookie) = service.pick(&HeaderMap::new(), b"", &|_| true).unwrap();
        let first = first.upstream.url().to_string();
        let cookie = cookie.unwrap().to_str().unwrap().split(';').next().unwrap().to_owned();
        let mut headers = HeaderMap::new();
        headers.insert(header::COOKIE, cookie.parse().unwrap());
        let of_session =
            || service.pick(&headers, b"", &|_| true).unwrap().0.upstream.url().to_string();
        service.set_server_state(&first, State::Drain);
        assert!((0..4).all(|_| of_session() == first && picked(&service).unwrap() != first));
        service.set_server_state(&first, State::Down);
        assert_ne!(of_session(), first);
        let other = of_session();
        service.set_server_state(&other, State::Drain);
        assert!(picked(&service).is_none() && !service.up(), "nobody takes new sessions");
        service.set_server_state(&first, State::Ready);
        assert_eq!(picked(&service), Some(first));
    }

    #[test]
    fn a_fenced_server_keeps_its_sessions_and_gets_no_new_ones() {
        let with = |fenced: bool| {
            json!({"servers": [{"url": "http://a", "fenced": fenced}, {"url": "http://b", "fenced": !fenced}],
                "sticky": {"cookie": {"name": "s"}}})
        };
        let service = built(with(false), None);
        let (first, cookie) = service.pick(&HeaderMap::new(), b"", &|_| true).unwrap();
        assert_eq!(&**first.upstream.url(), "http://a");
        let cookie = cookie.unwrap().to_str().unwrap().split(';').next().unwrap().to_owned();
        let mut headers = HeaderMap::new();
        headers.insert(header::COOKIE, cookie.parse().unwrap());
        let service = built(with(true), Some(&service));
        let (kept, cookie) = service.pick(&headers, b"", &|_| true).unwrap();
        assert_eq!((&**kept.upstream.url(), cookie), ("http://a", None));
        assert!((0..4).all(|_| picked(&service).unwrap() == "http://b"));
    }

    #[test]
    fn what_is_known_of_a_server_survives_a_new_configuration() {
        let with = |servers: Value| json!({"servers": servers, "healthCheck": {"path": "/"}, "strategy": "p2c"});
        let old = built(with(json!([{"url": "http://a"}, {"url": "http://b"}])), None);
        server(&old, "http://a").health.set_up(false);
        let _in_flight = server(&old, "http://b").load.enter();
        let new = built(
            with(json!([{"url": "http://c"}, {"url": "http://b"}, {"url": "http://a"}])),
            Some(&old),
        );
        assert!(!server(&new, "http://a").health.is_up(), "down until a probe succeeds");
        assert_eq!(server(&new, "http://b").load.in_flight(), 1);
        assert!(server(&new, "http://c").health.is_up());
        let unchecked = built(json!({"servers": [{"url": "http://a"}]}), Some(&new));
        assert!(unchecked.up(), "nobody would bring it back");
    }

    #[test]
    fn turns_go_on_after_a_new_configuration() {
        let options =
            json!({"servers": [{"url": "http://a"}, {"url": "http://b"}, {"url": "http://c"}]});
        let old = built(options.clone(), None);
        let first = picked(&old).unwrap();
        let new = built(options, Some(&old));
        let next = [picked(&new).unwrap(), picked(&new).unwrap()];
        assert!(!next.contains(&first), "{first} {next:?}");
    }

    #[test]
    fn failed_requests_take_a_server_out() {
        let service = built(
            json!({"servers": [{"url": "http://a"}], "passiveHealthCheck": {"maxFailedAttempts": 2}}),
            None,
        );
        let a = server(&service, "http://a");
        let refused = || Err(ProxyError::Connect { server: "a".into(), reason: "refused".into() });
        let answered = |status: u16| {
            let mut response = Response::new(Body::Empty);
            *response.status_mut() = status.try_into().unwrap();
            Ok(response)
        };
        service.record_outcome(a, &refused());
        service.record_outcome(a, &answered(404));
        service.record_outcome(a, &answered(500));
        service.record_outcome(a, &Err(ProxyError::ClientBody(String::new())));
        assert!(service.up(), "a success in between clears, the client says nothing");
        service.record_outcome(a, &refused());
        assert!(!service.up());
        assert!(a.health.is_up_at(Instant::now() + Duration::from_secs(10)));
    }

    #[test]
    fn a_request_counts_until_its_response_ends() {
        let load: Arc<Load> = Arc::default();
        let response = guarded(Response::new(Body::from("x")), load.enter());
        assert_eq!(load.in_flight(), 1);
        drop(response);
        assert_eq!(load.in_flight(), 0);
        let _empty = guarded(Response::new(Body::Empty), load.enter());
        assert_eq!(load.in_flight(), 0);
    }
}
