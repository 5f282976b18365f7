//! Counts the requests of the watched sites on one peer, from the moment at which the change is active there.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use http::HeaderMap;
use http::header::HOST;
use pontoon_base::clock;
use pontoon_base::cores::PerCore;
use pontoon_compile::impact::FormerRoute;
use pontoon_control::plan::follow::View;
use pontoon_http::outcomes::{self, Failing};
use pontoon_http::url::redact_in_text;
use pontoon_http::{Failure, FailureKind};
use pontoon_middleware::maintenance;
use pontoon_observe::Summary;
use pontoon_observe::traffic::{FailureListener, RouterCounts, Traffic};
use pontoon_router::{Entry, Rule, Syntax, Table, Target};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::judgement::Counts;
use super::record::{Subject, Watch};

const EXAMPLE_BYTES_MAX: usize = 200;

/// What one peer has counted so far, for each site of the watch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PeerCounts {
    pub(super) elapsed_ms: u64,
    pub(super) sites: Vec<SiteCounts>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SiteCounts {
    pub(super) counts: Counts,
    pub(super) example: Option<String>,
}

impl SiteCounts {
    /// An error is a better example than a 4xx.
    pub(super) fn add(&mut self, counts: Counts, example: impl FnOnce() -> Option<String>) {
        if self.example.is_none() || (self.counts.errors == 0 && counts.errors > 0) {
            self.example = example().map(|text| {
                let mut text = redact_in_text(&text).into_owned();
                text.truncate(text.floor_char_boundary(EXAMPLE_BYTES_MAX));
                text
            });
        }
        self.counts = self.counts.plus(counts);
    }
}

/// The routes that sites had before the change, by entry point: without TLS, and with it.
type FormerTables = HashMap<String, [Table<usize>; 2]>;

type BySite = HashMap<usize, SiteCounts>;

pub(super) struct Tally {
    pub(super) watch: Watch,
    traffic: Arc<Traffic>,
    view: View,
    started: Instant,
    initial_successes: Vec<u64>,
    /// The site of each router.
    routers: HashMap<Arc<str>, usize>,
    former: FormerTables,
    /// Failed requests and all probes, by site.
    counted: PerCore<BySite>,
    /// Failed requests that have lost their site to a fallback router, by that router.
    diverted: PerCore<HashMap<Arc<str>, BySite>>,
}

impl Tally {
    /// It counts until it is dropped.
    pub(super) fn start(watch: Watch, traffic: &Arc<Traffic>, view: View) -> Arc<Self> {
        let (mut routers, mut former) = (HashMap::new(), FormerTables::new());
        for (index, site) in watch.sites.iter().enumerate() {
            let Subject::Router { name, router } = &site.subject else { continue };
            routers.extend(router.names.iter().map(|name| (name.clone(), index)));
            for route in &router.former_routes {
                add_route(&mut former, name, route, index);
            }
        }
        let tally = Arc::new(Self {
            initial_successes: successes(traffic, &watch),
            watch,
            traffic: traffic.clone(),
            view,
            started: Instant::now(),
            routers,
            former,
            counted: PerCore::new(HashMap::new),
            diverted: PerCore::new(HashMap::new),
        });
        let listener: Weak<dyn FailureListener> = Arc::<Self>::downgrade(&tally);
        traffic.add_listener(&listener);
        tally
    }

    pub(super) fn add(
        &self,
        site: usize,
        counts: Counts,
        example: impl FnOnce() -> Option<String>,
    ) {
        self.counted.local().entry(site).or_default().add(counts, example);
    }

    pub(super) fn counts(&self) -> PeerCounts {
        let mut sites = vec![SiteCounts::default(); self.watch.sites.len()];
        let mut all = self.lost_to_fallbacks();
        self.counted.each(|core| all.push(core.clone()));
        for (index, counted) in all.into_iter().flatten() {
            if let Some(site) = sites.get_mut(index) {
                site.add(counted.counts, || counted.example);
            }
        }
        let totals = successes(&self.traffic, &self.watch).into_iter().zip(&self.initial_successes);
        let failing = outcomes::failing();
        for ((counted, site), (total, initial)) in
            sites.iter_mut().zip(&self.watch.sites).zip(totals)
        {
            counted.counts.successes += total.checked_sub(*initial).unwrap_or(total);
            if let Subject::Stream { servers, .. } = site.subject {
                // While one server works, connections are retried there.
                let failures = failures_of(&site.subject, &failing);
                for server in failures.iter().filter(|_| failures.len() >= servers) {
                    let counts = Counts { errors: server.failures.into(), ..Counts::default() };
                    counted.add(counts, || Some(server.last.message.to_string()));
                }
            }
        }
        PeerCounts { elapsed_ms: clock::milliseconds(self.started.elapsed()), sites }
    }

