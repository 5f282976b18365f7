//! etcd, version 3 of its interface: all keys at first, and then each change as it happens.
//!
//! The messages are those of etcd's `rpc.proto` and `kv.proto`, with the fields that are used here.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use pontoon_async_methods::async_methods;
use pontoon_base::waits::capped;
use pontoon_config::value::Secret;
use pontoon_upstream::Transport;
use pontoon_upstream::outbound::Client;
use prost::Message;
use tokio::time::{Instant, timeout};

use super::grpc::{Caller, Error as GrpcError, Stream};
use super::{BYTES_MAX, Error, Etcd, Pairs, Store, Turns, Watch, bytes, root};
use crate::heartbeat;

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const RANGE: &str = "/etcdserverpb.KV/Range";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// After this long without a change, the store is queried, because the watch may have stalled.
const QUIET_MAX: Duration = Duration::from_mins(1);
/// Events within this time are batched.
const SETTLE: Duration = Duration::from_millis(2);
/// Changes that are taken together.
const TOGETHER_MAX: usize = 1000;

/// gRPC's status for a token that does not count.
const UNAUTHENTICATED: &str = "16";
/// `Event.type`
const DELETED: i32 = 1;
/// `RangeRequest.sort_order` and `sort_target`: the newest first.
const DESCENDING: i32 = 2;
const BY_MODIFICATION: i32 = 3;

#[derive(Clone, PartialEq, Message)]
struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
}

#[derive(Clone, PartialEq, Message)]
struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    token: String,
}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    limit: i64,
    #[prost(int32, tag = "5")]
    sort_order: i32,
    #[prost(int32, tag = "6")]
    sort_target: i32,
    #[prost(bool, tag = "8")]
    keys_only: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
    /// The total number of keys, regardless of the limit.
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(int64, tag = "3")]
    revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create_request: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    start_revision: i64,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bool, tag = "4")]
    canceled: bool,
    /// The oldest available revision, if the requested one was compacted.
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(string, tag = "6")]
    cancel_reason: String,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, Message)]
struct Event {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

/// Name and password.
type Credentials = (String, Secret);

/// The store.
pub(super) struct EtcdStore {
    servers: Turns<Arc<Client>>,
    credentials: Option<Credentials>,
    /// Ends with a slash.
    root: String,
}

impl EtcdStore {
    pub(super) fn new(options: &Etcd) -> Result<Self, String> {
        let tls = options.tls.clone().unwrap_or_default().read();
        let tls = tls.map_err(|error| format!("tls: {error}"))?;
        let transport = Transport::of_client(&tls, 1).map_err(|error| format!("tls: {error}"))?;
        let scheme = if options.tls.is_some() { "https" } else { "h2c" };
        let server = |endpoint: &String| {
            let host = endpoint.split_once("://").map_or(&**endpoint, |(_, host)| host);
            if pontoon_upstream::host_and_port(host).is_none() {
                return Err(format!("`{endpoint}` is not `host:port`"));
            }
            let server = Client::with_transport(&format!("{scheme}://{host}"), transport.clone());
            server.map(Arc::new).map_err(|error| format!("`{endpoint}`: {error}"))
        };
        let named = !options.username.is_empty();
        Ok(Self {
            servers: Turns::new(options.endpoints.iter().map(server).collect())?,
            credentials: named.then(|| (options.username.clone(), options.password.clone())),
            root: format!("{}/", root(&options.root_key)?),
        })
    }
}

/// The token that authenticates each call.
async fn token(
    server: &Client,
    credentials: Option<&Credentials>,
) -> Result<Option<HeaderValue>, GrpcError> {
    let Some((name, password)) = credentials else { return Ok(None) };
    let request =
        AuthenticateRequest { name: name.clone(), password: password.expose().to_owned() };
    let caller = Caller { server, token: None };
    let response: AuthenticateResponse = caller.call(AUTHENTICATE, &request).await?;
    let mut token = HeaderValue::try_from(response.token).map_err(|_error| GrpcError::Reply {
        call: AUTHENTICATE,
        problem: "its token cannot be sent".to_owned(),
    })?;
    token.set_sensitive(true);
    Ok(Some(token))
}

/// Whether another token may help: this one has ended, or users were changed since it was given.
fn wants_new_token(error: &GrpcError) -> bool {
    let GrpcError::Refused { code, message, .. } = error else { return false };
    code == UNAUTHENTICATED || message.contains("revision of auth store is old")
}

#[async_methods]
impl Store for EtcdStore {
    async fn watch(&self) -> Result<Box<dyn Watch>, Error> {
        let server = self.servers.take().clone();
        let credentials = self.credentials.clone();
        let token = token(&server, credentials.as_ref()).await?;
        let caller = Caller { server: &server, token: token.clone() };
        let key = self.root.clone().into_bytes();
        let range_end = end_of(&key);
        let all =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
        let all: RangeResponse = caller.call(RANGE, &all).await?;
        let start_revision = all.header.unwrap_or_default().revision + 1;
        let create_request = Some(WatchCreateRequest { key, range_end, start_revision });
        let changes = caller.stream(WATCH, &WatchRequest { create_request }).await?;
        let mut known = Known { root: self.root.clone(), pairs: Pairs::new(), newest: 0 };
        for one in all.kvs {
            known.put(&one);
        }
        Ok(Box::new(Watched { server, credentials, token, changes, known, is_first: true }))
    }
}

struct Watched {
    server: Arc<Client>,
    credentials: Option<Credentials>,
    token: Option<HeaderValue>,
    changes: Stream,
    known: Known,
    /// Nothing has been returned yet.
    is_first: bool,
}

/// The local copy of the store's keys.
struct Known {
    root: String,
    pairs: Pairs,
    /// The revision of the newest key that was put.
    newest: i64,
}

impl Known {
    fn put(&mut self, one: &KeyValue) {
        self.newest = self.newest.max(one.mod_revision);
        if let Some(key) = self.key(&one.key) {
            self.pairs.insert(key, String::from_utf8_lossy(&one.value).into_owned());
        }
    }

