//! `/api/bans`: lists, adds and lifts bans.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use pontoon_config::value;
use pontoon_feature::api::{
    Access, Call, Outcome, Partial, Problem, Route, Written, blocking, gathered_response,
    json_response, page_of, timestamp,
};
use pontoon_http::Response;
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::manual::{self, Entry, Error};
use crate::{Bans, audit, index};

const ADDRESSES_MAX: usize = 10_000;
const DEFAULT_DURATION: Duration = Duration::from_hours(24);
const NOT_ENFORCED: &str = "no router has a `ban` middleware, so bans have no effect: add `ban: {}` to an entry point or a router";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NewBans {
    address: Option<String>,
    addresses: Vec<String>,
    duration: Option<String>,
    reason: String,
}

#[derive(Serialize, JsonSchema)]
struct ActiveBan {
    /// An address or a network.
    address: String,
    reason: String,
    until: String,
    /// Null for a ban by an operator.
    middleware: Option<String>,
    /// It is in the replicated state.
    stored: bool,
}

#[derive(Serialize, JsonSchema)]
struct AddedBans {
    addresses: Vec<String>,
    until: String,
    warnings: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct LiftedBans {
    removed: usize,
}

impl From<Entry> for ActiveBan {
    fn from(entry: Entry) -> Self {
        Self {
            address: index::text(entry.network),
            reason: entry.reason,
            until: timestamp(entry.until),
            middleware: Some(entry.middleware).filter(|name| !name.is_empty()),
            stored: entry.is_stored,
        }
    }
}

/// As in Go, or a number of days such as `7d`.
fn duration(text: &str) -> Result<Duration, Problem> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u16>().ok());
    let parsed = days
        .map(|days| value::Duration::from_secs(i64::from(days) * 86_400))
        .or_else(|| text.parse().ok());
    let invalid = || {
        Problem::bad_request(format!(
            "`{text}` is not a duration such as 30m, 12h or 7d; nothing was changed"
        ))
    };
    parsed.and_then(value::Duration::positive).ok_or_else(invalid)
}

pub(crate) fn routes(bans: &Arc<Bans>) -> Vec<Route> {
    vec![
        Route::new("GET", "/api/bans", Access::Read, bans, |bans, call| {
            blocking(move || Ok(list(&bans, &call)))
        })
        .returns::<Vec<ActiveBan>>(),
        Route::new("POST", "/api/bans", Access::Write, bans, add).returns::<Written<AddedBans>>(),
        Route::new("DELETE", "/api/bans/{address}", Access::Write, bans, remove)
            .returns::<Partial<Written<LiftedBans>>>(),
        Route::new("DELETE", "/api/bans/{address}/{bits}", Access::Write, bans, remove)
            .returns::<Partial<Written<LiftedBans>>>(),
    ]
}

/// `search` is an address that the bans cover, or part of their text. Blocks.
fn list(bans: &Bans, call: &Call) -> Response {
    let search = call.query.get("search").unwrap_or_default().trim();
    let covered = pontoon_http::networks::network(search).ok();
    let mut all = bans.list();
    all.retain(|entry| match covered {
        Some(network) => entry.network.contains(&network) || network.contains(&entry.network),
        None => {
            search.is_empty()
                || [&index::text(entry.network), &entry.reason, &entry.middleware]
                    .iter()
                    .any(|text| text.contains(search))
        }
    });
    page_of(all, &call.query, ActiveBan::from)
}

async fn add(bans: Arc<Bans>, call: Call) -> Outcome {
    let new: NewBans = serde_json::from_slice(&call.body).map_err(|error| {
        Problem::bad_request(format!(
            "the body must be JSON with `addresses`, and may have `duration` and `reason`: {error}"
        ))
    })?;
    let networks = new.address.iter().chain(&new.addresses).map(|text| manual::network(text));
    let networks = networks.collect::<Result<BTreeSet<_>, _>>()?;
    if !(1..=ADDRESSES_MAX).contains(&networks.len()) {
        return Err(Problem::bad_request(format!(
            "give 1 to {ADDRESSES_MAX} addresses; nothing was changed"
        )));
    }
    let duration = new.duration.as_deref().map_or(Ok(DEFAULT_DURATION), duration)?;
    let reason =
        if new.reason.is_empty() { format!("added by {}", call.author) } else { new.reason };
    call.progress.records_available().await;
    let revision = bans.add(call.replica(), &networks, duration, &reason).await?;
    let until = timestamp(pontoon_base::clock::now() + duration);
    let warnings = Vec::from_iter((!bans.are_enforced()).then_some(NOT_ENFORCED));
    let addresses: Vec<_> = networks.into_iter().map(index::text).collect();
    audit::record(&call, "added", &addresses, Some(&reason)).await;
    let body = AddedBans { addresses, until, warnings };
    Ok(json_response(StatusCode::OK, &call.applied(revision, body).await))
}

async fn remove(bans: Arc<Bans>, call: Call) -> Outcome {
    let network = manual::network(&call.values.join("/"))?;
    call.replica().linearizable().await?;
    let Gathered { value, missing } = bans.remove(call.replica(), network).await;
    let (revision, removed) = value.map_err(|error| match error {
        Error::NotBanned(_) => Problem::from(error).with_missing_peers(&missing),
        error => error.into(),
    })?;
    audit::record(&call, "lifted", &[index::text(network)], None).await;
    Ok(gathered_response(call.applied(revision, LiftedBans { removed }).await, &missing))
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Write(error) => return error.into(),
            Error::NotBanned(_) => StatusCode::NOT_FOUND,
            Error::Within { .. } | Error::Exempt(_) => StatusCode::CONFLICT,
            Error::Network(_) | Error::Everybody(_) | Error::Reason => StatusCode::BAD_REQUEST,
        };
        Self::new(status, format!("{error}; nothing was changed"))
    }
}
