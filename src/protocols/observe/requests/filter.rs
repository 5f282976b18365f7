//! Which requests somebody wants to see.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use pontoon_config::value::Duration;
use pontoon_http::FailureKind;
use pontoon_http::networks::Networks;

use super::entry::{Entry, milliseconds};
use crate::Summary;

/// A request matches if it meets all conditions.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    host: Option<String>,
    router: Option<String>,
    statuses: Vec<RangeInclusive<u16>>,
    clients: Option<Networks>,
    reason: Option<FailureKind>,
    duration_ms_min: f64,
}

/// Why a condition cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("unknown filter `{0}`: use host, router, status, client, reason or minDuration")]
    Unknown(String),
    #[error("`{name}` must be {expected}, not `{value}`")]
    Invalid { name: String, value: String, expected: String },
}

/// What a filter looks at.
struct Facts<'a> {
    host: &'a str,
    router: &'a str,
    status: u16,
    client: IpAddr,
    reason: Option<&'a str>,
    duration_ms: f64,
}

impl Filter {
    /// From the parameters of `GET /api/requests`. Empty values are no condition.
    pub fn parse(conditions: &[(String, String)]) -> Result<Self, FilterError> {
        let mut filter = Self::default();
        for (name, value) in conditions {
            if !value.trim().is_empty() {
                filter.add(name, value.trim())?;
            }
        }
        Ok(filter)
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), FilterError> {
        let invalid = |expected: &str| FilterError::Invalid {
            name: name.to_owned(),
            value: value.to_owned(),
            expected: expected.to_owned(),
        };
        let items = || value.split(',').map(str::trim);
        match name {
            "host" => self.host = Some(host_name(value).to_owned()),
            "router" => self.router = Some(value.to_owned()),
            "status" => {
                let ranges: Option<Vec<_>> = items().map(statuses).collect();
                let expected = "a list of statuses, classes or ranges, such as `404,5xx,400-403`";
                self.statuses.extend(ranges.ok_or_else(|| invalid(expected))?);
            }
            "client" => {
                let networks = Networks::parse(&items().map(str::to_owned).collect::<Vec<_>>());
                let expected = "a list of IP addresses or networks, such as `192.0.2.0/24`";
                self.clients = Some(networks.map_err(|_error| invalid(expected))?);
            }
            "reason" => {
                let known = || FailureKind::ALL.map(FailureKind::as_str).join(", ");
                let kind = FailureKind::named(value);
                self.reason = Some(kind.ok_or_else(|| invalid(&format!("one of {}", known())))?);
            }
            "minDuration" => {
                let duration = value.parse::<Duration>();
                let duration = duration.map_err(|_error| invalid("a duration, such as `500ms`"))?;
                self.duration_ms_min = milliseconds(duration.into());
            }
            _ => return Err(FilterError::Unknown(name.to_owned())),
        }
        Ok(())
    }

    pub(super) fn matches_summary(&self, summary: &Summary<'_>) -> bool {
        self.matches(&Facts {
            host: summary.host.and_then(|host| host.to_str().ok()).unwrap_or_default(),
            router: summary.router.map_or("", |router| router),
            status: summary.status,
            client: summary.client_address(),
            reason: summary.failure.map(|failure| failure.kind.as_str()),
            duration_ms: milliseconds(summary.duration),
        })
    }

    pub(super) fn matches_entry(&self, entry: &Entry) -> bool {
        self.matches(&Facts {
            host: &entry.host,
            router: entry.router.as_deref().unwrap_or_default(),
            status: entry.status,
            client: entry.client,
            reason: entry.reason.as_deref(),
            duration_ms: entry.duration_ms,
        })
    }

    fn matches(&self, facts: &Facts<'_>) -> bool {
        let is_router = |name: &String| {
            facts.router == name || facts.router.rsplit_once('@').is_some_and(|(it, _)| it == name)
        };
        let is_host = |host: &String| host_name(facts.host).eq_ignore_ascii_case(host);
        (self.statuses.is_empty() || self.statuses.iter().any(|it| it.contains(&facts.status)))
            && facts.duration_ms >= self.duration_ms_min
            && self.reason.is_none_or(|kind| Some(kind.as_str()) == facts.reason)
            && self.router.as_ref().is_none_or(is_router)
            && self.host.as_ref().is_none_or(is_host)
            && self.clients.as_ref().is_none_or(|clients| clients.contains(facts.client))
    }
}

fn host_name(host: &str) -> &str {
    pontoon_http::url::without_port(host).trim_end_matches('.')
}

/// `404`, `5xx` or `400-403`.
fn statuses(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.to_ascii_lowercase();
    let (low, high) = text.split_once('-').unwrap_or((&text, &text));
    let (low, high) = (low.replace('x', "0").parse().ok()?, high.replace('x', "9").parse().ok()?);
    (100 <= low && low <= high && high <= 999).then_some(low..=high)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sample;

    fn parse(query: &str) -> Result<Filter, FilterError> {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        Filter::parse(&pairs.map(|(name, value)| (name.into(), value.into())).collect::<Vec<_>>())
    }

    #[test]
    fn live_and_kept_requests_match_alike() {
        for (query, expected) in [
            ("status=&host=", true),
            ("status=404, 2XX", true),
            ("status=400-599", false),
            ("host=Example.org&router=web", true),
            ("host=example", false),
            ("router=web@file&client=192.0.2.0/24", true),
            ("router=web@docker", false),
            ("client=192.0.2.8", false),
            ("minDuration=12ms", true),
            ("minDuration=1s", false),
            ("reason=dns", false),
        ] {
            let filter = parse(query).unwrap();
            Sample::default().summary(|summary| {
                assert_eq!(filter.matches_summary(summary), expected, "{query}");
                assert_eq!(filter.matches_entry(&Entry::of(summary)), expected, "{query}");
            });
        }
    }

    #[test]
    fn mistakes_are_rejected() {
        for query in ["status=5", "status=500-400", "client=me", "reason=x", "minDuration=x", "a=b"]
        {
            assert!(parse(query).is_err(), "{query}");
        }
    }
}
