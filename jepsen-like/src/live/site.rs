//! A site of the operator: its servers, and the visits to it.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use url::Url;

use super::Run;
use super::cluster::{Cluster, QUERY_TIMEOUT, json};
use super::web::Target;
use crate::history::{Span, Timestamp};

pub(super) struct Site {
    pub(super) target: Target,
    /// `None` if the cluster does not tell, or the site has no servers.
    pub(super) service: Option<Service>,
    /// The status with which it responded before the first fault.
    pub(super) expected: OnceLock<u16>,
    /// By its name, and then at each peer.
    pub(super) routes: Vec<Route>,
}

pub(super) struct Service {
    /// Without the provider.
    pub(super) name: String,
    pub(super) servers: Vec<Server>,
}

pub(super) struct Server {
    pub(super) url: String,
    /// The peer on whose machine it runs.
    pub(super) machine: Option<String>,
    /// Other peers reach it only through that peer.
    pub(super) is_relayed: bool,
    /// Each peer connects to its own machine.
    pub(super) is_loopback: bool,
}

/// One way to reach a site.
pub(super) struct Route {
    /// `None` for the site's public name.
    pub(super) peer: Option<usize>,
    /// In the order of their starts; `None` while one is in flight.
    visits: Mutex<Vec<Option<Visit>>>,
}

#[derive(Debug, Clone)]
pub(super) struct Visit {
    pub(super) span: Span,
    /// What the name resolved to.
    pub(super) resolved: Vec<IpAddr>,
    /// The last address that was tried.
    pub(super) address: Option<IpAddr>,
    pub(super) result: Result<u16, String>,
}

impl Site {
    pub(super) async fn new(target: Target, cluster: &Cluster) -> Self {
        // A standby may have no public ports.
        let peers = cluster.peers.iter().enumerate();
        let peers = peers.filter(|(_, peer)| !cluster.status.is_standby(&peer.name));
        let peers = [None].into_iter().chain(peers.map(|(number, _)| Some(number)));
        let routes = peers.map(|peer| Route { peer, visits: Mutex::default() }).collect();
        let service = service(&target, cluster).await;
        Self { target, service, expected: OnceLock::new(), routes }
    }

    /// The number of peers at which it is visited.
    pub(super) fn peers(&self) -> usize {
        self.routes.len() - 1
    }

    pub(super) fn has_failed(&self, visit: &Visit) -> bool {
        let expected = self.expected.get().copied();
        let is_success = |status: u16| (200..300).contains(&status);
        !visit.result.as_ref().is_ok_and(|&status| {
            Some(status) == expected || (is_success(status) && expected.is_some_and(is_success))
        })
    }
}

impl Route {
    pub(super) fn visits(&self) -> Vec<Visit> {
        self.visits.lock().iter().flatten().cloned().collect()
    }

    /// The newest `count` visits that began after `since` and that none in flight precedes, if there are so many.
    pub(super) fn latest(&self, count: usize, since: Timestamp) -> Option<Vec<Visit>> {
        let visits = self.visits.lock();
        let ended = visits.iter().map_while(Option::as_ref).filter(|it| it.span.from >= since);
        let ended: Vec<&Visit> = ended.collect();
        Some(ended.get(ended.len().checked_sub(count)?..)?.iter().copied().cloned().collect())
    }

    pub(super) fn forget(&self) {
        self.visits.lock().clear();
    }
}

impl Visit {
    pub(super) fn describe(&self) -> String {
        self.result.as_ref().map_or_else(Clone::clone, |status| format!("status {status}"))
    }
}

/// Visits every site on every route until `tasks` is dropped.
pub(super) fn start_visitors(run: &Arc<Run>, tasks: &mut JoinSet<()>) {
    for (site, routes) in run.sites.iter().map(|site| site.routes.len()).enumerate() {
        for route in 0..routes {
            tasks.spawn(keep_visiting(run.clone(), site, route));
        }
    }
}

