//! The Docker API client. It only reads, so a socket proxy need not allow more.
//!
//! Paths begin with a negotiated version of the API. A filter may admit only those, or only paths without a version, so a
//! rejected request is repeated in the other form, and the form that works is kept.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_base::waits::capped;
use pontoon_config::value::{ClientTls, FileOrContent, Secret};
use pontoon_http::Body;
use pontoon_upstream::FetchError;
use pontoon_upstream::outbound::{self, basic_auth};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::options::ENDPOINT;
use crate::environment::Environment;
use crate::heartbeat;

/// The response timeout if `httpClientTimeout` is 0.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A list of some ten thousand containers.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const EVENT_BYTES_MAX: usize = 1 << 20;
/// The newest version of the API whose responses are known here: 1.52, of Docker 29.
const MINOR_VERSION_MAX: u16 = 52;
/// How long an unanswered ping delays a connection, which then begins without a version.
const PING_WAIT: Duration = Duration::from_millis(500);

/// `NN` in `/v1.NN/`; `None` for paths without a version.
type Version = Option<u16>;

/// Why a request to the engine failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{source}{}", hint(source))]
    Fetch { source: FetchError },
    #[error("{path}: returned {status}: {message}")]
    Status { path: String, status: StatusCode, message: String },
    #[error("{path}: invalid response: {source}")]
    Reply { path: String, source: serde_json::Error },
    #[error("the stream of events ended: {0}")]
    Events(String),
}

impl From<FetchError> for Error {
    fn from(source: FetchError) -> Self {
        Self::Fetch { source }
    }
}

fn hint(error: &FetchError) -> &'static str {
    match error {
        FetchError::Connect { reason, .. } if reason.kind == io::ErrorKind::PermissionDenied => {
            ": give Pontoon's user access to the socket (group `docker`), or put a proxy in front of it that allows GET"
        }
        _ => "",
    }
}

/// Filters of a list or of events, as the engine takes them.
pub type Filters<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// The client for one engine.
pub struct Client {
    engine: outbound::Client,
    timeout: Duration,
    authorization: Option<HeaderValue>,
    version: Mutex<Version>,
}

impl Client {
    /// The engine at `endpoint`. It does not connect yet; files of `tls` are read.
    pub fn new(
        endpoint: &str,
        tls: Option<&ClientTls>,
        username: &str,
        password: &Secret,
        timeout: Option<Duration>,
    ) -> Result<Self, String> {
        let (endpoint, tls) = completed(endpoint, tls, &Environment::OWN);
        let engine =
            server(&endpoint, tls.as_ref()).map_err(|error| format!("endpoint: {error}"))?;
        let authorization = (!username.is_empty()).then(|| basic_auth(username, password.expose()));
        Ok(Self {
            engine,
            timeout: timeout.unwrap_or(capped(TIMEOUT)),
            authorization,
            version: Mutex::default(),
        })
    }

    fn request(&self, version: Version, path: &str, filters: &Filters<'_>) -> Request<Bytes> {
        let mut target = version.map_or_else(|| path.to_owned(), |it| format!("/v1.{it}{path}"));
        if !filters.is_empty() {
            let filters = serde_json::to_string(filters).expect("texts become JSON");
            let filters = utf8_percent_encode(&filters, NON_ALPHANUMERIC);
            target = format!("{target}?filters={filters}");
        }
        let mut request = self.engine.request(Method::GET, HeaderMap::new(), Bytes::new());
        *request.uri_mut() = target.parse().expect("ids and what is percent-encoded are a path");
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        request
    }

    /// Pings as Docker's clients do. Some filters admit only `/version`, where even an error names the engine's version.
    async fn negotiate(&self, wait: Duration) -> Version {
        // A filter that responds to HEAD with a body must not spoil a pooled connection.
        let engine = outbound::Client::from(self.engine.server().unpooled());
        for (method, version, path) in [
            (Method::HEAD, None, "/_ping"),
            (Method::GET, None, "/_ping"),
            (Method::GET, Some(MINOR_VERSION_MAX), "/version"),
        ] {
            let mut request = self.request(version, path, &Filters::new());
            *request.method_mut() = method;
            let response = engine.open(request, wait).await.ok()?;
            let version = common_version(response.headers());
            if version.is_some() || response.status().is_success() {
                return version;
            }
        }
        None
    }

