//! `/api/cache`: statistics and purges of the HTTP cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use pontoon_feature::api::{
    Access, Call, Outcome, Problem, Route, gathered_response, json_response,
};
use pontoon_json::set;
use pontoon_peers::Gathered;
use serde_json::{Value, json};

use crate::Caches;
use crate::purge::{Error, Purge};
use crate::report::OfMiddleware;

const NOT_USED: &str = "no router has a `plugin.httpCache` middleware";

fn to_json(middlewares: &BTreeMap<String, OfMiddleware>) -> Value {
    let one = |(name, one): (&String, &OfMiddleware)| {
        let mut shown = json!(one);
        set(&mut shown, "hitRatio", json!(one.hit_ratio()));
        (name.clone(), shown)
    };
    middlewares.iter().map(one).collect()
}

pub(crate) fn routes(caches: &Arc<Caches>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/cache", Access::Read, caches, statistics),
        Route::new("POST", "/api/cache/purge", Access::Write, caches, purge),
    ]
}

async fn statistics(caches: Arc<Caches>, call: Call) -> Outcome {
    let Gathered { value: peers, missing } = caches.gather_statistics(&call.context).await;
    let mut sums = BTreeMap::<String, OfMiddleware>::new();
    for (name, one) in peers.iter().flat_map(|(_, statistics)| &statistics.middlewares) {
        sums.entry(name.clone()).or_default().add(one);
    }
    let peers: Vec<_> = peers.iter().map(|(name, own)| json!({"name": name, "middlewares": to_json(&own.middlewares), "disk": own.disk})).collect();
    Ok(gathered_response(json!({"middlewares": to_json(&sums), "peers": peers}), &missing))
}

async fn purge(caches: Arc<Caches>, call: Call) -> Outcome {
    let purge: Purge = serde_json::from_slice(&call.body).map_err(|error| {
        Problem::bad_request(format!(
            "the body must be JSON with lists `tags`, `urls` or `prefixes`, or with `all`: {error}"
        ))
    })?;
    call.progress.records_available().await;
    let revision = caches.purge(call.replica(), &purge).await.map_err(|error| match error {
        Error::Write(error) => error.into(),
        invalid => Problem::bad_request(format!("{invalid}; nothing was purged")),
    })?;
    let body = json!({"warnings": Vec::from_iter((!caches.are_used()).then_some(NOT_USED))});
    Ok(json_response(StatusCode::OK, &call.applied(revision, body).await))
}
