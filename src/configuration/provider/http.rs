//! `http`: polls an endpoint that returns a dynamic configuration in YAML or JSON.
//!
//! As in Traefik v3. A response that cannot be used changes nothing; all of its errors are logged.
//!
//! Differs: an error in an object affects only that object, as in files.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_config::decode::Error;
use pontoon_config::node::{Document, Format, SIZE_MAX};
use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, text_of};
use pontoon_dynamic::Configuration;
use pontoon_options::options;
use pontoon_upstream::outbound::Client;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::file::inline;
use super::retention::count_routers;
use super::retry::Retry;
use super::{Entries, Provider, ProviderError, Sent, Updates, entries_after, invalid_objects};

/// Between the attempts of a probe.
const PROBE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(250);

/// `providers.http`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "HttpProvider")]
pub struct Http {
    /// URL to poll with GET. Required.
    #[schemars(transform = Mark::Url)]
    pub endpoint: String,
    /// Polling interval. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub(crate) poll_interval: Duration,
    /// Timeout of a poll. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub(crate) poll_timeout: Duration,
    /// Headers to send. Default: none.
    #[schemars(transform = Mark::Headers)]
    pub headers: BTreeMap<String, String>,
    /// TLS settings for the endpoint.
    pub tls: Option<ClientTls>,
    /// Maximum response size in bytes; -1 means no limit. Default: -1.
    #[default(-1)]
    pub(crate) max_response_body_size: i64,
}

/// Polls one endpoint.
pub struct HttpProvider {
    client: Client,
    headers: HeaderMap,
    interval: std::time::Duration,
    timeout: std::time::Duration,
    body_bytes_max: usize,
}

impl HttpProvider {
    /// Does not connect yet. The error names the option.
    pub fn new(options: &Http) -> Result<Self, ProviderError> {
        Self::build(options)
            .map_err(|error| ProviderError::Source(format!("providers.http: {error}")))
    }

    fn build(options: &Http) -> Result<Self, String> {
        let endpoint = &options.endpoint;
        let client = Client::with_tls(endpoint, options.tls.as_ref(), 1)
            .map_err(|error| format!("endpoint: {error}"))?;
        let mut headers = HeaderMap::new();
        for (name, value) in &options.headers {
            let pair = (HeaderName::try_from(name), HeaderValue::from_str(value));
            let (Ok(header), Ok(value)) = pair else {
                return Err(format!("headers: `{name}` has a name or a value that cannot be sent"));
            };
            headers.insert(header, value);
        }
        Ok(Self {
            client: client.following_redirects(),
            headers,
            interval: options.poll_interval.positive().ok_or("pollInterval: must be above 0")?,
            timeout: options.poll_timeout.positive().ok_or("pollTimeout: must be above 0")?,
            body_bytes_max: usize::try_from(options.max_response_body_size)
                .map_or(SIZE_MAX, |limit| limit.min(SIZE_MAX)),
        })
    }

    async fn follow(&self, updates: Updates) {
        let mut sent = Sent::new(updates.clone());
        let mut retry = Retry::new("http", updates.clone());
        let mut entries = Entries::new();
        // The digest of the last body, and why that cannot be used.
        let (mut last, mut rejection) = (None, None);
        let mut is_reused = false;
        let interval = if updates.is_probe() { PROBE_INTERVAL } else { self.interval };
        let mut polls = tokio::time::interval(interval);
        polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !sent.has_ended() {
            polls.tick().await;
            let opened = self.client.server().connections_opened();
            let body = match self.poll().await {
                Ok(body) => body,
                Err(error) => {
                    retry.failed(&error);
                    continue;
                }
            };
            let was_reused = std::mem::replace(
                &mut is_reused,
                opened == self.client.server().connections_opened(),
            );
            let digest = Some(Sha256::digest(&body));
            if last != digest {
                last = digest;
                rejection = apply(&body, &mut entries).err();
                // A new connection is the only trace of a restart between two polls. If the server never keeps one open,
                // it means little, and only the loss of all routers is suspicious.
                if !is_reused && (was_reused || count_routers(entries.keys()) == 0) {
                    updates.begin_epoch();
                }
            }
            if let Some(problem) = &rejection {
                retry.failed(problem);
            } else {
                sent.send(&entries);
                retry.works();
            }
        }
    }

    async fn poll(&self) -> Result<Bytes, String> {
        let request = self.client.request(Method::GET, self.headers.clone(), Bytes::new());
        let response = self.client.fetch(request, self.timeout, self.body_bytes_max).await;
        let response = response.inspect_err(|_| self.client.discard_connections());
        let response = response.map_err(|error| error.to_string())?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status => Err(format!("it returned {status}")),
        }
    }
}