    fn key(&self, key: &[u8]) -> Option<String> {
        Some(String::from_utf8_lossy(key).strip_prefix(&self.root)?.to_owned())
    }

    fn apply(&mut self, response: WatchResponse) -> Result<usize, GrpcError> {
        if response.canceled || response.compact_revision > 0 {
            let message = match response.cancel_reason.as_str() {
                "" => "the changes since the last read have been compacted".to_owned(),
                reason => reason.to_owned(),
            };
            return Err(GrpcError::Refused { call: WATCH, code: "cancelled".to_owned(), message });
        }
        let count = response.events.len();
        for event in response.events {
            let Some(one) = event.kv else { continue };
            if event.kind == DELETED {
                if let Some(key) = self.key(&one.key) {
                    self.pairs.remove(&key);
                }
            } else {
                self.put(&one);
            }
        }
        Ok(count)
    }
}

impl Watched {
    /// Fails if the store differs from the local copy.
    async fn compare(&mut self) -> Result<(), GrpcError> {
        let key = self.known.root.clone().into_bytes();
        let newest = RangeRequest {
            range_end: end_of(&key),
            key,
            limit: 1,
            sort_order: DESCENDING,
            sort_target: BY_MODIFICATION,
            keys_only: true,
        };
        let caller = Caller { server: &self.server, token: self.token.clone() };
        let response: RangeResponse = match caller.call(RANGE, &newest).await {
            // The watch continues, because only new calls need a token.
            Err(error) if self.credentials.is_some() && wants_new_token(&error) => {
                self.token = token(&self.server, self.credentials.as_ref()).await?;
                let caller = Caller { server: &self.server, token: self.token.clone() };
                caller.call(RANGE, &newest).await?
            }
            response => response?,
        };
        let newest = response.kvs.first().map_or(0, |one| one.mod_revision);
        let count = i64::try_from(self.known.pairs.len()).unwrap_or(i64::MAX);
        if response.count != count || newest > self.known.newest {
            return Err(GrpcError::Ended { call: WATCH });
        }
        Ok(())
    }
}

#[async_methods]
impl Watch for Watched {
    async fn next(&mut self) -> Result<&Pairs, Error> {
        let mut changed = usize::from(std::mem::take(&mut self.is_first));
        let mut compared = Instant::now();
        while changed < TOGETHER_MAX {
            let wait_max = if changed == 0 { capped(heartbeat::INTERVAL) } else { SETTLE };
            match timeout(wait_max, self.changes.next()).await {
                Ok(response) => changed += self.known.apply(response?)?,
                Err(_elapsed) if changed > 0 => break,
                Err(_elapsed) if compared.elapsed() < QUIET_MAX => {
                    Caller { server: &self.server, token: None }.ping(HEALTH).await?;
                }
                Err(_elapsed) => {
                    self.compare().await?;
                    compared = Instant::now();
                }
            }
        }
        if bytes(self.known.pairs.iter()) > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(&self.known.pairs)
    }
}

/// The first key behind all that begin with `prefix`.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: i32, key: &str, value: &str) -> Event {
        let kv = KeyValue { key: key.into(), mod_revision: 9, value: value.into() };
        Event { kind, kv: Some(kv) }
    }

    #[test]
    fn changes_are_applied_to_what_is_known() {
        let pairs = [("http/a".to_owned(), "1".to_owned())].into();
        let mut known = Known { root: "root/".to_owned(), pairs, newest: 1 };
        let events = vec![event(0, "root/http/b", "2"), event(DELETED, "root/http/a", "")];
        let response = WatchResponse { events, ..WatchResponse::default() };
        assert_eq!(known.apply(response).unwrap(), 2);
        assert_eq!(known.pairs, [("http/b".to_owned(), "2".to_owned())].into());
        assert_eq!(known.newest, 9);
        let compacted = WatchResponse { compact_revision: 5, ..WatchResponse::default() };
        assert!(known.apply(compacted).is_err());
    }

    #[test]
    fn only_a_refused_token_is_renewed() {
        let refused = |code: &str, message: &str| {
            let (code, message) = (code.to_owned(), message.to_owned());
            wants_new_token(&GrpcError::Refused { call: RANGE, code, message })
        };
        assert!(refused("16", "etcdserver: invalid auth token"));
        assert!(refused("3", "etcdserver: revision of auth store is old"));
        assert!(!refused("7", "etcdserver: permission denied"));
        assert!(!wants_new_token(&GrpcError::Ended { call: WATCH }));
    }

    #[test]
    fn a_range_ends_behind_its_prefix() {
        assert_eq!(end_of(b"traefik/"), b"traefik0");
        assert_eq!(end_of(&[b'a', 255]), b"b");
    }
}
