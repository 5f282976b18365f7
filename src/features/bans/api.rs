//! `/api/bans`: lists, adds and lifts bans.

pub mod files;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use pontoon_base::date;
use pontoon_config::value;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Route, WriteProgress, Written, blocking,
    gathered_response, json_response, page_of,
};
use pontoon_http::Response;
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::manual::{self, Entry, Error, Lifted};
use crate::{Bans, audit, index, published, risks};

const ADDRESSES_MAX: usize = 10_000;
const DEFAULT_DURATION: Duration = Duration::from_hours(24);
const NOT_ENFORCED: &str = "no router has a `ban` middleware, so bans have no effect: define a middleware with `ban: {}`, and list it in the `middlewares` of an entry point or a router";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NewBans {
    address: Option<String>,
    addresses: Vec<String>,
    duration: Option<String>,
    reason: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ActiveBan {
    /// An address or a network.
    pub address: String,
    pub reason: String,
    pub until: String,
    /// Null for a ban by an operator.
    pub middleware: Option<String>,
    /// The named list that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list: Option<String>,
    /// It is in the replicated state.
    pub stored: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AddedBans {
    pub addresses: Vec<String>,
    pub until: String,
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The warnings that call for a confirmation: a ban covers the caller or a huge range.
    #[serde(default)]
    pub risks: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LiftedBans {
    pub removed: usize,
    /// About other bans that still apply.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl From<Entry<'_>> for ActiveBan {
    fn from(entry: Entry<'_>) -> Self {
        Self {
            address: index::text(entry.network),
            reason: entry.reason.into_owned(),
            until: date::rfc3339(entry.until.as_secs()),
            middleware: Some(entry.middleware.into_owned()).filter(|name| !name.is_empty()),
            list: Some(entry.list.to_owned()).filter(|name| !name.is_empty()),
            stored: entry.key.is_some(),
        }
    }
}

fn duration(text: &str) -> Result<Duration, Problem> {
    let invalid = || {
        Problem::bad_request(format!(
            "`{text}` is not a duration such as 30m, 12h or 7d; nothing was changed"
        ))
    };
    text.parse().ok().and_then(value::Duration::positive).ok_or_else(invalid)
}

pub(crate) fn routes(bans: &Arc<Bans>) -> Vec<Route> {
    // First, because `{address}` would match their paths too.
    let mut routes = files::routes(bans);
    routes.extend([
        Route::new("GET", "/api/bans", Access::Read, bans, |bans, call| {
            blocking(move || Ok(list(&bans, &call)))
        })
        .returns::<Vec<ActiveBan>>(),
        Route::new("POST", "/api/bans", Access::Write, bans, add)
            .with_parameters(&["dryRun"])
            .returns::<Written<AddedBans>>(),
        Route::new("DELETE", "/api/bans/{address}", Access::Write, bans, remove)
            .with_parameters(&["list"])
            .returns::<Partial<Written<LiftedBans>>>(),
        Route::new("DELETE", "/api/bans/{address}/{bits}", Access::Write, bans, remove)
            .with_parameters(&["list"])
            .returns::<Partial<Written<LiftedBans>>>(),
    ]);
    routes
}

/// `search` is an address that the bans cover, or part of their text. Blocks.
fn list(bans: &Bans, call: &Call) -> Response {
    let search = call.query.get("search").unwrap_or_default().trim();
    let covered = pontoon_http::networks::network(search).ok();
    let snapshot = Arc::clone(&bans.index.load());
    let mut all = bans.list(&snapshot);
    all.retain(|entry| match covered {
        Some(network) => entry.network.contains(&network) || network.contains(&entry.network),
        None => {
            search.is_empty()
                || [&*index::text(entry.network), &*entry.reason, &*entry.middleware, entry.list]
                    .iter()
                    .any(|text| text.contains(search))
        }
    });
    // A long list must not hide the single bans.
    all.sort_by_key(|entry| (!entry.list.is_empty(), entry.network));
    page_of(all, &call.query, ActiveBan::from)
}

async fn add(bans: Arc<Bans>, call: Call) -> Outcome {
    let new: NewBans = serde_json::from_slice(&call.body).map_err(|error| {
        Problem::bad_request(format!(
            "the body must be JSON with `addresses`, and may have `duration` and `reason`: {error}"
        ))
    })?;
    let networks = new.address.iter().chain(&new.addresses).map(|text| manual::network(text));
    let networks = published::sorted(networks.collect::<Result<_, _>>()?);
    if !(1..=ADDRESSES_MAX).contains(&networks.len()) {
        return Err(Problem::bad_request(format!(
            "give 1 to {ADDRESSES_MAX} addresses; nothing was changed"
        )));
    }
    let duration = new.duration.as_deref().map_or(Ok(DEFAULT_DURATION), duration)?;
    let reason =
        if new.reason.is_empty() { format!("added by {}", call.author) } else { new.reason };
    let writes = bans.additions(&networks, duration, &reason)?;
    let risks = risks::assess(&networks, caller(&bans, &call));
    let body = AddedBans {
        addresses: networks.iter().copied().map(index::text).collect(),
        until: date::rfc3339((pontoon_base::clock::now() + duration).as_secs()),
        warnings: warnings(&bans, &risks),
        risks,
    };
    if is_dry_run(&call) {
        return Ok(dry_run_response(&call, body));
    }
    if let Some(revision) = call.key.earlier(call.replica()).await? {
        return Ok(json_response(StatusCode::OK, &call.applied(revision, body).await));
    }
    let revision = bans.commit(call.replica(), &writes).await?;
    audit::Entry::added(&networks, "", &reason).record(&call).await;
    call.key.remember(call.replica()).await;
    Ok(json_response(StatusCode::OK, &call.applied(revision, body).await))
}

async fn remove(bans: Arc<Bans>, call: Call) -> Outcome {
    let network = manual::network(&call.values.join("/"))?;
    call.replica().linearizable().await?;
    if let Some(response) = lifted_earlier(&call).await? {
        return Ok(response);
    }
    let list = call.query.get("list").unwrap_or_default();
    let Gathered { value, missing } = bans.remove(call.replica(), network, list).await;
    let Lifted { revision, count, warnings } = value.map_err(|error| match error {
        Error::NotBanned(_) => Problem::from(error).with_missing_peers(&missing),
        error => error.into(),
    })?;
    audit::Entry::lifted(&[network], list).record(&call).await;
    call.key.remember(call.replica()).await;
    let body = LiftedBans { removed: count, warnings };
    Ok(gathered_response(call.applied(revision, body).await, &missing))
}

/// The response to a repetition, which must neither fail nor lift bans that were added since.
async fn lifted_earlier(call: &Call) -> Result<Option<Response>, Problem> {
    let Some(revision) = call.key.earlier(call.replica()).await? else { return Ok(None) };
    let warnings = vec!["an earlier attempt has lifted the bans".to_owned()];
    let body = LiftedBans { removed: 0, warnings };
    Ok(Some(json_response(StatusCode::OK, &call.applied(revision, body).await)))
}

/// `None` if no ban applies to the caller.
fn caller(bans: &Bans, call: &Call) -> Option<IpAddr> {
    (!bans.is_exempt(call.client)).then_some(call.client)
}

fn warnings(bans: &Bans, risks: &[String]) -> Vec<String> {
    let unenforced = (!bans.are_enforced()).then(|| NOT_ENFORCED.to_owned());
    unenforced.into_iter().chain(risks.iter().cloned()).collect()
}

fn is_dry_run(call: &Call) -> bool {
    call.query.all("dryRun").contains(&"true")
}

fn dry_run_response(call: &Call, body: impl Serialize) -> Response {
    let revision = call.replica().documents().revision;
    let progress =
        WriteProgress { revision, applied: false, earlier_releases: Vec::new(), peers: None };
    json_response(StatusCode::OK, &Written { body, progress })
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Write(error) => return error.into(),
            Error::Incomplete(_) => {
                return Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string())
                    .with("outcome", "unknown".into());
            }
            Error::Full { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            Error::NotBanned(_) | Error::NotListed { .. } | Error::NoList(_) => {
                StatusCode::NOT_FOUND
            }
            Error::Within { .. }
            | Error::Exempt(_)
            | Error::Listed { .. }
            | Error::AllSkipped(_)
            | Error::EarlierRelease => StatusCode::CONFLICT,
            Error::Network(_)
            | Error::Everybody(_)
            | Error::Reason
            | Error::Name(_)
            | Error::File(_) => StatusCode::BAD_REQUEST,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}
