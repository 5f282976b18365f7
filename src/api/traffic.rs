//! `GET /api/traffic`: the last hour of up to 100 objects, summed over all peers.

use http::StatusCode;
use pontoon_feature::api::problem::Problem;
use pontoon_feature::api::with_missing_peers;
use pontoon_http::Response;
use pontoon_observe::traffic::{Kind, NAMES_MAX, POINTS_MAX, Query, Series};
use pontoon_peers::Gathered;
use serde_json::{Map, Value, json};

use super::json_response;
use super::parts::{ApiState, RequestHead, number};

const POINTS_DEFAULT: usize = 60;

/// What traffic is asked of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    Peer,
    Each(Kind),
}

impl Scope {
    fn parse(text: Option<&str>) -> Result<Self, Problem> {
        Ok(match text {
            None | Some("all") => Self::All,
            Some("peer") => Self::Peer,
            Some("entryPoint") => Self::Each(Kind::EntryPoint),
            Some("router") => Self::Each(Kind::Router),
            Some("service") => Self::Each(Kind::Service),
            Some("server") => Self::Each(Kind::Server),
            Some(other) => {
                let known = "`all`, `peer`, `entryPoint`, `router`, `service` or `server`";
                return Err(Problem::bad_request(format!("`of` must be {known}, not `{other}`")));
            }
        })
    }
}

/// With three digits behind the point, which is more than anybody reads.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Rates and milliseconds.
fn shown(series: &Series) -> Value {
    let line = |rates: &[f64]| rates.iter().copied().map(rounded).collect::<Vec<_>>();
    let mut shown = durations(series);
    shown.insert("step".to_owned(), json!(series.step));
    shown.insert("rate".to_owned(), json!(line(&series.rate)));
    shown.insert("errors".to_owned(), json!(line(&series.errors)));
    shown.insert("clientErrors".to_owned(), json!(line(&series.client_errors)));
    shown.insert("redirects".to_owned(), json!(line(&series.redirects)));
    Value::Object(shown)
}

fn durations(series: &Series) -> Map<String, Value> {
    let percentiles = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99)];
    let shown = percentiles.map(|(name, part)| {
        (name.to_owned(), json!(rounded(series.durations.percentile_ms(part))))
    });
    shown.into_iter().collect()
}

/// Of the whole, at this moment.
pub(super) fn latest_values(series: &Series) -> Value {
    let mut shown = durations(series);
    shown.insert("rate".to_owned(), json!(series.rate.last().copied().map(rounded)));
    shown.insert("errors".to_owned(), json!(series.errors.last().copied().map(rounded)));
    shown.insert(
        "clientErrors".to_owned(),
        json!(series.client_errors.last().copied().map(rounded)),
    );
    shown.insert("redirects".to_owned(), json!(series.redirects.last().copied().map(rounded)));
    Value::Object(shown)
}

/// What all peers have together.
pub(super) fn sum(peers: &[(String, Series)]) -> Series {
    let mut all = peers.iter().map(|(_, series)| series);
    let mut sum = all.next().cloned().unwrap_or_default();
    all.for_each(|more| sum.add(more));
    sum
}

impl ApiState {
    pub(super) async fn traffic(&self, head: &RequestHead) -> Result<Response, Problem> {
        let of = Scope::parse(head.query.get("of"))?;
        let points = number(head, "points")?
            .map_or(POINTS_DEFAULT, |points| usize::try_from(points).unwrap_or(POINTS_MAX));
        if !(2..=POINTS_MAX).contains(&points) {
            return Err(Problem::bad_request(format!("`points` must be from 2 to {POINTS_MAX}")));
        }
        let names: Vec<String> = head.query.all("name").into_iter().map(str::to_owned).collect();
        if names.len() > NAMES_MAX {
            let detail = format!("{} names, more than {NAMES_MAX}", names.len());
            return Err(Problem::bad_request(detail));
        }
        let everywhere = &self.parts.traffic;
        let Gathered { value: all, missing } = match of {
            Scope::All => {
                everywhere.by_peer(points).await.map(|peers| vec![("all".to_owned(), sum(&peers))])
            }
            Scope::Peer => everywhere.by_peer(points).await.map(|peers| {
                let peers = peers.into_iter().map(|(name, series)| match name.as_str() {
                    "" => (self.parts.name.clone(), series),
                    _ => (name, series),
                });
                peers.filter(|(name, _)| names.is_empty() || names.contains(name)).collect()
            }),
            Scope::Each(_) if names.is_empty() => {
                return Err(Problem::bad_request("`name` is missing; it may be given 100 times"));
            }
            Scope::Each(kind) => {
                let service = head.query.get("service").unwrap_or_default();
                let query = Query::names(kind, names.clone(), points).within(service);
                everywhere
                    .series(&query)
                    .await
                    .map(|series| names.into_iter().zip(series).collect())
            }
        };
        // The keys of the response are names, so the list is in each value.
        let member = |(name, series): (String, Series)| {
            let mut value = shown(&series);
            if !missing.is_empty() && matches!(of, Scope::Each(_)) {
                pontoon_json::set(&mut value, "missingPeers", json!(missing));
            }
            (name, value)
        };
        let body: Value = all.into_iter().map(member).collect();
        Ok(with_missing_peers(json_response(StatusCode::OK, &body), &missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_known_or_refused() {
        assert_eq!(Scope::parse(None).unwrap(), Scope::All);
        assert_eq!(Scope::parse(Some("server")).unwrap(), Scope::Each(Kind::Server));
        assert_eq!(Scope::parse(Some("servers")).unwrap_err().status(), StatusCode::BAD_REQUEST);
    }
}
