//! The API client through which workloads operate on any peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::history::{Condition, Outcome};
use crate::http::{self, Error, Request, Response};
use crate::peers::Address;

/// Longer than a peer waits for a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the status of a peer that may be paused.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout of a readiness check, as a load balancer would set it.
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a write of the set-up is retried while there is no quorum.
const PUT_TIMEOUT: Duration = Duration::from_mins(1);
const PUT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Changes that are asked for at once; peers keep about as many.
const CHANGES_MAX: usize = 1000;
/// The service of all routers.
pub(crate) const SERVICE: &str = "origin";

/// The router whose priority is the value of a register.
pub(crate) fn register(number: usize) -> String {
    format!("register-{number}")
}

/// The host that a register's router takes requests for.
pub(crate) fn host(number: usize) -> String {
    format!("register-{number}.test")
}

/// A call of the API.
pub(crate) struct Call<'a> {
    method: &'a str,
    target: &'a str,
    /// Besides those that every call has.
    headers: Vec<(&'a str, String)>,
    body: &'a str,
}

impl<'a> Call<'a> {
    pub(crate) fn new(method: &'a str, target: &'a str, body: &'a str) -> Self {
        Self { method, target, headers: Vec::new(), body }
    }
}

/// One write to a register.
pub(crate) struct Write<'a> {
    pub(crate) register: usize,
    pub(crate) value: u64,
    pub(crate) condition: Condition,
    pub(crate) idempotency_key: Option<&'a str>,
}

/// A change that a peer tells of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) revision: u64,
    /// Names of the registers that were changed.
    pub(crate) routers: Vec<String>,
}

/// What a peer says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) name: String,
    pub(crate) leader: Option<String>,
    pub(crate) term: u64,
    pub(crate) revision: u64,
    pub(crate) plan_digest: String,
}

/// A user with a token. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) peers: Arc<[Address]>,
    authorization: Arc<str>,
}

impl Client {
    pub(crate) fn new(peers: Vec<Address>, token: &str) -> Self {
        Self { peers: peers.into(), authorization: format!("Bearer {token}").into() }
    }

    /// A client with the same token that calls only the temporary member.
    pub(crate) fn for_guest(guest: Address, others: &Self) -> Self {
        Self { peers: [guest].into(), authorization: others.authorization.clone() }
    }

    /// The value of the header that shows who this is.
    pub(crate) fn authorization(&self) -> &str {
        &self.authorization
    }

    pub(crate) async fn call(&self, peer: usize, call: Call<'_>) -> Result<Response, Error> {
        self.call_within(RESPONSE_TIMEOUT, peer, call).await
    }

    async fn call_within(
        &self,
        limit: Duration,
        peer: usize,
        call: Call<'_>,
    ) -> Result<Response, Error> {
        let Call { method, target, headers: more, body } = call;
        let address = self.peers.get(peer).map_or("", |peer| peer.api.as_str());
        let mut headers = vec![("Authorization", self.authorization.to_string())];
        headers.push(("Connection", "close".to_owned()));
        headers.extend(more);
        let body = body.as_bytes();
        let request = Request { method, target, host: address, headers: &headers, body };
        http::once(address, &request, limit).await
    }

    /// Writes once.
    pub(crate) async fn write(&self, peer: usize, write: &Write<'_>) -> Outcome {
        let target = format!("/api/config/http/routers/{}", register(write.register));
        let mut headers = Vec::new();
        match write.condition {
            Condition::Any => {}
            Condition::Present => headers.push(("If-Match", "*".to_owned())),
            Condition::Absent => headers.push(("If-None-Match", "*".to_owned())),
            Condition::At(revision) => headers.push(("If-Match", format!("\"{revision}\""))),
        }
        if let Some(key) = write.idempotency_key {
            headers.push(("Idempotency-Key", key.to_owned()));
        }
        let body = router(&host(write.register), write.value).to_string();
        write_outcome(
            self.call(peer, Call { headers, ..Call::new("PUT", &target, &body) }).await,
            write.value,
        )
    }

