//! The HTTP client for Consul and Nomad agents, whose APIs are similar: JSON, tokens in headers, and blocking queries.

use std::fmt::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::select_all;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_base::waits::capped;
use pontoon_config::value::{ClientTls, Secret};
use pontoon_upstream::FetchError;
use pontoon_upstream::outbound::Client;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::heartbeat;

/// The timeout of a non-blocking query.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The default wait of a blocking query. The agents' own is five minutes, but a broken connection goes unnoticed for this long.
const WAIT: Duration = Duration::from_mins(1);
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The characters to escape in a path.
const PATH: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?');

/// Why a request to an agent failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{path}: returned {status}: {message}")]
    Status { path: String, status: StatusCode, message: String },
    #[error("{path}: invalid response: {source}")]
    Reply { path: String, source: serde_json::Error },
    #[error("{path}: the agent's ACLs hide all results: give the token read permission")]
    Hidden { path: String },
}

/// The client for one agent.
pub(super) struct Agent {
    client: Client,
    headers: HeaderMap,
    /// Parameters of all queries, each with `&` before it.
    query: String,
    wait: Duration,
}

/// Something that is watched.
pub(super) struct Place {
    path: String,
    /// The last index seen; initially 0.
    index: u64,
}

impl Place {
    pub(super) fn new(path: impl Into<String>) -> Self {
        Self { path: path.into(), index: 0 }
    }
}

/// An agent's decoded response.
pub(super) struct Reply<T> {
    /// `None`: there is no such thing.
    pub(super) found: Option<T>,
    /// The index of the latest change; 0 if the agent sent none.
    pub(super) index: u64,
    /// There may be more, which our token may not see.
    pub(super) is_filtered: bool,
}

/// Notices from the responses to one query that an agent has lost data or has begun to hide some.
#[derive(Default)]
pub(super) struct Continuity {
    index: u64,
    is_filtered: bool,
    is_broken: bool,
}

impl Continuity {
    pub(super) fn observe<T>(&mut self, reply: &Reply<T>) {
        self.is_broken |= reply.index < self.index || (reply.is_filtered && !self.is_filtered);
        (self.index, self.is_filtered) = (reply.index, reply.is_filtered);
    }

    /// Whether that has happened since the last call.
    pub(super) fn take_break(&mut self) -> bool {
        std::mem::take(&mut self.is_broken)
    }
}

impl Agent {
    /// The agent at a URL, or at `unix:///PATH`. It does not connect yet; files of `tls` are read.
    pub(super) fn new(url: &str, tls: Option<&ClientTls>) -> Result<Self, String> {
        let client = Client::with_tls(url, tls, 8).map_err(|error| error.to_string())?;
        Ok(Self { client, headers: HeaderMap::new(), query: String::new(), wait: WAIT })
    }

    /// The agent's URL.
    #[cfg(test)]
    pub(super) fn url(&self) -> &str {
        self.client.server().url()
    }

    /// Adds a secret header, if there is a secret.
    pub(super) fn with_secret(
        mut self,
        name: &'static str,
        secret: &Secret,
    ) -> Result<Self, String> {
        if !secret.is_empty() {
            let value = HeaderValue::from_str(secret.expose());
            let mut value = value.map_err(|_error| "token: it cannot be sent".to_owned())?;
            value.set_sensitive(true);
            self.headers.insert(HeaderName::from_static(name), value);
        }
        Ok(self)
    }

    /// Adds a name and a password for HTTP's basic authentication.
    pub(super) fn with_password(self, username: &str, password: &Secret) -> Result<Self, String> {
        let pair = STANDARD.encode(format!("{username}:{}", password.expose()));
        self.with_secret("authorization", &Secret::from(format!("Basic {pair}")))
    }