    /// Repeats a rejected request in the other form. If that fails too, the first error counts.
    async fn in_either_form<T, F: Future<Output = Result<T, Error>>>(
        &self,
        first: Version,
        send: impl Fn(Version) -> F,
    ) -> Result<(T, Version), Error> {
        let error = match send(first).await {
            Err(error) if may_depend_on(first, &error) => error,
            result => return result.map(|response| (response, first)),
        };
        let other = match first {
            Some(_) => None,
            None => Box::pin(self.negotiate(self.timeout)).await,
        };
        if other == first {
            return Err(error);
        }
        send(other).await.map(|response| (response, other)).map_err(|_second| error)
    }

    /// Fetches `path` with `filters`.
    pub async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        filters: &Filters<'_>,
    ) -> Result<T, Error> {
        let first = *self.version.lock();
        let send = |version| self.get_once::<T>(version, path, filters);
        let (response, version) = self.in_either_form(first, send).await?;
        if version != first {
            *self.version.lock() = version;
        }
        Ok(response)
    }

    async fn get_once<T: DeserializeOwned>(
        &self,
        version: Version,
        path: &str,
        filters: &Filters<'_>,
    ) -> Result<T, Error> {
        let request = self.request(version, path, filters);
        let response = self.engine.fetch(request, self.timeout, RESPONSE_BYTES_MAX).await;
        let response = response.inspect_err(|_| self.engine.discard_connections())?;
        if !response.status().is_success() {
            return Err(refused(path, response.status(), response.body()));
        }
        serde_json::from_slice(response.body()).map_err(|source| {
            let path = path.to_owned();
            Error::Reply { path, source }
        })
    }

    /// Runs `watch` for as long as the engine responds.
    pub(crate) async fn while_alive(
        &self,
        watch: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let ping = self.request(None, "/_ping", &Filters::new());
        let silence = heartbeat::failure(&self.engine, ping);
        tokio::select! {
            result = watch => result,
            error = silence => Err(error.into()),
        }
    }

    /// Subscribes to events. Each call negotiates again, since the engine may have been replaced.
    pub(crate) async fn events(&self, filters: &Filters<'_>) -> Result<Events, Error> {
        let first = self.negotiate(self.timeout.min(PING_WAIT)).await;
        let send = |version| self.open_events(version, filters);
        let (events, version) = self.in_either_form(first, send).await?;
        *self.version.lock() = version;
        Ok(events)
    }

    async fn open_events(&self, version: Version, filters: &Filters<'_>) -> Result<Events, Error> {
        let path = "/events";
        let response = self.engine.open(self.request(version, path, filters), self.timeout).await?;
        if !response.status().is_success() {
            return Err(refused(path, response.status(), b""));
        }
        Ok(Events { body: response.into_body(), read: BytesMut::new() })
    }
}

/// The newest version that both sides know, from any response of the engine.
fn common_version(headers: &HeaderMap) -> Version {
    // Podman accepts any version, and lists the health of containers only from 1.52, which is more than it announces.
    if headers.contains_key("libpod-api-version") {
        return Some(MINOR_VERSION_MAX);
    }
    let minor = headers.get("api-version")?.to_str().ok()?.strip_prefix("1.")?.parse().ok()?;
    Some(MINOR_VERSION_MAX.min(minor))
}

/// Whether a request with this version may succeed in the other form.
fn may_depend_on(version: Version, error: &Error) -> bool {
    match error {
        // For an inspection, this is the regular response about a removed container.
        Error::Status { status: StatusCode::NOT_FOUND, path, .. } => {
            version.is_some() && !path.ends_with("/json")
        }
        Error::Status { status, .. } => version.is_some() || status.is_client_error(),
        Error::Reply { .. } | Error::Fetch { source: FetchError::Broken { .. } } => {
            version.is_some()
        }
        Error::Fetch { .. } | Error::Events(_) => false,
    }
}