    /// Writes a router of this peer's own, which is no register; gives the revision if that is acknowledged.
    pub(crate) async fn probe(&self, peer: usize, value: u64) -> Option<u64> {
        let target = format!("/api/config/http/routers/probe-{peer}");
        let body = router(&format!("probe-{peer}.test"), value).to_string();
        match write_outcome(self.call(peer, Call::new("PUT", &target, &body)).await, value) {
            Outcome::Ok { revision, .. } => Some(revision),
            Outcome::Fail { .. } | Outcome::Unknown { .. } | Outcome::Wrong { .. } => None,
        }
    }

    /// The status code of `/ready`, and then the peer's status. Revisions only rise, so a status that is stale was
    /// already stale when `/ready` responded.
    pub(crate) async fn sample(&self, peer: usize) -> (Option<u16>, Option<Status>) {
        let ready = self.call_within(READINESS_TIMEOUT, peer, Call::new("GET", "/ready", "")).await;
        (ready.ok().map(|ready| ready.status), self.status_within(READINESS_TIMEOUT, peer).await)
    }

    pub(crate) async fn status_within(&self, limit: Duration, peer: usize) -> Option<Status> {
        let response = self.call_within(limit, peer, Call::new("GET", "/api/cluster", "")).await;
        status(&serde_json::from_slice(&response.ok()?.body).ok()?)
    }

    /// A linearizable read.
    pub(crate) async fn read(&self, peer: usize, number: usize) -> Outcome {
        let target = format!("/api/config/http/routers/{}", register(number));
        read(self.call(peer, Call::new("GET", &target, "")).await)
    }

    pub(crate) async fn json(&self, peer: usize, target: &str) -> anyhow::Result<Value> {
        let response = self.call(peer, Call::new("GET", target, "")).await?;
        let text = response.text();
        anyhow::ensure!(response.status == 200, "GET {target}: {} {text}", response.status);
        serde_json::from_str(&text).with_context(|| format!("GET {target}: {text}"))
    }

    /// Routes the host `NAME.test` through a middleware to a service; all three are called `name`.
    pub(crate) async fn route(
        &self,
        name: &str,
        middleware: &Value,
        service: &Value,
    ) -> anyhow::Result<()> {
        self.put(0, &format!("http/services/{name}"), service).await?;
        self.put(1, &format!("http/middlewares/{name}"), middleware).await?;
        let rule = format!("Host(`{name}.test`)");
        let router = json!({ "rule": rule, "middlewares": [name], "service": name });
        self.put(2, &format!("http/routers/{name}"), &router).await
    }

    /// The whole document as the peer knows it.
    pub(crate) async fn document(&self, peer: usize) -> anyhow::Result<Value> {
        self.json(peer, "/api/config?consistency=local").await
    }

    /// The newest changes that the peer knows of, oldest first.
    pub(crate) async fn changes(&self, peer: usize) -> anyhow::Result<Vec<Change>> {
        let value = self
            .json(peer, &format!("/api/config/history?source=cluster&limit={CHANGES_MAX}"))
            .await?;
        changes(&value).with_context(|| format!("the history is not as documented: {value}"))
    }

    pub(crate) async fn status(&self, peer: usize) -> anyhow::Result<Status> {
        let value = self.json(peer, "/api/cluster").await?;
        status(&value).with_context(|| format!("the status is not as documented: {value}"))
    }

    /// Names and roles of all members, as the peer knows them.
    pub(crate) async fn members(&self, peer: usize) -> anyhow::Result<Vec<(String, String)>> {
        let value = self.json(peer, "/api/cluster").await?;
        let members = value.get("peers").and_then(Value::as_array).context("it lists no peers")?;
        let text = |member: &Value, key| Some(member.get(key)?.as_str()?.to_owned());
        let members = members.iter().map(|one| Some((text(one, "name")?, text(one, "role")?)));
        members.collect::<Option<_>>().context("a peer without name or role")
    }