    /// Adds a parameter to each query, if it has a value.
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            let value = utf8_percent_encode(value, NON_ALPHANUMERIC);
            write!(self.query, "&{name}={value}").expect("a text takes all");
        }
        self
    }

    /// Adds a flag to each query, if it is set.
    pub(super) fn with_flag(mut self, name: &str, is_set: bool) -> Self {
        if is_set {
            write!(self.query, "&{name}").expect("a text takes all");
        }
        self
    }

    /// Sets the longest wait for a change.
    pub(super) fn waiting(mut self, wait: Option<Duration>) -> Self {
        self.wait = wait.unwrap_or(WAIT);
        self
    }

    /// Fetches `path` without blocking. It may end with `?` and parameters.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Reply<T>, Error> {
        self.send_query(path, "", capped(TIMEOUT)).await
    }

    /// A blocking query, which returns after a change beyond `index`, or when the wait expires.
    pub(super) async fn newer<T: DeserializeOwned>(
        &self,
        path: &str,
        index: u64,
    ) -> Result<Reply<T>, Error> {
        let wait = self.wait.as_millis();
        // Agents add up to a sixteenth as jitter.
        let timeout = self.wait + self.wait / 16 + TIMEOUT;
        let query = format!("&index={index}&wait={wait}ms");
        let silence = heartbeat::failure(&self.client, self.request("/v1/status/leader"));
        let mut reply = tokio::select! {
            reply = self.send_query(path, &query, timeout) => reply?,
            error = silence => return Err(error.into()),
        };
        // The index was reset, so waiting for the old one would block for a long time.
        if reply.index < index {
            reply.index = 0;
        }
        Ok(reply)
    }

    /// Waits until one of `places` is other than when this was called last; the first time, it does not wait.
    pub(super) async fn changed(&self, places: &mut [Place]) -> Result<(), Error> {
        let mut is_first = false;
        for place in places.iter_mut().filter(|place| place.index == 0) {
            place.index = self.get::<IgnoredAny>(&place.path).await?.index.max(1);
            is_first = true;
        }
        if is_first || places.is_empty() {
            return Ok(());
        }
        let waits = places.iter_mut().map(|place| {
            Box::pin(async move {
                loop {
                    let reply = self.newer::<IgnoredAny>(&place.path, place.index).await?;
                    let index = reply.index.max(1);
                    if std::mem::replace(&mut place.index, index) != index {
                        return Ok(());
                    }
                }
            })
        });
        select_all(waits).await.0
    }

    fn request(&self, target: &str) -> Request<Bytes> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = target.parse().expect("what is percent-encoded is a path");
        *request.headers_mut() = self.headers.clone();
        request
    }

    async fn send_query<T: DeserializeOwned>(
        &self,
        path: &str,
        more: &str,
        timeout: Duration,
    ) -> Result<Reply<T>, Error> {
        let request = self.request(&target(path, &self.query, more));
        let reply = self.client.fetch(request, timeout, RESPONSE_BYTES_MAX).await;
        let reply = reply.inspect_err(|_| self.client.discard_connections())?;
        let index = ["x-consul-index", "x-nomad-index"]
            .iter()
            .find_map(|name| reply.headers().get(*name)?.to_str().ok()?.parse().ok());
        // An agent's 404 has an index, except at its local endpoints. That of a proxy in front of it has none.
        let is_from_agent = index.is_some() || path.starts_with("/v1/agent/");
        let index = index.unwrap_or_default();
        let filtered = reply.headers().get("x-consul-results-filtered-by-acls");
        let is_filtered = filtered.is_some_and(|flag| flag == "true");
        let path = || path.to_owned();
        match reply.status() {
            StatusCode::NOT_FOUND if is_from_agent => Ok(Reply { found: None, index, is_filtered }),
            status if !status.is_success() => {
                const SHOWN_MAX: usize = 200;
                let message = String::from_utf8_lossy(reply.body());
                let message = message.trim().chars().take(SHOWN_MAX).collect();
                Err(Error::Status { path: path(), status, message })
            }
            _ => {
                let found = serde_json::from_slice(reply.body());
                let found = found.map_err(|source| Error::Reply { path: path(), source })?;
                Ok(Reply { found: Some(found), index, is_filtered })
            }
        }
    }
}

/// Path and query of a request.
fn target(path: &str, query: &str, more: &str) -> String {
    let (path, own) = path.split_once('?').unwrap_or((path, ""));
    let path = utf8_percent_encode(path, PATH);
    let all = format!("{own}{query}{more}");
    match all.trim_start_matches('&') {
        "" => path.to_string(),
        all => format!("{path}?{all}"),
    }
}

/// A URL of `host:port`, or of a URL, whose own scheme counts.
pub(super) fn url(address: &str, scheme: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_hold_what_is_set() {
        let agent = Agent::new("http://127.0.0.1:1", None).unwrap();
        let agent = agent.with("dc", "a&b").with("ns", "").with_flag("stale", true);
        assert_eq!(
            target("/v1/kv/a b/?recurse", &agent.query, "&index=3"),
            "/v1/kv/a%20b/?recurse&dc=a%26b&stale&index=3"
        );
        assert_eq!(target("/v1/x", "", ""), "/v1/x");
        let agent = agent.with_password("a", &Secret::from("b".to_owned())).unwrap();
        assert_eq!(agent.headers["authorization"], "Basic YTpi");
        assert!(agent.headers["authorization"].is_sensitive());
        assert!(agent.with_secret("x-consul-token", &Secret::from("\n".to_owned())).is_err());
    }

    #[test]
    fn an_address_may_be_a_url() {
        assert_eq!(url("127.0.0.1:8500", "https"), "https://127.0.0.1:8500");
        assert_eq!(url("http://a.test", "https"), "http://a.test");
    }
}