/// Replaces `entries` with those of a body, and logs its errors. Returns the first one if the body cannot be used at all.
fn apply(body: &[u8], entries: &mut Entries) -> Result<(), String> {
    let (result, problems) = match decode(body) {
        Ok((configuration, mut problems)) => {
            let before = |key: &str| entries.get(key).map(|bytes| bytes.to_vec());
            let settled = invalid_objects::settle(&configuration, "http", before);
            problems.extend(settled.messages);
            *entries = entries_after(entries, settled.entries);
            (Ok(()), problems)
        }
        Err(problems) => (Err(problems.first().cloned().unwrap_or_default()), problems),
    };
    for problem in problems {
        error!("providers.http: {problem}");
    }
    result
}

/// Whether a body is something like `{"error": "starting"}`. An empty body and `{}` are empty configurations, as in Traefik.
fn is_unrelated(text: &str, document: &Document) -> bool {
    let is_section =
        |key: &str| ["http", "tcp", "udp", "tls"].iter().any(|it| it.eq_ignore_ascii_case(key));
    let members = document.root.entries().unwrap_or_default();
    matches!(text.trim(), "null" | "[]")
        || !(members.is_empty() || members.iter().any(|member| is_section(&member.key)))
}

/// Parses a body as YAML, which includes JSON except for tabs. Also returns the errors of individual objects.
fn decode(body: &[u8]) -> Result<(Configuration, Vec<String>), Vec<String>> {
    let text = &text_of(body).map_err(|error| vec![error.to_string()])?;
    let format = if text.trim_start().starts_with('{') { Format::Json } else { Format::Yaml };
    let document =
        Document::parse("response", text, format).map_err(|error| vec![error.line()])?.handmade();
    if is_unrelated(text, &document) {
        let problem = "the response is not a configuration: it has none of `http`, `tcp`, `udp` and `tls`; send `{}` for an empty one";
        return Err(vec![problem.to_owned()]);
    }
    let (mut configuration, mistakes) = Configuration::decode_each(&document);
    let mut problems: Vec<String> = mistakes.iter().map(Error::line).collect();
    if !mistakes.iter().all(|mistake| mistake.in_object) {
        return Err(problems);
    }
    problems.extend(inline::contents(&mut configuration).problems);
    Ok((configuration, problems))
}

#[async_methods]
impl Provider for HttpProvider {
    fn name(&self) -> &'static str {
        "http"
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        stop.run_until_cancelled(self.follow(updates)).await;
        Ok(())
    }

    /// All peers get the same response.
    async fn digest(&self) -> Option<String> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_yaml_or_json() {
        for body in [
            "http: {routers: {a: {rule: 'Path(`/`)', service: b}}}",
            "\n{\t\"http\": {\"routers\": {\"a\": {\"rule\": \"Path(`/`)\", \"service\": \"b\"}}}}",
        ] {
            let (configuration, problems) = decode(body.as_bytes()).unwrap();
            assert_eq!(&*configuration.http.unwrap().routers["a"].rule, "Path(`/`)");
            assert_eq!(problems, [""; 0]);
        }
        let body = b"http: {routers: {a: {rul: x}, b: {rul: y}, c: {rule: z}}}";
        let (configuration, problems) = decode(body).unwrap();
        assert_eq!((configuration.mistaken().len(), problems.len()), (2, 2), "{problems:?}");
        assert_eq!(decode(b"http: {router: {}}").unwrap_err().len(), 1, "it may be any router");
    }

    #[test]
    fn options_that_cannot_work_are_named() {
        let options = |endpoint: &str| Http { endpoint: endpoint.to_owned(), ..Http::default() };
        assert!(HttpProvider::new(&options("https://a.test/x?y=1")).is_ok());
        let headers = [("a b".to_owned(), "1".to_owned())].into();
        for (options, part) in [
            (options(""), "endpoint: "),
            (options("a.test"), "endpoint: "),
            (Http { headers, ..options("http://a.test") }, "headers: `a b`"),
            (
                Http { poll_interval: Duration::default(), ..options("http://a.test") },
                "pollInterval",
            ),
        ] {
            let error = HttpProvider::new(&options).err().unwrap().to_string();
            assert!(error.starts_with("providers.http: ") && error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_broken_answer_is_not_quoted() {
        let problems = decode(br#"{"users": ["ann:hash"] "#).unwrap_err().concat();
        assert!(problems.starts_with("response") && !problems.contains("ann:hash"), "{problems}");
    }
}