    /// The leader of the newest term that any peer knows of.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut newest = None;
        for peer in 0..self.peers.len() {
            let Some(status) = self.status_within(STATUS_TIMEOUT, peer).await else { continue };
            let position = |name: &String| self.peers.iter().position(|peer| peer.name == *name);
            let leader = status.leader.as_ref().and_then(position);
            newest = newest.max(leader.map(|leader| (status.term, leader)));
        }
        newest.map(|(_, leader)| leader)
    }

    /// Puts an element into the set: two routers in one write.
    pub(crate) async fn add(&self, peer: usize, element: u64) -> Outcome {
        let router = router(&format!("element-{element}.test"), 1);
        let parts = json!({
            (format!("element-{element}-a")): router,
            (format!("element-{element}-b")): router,
        });
        let body = json!({ "http": { "routers": parts } }).to_string();
        write_outcome(self.call(peer, Call::new("PATCH", "/api/config", &body)).await, element)
    }

    /// The set: elements that are there, and those of which only a part is. `None`: no answer, or none that counts.
    pub(crate) async fn elements(&self, peer: usize) -> Option<(Vec<u64>, Vec<u64>)> {
        let document = self.json(peer, "/api/config").await.ok()?;
        elements(&document)
    }

    /// Puts an object that is no register, and waits until every peer follows it.
    pub(crate) async fn put(&self, peer: usize, path: &str, body: &Value) -> anyhow::Result<()> {
        let target = format!("/api/config/{path}?wait=all");
        let deadline = Instant::now() + PUT_TIMEOUT;
        let response = loop {
            let answer = self.call(peer, Call::new("PUT", &target, &body.to_string())).await?;
            // A busy machine may have no leader for a moment.
            if answer.status != 503 || Instant::now() > deadline {
                break answer;
            }
            sleep(PUT_RETRY_INTERVAL).await;
        };
        let (status, text) = (response.status, response.text());
        anyhow::ensure!(matches!(status, 200 | 201), "PUT {target}: {status} {text}");
        let answer: Value = serde_json::from_str(&text)?;
        anyhow::ensure!(answer.get("applied") == Some(&json!(true)), "PUT {target}: {text}");
        Ok(())
    }
}

/// A router with a value in it. Priorities are numbers that change no answer, as each router has a host of its own.
pub(crate) fn router(host: &str, value: u64) -> Value {
    json!({
        "entryPoints": ["web"],
        "rule": format!("Host(`{host}`)"),
        "service": SERVICE,
        "priority": value,
    })
}

fn reason(response: &Response) -> String {
    let text = response.text();
    let value: Option<Value> = serde_json::from_str(&text).ok();
    let detail = value.as_ref().and_then(|value| value.get("detail")).and_then(Value::as_str);
    format!("{} {}", response.status, detail.unwrap_or(&text))
}

/// Interprets the response to a write as docs/guides/API.md specifies.
fn write_outcome(answer: Result<Response, Error>, value: u64) -> Outcome {
    let response = match answer {
        Ok(response) => response,
        Err(error) if error.before_sending() => {
            return Outcome::Fail { reason: error.to_string(), current: None };
        }
        Err(error) => return Outcome::Unknown { reason: error.to_string() },
    };
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let revision = body.get("revision").and_then(Value::as_u64);
    let reason = reason(&response);
    match (response.status, revision) {
        (200 | 201, Some(revision)) => Outcome::Ok { revision, value },
        (412, Some(_)) => Outcome::Fail { reason, current: revision },
        // Nothing is changed: too many calls at once, no quorum.
        (429 | 503, _) => Outcome::Fail { reason, current: None },
        (504, _) => Outcome::Unknown { reason },
        _ => Outcome::Wrong { reason },
    }
}

