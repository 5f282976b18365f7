//! How commands ask a running peer: which one, as whom, and what its errors say.

mod failover;

use std::io::{ErrorKind, Read as _};
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use http::Uri;
use parking_lot::Mutex;
use pontoon_api::calls::VOLATILE;
use pontoon_base::waits;
use pontoon_config::value::read_text;
use pontoon_feature::api::MISSING_PEERS;
use pontoon_http::url::without_secrets;
use pontoon_upstream::outbound::Route;
use serde_json::Value;

use self::failover::{Peers, split_urls};
use super::call::{Answer, Call, Client};
use super::local::{self, Proxies};
use super::output;
use crate::app::socket::Socket;

/// Where `api.insecure` opens the API.
const USUAL_ADDRESS: &str = "http://127.0.0.1:8080";
/// For the question whether that address is Pontoon.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_BYTES_MAX: u64 = 4096;
/// Longest wait for the next byte; a watch sends a comment more often than this.
const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// The read timeout of a question that is asked again anyway.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// Mistakes that are told one by one.
const MISTAKES_MAX: usize = 50;

/// What a peer needs that is to be asked.
const API_WANTED: &str = "  `api: {insecure: true}` in its configuration serves the API on port 8080; a router to `api@internal` serves it \
elsewhere.
  For another address, use --api URL. On the peer's own machine, root and the peer's user need no port.";
/// What a call needs that may be made by some only.
const TOKEN_WANTED: &str = "  Pass a token with --token, --token-file or the variable PONTOON_TOKEN.
  In a cluster, `pontoon token create NAME` on a peer prints one; `pontoon token NAME` generates one for `api.tokenFile`.
  On the peer's own machine, root needs none: leave out --api and the token.";

/// Which peer is asked, and as whom.
#[derive(Args, Clone)]
pub(super) struct Api {
    /// API URL of any peer, including `api.basePath`; list several, with commas, to fail over; default: the local peer
    #[arg(long = "api", value_name = "URL")]
    address: Vec<String>,
    /// Connect to this process, if several peers run on this machine
    #[arg(long, conflicts_with = "address")]
    pid: Option<u32>,
    /// API token; default: the environment variable `PONTOON_TOKEN`
    #[arg(long, conflicts_with = "token_file")]
    token: Option<String>,
    /// File whose first line is the token
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// PEM file with CA certificates to trust in addition to the system's
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    #[arg(skip)]
    read_timeout: Option<Duration>,
    /// Found at the first call. Clones share it, so that a command stays with a peer that works.
    #[arg(skip)]
    peers: Arc<Mutex<Option<Peers>>>,
}

/// The peer has rejected the token, so a repetition cannot succeed.
#[derive(Debug)]
pub(super) struct Unauthorized(String);

impl std::fmt::Display for Unauthorized {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n{TOKEN_WANTED}", self.0)
    }
}

impl Api {
    /// For calls that take longer than usual.
    pub(super) fn with_read_timeout(&self, timeout: Duration) -> Self {
        Self { read_timeout: Some(timeout), ..self.clone() }
    }

    /// Returns the response, whatever its status.
    fn send(&self, client: &Client, call: &Call<'_>) -> anyhow::Result<Answer> {
        self.send_to_peers(client, call).map_err(|error| match &client.socket {
            Some(socket) => error.context(format!("querying process {}", socket.pid)),
            None => self.unreached(&error),
        })
    }

    fn send_to_peers(&self, client: &Client, call: &Call<'_>) -> anyhow::Result<Answer> {
        let urls = self.urls()?;
        if call.is_for_one_peer {
            ensure!(urls.len() == 1, "this command acts on one peer: give --api only its URL");
            return client.send(call);
        }
        let mut known = self.peers.lock();
        let peers = known.take().map_or_else(|| Peers::find(&urls, client), Ok)?;
        known.insert(peers).send(client, call)
    }

    /// Lets the next call begin at another address, if there is one.
    pub(super) fn move_on(&self) {
        if let Some(peers) = self.peers.lock().as_mut() {
            peers.move_on();
        }
    }

    /// False only for a peer whose release lacks `GET path`. The next call reports any other trouble.
    pub(super) fn has_endpoint(&self, path: &str) -> anyhow::Result<bool> {
        let client = self.client()?;
        let is_missing =
            |path: &str| self.send(&client, &Call::new("GET", path)).map(|it| it.status == 404);
        Ok(!is_missing(path)? || is_missing("/api/version")?)
    }

    /// Makes the call; an answer that is an error becomes one.
    pub(super) fn call(&self, call: &Call<'_>) -> anyhow::Result<Answer> {
        let client = self.client()?;
        self.check(&client, self.send(&client, call)?)
    }

