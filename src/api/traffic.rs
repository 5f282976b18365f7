//! `GET /api/traffic`: the last hour of up to 100 things, summed over all peers.

use http::StatusCode;
use pontoon_http::Response;
use pontoon_observe::traffic::{Asked, Kind, NAMES_MAX, POINTS_MAX, Series};
use serde_json::{Map, Value, json};

use super::answer;
use super::parts::{Head, Inner, number};
use super::problem::Problem;

const POINTS_DEFAULT: usize = 60;

/// What traffic is asked of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Of {
    All,
    Peer,
    Each(Kind),
}

impl Of {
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
pub(super) fn short(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Rates and milliseconds.
fn shown(series: &Series) -> Value {
    let line = |rates: &[f64]| rates.iter().copied().map(short).collect::<Vec<_>>();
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
    let shown = percentiles
        .map(|(name, part)| (name.to_owned(), json!(short(series.durations.percentile_ms(part)))));
    shown.into_iter().collect()
}

/// Of the whole, at this moment.
pub(super) fn moment(series: &Series) -> Value {
    let mut shown = durations(series);
    shown.insert("rate".to_owned(), json!(series.rate.last().copied().map(short)));
    shown.insert("errors".to_owned(), json!(series.errors.last().copied().map(short)));
    shown.insert("clientErrors".to_owned(), json!(series.client_errors.last().copied().map(short)));
    shown.insert("redirects".to_owned(), json!(series.redirects.last().copied().map(short)));
    Value::Object(shown)
}

/// What all peers have together.
pub(super) fn sum(peers: &[(String, Series)]) -> Series {
    let mut all = peers.iter().map(|(_, series)| series);
    let mut sum = all.next().cloned().unwrap_or_default();
    all.for_each(|more| sum.add(more));
    sum
}

impl Inner {
    pub(super) async fn traffic(&self, head: &Head) -> Result<Response, Problem> {
        let of = Of::parse(head.query.get("of"))?;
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
        let told: Map<String, Value> = match of {
            Of::All => {
                let all = sum(&everywhere.by_peer(points).await);
                [("all".to_owned(), shown(&all))].into_iter().collect()
            }
            Of::Peer => {
                let peers = everywhere.by_peer(points).await.into_iter();
                let peers = peers.map(|(name, series)| match name.as_str() {
                    "" => (self.parts.name.clone(), series),
                    _ => (name, series),
                });
                let wanted = peers.filter(|(name, _)| names.is_empty() || names.contains(name));
                wanted.map(|(name, series)| (name, shown(&series))).collect()
            }
            Of::Each(_) if names.is_empty() => {
                return Err(Problem::bad_request("`name` is missing; it may be given 100 times"));
            }
            Of::Each(kind) => {
                let service = head.query.get("service").unwrap_or_default();
                let asked = Asked::names(kind, names.clone(), points).within(service);
                let (series, missing) = (everywhere.series(&asked).await, everywhere.missing());
                let partial = |series| {
                    let mut shown = shown(series);
                    if let Some(fields) = shown.as_object_mut().filter(|_| !missing.is_empty()) {
                        fields.insert("missingPeers".to_owned(), json!(missing));
                    }
                    shown
                };
                names.into_iter().zip(series.iter().map(partial)).collect()
            }
        };
        Ok(answer(StatusCode::OK, &told))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_known_or_refused() {
        assert_eq!(Of::parse(None).unwrap(), Of::All);
        assert_eq!(Of::parse(Some("server")).unwrap(), Of::Each(Kind::Server));
        assert_eq!(Of::parse(Some("servers")).unwrap_err().status(), StatusCode::BAD_REQUEST);
    }
}
