//! `/api/bans`: lists, adds and lifts bans.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use pontoon_bans::index;
use pontoon_bans::manual::{self, Entry, Error};
use pontoon_config::value;
use pontoon_http::Response;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::{Asked, Head, Inner};
use super::problem::Problem;
use super::{answer, certificates, list};

const ADDRESSES_MAX: usize = 10_000;
const DEFAULT_DURATION: Duration = Duration::from_hours(24);
const NOT_ENFORCED: &str = "no router has a `ban` middleware, so bans have no effect: add `ban: {}` to an entry point or a router";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Wanted {
    address: Option<String>,
    addresses: Vec<String>,
    duration: Option<String>,
    reason: String,
}

fn shown(entry: &Entry) -> Value {
    json!({
        "address": index::text(entry.network),
        "reason": entry.reason,
        "until": certificates::timestamp(entry.until),
        "middleware": Some(&entry.middleware).filter(|name| !name.is_empty()),
        "stored": entry.is_stored,
    })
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

impl Inner {
    /// `search` is an address that the bans cover, or part of their text. Blocks.
    pub(super) fn bans(&self, head: &Head) -> Response {
        let search = head.query.get("search").unwrap_or_default().trim();
        let covered = pontoon_http::networks::network(search).ok();
        let mut all = self.parts.plugins.loaded.bans.list();
        all.retain(|entry| match covered {
            Some(network) => entry.network.contains(&network) || network.contains(&entry.network),
            None => {
                search.is_empty()
                    || [&index::text(entry.network), &entry.reason, &entry.middleware]
                        .iter()
                        .any(|text| text.contains(search))
            }
        });
        list::page_of(all, &head.query, |entry| shown(&entry))
    }

    pub(super) async fn add_bans(&self, asked: &Asked) -> Result<Response, Problem> {
        let wanted: Wanted = serde_json::from_slice(&asked.body)
            .map_err(|error| Problem::bad_request(format!("the body must be JSON with `addresses`, and may have `duration` and `reason`: {error}")))?;
        let networks =
            wanted.address.iter().chain(&wanted.addresses).map(|text| manual::network(text));
        let networks = networks.collect::<Result<BTreeSet<_>, _>>()?;
        if !(1..=ADDRESSES_MAX).contains(&networks.len()) {
            return Err(Problem::bad_request(format!(
                "give 1 to {ADDRESSES_MAX} addresses; nothing was changed"
            )));
        }
        let duration = wanted.duration.as_deref().map_or(Ok(DEFAULT_DURATION), duration)?;
        let reason = if wanted.reason.is_empty() {
            format!("added by {}", asked.head.author)
        } else {
            wanted.reason
        };
        let bans = &self.parts.plugins.loaded.bans;
        self.await_records().await;
        let revision = bans.add(self.replica(), &networks, duration, &reason).await?;
        let until = certificates::timestamp(pontoon_base::clock::now() + duration);
        let warnings = Vec::from_iter((!bans.are_enforced()).then_some(NOT_ENFORCED));
        let addresses: Vec<_> = networks.into_iter().map(index::text).collect();
        let body = json!({"addresses": addresses, "until": until, "warnings": warnings});
        Ok(answer(StatusCode::OK, &self.with_progress(&asked.head, revision, body).await))
    }

    pub(super) async fn remove_bans(&self, asked: &Asked) -> Result<Response, Problem> {
        let parts: Vec<_> =
            (0..asked.values.0.len()).map(|place| asked.values.text(place)).collect();
        let network = manual::network(&parts.join("/"))?;
        self.replica().linearizable().await?;
        let (revision, removed) =
            self.parts.plugins.loaded.bans.remove(self.replica(), network).await?;
        Ok(answer(
            StatusCode::OK,
            &self.with_progress(&asked.head, revision, json!({"removed": removed})).await,
        ))
    }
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