    /// Prints the warnings of a response, and turns an unsuccessful status into an error.
    fn check(&self, client: &Client, answer: Answer) -> anyhow::Result<Answer> {
        static WARNED: Once = Once::new();
        if answer.headers.contains_key(VOLATILE) {
            let text = "warning: this change is lost when the proxy restarts: set `cluster.dataDir` to keep changes";
            WARNED.call_once(|| output::note(text));
        }
        if let Some(names) = answer.headers.get(MISSING_PEERS) {
            warn_of_missing_peers(
                &percent_encoding::percent_decode(names.as_bytes()).decode_utf8_lossy(),
            );
        }
        if (200..300).contains(&answer.status) {
            return Ok(answer);
        }
        let status = answer.status;
        let body = answer.bytes()?;
        let target = self.target(client.socket.as_ref());
        let mut told = match serde_json::from_slice::<Value>(&body) {
            Ok(problem) => described(status, &problem),
            Err(_) if status == 404 => {
                bail!("{target} responds, but serves no API\n{API_WANTED}")
            }
            Err(_) => format!("{status}: {}", String::from_utf8_lossy(&body).trim()),
        };
        if self.address.is_empty() && self.pid.is_none() {
            told = format!("{told}\n  This is the response of {target}.");
        }
        match status {
            401 => bail!(Unauthorized(told)),
            _ => bail!("{told}"),
        }
    }

    /// What to do where there is no answer.
    fn unreached(&self, error: &anyhow::Error) -> anyhow::Error {
        let told = format!("querying {}: {}", self.address(), output::with_causes(error));
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        match kind {
            Some(ErrorKind::ConnectionRefused) => {
                anyhow::anyhow!(
                    "{told}\n  Is a peer running here? For the package, see `systemctl status pontoon`.\n{API_WANTED}"
                )
            }
            Some(ErrorKind::TimedOut | ErrorKind::HostUnreachable) => {
                anyhow::anyhow!("{told}\n{API_WANTED}")
            }
            _ => anyhow::anyhow!("{told}"),
        }
    }

    /// As [`Api::call`], for answers in JSON.
    pub(super) fn json(&self, call: &Call<'_>) -> anyhow::Result<Value> {
        parsed(self.call(call)?)
    }

    /// As [`Api::json`], but `None` for status 404.
    pub(super) fn json_if_found(&self, call: &Call<'_>) -> anyhow::Result<Option<Value>> {
        let client = self.client()?;
        let answer = self.send(&client, call)?;
        if answer.status == 404 {
            return Ok(None);
        }
        parsed(self.check(&client, answer)?).map(Some)
    }

    /// For messages.
    fn address(&self) -> String {
        if let Some(peers) = self.peers.lock().as_ref() {
            return peers.name();
        }
        let first = self.address.first().and_then(|text| split_urls(text).into_iter().next());
        without_secrets(first.as_deref().unwrap_or(USUAL_ADDRESS))
    }

    /// Never empty.
    fn urls(&self) -> anyhow::Result<Vec<Uri>> {
        if self.address.is_empty() {
            return Ok(vec![Uri::from_static(USUAL_ADDRESS)]);
        }
        let urls = self.address.iter().flat_map(|text| split_urls(text));
        urls.map(|url| url.parse().context("--api is not a URL")).collect()
    }

    fn target(&self, socket: Option<&Socket>) -> String {
        socket.map_or_else(|| self.address(), |socket| format!("process {}", socket.pid))
    }

    fn client(&self) -> anyhow::Result<Client> {
        let client = Client {
            base: self.urls()?.into_iter().next().unwrap_or_default(),
            route: Route::Environment,
            address: None,
            socket: None,
            token: self.token()?,
            reads_as_token: self.pid.is_none()
                && (self.token.is_some() || self.token_file.is_some()),
            authorities: self.cacert.clone(),
            read_timeout: self.read_timeout.unwrap_or(READ_TIMEOUT),
            idempotency_key: None,
        };
        Ok(Client { socket: self.socket(&client)?, ..client })
    }

    /// The socket that is asked in the place of the port of `client`.
    fn socket(&self, client: &Client) -> anyhow::Result<Option<Socket>> {
        static ANNOUNCED: Once = Once::new();
        if !self.address.is_empty() || self.pid.is_some() {
            return self.pid.map(local::of_process).transpose();
        }
        let proxies = Proxies::find()?;
        let socket = match proxies.trusted.as_slice() {
            [one] => Some(one.clone()),
            [] => match (self.probe(client), proxies.passed_over()) {
                (Ok(()), _) => None,
                (Err(error), None) => return Err(error),
                (Err(_), Some(others)) => {
                    bail!("found no proxy of yours or of the service; {others}")
                }
            },
            _ if self.probe(client).is_ok() => None,
            several => {
                bail!(
                    "several peers run here: choose one with {}, or --api URL",
                    local::flags(several)
                )
            }
        };
        let target = self.target(socket.as_ref());
        ANNOUNCED.call_once(|| match proxies.passed_over().filter(|_| socket.is_some()) {
            Some(others) => output::note(&format!("using {target}; {others}")),
            None => output::hint(&format!("using {target}")),
        });
        Ok(socket)
    }

