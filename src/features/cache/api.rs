//! `/api/cache`: statistics and purges of the HTTP cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Route, Written, gathered_response, json_response,
};
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::Serialize;

use crate::Caches;
use crate::purge::{Error, Purge};
use crate::report::{OfMiddleware, Size};

const NOT_USED: &str = "no router has a `plugin.httpCache` middleware";

#[derive(Serialize, JsonSchema)]
struct CacheStatistics {
    /// Sums over all peers.
    middlewares: BTreeMap<String, CacheUsage>,
    peers: Vec<PeerCaches>,
}

#[derive(Serialize, JsonSchema)]
struct PeerCaches {
    name: String,
    middlewares: BTreeMap<String, CacheUsage>,
    disk: Option<Size>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct CacheUsage {
    #[serde(flatten)]
    counts: OfMiddleware,
    hit_ratio: Option<f64>,
}

#[derive(Serialize, JsonSchema)]
struct CachePurge {
    warnings: Vec<&'static str>,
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
    call.progress.records_available().await;
    let revision = caches.purge(call.replica(), &purge).await.map_err(|error| match error {
        Error::Write(error) => error.into(),
        invalid => Problem::bad_request(format!("{invalid}; nothing was purged")),
    })?;
    let body = CachePurge { warnings: Vec::from_iter((!caches.are_used()).then_some(NOT_USED)) };
    Ok(json_response(StatusCode::OK, &call.applied(revision, body).await))
}
