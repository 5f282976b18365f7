//! Asks a Docker engine: reads only, so that a proxy before its socket need not allow more.
//!
//! Paths name no version of the API: the engine answers with its own, and what is read here has been the same in all.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::BodyExt as _;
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

/// Longest wait for an answer where `httpClientTimeout` is 0.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A list of some ten thousand containers.
const ANSWER_BYTES_MAX: usize = 256 << 20;
const EVENT_BYTES_MAX: usize = 1 << 20;

/// Why the engine did not say what was asked.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{source}{}", hint(source))]
    Fetch { source: FetchError },
    #[error("{path}: returned {status}: {message}")]
    Status { path: String, status: StatusCode, message: String },
    #[error("{path}: invalid response: {source}")]
    Answer { path: String, source: serde_json::Error },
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

/// How an engine is reached.
pub struct Client {
    engine: outbound::Client,
    timeout: Duration,
    authorization: Option<HeaderValue>,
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
        Ok(Self { engine, timeout: timeout.unwrap_or(capped(TIMEOUT)), authorization })
    }

    pub(super) fn url(&self) -> &str {
        self.engine.server().url()
    }

    fn request(&self, path: &str, filters: &Filters<'_>) -> Request<Bytes> {
        let mut target = path.to_owned();
        if !filters.is_empty() {
            let filters = serde_json::to_string(filters).expect("texts become JSON");
            let filters = utf8_percent_encode(&filters, NON_ALPHANUMERIC);
            target = format!("{path}?filters={filters}");
        }
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = target.parse().expect("ids and what is percent-encoded are a path");
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        request
    }

    /// What the engine has at `path`, as far as `filters` let it pass.
    pub async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        filters: &Filters<'_>,
    ) -> Result<T, Error> {
        let request = self.request(path, filters);
        let answer = self.engine.fetch(request, self.timeout, ANSWER_BYTES_MAX).await;
        let answer = answer.inspect_err(|_| self.engine.discard_connections())?;
        if !answer.status().is_success() {
            return Err(refused(path, answer.status(), answer.body()));
        }
        serde_json::from_slice(answer.body()).map_err(|source| {
            let path = path.to_owned();
            Error::Answer { path, source }
        })
    }

    /// Runs `watch` for as long as the engine responds.
    pub(crate) async fn while_alive(
        &self,
        watch: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let silence = heartbeat::failure(&self.engine, self.request("/_ping", &Filters::new()));
        tokio::select! {
            result = watch => result,
            error = silence => Err(error.into()),
        }
    }

    /// What happens from now on.
    pub(crate) async fn events(&self, filters: &Filters<'_>) -> Result<Events, Error> {
        let path = "/events";
        let answer = self.engine.open(self.request(path, filters), self.timeout).await?;
        if !answer.status().is_success() {
            return Err(refused(path, answer.status(), b""));
        }
        Ok(Events { body: answer.into_body(), read: BytesMut::new() })
    }
}

/// What is not set is as Docker's own clients read it from the environment.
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
        let folder = environment.get("DOCKER_CERT_PATH")?;
        let file = |name: &str| FileOrContent(format!("{folder}/{name}"));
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

/// `unix:///PATH`, `tcp://HOST:PORT`, which is TLS where `tls` is there, `http://…`, `https://…`.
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

/// What has happened to something.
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

/// What an event is about.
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
        let request = client.request("/x", &[("id", vec!["1"])].into());
        assert_eq!(request.uri(), "/x?filters=%7B%22id%22%3A%5B%221%22%5D%7D");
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
