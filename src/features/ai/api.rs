//! `/api/ai`: what the AI gateway does on all peers, its keys, and its cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderValue, StatusCode, header};
use pontoon_base::{clock, hex};
use pontoon_cluster::{Command, Expected, PatchDocument, Reply};
use pontoon_config::decode;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Query, Route, Written, await_consistency,
    gathered_response, json_response, timestamp,
};
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::budget::Standing;
use crate::cache_shard::{About, Filter, Question};
use crate::gateway::Gateway;
use crate::keys::KeyOptions;
use crate::models::price_date;
use crate::peers::{KEY_OWNER, KEYS, keys, summary};
use crate::statistics::Summary;
use crate::targets::split_key;
use crate::usage::{Selection, UsageRow, csv};

/// Accounts that are shown: those nearest to their limits.
const STANDINGS_MAX: usize = 100;
const KEYS_MAX: usize = 10_000;

#[derive(Serialize, JsonSchema)]
struct GatewayStatus {
    usage: Summary,
    targets: BTreeMap<String, TargetStatus>,
    budgets: Vec<Standing>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TargetStatus {
    model: String,
    provider: &'static str,
    url: Arc<str>,
    /// The remaining cooldown.
    rests_seconds: u64,
    /// The remaining cooldown of single models, in seconds.
    resting_models: BTreeMap<String, u64>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct UsageReport {
    from: String,
    to: String,
    price_date: &'static str,
    #[schemars(with = "Vec<UsageRow>")]
    rows: Vec<Value>,
}

#[derive(Serialize, JsonSchema)]
struct CreatedKey {
    #[serde(flatten)]
    options: KeyOptions,
    /// No other response contains it.
    key: String,
}

#[derive(Serialize, JsonSchema)]
struct RevokedKey {
    name: String,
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

fn without_digest(key: KeyOptions) -> KeyOptions {
    KeyOptions { sha256: String::new(), ..key }
}

/// An empty value is a value: `?key=$UNSET` must not drop the whole cache.
fn filter(query: &Query) -> Filter {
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
        Route::new("GET", "/api/ai/keys", Access::Read, gateway, list_keys)
            .returns::<Vec<KeyOptions>>(),
        Route::new("POST", "/api/ai/keys", Access::Write, gateway, create_key)
            .responds(|it| it.json::<Written<CreatedKey>>(201)),
        Route::new("DELETE", "/api/ai/keys/{name}", Access::Write, gateway, revoke_key)
            .returns::<Written<RevokedKey>>(),
        Route::new("GET", "/api/ai/cache", Access::Read, gateway, list_cached)
            .returns::<Partial<CachedResponses>>(),
        Route::new("DELETE", "/api/ai/cache", Access::Write, gateway, drop_cached)
            .returns::<Partial<DroppedResponses>>()
            .with_parameters(&["id", "middleware", "key", "model"]),
    ]
}

async fn status(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let Gathered { value: usage, missing } = summary(&gateway, call.replica()).await;
    let resting = gateway.targets.resting();
    let targets = gateway.targets.all().into_iter().map(|target| {
        let all = resting.iter().map(|(key, time)| (split_key(key), time.as_secs() + 1));
        let own = all.filter(|((id, _), _)| **id == *target.id);
        let seconds = own.clone().map(|(_, seconds)| seconds).max().unwrap_or(0);
        let models = own.filter_map(|((_, model), seconds)| Some((model?.to_owned(), seconds)));
        let fields = TargetStatus {
            model: target.model.clone(),
            provider: target.provider,
            url: target.url.clone(),
            rests_seconds: seconds,
            resting_models: models.collect(),
        };
        (target.id.to_string(), fields)
    });
    let mut budgets: Vec<_> = gateway
        .budgets
        .all()
        .iter()
        .map(|account| Standing::of(account))
        .filter(|one| one.used > 0.0)
        .collect();
    budgets.sort_by(|one, other| {
        (other.used / other.limit)
            .total_cmp(&(one.used / one.limit))
            .then_with(|| one.source.cmp(&other.source))
    });
    budgets.truncate(STANDINGS_MAX);
    let body = GatewayStatus { usage, targets: targets.collect(), budgets };
    Ok(gathered_response(body, &missing))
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
            &UsageReport { from, to, price_date: price_date(), rows },
        )),
        Some("csv") => {
            Ok(crate::body::answer(HeaderValue::from_static("text/csv; charset=utf-8"), csv(&rows)))
        }
        Some(_) => Err(Problem::bad_request("`format` must be `json` or `csv`".to_owned())),
    }
}

async fn list_keys(_: Arc<Gateway>, call: Call) -> Outcome {
    await_consistency(call.replica(), &call.query).await?;
    Ok(json_response(
        StatusCode::OK,
        &keys(call.replica()).into_iter().map(without_digest).collect::<Vec<_>>(),
    ))
}

/// The key itself is in this answer, and nowhere else.
async fn create_key(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let invalid = |problem: String| {
        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{problem}; nothing was changed"))
    };
    let requested: KeyOptions = decode::json(&call.body).map_err(invalid)?;
    if !requested.sha256.is_empty() {
        return Err(invalid("the key is generated by the server: omit `sha256`".to_owned()));
    }
    let secret = format!("sk-pontoon-{}", hex::lower(&rand::random::<[u8; 24]>()));
    let created = timestamp(clock::now());
    let key = KeyOptions {
        sha256: hex::lower(&Sha256::digest(&secret)),
        created,
        by: call.author.clone(),
        ..requested
    };
    key.build(KEY_OWNER).map_err(invalid)?;
    if gateway.keys.load().len() >= KEYS_MAX {
        return Err(invalid(format!("there are {KEYS_MAX} keys: revoke some")));
    }
    let patch = PatchDocument {
        set: vec![(key.name.clone(), json!(key).to_string().into(), Expected::Absent)],
        ..PatchDocument::default()
    };
    let taken = Problem::new(
        StatusCode::CONFLICT,
        format!("key `{}` already exists: revoke it, or choose another name", key.name),
    );
    let body = CreatedKey { options: without_digest(key), key: secret };
    let mut response =
        json_response(StatusCode::CREATED, &change_keys(&call, patch, body).await?.ok_or(taken)?);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

async fn revoke_key(_: Arc<Gateway>, call: Call) -> Outcome {
    let name = call.value(0);
    let patch = PatchDocument {
        delete: vec![(name.to_owned(), Expected::Present)],
        ..PatchDocument::default()
    };
    let body = change_keys(&call, patch, RevokedKey { name: name.to_owned() }).await?;
    Ok(json_response(
        StatusCode::OK,
        &body.ok_or_else(|| Problem::not_found(format!("there is no key `{name}`")))?,
    ))
}

/// `body` with the progress of the change; `None` if the key is not as expected.
async fn change_keys<T>(
    call: &Call,
    patch: PatchDocument,
    body: T,
) -> Result<Option<Written<T>>, Problem> {
    let patch = PatchDocument { provider: KEYS.to_owned(), ..patch };
    match call.replica().propose(Command::patch(patch, &call.author)).await?.reply {
        Reply::Stored { revision, .. } => Ok(Some(call.applied(revision, body).await)),
        Reply::Unchanged | Reply::Conflict { .. } => Ok(None),
        Reply::Refused { reason, .. } => Err(Problem::rejected(&reason)),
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
