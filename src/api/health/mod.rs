//! The health of each host, derived from what the active plan would give a visitor.
//!
//! A component that has never started reports nothing, so asking the components is not enough.
//! `GET /api/sites`, `GET /api/explain` and the diagnosis share this.

mod certificate;
mod router;
mod routing;
mod site;

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use pontoon_acme::inventory::Inventory;
use pontoon_compile::source::qualify;
use pontoon_compile::{Compiled, Status};
use pontoon_config::reason::Reason;
use pontoon_feature::Severity;
use pontoon_feature::api::problem::Problem;
use pontoon_feature::api::{blocking, page_of, with_missing_peers};
use pontoon_feature::problems::{ClusterProblems, ProblemSource as _, ReportedProblem};
use pontoon_http::Response;
use pontoon_startup::Startup;

pub(crate) use self::router::Router;
pub(crate) use self::site::{Fault, Site, State};

use self::router::ANY_HOST;
use self::site::{Certificate, Servers};
use crate::diagnosis::{REQUEST_KINDS, advice, has_begun_to_fail};
use crate::items::Kind;
use crate::parts::{ApiState, RequestHead, interrupted};

pub(crate) const TLS_FAILING: &str = "site_tls_failing";
pub(crate) const CERTIFICATE_OVERDUE: &str = "certificate_overdue";
const UNREACHABLE: &str = "site_unreachable";
/// A host may have thousands of routers.
const FAULTS_MAX: usize = 10;

/// By the protocol and kind of their object, and then by its name.
type Reported<'a> = HashMap<(&'a str, &'a str), HashMap<&'a str, Vec<&'a ReportedProblem>>>;

/// One moment of this peer. The indexes cost a pass over all orders or routers, so they are built only when needed.
pub(crate) struct Health<'a> {
    pub(crate) compiled: &'a Compiled,
    inventory: Arc<Inventory>,
    startup: Arc<Startup>,
    now: i64,
    problems: &'a ClusterProblems,
    reported: Reported<'a>,
    orders: OnceCell<certificate::Orders>,
    /// The resolver that each name is requested from.
    wanted: OnceCell<HashMap<String, String>>,
    /// The hosts with a router that no entry point's redirection hides.
    reachable: OnceCell<HashSet<String>>,
}

impl<'a> Health<'a> {
    /// `problems` adds what the plan cannot show, such as requests that have failed.
    pub(crate) fn new(
        compiled: &'a Compiled,
        inventory: Arc<Inventory>,
        startup: Arc<Startup>,
        problems: &'a ClusterProblems,
    ) -> Self {
        let mut reported = Reported::new();
        for problem in &problems.listed {
            let (kind, object) = (problem.kind.as_str(), &problem.object);
            if REQUEST_KINDS.contains(&kind)
                || kind == "object_unusable"
                || object.kind == "certificates"
            {
                let list = (object.protocol.as_deref().unwrap_or_default(), object.kind.as_str());
                reported.entry(list).or_default().entry(&object.name).or_default().push(problem);
            }
        }
        let (orders, wanted, reachable) = Default::default();
        let now = crate::certificates::now();
        Self { compiled, inventory, startup, now, problems, reported, orders, wanted, reachable }
    }

