//! `/api/waf`: the incidents of all peers, and the installation of a rule set.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use pontoon_artifacts::Slot;
use pontoon_cluster::Cluster;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Route, gathered_response, json_response,
};
use pontoon_peers::{Gathered, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::incidents::{Incident, Proposal, Proposals};
use crate::{FirewallInfo, Firewalls, RuleSetInfo, rule_set};

/// WebAssembly plugins use this name too, with another request.
const TOPIC: Topic<Request, Report> = Topic::json("plugins", Duration::from_secs(1));
const INCIDENTS_MAX: usize = 50;
const PROPOSALS_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
enum Request {
    Latest,
    Incident(String),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    incidents: Vec<Incident>,
    proposals: Vec<Proposal>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FirewallStatus {
    pub rule_set: RuleSetStatus,
    pub middlewares: BTreeMap<String, FirewallInfo>,
    pub incidents: Vec<Incident>,
    pub proposals: Vec<Proposal>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RuleSetStatus {
    #[serde(flatten)]
    pub loaded: Option<RuleSetInfo>,
    /// Why there is no rule set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InstalledRuleSet {
    pub rule_set: RuleSetInfo,
    /// This peer uses it.
    pub applied: bool,
}

pub(crate) fn routes(firewalls: &Arc<Firewalls>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/waf", Access::Read, firewalls, status)
            .returns::<Partial<FirewallStatus>>(),
        Route::new("GET", "/api/waf/incidents/{id}", Access::Read, firewalls, incident)
            .returns::<Incident>(),
        Route::new("PUT", "/api/waf/rules", Access::Admin, firewalls, install)
            .with_upload()
            .returns::<InstalledRuleSet>(),
    ]
}

pub(crate) fn serve_peers(firewalls: &Arc<Firewalls>, cluster: &Cluster) {
    TOPIC.serve_with(cluster, firewalls, |firewalls, _, request| local(firewalls, &request));
}

async fn status(firewalls: Arc<Firewalls>, call: Call) -> Outcome {
    let Gathered { value: mut all, missing } = gather(&firewalls, &call, &Request::Latest).await;
    all.incidents.sort_by_key(|incident| Reverse(incident.time_ms));
    all.incidents.truncate(INCIDENTS_MAX);
    let mut proposals = Proposals::default();
    for proposal in all.proposals {
        proposals.add(proposal);
    }
    let rule_set = match &**firewalls.rule_set.load() {
        Ok(set) => RuleSetStatus { loaded: Some(set.describe()), missing: None },
        Err(reason) => RuleSetStatus { loaded: None, missing: Some(reason.clone()) },
    };
    let body = FirewallStatus {
        rule_set,
        middlewares: firewalls.describe(),
        incidents: all.incidents,
        proposals: proposals.likeliest(PROPOSALS_MAX),
    };
    Ok(gathered_response(body, &missing))
}

async fn incident(firewalls: Arc<Firewalls>, call: Call) -> Outcome {
    let detail = "no reachable peer knows this id: each keeps its last 4096 blocked requests until \
                  it exits. The ids of plugin failures are in the log";
    let request = Request::Incident(call.value(0).trim().to_ascii_lowercase());
    let Gathered { value: all, missing } = gather(&firewalls, &call, &request).await;
    let found = all
        .incidents
        .last()
        .ok_or_else(|| Problem::not_found(detail).with_missing_peers(&missing))?;
    Ok(json_response(StatusCode::OK, found))
}

/// Makes an archive the rule set of all peers, if its rules load.
async fn install(firewalls: Arc<Firewalls>, call: Call) -> Outcome {
    let upload = call.upload()?;
    if firewalls.has_local_rules {
        let detail = "this peer reads its rules from `waf.rules`: change that directory, or remove \
                      the option; nothing was changed";
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    let installing = call
        .context
        .artifacts
        .install(upload, |archive| Ok((rule_set::unpack(archive)?, vec![Slot::RULE_SET])));
    let new = installing.await?;
    let is_active = || matches!(&**firewalls.rule_set.load(), Ok(set) if set.origin == new.origin);
    let applied = call.context.await_reload(is_active).await;
    Ok(json_response(StatusCode::OK, &InstalledRuleSet { rule_set: new.describe(), applied }))
}

fn local(firewalls: &Firewalls, request: &Request) -> Report {
    let known = &firewalls.incidents;
    match request {
        Request::Latest => Report {
            incidents: known.latest(INCIDENTS_MAX),
            proposals: known.proposals(PROPOSALS_MAX),
        },
        Request::Incident(id) => {
            Report { incidents: known.find(id).into_iter().collect(), ..Report::default() }
        }
    }
}

async fn gather(firewalls: &Firewalls, call: &Call, request: &Request) -> Gathered<Report> {
    TOPIC.gather(call.replica().cluster(), request).await.map(|others| {
        let mut all = local(firewalls, request);
        for (_, report) in others {
            all.incidents.extend(report.incidents);
            all.proposals.extend(report.proposals);
        }
        all
    })
}