/// Fills unset options from the environment, as Docker's own clients do.
fn completed(
    endpoint: &str,
    tls: Option<&ClientTls>,
    environment: &Environment<'_>,
) -> (String, Option<ClientTls>) {
    let is_set = !endpoint.is_empty() && endpoint != ENDPOINT;
    let endpoint = match environment.get("DOCKER_HOST").filter(|_| !is_set) {
        Some(host) => host,
        None if endpoint.is_empty() => ENDPOINT.to_owned(),
        None => endpoint.to_owned(),
    };
    let of_environment = || {
        let directory = environment.get("DOCKER_CERT_PATH")?;
        let file = |name: &str| FileOrContent(format!("{directory}/{name}"));
        Some(ClientTls {
            ca: file("ca.pem"),
            cert: file("cert.pem"),
            key: file("key.pem"),
            // Any value means yes, even `0`.
            insecure_skip_verify: environment.get("DOCKER_TLS_VERIFY").is_none(),
            ..ClientTls::default()
        })
    };
    let tls = tls.cloned().or_else(|| of_environment().filter(|_| endpoint.starts_with("tcp://")));
    (endpoint, tls)
}

/// Accepts `unix:///PATH`, `tcp://HOST:PORT` (with TLS if `tls` is set), `http://…` and `https://…`.
fn server(endpoint: &str, tls: Option<&ClientTls>) -> Result<outbound::Client, String> {
    let (scheme, rest) = endpoint.split_once("://").ok_or_else(|| {
        format!("`{endpoint}` has no scheme: write `unix:///PATH` or `tcp://HOST:PORT`")
    })?;
    let url = match scheme.to_ascii_lowercase().as_str() {
        "unix" => format!("unix://{rest}"),
        "tcp" | "http" if tls.is_some() => format!("https://{rest}"),
        "tcp" | "http" => format!("http://{rest}"),
        "https" => endpoint.to_owned(),
        "ssh" => {
            return Err(format!(
                "`{endpoint}`: ssh is not supported: forward the socket (`ssh -nNT -L \
                 /run/engine.sock:/var/run/docker.sock HOST`) and set `unix:///run/engine.sock`, or use `tcp://` \
                 with `tls`"
            ));
        }
        _ => return Err(format!("`{endpoint}`: use `unix://`, `tcp://`, `http://` or `https://`")),
    };
    outbound::Client::with_tls(&url, tls, 1).map_err(|error| error.to_string())
}

fn refused(path: &str, status: StatusCode, body: &[u8]) -> Error {
    #[derive(Deserialize)]
    struct Refusal {
        message: String,
    }
    const SHOWN_MAX: usize = 200;
    let message = match serde_json::from_slice::<Refusal>(body) {
        Ok(refusal) => refusal.message,
        Err(_other) => String::from_utf8_lossy(body).trim().to_owned(),
    };
    let message = message.chars().take(SHOWN_MAX).collect();
    Error::Status { path: path.to_owned(), status, message }
}

/// An event from the engine.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Event {
    #[serde(default, rename = "Type")]
    pub kind: String,
    #[serde(default)]
    pub action: String,
    #[serde(default)]
    pub(crate) actor: Actor,
}

/// The subject of an event.
#[derive(Debug, Default, Deserialize)]
pub struct Actor {
    #[serde(default, rename = "ID")]
    pub id: String,
    #[serde(default, rename = "Attributes", deserialize_with = "null_is_default")]
    pub(crate) attributes: BTreeMap<String, String>,
}

/// Events as they come.
pub struct Events {
    body: Body,
    read: BytesMut,
}

impl Events {
    /// The next event. What has been read stays where this is dropped.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            let broken = |error: serde_json::Error| Error::Events(error.to_string());
            let mut found = serde_json::Deserializer::from_slice(&self.read).into_iter::<Event>();
            match found.next() {
                Some(Ok(event)) => {
                    let end = found.byte_offset();
                    self.read.advance(end);
                    return Ok(event);
                }
                Some(Err(error)) if !error.is_eof() => return Err(broken(error)),
                Some(Err(_)) | None => {}
            }
            if self.read.len() > EVENT_BYTES_MAX {
                return Err(Error::Events(format!(
                    "an event of more than {EVENT_BYTES_MAX} bytes"
                )));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    self.read.extend_from_slice(frame.data_ref().map_or(b"", |data| data));
                }
                Some(Err(error)) => return Err(Error::Events(error.to_string())),
                None => return Err(Error::Events("the engine closed it".to_owned())),
            }
        }
    }
}