    /// Many applications use port 8080, so it gets no token and no change before it has responded as Pontoon.
    fn probe(&self, client: &Client) -> anyhow::Result<()> {
        let anonymous =
            Client { token: None, read_timeout: waits::capped(PROBE_TIMEOUT), ..client.clone() };
        let answer = self.send(&anonymous, &Call::new("GET", "/api/version"))?;
        let version = serde_json::from_reader::<_, Value>(answer.reader().take(PROBE_BYTES_MAX));
        ensure!(
            version.is_ok_and(|it| it.get("Codename").is_some_and(|name| name == "pontoon")),
            "found no proxy that you can access, and {USUAL_ADDRESS} does not respond as Pontoon: run this as root, or use --api URL"
        );
        Ok(())
    }

    fn token(&self) -> anyhow::Result<Option<String>> {
        if let Some(token) = &self.token {
            return Ok(Some(token.trim().to_owned()));
        }
        if let Some(path) = &self.token_file {
            let text = read_text(path).with_context(|| format!("reading {}", path.display()))?;
            return Ok(text.lines().next().map(|line| line.trim().to_owned()));
        }
        let variable = std::env::var("PONTOON_TOKEN").ok();
        Ok(variable.map(|token| token.trim().to_owned()).filter(|token| !token.is_empty()))
    }
}

/// Goes to standard error, once for each change of `names`: a command may make several requests.
pub(super) fn warn_of_missing_peers(names: &str) {
    static LAST: Mutex<String> = Mutex::new(String::new());
    if std::mem::replace(&mut *LAST.lock(), names.to_owned()) != names && !names.is_empty() {
        output::error(&output::one_line(&format!(
            "warning: incomplete, no response from {names}: see `pontoon cluster status`"
        )));
    }
}

/// The body of an answer in JSON.
pub(super) fn parsed(answer: Answer) -> anyhow::Result<Value> {
    let body = answer.bytes()?;
    if body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&body)
        .context("the response is not JSON: check that --api names the API of a peer")
}

/// A problem (RFC 9457) in words: what, then each mistake on a line.
fn described(status: u16, problem: &Value) -> String {
    let text = |value: &Value, name: &str| value[name].as_str().unwrap_or_default().to_owned();
    let mut lines = match problem["message"].as_str() {
        // As Traefik's calls say it.
        Some(message) => vec![format!("{status}: {message}")],
        None => vec![format!("{status} {}: {}", text(problem, "title"), text(problem, "detail"))],
    };
    let mistakes = problem["errors"].as_array().map_or(&[][..], Vec::as_slice);
    for mistake in mistakes.iter().take(MISTAKES_MAX) {
        let place = match mistake["line"].as_u64() {
            Some(line) => format!(" (line {line})"),
            None => String::new(),
        };
        let hint = text(mistake, "hint");
        let hint = if hint.is_empty() { hint } else { format!("; {hint}") };
        let path = text(mistake, "path");
        lines.push(format!("  {path}{place}: {}{hint}", text(mistake, "message")));
    }
    if let Some(more) = mistakes.len().checked_sub(MISTAKES_MAX).filter(|&more| more > 0) {
        lines.push(format!("  and {more} more"));
    }
    if let Some(hint) = problem["hint"].as_str() {
        lines.push(format!("  {hint}"));
    }
    lines.join("\n")
}

/// Prints JSON for people.
pub(super) fn print(value: &Value) {
    output::line(&format!("{value:#}"));
}

/// Escapes a value of a query or a segment of a path.
pub(super) fn escape(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

// A command that shows what one call answers.
#[derive(Args)]
pub(super) struct Read {
    /// Print the API response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    api: Api,
}

impl Read {
    pub(super) fn show(
        &self,
        path: &str,
        lines: fn(&Value) -> anyhow::Result<Vec<String>>,
    ) -> anyhow::Result<()> {
        let answer = self.api.json(&Call::new("GET", path))?;
        if self.json {
            print(&answer);
            return Ok(());
        }
        // Much of it is what clients have sent.
        for line in lines(&answer)? {
            output::line(&output::one_line(&line));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problems_are_told_with_each_mistake() {
        let problem = json!({
            "title": "Unprocessable Entity",
            "detail": "1 mistake",
            "errors": [{ "path": "http.routers.a", "message": "bad rule", "hint": "see", "line": 3 }],
        });
        assert_eq!(
            described(422, &problem),
            "422 Unprocessable Entity: 1 mistake\n  http.routers.a (line 3): bad rule; see"
        );
        let mistake = json!({ "path": "http.routers.a", "message": "bad rule" });
        let many = json!({ "errors": vec![mistake; MISTAKES_MAX + 7] });
        let told = described(422, &many);
        assert_eq!(told.lines().count(), 1 + MISTAKES_MAX + 1, "{told}");
        assert!(told.ends_with("\n  and 7 more"), "{told}");
        let missing = json!({ "message": "certificate not found: a.test" });
        assert_eq!(described(404, &missing), "404: certificate not found: a.test");
    }
}