fn read(answer: Result<Response, Error>) -> Outcome {
    let response = match answer {
        Ok(response) => response,
        Err(error) => return Outcome::Fail { reason: error.to_string(), current: None },
    };
    let reason = reason(&response);
    match response.status {
        404 => Outcome::Ok { revision: 0, value: 0 },
        429 | 503 | 504 => Outcome::Fail { reason, current: None },
        200 => {
            let tag = response.header("etag").map(|tag| tag.trim_matches('"').parse());
            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            match (tag, body.get("priority").and_then(Value::as_u64)) {
                (Some(Ok(revision)), Some(value)) => Outcome::Ok { revision, value },
                _ => Outcome::Wrong { reason },
            }
        }
        _ => Outcome::Wrong { reason },
    }
}

fn elements(document: &Value) -> Option<(Vec<u64>, Vec<u64>)> {
    let routers = document.get("http")?.get("routers")?.as_object()?;
    let mut parts: BTreeMap<u64, usize> = BTreeMap::new();
    for name in routers.keys() {
        let part = name.strip_prefix("element-").and_then(|rest| rest.split_once('-'));
        if let Some(element) = part.and_then(|(element, _)| element.parse().ok()) {
            *parts.entry(element).or_default() += 1;
        }
    }
    let (whole, halves): (Vec<_>, Vec<_>) = parts.into_iter().partition(|(_, parts)| *parts == 2);
    let names = |all: Vec<(u64, usize)>| all.into_iter().map(|(element, _)| element).collect();
    Some((names(whole), names(halves)))
}

/// A change, as the history and the watch tell of it.
pub(crate) fn change(value: &Value) -> Option<Change> {
    let mut routers = Vec::new();
    for object in value.get("objects")?.as_array()? {
        let path = object.get("path")?.as_str()?;
        routers.extend(path.strip_prefix("http.routers.").map(ToOwned::to_owned));
    }
    Some(Change { revision: value.get("revision")?.as_u64()?, routers })
}

fn changes(value: &Value) -> Option<Vec<Change>> {
    let mut changes = value.as_array()?.iter().map(change).collect::<Option<Vec<Change>>>()?;
    changes.sort_by_key(|change| change.revision);
    Some(changes)
}

fn status(value: &Value) -> Option<Status> {
    let text = |key| Some(value.get(key)?.as_str()?.to_owned());
    let number = |key| value.get(key)?.as_u64();
    Some(Status {
        name: text("name")?,
        leader: text("leader"),
        term: number("term")?,
        revision: number("revision")?,
        plan_digest: text("planDigest")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_was_refused_is_sure_to_have_failed() {
        let refused = Error::Connect(std::io::ErrorKind::ConnectionRefused.into());
        assert!(matches!(write_outcome(Err(refused), 1), Outcome::Fail { .. }));
        let reset = Error::Broken(std::io::ErrorKind::ConnectionReset.into());
        assert!(matches!(write_outcome(Err(reset), 1), Outcome::Unknown { .. }));
        assert!(matches!(write_outcome(Err(Error::Timeout), 1), Outcome::Unknown { .. }));
    }

    #[test]
    fn elements_have_two_parts() {
        let document = json!({ "http": { "routers": {
            "element-7-a": {}, "element-7-b": {}, "element-9-b": {}, "register-1": {},
        } } });
        assert_eq!(elements(&document), Some((vec![7], vec![9])));
        assert_eq!(elements(&json!({})), None);
    }

    #[test]
    fn histories_are_read_oldest_first() {
        let value = json!([
            { "revision": 9, "objects": [{ "path": "http.routers.register-1", "change": "changed" }] },
            { "revision": 7, "objects": [{ "path": "http.services.origin", "change": "created" }] },
        ]);
        let found = changes(&value).unwrap();
        assert_eq!(found.iter().map(|change| change.revision).collect::<Vec<_>>(), [7, 9]);
        assert_eq!(found[1].routers, ["register-1"]);
        assert!(changes(&json!([{ "objects": [] }])).is_none());
    }
}