/// A slow response delays no further visit, so at most the rate times the timeout are in flight.
async fn keep_visiting(run: Arc<Run>, site: usize, route: usize) {
    let mut ticks =
        interval(Duration::from_secs(if route == 0 { 1 } else { 2 }) / run.options.rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut in_flight = JoinSet::new();
    loop {
        ticks.tick().await;
        while in_flight.try_join_next().is_some() {}
        let run = run.clone();
        in_flight.spawn(async move {
            let site = run.sites.get(site).expect("it was enumerated");
            visit(&run, site, site.routes.get(route).expect("it was enumerated")).await;
        });
    }
}

async fn visit(run: &Run, site: &Site, route: &Route) {
    let number = {
        let mut visits = route.visits.lock();
        visits.push(None);
        visits.len() - 1
    };
    let (from, deadline) = (run.clock.now(), Instant::now() + run.options.timeout);
    let found = match route.peer.and_then(|peer| run.cluster.peers.get(peer)) {
        Some(peer) => Ok(vec![peer.address]),
        None => site.target.resolve(deadline).await,
    };
    let (resolved, address, result) = match found {
        Ok(mut addresses) => {
            // Clients begin with different records.
            let first = number % addresses.len().max(1);
            addresses.rotate_left(first);
            let (address, result) = run.web.get(&site.target, &addresses, &[], deadline).await;
            (addresses, address, result)
        }
        Err(error) => (Vec::new(), None, Err(error)),
    };
    let result = result.map(|response| response.status).map_err(|error| format!("{error:#}"));
    let visit = Visit { span: Span { from, to: run.clock.now() }, resolved, address, result };
    if let Some(place) = route.visits.lock().get_mut(number) {
        *place = Some(visit);
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    entry_points: Vec<ExplainedEntryPoint>,
}

#[derive(Deserialize)]
struct ExplainedEntryPoint {
    service: Option<ExplainedService>,
}

#[derive(Deserialize)]
struct ExplainedService {
    name: String,
    #[serde(default)]
    servers: Vec<ExplainedServer>,
    #[serde(default)]
    services: Vec<Self>,
}

#[derive(Deserialize)]
struct ExplainedServer {
    url: String,
}

async fn service(target: &Target, cluster: &Cluster) -> Option<Service> {
    let machine = &cluster.peers.first()?.machine;
    let output = machine.proxy(&["explain", "--json", target.shown()], "", QUERY_TIMEOUT).await;
    let explanation: Explanation = json(&output.ok()?).ok()?;
    let root = explanation.entry_points.into_iter().find_map(|it| it.service)?;
    let name = root.name.split('@').next()?.to_owned();
    let (mut urls, mut open) = (Vec::new(), vec![root]);
    while let Some(service) = open.pop() {
        urls.extend(service.servers.into_iter().map(|it| it.url));
        open.extend(service.services);
    }
    urls.sort();
    urls.dedup();
    let mut servers = Vec::new();
    for url in urls {
        servers.push(locate(url, cluster).await);
    }
    (!servers.is_empty()).then_some(Service { name, servers })
}

/// A server with an owner is named `URL#PEER`.
async fn locate(url: String, cluster: &Cluster) -> Server {
    let parsed = Url::parse(&url).ok();
    let owner = parsed.as_ref().and_then(Url::fragment).map(ToOwned::to_owned);
    let host = parsed.as_ref().and_then(Url::host_str).unwrap_or_default().trim_matches(['[', ']']);
    if owner.is_some() {
        return Server { url, machine: owner, is_relayed: true, is_loopback: false };
    }
    let found = tokio::time::timeout(QUERY_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let addresses: Vec<IpAddr> = found.into_iter().flatten().flatten().map(|it| it.ip()).collect();
    let is_loopback = addresses.iter().any(IpAddr::is_loopback);
    let owners: Vec<_> = addresses.iter().map(|address| cluster.owner(*address)).collect();
    let machine = owners.first().filter(|first| owners.iter().all(|it| it == *first));
    let machine = machine.copied().flatten().map(ToString::to_string);
    Server { url, machine, is_relayed: false, is_loopback }
}
