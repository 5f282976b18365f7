//! `/api/cache`: statistics and purges of the HTTP cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use pontoon_cluster::ProposeError;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Route, Written, gathered_response, json_response,
};
use pontoon_peers::{Gathered, MissingPeers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::Caches;
use crate::purge::{Error, Purge, describe_missing};
use crate::report::{OfMiddleware, Size};

const NOT_USED: &str = "no router has a `plugin.httpCache` middleware";

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CacheStatistics {
    /// Sums over all peers.
    pub middlewares: BTreeMap<String, CacheUsage>,
    pub peers: Vec<PeerCaches>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeerCaches {
    pub name: String,
    pub middlewares: BTreeMap<String, CacheUsage>,
    pub disk: Option<Size>,
    /// A failure of the disk tier in the last five minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_error: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CacheUsage {
    #[serde(flatten)]
    pub counts: OfMiddleware,
    pub hit_ratio: Option<f64>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct CachePurge {
    warnings: Vec<String>,
    /// Unreachable peers, which may serve old responses until they reconnect.
    #[serde(skip_serializing_if = "MissingPeers::is_empty")]
    missing_peers: MissingPeers,
}

fn usage(middlewares: BTreeMap<String, OfMiddleware>) -> BTreeMap<String, CacheUsage> {
    middlewares
        .into_iter()
        .map(|(name, counts)| (name, CacheUsage { hit_ratio: counts.hit_ratio(), counts }))
        .collect()
}

pub(crate) fn routes(caches: &Arc<Caches>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/cache", Access::Read, caches, statistics)
            .returns::<Partial<CacheStatistics>>(),
        Route::new("POST", "/api/cache/purge", Access::Purge, caches, purge)
            .returns::<Written<CachePurge>>(),
    ]
}

async fn statistics(caches: Arc<Caches>, call: Call) -> Outcome {
    let Gathered { value: peers, missing } = caches.gather_statistics(&call.context).await;
    let mut sums = BTreeMap::<String, OfMiddleware>::new();
    for (name, one) in peers.iter().flat_map(|(_, statistics)| &statistics.middlewares) {
        sums.entry(name.clone()).or_default().add(one);
    }
    let peers = peers.into_iter().map(|(name, own)| PeerCaches {
        name,
        middlewares: usage(own.middlewares),
        disk: own.disk,
        disk_error: own.disk_error,
    });
    Ok(gathered_response(
        CacheStatistics { middlewares: usage(sums), peers: peers.collect() },
        &missing,
    ))
}

async fn purge(caches: Arc<Caches>, call: Call) -> Outcome {
    let purge: Purge = serde_json::from_slice(&call.body).map_err(|error| {
        Problem::bad_request(format!(
            "the body must be JSON with lists `tags`, `urls` or `prefixes`, or with `all`: {error}"
        ))
    })?;
    let is_allowed = |host: &str| call.hosts.iter().any(|pattern| pattern.covers(host));
    if !call.hosts.is_empty() && !purge.is_within(is_allowed) {
        let hosts: Vec<_> = call.hosts.iter().map(ToString::to_string).collect();
        let detail = format!(
            "this token may purge only complete URLs and prefixes of {}; nothing was purged",
            hosts.join(", ")
        );
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    let revision = caches.purge(call.replica(), &purge).await.map_err(|error| match error {
        Error::Write(error) => error.into(),
        Error::Uncommitted { ref cause, ref missing } => uncommitted(&error, cause, missing),
        invalid => Problem::bad_request(format!("{invalid}; nothing was purged")),
    })?;
    let progress = call.progress.applied(&call.query, revision).await;
    let mut members = call.replica().cluster().map_or_default(|it| it.status().peers);
    members.retain(|member| match &progress.peers {
        Some(awaited) => awaited.iter().all(|peer| peer.name != member.name),
        None => !member.reachable,
    });
    let missing_peers: MissingPeers = members.into_iter().map(|member| member.name).collect();
    let mut warnings = Vec::from_iter((!caches.are_used()).then(|| NOT_USED.to_owned()));
    warnings.extend((!missing_peers.is_empty()).then(|| describe_missing(&missing_peers)));
    let body = CachePurge { warnings, missing_peers };
    Ok(json_response(StatusCode::OK, &Written { body, progress }))
}

/// Not a success, since a restart of this peer would keep the purge from the `missing` ones.
fn uncommitted(error: &Error, cause: &ProposeError, missing: &MissingPeers) -> Problem {
    let detail = if missing.is_empty() {
        error.to_string()
    } else {
        format!("{error}; {}", describe_missing(missing))
    };
    let problem = if matches!(cause, ProposeError::Unknown) {
        Problem::new(StatusCode::GATEWAY_TIMEOUT, detail).with("outcome", json!("unknown"))
    } else {
        Problem::no_quorum(detail, Duration::from_secs(1))
    };
    let hint = "this peer commits it when a quorum returns; if it restarts first, purge again";
    problem.with("missingPeers", json!(missing)).with("hint", json!(hint))
}
