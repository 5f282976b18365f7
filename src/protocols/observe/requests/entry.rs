//! One request as the API shows it. It holds no header but the host, no query and no credentials.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::clock;
use pontoon_http::attempts::{Attempt, Attempts};
use pontoon_http::url::{host_of, without_secrets};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Summary;

/// Longer texts are cut.
const TEXT_BYTES_MAX: usize = 512;

/// A request that has ended. Peers exchange it as JSON, so new fields need a default.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// When it ended, in microseconds since 1970.
    // Only peers exchange it; the API has `time` instead.
    #[schemars(skip)]
    #[serde(default)]
    pub time_us: u64,
    pub entry_point: Arc<str>,
    pub client: IpAddr,
    pub method: String,
    pub host: String,
    pub path: String,
    pub status: u16,
    pub router: Option<Arc<str>>,
    pub service: Option<Arc<str>>,
    /// The URL of the server that was tried last.
    pub server: Option<String>,
    /// The peer that has relayed the connection to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<Arc<str>>,
    /// The middleware that has responded itself.
    pub middleware: Option<Arc<str>>,
    /// See [`pontoon_http::FailureKind`].
    pub reason: Option<String>,
    pub message: Option<String>,
    pub duration_ms: f64,
    /// Until the server's response headers.
    pub upstream_ms: Option<f64>,
    pub retries: u32,
    /// Empty unless there were several.
    #[serde(default)]
    pub attempts: Vec<AttemptEntry>,
    pub response_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RequestAttempt")]
pub struct AttemptEntry {
    pub address: Arc<str>,
    /// A status, or why there was no response.
    pub outcome: String,
}

impl From<&Attempt> for AttemptEntry {
    fn from(attempt: &Attempt) -> Self {
        Self { address: attempt.address.clone(), outcome: attempt.outcome.to_string() }
    }
}

impl Entry {
    pub(super) fn of(summary: &Summary<'_>) -> Self {
        let host = summary.host.map(|host| String::from_utf8_lossy(host.as_bytes()));
        let mut path = cut(summary.uri.map_or("", |uri| uri.path()));
        if summary.uri.is_some_and(|uri| uri.query().is_some()) {
            path.push_str("?REDACTED");
        }
        let (service, server_url, via, upstream) = match summary.replaced {
            Some(it) => (it.service.as_ref(), it.server_url.as_ref(), it.via.as_ref(), it.duration),
            None => (summary.service, summary.server_url, summary.via, summary.origin_duration),
        };
        Self {
            time_us: u64::try_from(clock::now().as_micros()).unwrap_or(u64::MAX),
            entry_point: summary.entry_point.clone(),
            client: summary.client_address(),
            method: cut(summary.method.as_str()),
            host: cut(host_of(&host.unwrap_or_default())),
            path,
            status: summary.status,
            router: summary.router.cloned(),
            service: service.filter(|name| !name.is_empty()).cloned(),
            server: server_url.map(|url| without_secrets(url)),
            via: via.cloned(),
            middleware: summary.failure.and_then(|failure| failure.middleware.clone()),
            reason: summary.failure.map(|failure| failure.kind.as_str().to_owned()),
            message: summary.failure.map(|failure| cut(&failure.message)),
            duration_ms: milliseconds(summary.duration),
            upstream_ms: server_url.map(|_| milliseconds(upstream)),
            retries: summary.retry_attempts,
            attempts: summary
                .attempts
                .into_iter()
                .flat_map(Attempts::iter)
                .map(Into::into)
                .collect(),
            response_bytes: summary.response_bytes,
        }
    }
}

pub(super) fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

fn cut(text: &str) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text.to_owned();
    }
    format!("{}…", text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sample;

    #[test]
    fn queries_and_logins_are_left_out() {
        let uri = "/cart?token=secret".parse().unwrap();
        let server_url = Some("http://ann:secret@10.0.0.1".into());
        Sample { server_url, uri, ..Sample::default() }.summary(|summary| {
            let entry = Entry::of(summary);
            assert_eq!(entry.path, "/cart?REDACTED");
            assert!(!serde_json::to_string(&entry).unwrap().contains("secret"));
        });
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(cut(&"€".repeat(1000)), "€".repeat(170) + "…");
    }
}
