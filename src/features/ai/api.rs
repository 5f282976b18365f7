//! `/api/ai`: what the AI gateway does on all peers, its keys, and its cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderValue, StatusCode};
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Query, Route, Written, await_consistency,
    gathered_response, json_response,
};
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::budget::Standing;
use crate::cache::breaker::ModelFailure;
use crate::cache::shadow;
pub use crate::cache::shadow::{ShadowPair, ShadowPairs};
use crate::cache_shard::{About, Filter, Question};
use crate::gateway::Gateway;
use crate::keys::KeyOptions;
use crate::keys::api::{self as keys, RevokedKey};
pub use crate::keys::api::{ChangedKey, CreatedKey};
use crate::models::price_date;
use crate::peers::{KEY_OWNER, summary};
use crate::statistics::Summary;
use crate::targets::split_key;
use crate::usage::{Selection, UsageRow, csv};

/// Accounts that are shown: those nearest to their limits.
const STANDINGS_MAX: usize = 100;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GatewayStatus {
    pub usage: Summary,
    pub targets: BTreeMap<String, TargetStatus>,
    pub budgets: Vec<Standing>,
    #[serde(rename = "cacheFailures")]
    #[serde(default)]
    pub cache_failures: Vec<ModelFailure>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TargetStatus {
    pub model: String,
    pub provider: String,
    pub url: Arc<str>,
    /// The remaining cooldown.
    pub rests_seconds: u64,
    /// The remaining cooldown of single models, in seconds.
    pub resting_models: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UsageReport {
    pub from: String,
    pub to: String,
    pub price_date: String,
    #[schemars(with = "Vec<UsageRow>")]
    pub rows: Vec<Value>,
}

#[derive(Serialize, JsonSchema)]
struct CachedResponses {
    total: usize,
    entries: Vec<CachedResponse>,
}

#[derive(Serialize, JsonSchema)]
struct CachedResponse {
    #[serde(flatten)]
    about: About,
    peer: String,
}

#[derive(Serialize, JsonSchema)]
struct DroppedResponses {
    dropped: usize,
    peers: Vec<String>,
}

/// An empty value is a value: `?key=$UNSET` must not drop the whole cache.
pub(crate) fn filter(query: &Query) -> Filter {
    let [id, middleware, key, model] = ["id", "middleware", "key", "model"]
        .map(|name| query.all(name).first().copied().map(str::to_owned));
    Filter { id, middleware, key, model }
}

pub(crate) fn routes(gateway: &Arc<Gateway>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/ai", Access::Read, gateway, status)
            .returns::<Partial<GatewayStatus>>(),
        Route::new("GET", "/api/ai/usage", Access::Read, gateway, usage)
            .responds(|it| it.json::<UsageReport>(200).media(200, "text/csv")),
        Route::new("GET", "/api/ai/keys", Access::Read, gateway, keys::list)
            .returns::<Vec<KeyOptions>>(),
        Route::new("POST", "/api/ai/keys", Access::Write, gateway, keys::create)
            .responds(|it| it.json::<Written<CreatedKey>>(201)),
        Route::new("GET", "/api/ai/keys/{name}", Access::Read, gateway, keys::get)
            .returns::<KeyOptions>(),
        Route::new("PUT", "/api/ai/keys/{name}", Access::Write, gateway, keys::replace)
            .returns::<Written<ChangedKey>>(),
        Route::new("PATCH", "/api/ai/keys/{name}", Access::Write, gateway, keys::patch)
            .returns::<Written<ChangedKey>>(),
        Route::new("DELETE", "/api/ai/keys/{name}", Access::Write, gateway, keys::revoke)
            .returns::<Written<RevokedKey>>(),
        Route::new("GET", "/api/ai/cache", Access::Read, gateway, list_cached)
            .returns::<Partial<CachedResponses>>(),
        Route::new("GET", "/api/ai/cache/shadow", Access::Owner, gateway, shadow::list)
            .returns::<Partial<ShadowPairs>>(),
        Route::new("DELETE", "/api/ai/cache", Access::Write, gateway, drop_cached)
            .returns::<Partial<DroppedResponses>>()
            .with_parameters(&["id", "middleware", "key", "model"]),
    ]
}

async fn status(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let (Gathered { value: usage, missing }, cache_failures) =
        tokio::join!(summary(&gateway, call.replica()), gateway.cache.failures(&call.context.name));
    let resting = gateway.targets.cooldowns();
    let targets = gateway.targets.all().into_iter().map(|target| {
        let all = resting.iter().map(|(key, time)| (split_key(key), time.as_secs() + 1));
        let own = all.filter(|((id, _), _)| **id == *target.id);
        let seconds = own.clone().map(|(_, seconds)| seconds).max().unwrap_or(0);
        let models = own.filter_map(|((_, model), seconds)| Some((model?.to_owned(), seconds)));
        let fields = TargetStatus {
            model: target.model.clone(),
            provider: target.provider.to_owned(),
            url: target.url.clone(),
            rests_seconds: seconds,
            resting_models: models.collect(),
        };
        (target.id.to_string(), fields)
    });
    let mut budgets = standings(&gateway);
    budgets.sort_by(|one, other| {
        (other.used / other.limit)
            .total_cmp(&(one.used / one.limit))
            .then_with(|| one.source.cmp(&other.source))
    });
    budgets.truncate(STANDINGS_MAX);
    let body = GatewayStatus { usage, targets: targets.collect(), budgets, cache_failures };
    Ok(gathered_response(body, &missing))
}

/// The accounts in use. An account knows only the limit of its last request, and a key may have changed since.
fn standings(gateway: &Gateway) -> Vec<Standing> {
    let (keys, accounts) = (gateway.keys.load(), gateway.budgets.all());
    let keys: BTreeMap<_, _> = keys.values().map(|key| (&*key.name, key)).collect();
    let all = accounts.iter().filter_map(|account| {
        let mut standing = Standing::of(account);
        if standing.owner == KEY_OWNER
            && let Some(key) = keys.get(standing.source.as_str())
        {
            standing.limit = key.limits.iter().find_map(|limit| limit.amount_in(account))?;
        }
        (standing.used > 0.0).then_some(standing)
    });
    all.collect()
}

async fn usage(_: Arc<Gateway>, call: Call) -> Outcome {
    let [from, to, by] = ["from", "to", "by"].map(|name| call.query.get(name));
    let selection =
        Selection::parse(from, to, by).map_err(|error| Problem::bad_request(error.to_string()))?;
    await_consistency(call.replica(), &call.query).await?;
    let (rows, [from, to]) = (selection.rows(call.replica()).await, selection.dates());
    match call.query.get("format") {
        None | Some("json") => Ok(json_response(
            StatusCode::OK,
            &UsageReport { from, to, price_date: price_date().to_owned(), rows },
        )),
        Some("csv") => {
            Ok(crate::body::answer(HeaderValue::from_static("text/csv; charset=utf-8"), csv(&rows)))
        }
        Some(_) => Err(Problem::bad_request("`format` must be `json` or `csv`".to_owned())),
    }
}

async fn list_cached(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let all = gateway.cache.gather(&call.context.name, Question::List(filter(&call.query))).await;
    let (mut total, mut entries) = (0, Vec::new());
    for (peer, reply) in all.value {
        total += reply.count;
        entries.extend(
            reply.entries.into_iter().map(|about| CachedResponse { about, peer: peer.clone() }),
        );
    }
    Ok(gathered_response(CachedResponses { total, entries }, &all.missing))
}

async fn drop_cached(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let all = gateway.cache.gather(&call.context.name, Question::Drop(filter(&call.query))).await;
    let peers: Vec<_> = all.value.iter().map(|(peer, _)| peer.clone()).collect();
    let dropped: usize = all.value.iter().map(|(_, reply)| reply.count).sum();
    Ok(gathered_response(DroppedResponses { dropped, peers }, &all.missing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_parameter_does_not_mean_the_whole_cache() {
        let chosen = filter(&Query::parse("id=&model=m"));
        assert_eq!(chosen.id.as_deref(), Some(""));
        assert_eq!((chosen.model.as_deref(), chosen.key.as_deref()), (Some("m"), None));
    }
}