    /// What visitors of `host` get through `routers`, of which the first is the main one. `None` without any.
    pub(crate) fn site(&self, host: String, routers: &[Router<'a>]) -> Option<Site> {
        let main = routers.first()?;
        let (mut faults, mut certificate, mut servers) = (Vec::new(), None, None);
        for &router in routers {
            let (served, fault) = self.entrance(&host, router);
            certificate = certificate.or(served);
            faults.extend(fault.into_iter().chain(self.router_fault(router)));
            faults.extend(self.problems_of(router.kind, router.item.name).map(fault_of));
            if router.kind == Kind::HttpRouter && has_begun_to_fail(self.problems, router.item.name)
            {
                let hint = "`pontoon tail --status 5xx` shows why.";
                faults.push(Fault::new(State::Note, "Its last request has failed.", hint));
            }
            let own = self.servers(router, &mut faults);
            servers.get_or_insert(own);
        }
        faults.sort_unstable();
        faults.dedup();
        faults.truncate(FAULTS_MAX);
        let has_url = main.kind == Kind::HttpRouter && host != ANY_HOST;
        Some(Site {
            protocol: main.kind.protocol(),
            state: faults.first().map_or(State::Ok, |fault| fault.state),
            router: main.item.name.to_owned(),
            certificate,
            servers: servers.filter(|it| it.total > 0),
            http: has_url.then(|| self.plain_http(&host, routers)),
            host,
            faults,
        })
    }

    /// The part of [`Self::site`] that precedes the router: the handshake, or a redirect. No component reports its faults.
    pub(crate) fn entrance(
        &self,
        host: &str,
        router: Router<'a>,
    ) -> (Option<Certificate>, Option<Fault>) {
        if host == ANY_HOST || host.is_empty() || router.item.status() == Status::Disabled {
            return (None, None);
        }
        let Some(tls) = router.termination(self.compiled, host) else {
            return (None, self.dead_end(host, router));
        };
        let (certificate, fault) = self.certificate(host, &tls);
        (Some(certificate), fault)
    }

    /// By host.
    fn sites(&self) -> Vec<Site> {
        let mut hosts = BTreeMap::<_, Vec<_>>::new();
        for router in Router::all(&self.compiled.report) {
            for host in router.hosts(self.compiled) {
                hosts.entry((host, router.kind)).or_default().push(router);
            }
        }
        let sites = hosts.into_iter().filter_map(|((host, _), mut routers)| {
            self.put_main_first(&host, &mut routers);
            self.site(host, &routers)
        });
        sites.collect()
    }

    /// Much cheaper than [`Self::sites`], which monitoring would otherwise pay for with each `pontoon problems`.
    fn has_notes(&self) -> bool {
        !self.problems.undecided.is_empty()
            || Router::all(&self.compiled.report).any(|router| {
                let hosts = router.hosts(self.compiled);
                hosts
                    .iter()
                    .filter_map(|host| self.entrance(host, router).1)
                    .any(|it| it.state == State::Note)
            })
    }

    /// Each host of each of these routers, as if it had no other router.
    fn sites_of(&self, mut names: Vec<&'a str>) -> Vec<Site> {
        names.sort_unstable();
        names.dedup();
        let routers = names.into_iter().flat_map(|name| Router::named(&self.compiled.report, name));
        let sites = routers.flat_map(|router| {
            router
                .hosts(self.compiled)
                .into_iter()
                .filter_map(move |host| self.site(host, &[router]))
        });
        sites.collect()
    }

    fn router_fault(&self, Router { kind, item }: Router<'_>) -> Option<Fault> {
        let (state, verdict) = match item.status() {
            Status::Disabled => (State::Bad, "is disabled"),
            Status::Warning => (State::Warn, "has an error"),
            Status::Enabled => {
                let (name, is_on) = self.compiled.maintenance(item.name)?;
                return (is_on && kind == Kind::HttpRouter).then(|| {
                    let hint = format!("`pontoon maintenance off {name}` ends it.");
                    Fault::new(State::Warn, format!("{name} is in maintenance."), hint)
                });
            }
        };
        let detail = format!("The router {} {verdict}: {}", item.name, Reason::all(item.errors()));
        Some(Fault::new(state, detail, advice(item.provider())))
    }

    /// Counts the servers of the router's service and of its children.
    fn servers(&self, Router { kind, item }: Router<'_>, faults: &mut Vec<Fault>) -> Servers {
        const HINT: &str = "`pontoon server list` shows its servers. Add or start one, or put it back into rotation.";
        let kind = if kind == Kind::HttpRouter { Kind::HttpService } else { Kind::TcpService };
        let (report, root) = (&self.compiled.report, qualify(item.service(), item.provider()));
        let (mut count, mut open, mut seen) =
            (Servers::default(), vec![root.clone()], HashSet::new());
        while let Some(name) = open.pop() {
            let Some(service) = kind.find(report, &name) else { continue };
            let statuses = service.server_statuses().unwrap_or_default();
            if matches!(service.is_up(), Some((false, _))) {
                let state = if name == root { State::Bad } else { State::Warn };
                faults.push(Fault::new(state, format!("{name} has no usable server."), HINT));
            } else if statuses.iter().any(crate::diagnosis::fails) {
                faults.push(Fault::new(State::Warn, format!("A server of {name} fails."), HINT));
            }
            faults.extend(self.problems_of(kind, &name).map(fault_of));
            let failing = self.problems_of(kind, &name).filter(|it| it.server.is_some()).count();
            let (total, down) =
                (service.servers().len(), statuses.iter().filter(|it| !it.up()).count());
            count.total += total;
            count.usable += total.saturating_sub(down + failing);
            let children = service.parts().into_iter().map(|it| qualify(it, service.provider()));
            open.extend(children.filter(|child| seen.insert(child.clone())));
        }
        count
    }

    fn problems_of(&self, kind: Kind, name: &str) -> impl Iterator<Item = &'a ReportedProblem> {
        let all = self.reported.get(&(kind.protocol(), kind.plural()));
        all.and_then(|all| all.get(name)).into_iter().flatten().copied()
    }
}

impl ApiState {
    pub(super) fn health<'a>(
        &self,
        compiled: &'a Compiled,
        problems: &'a ClusterProblems,
    ) -> Health<'a> {
        let startup = self.parts.features.startup.borrow().clone();
        Health::new(compiled, self.parts.store.inventory(), startup, problems)
    }

    /// `GET /sites`
    pub(super) async fn sites(self: Arc<Self>, head: RequestHead) -> Result<Response, Problem> {
        let state =
            head.query.get("state").map(|text| serde_json::from_value::<State>(text.into()));
        let state =
            state.transpose().map_err(|error| Problem::bad_request(format!("`state`: {error}")))?;
        let problems = self.parts.diagnosis.problems().await.ok_or_else(interrupted)?;
        blocking(move || {
            let compiled = self.parts.readiness.view.load().compiled.clone();
            let (health, routers) = (self.health(&compiled, &problems), head.query.all("router"));
            let mut sites = if !routers.is_empty() {
                health.sites_of(routers)
            } else if state != Some(State::Note) || health.has_notes() {
                health.sites()
            } else {
                Vec::new()
            };
            sites.retain(|site| state.is_none_or(|state| site.state == state));
            sites.sort_by_key(|site| site.state);
            Ok(with_missing_peers(
                page_of(sites, &head.query, |site| site),
                &problems.missing_peers,
            ))
        })
        .await
    }
}

fn fault_of(problem: &ReportedProblem) -> Fault {
    let state = match problem.severity {
        Severity::Bad => State::Bad,
        Severity::Warn => State::Warn,
    };
    Fault::new(state, format!("{}: {}", problem.title, problem.detail), problem.hint.clone())
}

/// `host`, and the wildcard that covers it.
fn with_wildcard(host: &str) -> impl Iterator<Item = String> {
    let parent = host.split_once('.').into_iter();
    std::iter::once(host).map(str::to_owned).chain(parent.map(|(_, parent)| format!("*.{parent}")))
}