/// Engines write `null` for empty lists and maps.
pub(crate) fn null_is_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(endpoint: &str, tls: Option<&ClientTls>) -> Result<Client, String> {
        Client::new(endpoint, tls, "", &Secret::default(), None)
    }

    #[test]
    fn endpoints_are_sockets_or_urls() {
        let tls = ClientTls { insecure_skip_verify: true, ..ClientTls::default() };
        for (endpoint, tls, expected) in [
            ("unix:///var/run/docker.sock", None, "unix:///var/run/docker.sock"),
            ("tcp://10.0.0.1:2375", None, "http://10.0.0.1:2375"),
            ("tcp://10.0.0.1:2376", Some(&tls), "https://10.0.0.1:2376"),
            ("https://docker.test", None, "https://docker.test"),
        ] {
            assert_eq!(&**client(endpoint, tls).unwrap().engine.server().url(), expected);
        }
        for (endpoint, part) in [
            ("ssh://me@host", "ssh is not supported"),
            ("/var/run/docker.sock", "has no scheme"),
            ("npipe:////./pipe/docker_engine", "use `unix://`"),
            ("tcp://host:port", "host:port"),
        ] {
            let error = client(endpoint, None).err().unwrap();
            assert!(error.starts_with("endpoint: ") && error.contains(part), "{error}");
        }
    }

    #[test]
    fn what_is_not_set_comes_from_the_environment() {
        let none: &dyn Fn(&str) -> Option<String> = &|_| None;
        let all: &dyn Fn(&str) -> Option<String> =
            &|name| Some(if name == "DOCKER_HOST" { "tcp://h:2376" } else { "/certs" }.to_owned());
        let unverified: &dyn Fn(&str) -> Option<String> =
            &|name| all(name).filter(|_| name != "DOCKER_TLS_VERIFY");
        let own = ClientTls::default();
        for (endpoint, tls, variables, expected, skips_verify) in [
            (ENDPOINT, None, none, ENDPOINT, None),
            (ENDPOINT, None, all, "tcp://h:2376", Some(false)),
            (ENDPOINT, None, unverified, "tcp://h:2376", Some(true)),
            (ENDPOINT, Some(&own), unverified, "tcp://h:2376", Some(false)),
            ("tcp://other:2376", None, all, "tcp://other:2376", Some(false)),
            ("http://other:2375", None, all, "http://other:2375", None),
        ] {
            let (endpoint, tls) = completed(endpoint, tls, &Environment(variables));
            assert_eq!(
                (&*endpoint, tls.map(|tls| tls.insecure_skip_verify)),
                (expected, skips_verify)
            );
        }
        let (_, tls) = completed(ENDPOINT, None, &Environment(all));
        assert_eq!(tls.unwrap().key.as_str(), "/certs/key.pem");
    }

    #[test]
    fn requests_carry_filters_and_credentials() {
        let password = Secret::from("b".to_owned());
        let client = Client::new("tcp://h:1", None, "a", &password, None).unwrap();
        let request = client.request(Some(41), "/x", &[("id", vec!["1"])].into());
        assert_eq!(request.uri(), "/v1.41/x?filters=%7B%22id%22%3A%5B%221%22%5D%7D");
        assert_eq!(request.headers()[AUTHORIZATION], "Basic YTpi");
    }

    #[tokio::test]
    async fn events_are_read_one_by_one_however_they_are_cut() {
        let text = r#"{"Type":"container","Action":"start","Actor":{"ID":"1","Attributes":null}}
{"Type":"network","Actor":{"ID":"n","Attributes":{"container":"2"}}}"#;
        let (before, after) = text.as_bytes().split_at(100);
        let rest = Body::from(Bytes::copy_from_slice(after));
        let mut events =
            Events { body: rest.behind(before.to_vec().into(), None), read: BytesMut::new() };
        assert_eq!(events.next().await.unwrap().actor.id, "1");
        assert_eq!(events.next().await.unwrap().actor.attributes["container"], "2");
        let error = events.next().await.unwrap_err().to_string();
        assert_eq!(error, "the stream of events ended: the engine closed it");
    }

    #[test]
    fn only_a_denied_socket_gets_the_hint_about_permissions() {
        let hinted = |error: io::Error| {
            !hint(&FetchError::Connect { server: String::new(), reason: error.into() }).is_empty()
        };
        assert!(hinted(io::ErrorKind::PermissionDenied.into()));
        assert!(!hinted(io::Error::other("Permission denied")));
    }
}