    /// A fallback that serves most of its requests may have been given those of a site on purpose, so only the others count.
    fn lost_to_fallbacks(&self) -> Vec<BySite> {
        let mut all: Vec<(Arc<str>, BySite)> = Vec::new();
        self.diverted.each(|core| all.extend(core.clone()));
        let counts =
            self.traffic.router_counts(all.iter().map(|(router, _)| std::slice::from_ref(router)));
        let fails =
            |it: &RouterCounts| it.successes < it.server_errors.saturating_add(it.client_errors);
        let failing = all.into_iter().zip(counts).filter(|(_, counts)| counts.iter().any(fails));
        failing.map(|((_, sites), _)| sites).collect()
    }

    /// The site that would have served a request which now finds no router, or one with a lower priority.
    fn former_site(&self, summary: &Summary<'_>, failure: &Failure) -> Option<usize> {
        let tables = self.former.get(&**summary.entry_point)?;
        let headers: HeaderMap =
            summary.host.map(|host| (HOST, host.clone())).into_iter().collect();
        let target =
            Target::new(summary.method, summary.uri?, &headers, summary.client.ip()).ok()?;
        let route = tables.get(usize::from(summary.tls.is_some()))?.find(&target)?;
        let is_lost = match summary.router {
            None => failure.kind == FailureKind::NoRouter,
            Some(router) => {
                let plan = self.view.load();
                summary.above.is_empty()
                    && plan.compiled.report.routers.get(router)?.priority < route.priority
            }
        };
        is_lost.then_some(route.value)
    }
}

impl FailureListener for Tally {
    fn failed(&self, summary: &Summary<'_>) {
        // A request keeps the plan that it started with.
        let is_new = summary.duration <= self.started.elapsed();
        let Some(failure) = summary.failure.filter(|_| is_new) else { return };
        let counts = classify(summary.status, failure);
        let is_failure = counts.rejections == 0;
        let example = || is_failure.then(|| format!("{}, {}", summary.status, failure.message));
        let routers = summary.above.iter().map(|(router, _)| router).chain(summary.router);
        for site in routers.filter_map(|router| self.routers.get(router)) {
            self.add(*site, counts, example);
        }
        let own = summary.router.and_then(|router| self.routers.get(router));
        if is_failure
            && let Some(site) = self.former_site(summary, failure)
            && own != Some(&site)
        {
            let lost = Counts { errors: 1, ..Counts::default() };
            let Some(fallback) = summary.router else { return self.add(site, lost, example) };
            let example = || Some(format!("{} from the router {fallback}", summary.status));
            let mut diverted = self.diverted.local();
            diverted
                .entry(fallback.clone())
                .or_default()
                .entry(site)
                .or_default()
                .add(lost, example);
        }
    }
}

fn classify(status: u16, failure: &Failure) -> Counts {
    let is_rejection = match status {
        401 | 403 | 429 => failure.kind != FailureKind::UpstreamRejected,
        ..500 => failure.kind == FailureKind::Rejected && failure.middleware.is_some(),
        _ => failure.message == maintenance::REASON,
    };
    Counts {
        successes: 0,
        errors: (!is_rejection && status >= 500).into(),
        client_errors: (!is_rejection && status < 500).into(),
        rejections: is_rejection.into(),
    }
}

fn add_route(tables: &mut FormerTables, name: &Arc<str>, route: &FormerRoute, site: usize) {
    let syntax = if route.is_v2 { Syntax::V2 } else { Syntax::V3 };
    let Ok(rule) = Rule::parse(&route.rule, syntax) else { return };
    let entry = [Arc::new(Entry {
        rule: Arc::new(rule),
        priority: route.priority,
        precedence: 0,
        name: name.clone(),
        value: site,
    })];
    for entry_point in &route.entry_points {
        let [plain, secure] = tables.entry(entry_point.clone()).or_default();
        let table = if route.is_tls { secure } else { plain };
        *table = table.with(&[], &entry);
    }
}

fn successes(traffic: &Traffic, watch: &Watch) -> Vec<u64> {
    let counts = traffic.router_counts(watch.sites.iter().map(|site| site.subject.router_names()));
    counts.iter().map(|routers| routers.iter().map(|it| it.total_successes).sum()).collect()
}

/// The routers or servers of `subject` that fail most of their requests.
pub(super) fn failures_of<'a>(subject: &Subject, failing: &'a [Failing]) -> Vec<&'a Failing> {
    use outcomes::Subject::{Router, TcpServer, UdpServer};
    let belongs = |failing: &&Failing| match (subject, &failing.subject) {
        (Subject::Router { router, .. }, Router(name)) => router.names.contains(name),
        (Subject::Stream { service, udp: false, .. }, TcpServer { service: name, .. })
        | (Subject::Stream { service, udp: true, .. }, UdpServer { service: name, .. }) => {
            service == name
        }
        _ => false,
    };
    failing.iter().filter(belongs).collect()
}
