//! `ZooKeeper`: reads all nodes below the root, and then those that the server reports as changed.
//!
//! Each node is read with its own watch, which every server release supports. A broken session is not resumed; all nodes are
//! read again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use pontoon_async_methods::async_methods;
use pontoon_base::waits::capped;
use pontoon_config::value::Secret;
use pontoon_upstream::{Options, ServerStream, StreamServer, StreamTransport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::jute::{self, Kind, Reply};
use super::{BYTES_MAX, Error, Pairs, Store, Turns, Watch, ZooKeeper, bytes, root};

/// The timeout for connecting, and for each response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The requested session timeout. The server may negotiate another.
const SESSION_MS: i32 = 10_000;
/// Signs of life that we give in that time, and the longest time between two.
const PINGS: u32 = 3;
const PING_EVERY_MAX: Duration = Duration::from_secs(3);
/// The rejections per server after which the store is assumed to be a new one, without the transactions seen so far.
const REFUSALS_MAX: usize = 3;
/// Notifications within this time are batched.
const SETTLE: Duration = Duration::from_millis(2);
/// The number of nodes that are requested in one batch.
const BATCH_SIZE: usize = 200;

/// The store.
pub(super) struct ZooKeeperStore {
    servers: Turns<(String, Arc<StreamServer>)>,
    credentials: Option<(String, Secret)>,
    /// Has a leading slash and no trailing one.
    root: String,
    /// The latest transaction seen on any server. A server that lacks it would return stale data.
    seen: Arc<AtomicI64>,
    /// Sessions that were rejected since the last one.
    refusals: AtomicUsize,
}

impl ZooKeeperStore {
    pub(super) fn new(options: &ZooKeeper) -> Result<Self, String> {
        let transport = StreamTransport::build(Some(TIMEOUT), None, &Options::default());
        let transport = Arc::new(transport.map_err(|error| error.to_string())?);
        let server = |endpoint: &String| {
            let server = StreamServer::new(endpoint, None, false, transport.clone());
            let server = server.map_err(|error| format!("`{endpoint}`: {error}"))?;
            Ok((endpoint.clone(), Arc::new(server)))
        };
        let named = !options.username.is_empty();
        Ok(Self {
            servers: Turns::new(options.endpoints.iter().map(server).collect())?,
            credentials: named.then(|| (options.username.clone(), options.password.clone())),
            root: format!("/{}", root(&options.root_key)?),
            seen: Arc::default(),
            refusals: AtomicUsize::new(0),
        })
    }

    async fn open(&self) -> Result<Session, Error> {
        let (address, server) = self.servers.take();
        let mut session = Session::connect(address, server, &self.seen).await?;
        if let Err(error) = session.begin().await {
            let refusals = self.refusals.fetch_add(1, Ordering::Relaxed) + 1;
            if refusals >= REFUSALS_MAX * self.servers.servers.len() {
                self.seen.store(0, Ordering::Relaxed);
            }
            return Err(error);
        }
        self.refusals.store(0, Ordering::Relaxed);
        Ok(session)
    }
}

#[async_methods]
impl Store for ZooKeeperStore {
    async fn watch(&self) -> Result<Box<dyn Watch>, Error> {
        let mut session = self.open().await?;
        if let Some((username, password)) = &self.credentials {
            let message = jute::authenticate(username, password.expose());
            session.send(message).await?;
            session.reply_to(jute::AUTHENTICATION).await?;
        }
        let changed = BTreeSet::from([self.root.clone()]);
        let nodes = Nodes { root: self.root.clone(), values: BTreeMap::new() };
        Ok(Box::new(Watched {
            session: Session { changed, ..session },
            nodes,
            pairs: Pairs::new(),
        }))
    }
}

/// A connection and the session on it.
struct Session {
    address: String,
    stream: ServerStream,
    received: BytesMut,
    number: i32,
    /// Nodes that are other than they were.
    changed: BTreeSet<String>,
    /// When the last message arrived.
    last_received: Instant,
    /// Silence after which the session has ended.
    limit: Duration,
    seen: Arc<AtomicI64>,
}

impl Session {
    async fn connect(
        address: &str,
        server: &StreamServer,
        seen: &Arc<AtomicI64>,
    ) -> Result<Self, Error> {
        let failed = |error: std::io::Error| Error::ZooKeeper {
            server: address.to_owned(),
            reason: error.to_string(),
        };
        Ok(Self {
            address: address.to_owned(),
            stream: server.connect(b"").await.map_err(failed)?,
            received: BytesMut::new(),
            number: 1,
            changed: BTreeSet::new(),
            last_received: Instant::now(),
            limit: TIMEOUT,
            seen: seen.clone(),
        })
    }

    /// Has the server agree to a session.
    async fn begin(&mut self) -> Result<(), Error> {
        self.send(jute::connect(SESSION_MS, self.seen.load(Ordering::Relaxed))).await?;
        let greeting = timeout(capped(TIMEOUT), self.message()).await;
        let greeting = greeting.map_err(|_elapsed| self.error("it does not respond"))??;
        let agreed = jute::agreed_timeout(greeting).and_then(|time| u64::try_from(time).ok());
        let agreed = agreed.filter(|time| *time > 0);
        let agreed = agreed.ok_or_else(|| self.error("it rejected the session"))?;
        self.limit = Duration::from_millis(agreed);
        Ok(())
    }

    /// Decodes a message.
    fn read(&self, message: Bytes) -> Result<Reply, Error> {
        let reply = Reply::read(message).ok_or_else(|| self.misunderstood())?;
        self.seen.fetch_max(reply.change, Ordering::Relaxed);
        Ok(reply)
    }

    async fn send(&mut self, bytes: Bytes) -> Result<(), Error> {
        let sending = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        match timeout(capped(TIMEOUT), sending).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.error(error.to_string())),
            Err(_elapsed) => Err(self.error("it does not accept requests")),
        }
    }

    /// The next message. What has been read stays where this is dropped.
    async fn message(&mut self) -> Result<Bytes, Error> {
        loop {
            match jute::take(&mut self.received, BYTES_MAX) {
                Ok(Some(message)) => {
                    self.last_received = Instant::now();
                    return Ok(message);
                }
                Ok(None) => {}
                Err(length) => return Err(self.error(format!("a message of {length} bytes"))),
            }
            match self.stream.read_buf(&mut self.received).await {
                Ok(0) => return Err(self.error("it has closed the connection")),
                Ok(_) => {}
                Err(error) => return Err(self.error(error.to_string())),
            }
        }
    }

    /// The next response. Notifications are queued for later.
    async fn reply(&mut self) -> Result<Reply, Error> {
        loop {
            let message = self.message().await?;
            let reply = self.read(message)?;
            match reply.number {
                jute::PING => {}
                jute::NOTICE => {
                    let path = reply.changed().ok_or_else(|| self.misunderstood())?;
                    self.changed.extend(Some(path).filter(|path| !path.is_empty()));
                }
                _ => return Ok(reply),
            }
        }
    }

    /// Waits for notices until `until`.
    async fn listen(&mut self, until: Instant) -> Result<(), Error> {
        let before = self.changed.len();
        while self.changed.len() == before {
            let Ok(message) = timeout_at(until, self.message()).await else { break };
            let reply = self.read(message?)?;
            if reply.number == jute::NOTICE {
                let path = reply.changed().ok_or_else(|| self.misunderstood())?;
                self.changed.extend(Some(path).filter(|path| !path.is_empty()));
            }
        }
        Ok(())
    }

    async fn reply_to(&mut self, number: i32) -> Result<Reply, Error> {
        let reply = timeout(capped(TIMEOUT), self.reply()).await;
        let reply = reply.map_err(|_elapsed| self.error("it does not respond"))??;
        match reply.error {
            jute::AUTHENTICATION_FAILED => {
                Err(self.error("it rejected the user name and password"))
            }
            jute::NO_AUTHENTICATION => Err(self.error("it denies read access to the keys")),
            0 | jute::NO_NODE if reply.number == number => Ok(reply),
            0 | jute::NO_NODE => Err(self.misunderstood()),
            code => Err(self.error(format!("it returned error {code}"))),
        }
    }

    /// Reads several nodes; `None` for one that does not exist.
    async fn read_batch(&mut self, reads: &[(Kind, &str)]) -> Result<Vec<Option<Reply>>, Error> {
        let first = self.number;
        let mut bytes = BytesMut::new();
        for (kind, path) in reads {
            bytes.extend_from_slice(&jute::watch(self.number, *kind, path));
            self.number = self.number.checked_add(1).unwrap_or(1);
        }
        self.send(bytes.freeze()).await?;
        let mut replies = Vec::new();
        let mut number = first;
        for _ in reads {
            let reply = self.reply_to(number).await?;
            number = number.checked_add(1).unwrap_or(1);
            replies.push(Some(reply).filter(|reply| reply.error == 0));
        }
        Ok(replies)
    }

    fn misunderstood(&self) -> Error {
        self.error("it does not speak ZooKeeper's protocol")
    }

    fn error(&self, reason: impl Into<String>) -> Error {
        Error::ZooKeeper { server: self.address.clone(), reason: reason.into() }
    }
}

struct Watched {
    session: Session,
    nodes: Nodes,
    pairs: Pairs,
}

/// Nodes that were read, each with its data.
struct Nodes {
    root: String,
    values: BTreeMap<String, String>,
}

impl Nodes {
    /// Stores a node's state, and returns its unknown children.
    fn take(&mut self, path: &str, contents: Option<(String, Vec<String>)>) -> Vec<String> {
        let below = format!("{path}/");
        let known = self.values.range(below.clone()..).map(|(known, _)| known);
        let known = known.take_while(|known| known.starts_with(&below));
        let Some((data, children)) = contents else {
            let gone: Vec<String> = known.cloned().collect();
            for path in gone.iter().map(String::as_str).chain([path]) {
                self.values.remove(path);
            }
            return Vec::new();
        };
        let children: BTreeSet<String> =
            children.into_iter().map(|child| format!("{below}{child}")).collect();
        let is_gone = |known: &&String| {
            let child = known.get(below.len()..).and_then(|rest| rest.split('/').next());
            !children.contains(&format!("{below}{}", child.unwrap_or_default()))
        };
        let gone: Vec<String> = known.filter(is_gone).cloned().collect();
        for path in gone {
            self.values.remove(&path);
        }
        self.values.insert(path.to_owned(), data);
        children.into_iter().filter(|child| !self.values.contains_key(child)).collect()
    }

    /// Values by key, without the root.
    fn pairs(&self) -> Pairs {
        let start = format!("{}/", self.root);
        let pair = |(path, value): (&String, &String)| {
            Some((path.strip_prefix(&start)?.to_owned(), value.clone()))
        };
        self.values.iter().filter_map(pair).collect()
    }
}

impl Watched {
    /// Reads nodes that have changed, and all that are new below them.
    async fn read(&mut self) -> Result<(), Error> {
        let mut waiting: VecDeque<String> =
            std::mem::take(&mut self.session.changed).into_iter().collect();
        while !waiting.is_empty() {
            let some: Vec<String> = waiting.drain(..waiting.len().min(BATCH_SIZE)).collect();
            let reads: Vec<(Kind, &str)> = some
                .iter()
                .flat_map(|path| [(Kind::Data, path.as_str()), (Kind::Children, path.as_str())])
                .collect();
            let mut replies = self.session.read_batch(&reads).await?.into_iter();
            for path in &some {
                let (data, children) = (replies.next().flatten(), replies.next().flatten());
                let contents = data
                    .zip(children)
                    .map(|(data, children)| {
                        data.data()
                            .zip(children.children())
                            .ok_or_else(|| self.session.misunderstood())
                    })
                    .transpose()?;
                let is_there = contents.is_some();
                waiting.extend(self.nodes.take(path, contents));
                // A recreated root must be noticed, although its parent is not watched.
                if !is_there && *path == self.nodes.root {
                    let found = self.session.read_batch(&[(Kind::Exists, path.as_str())]).await?;
                    waiting.extend(found.into_iter().flatten().map(|_| path.clone()));
                }
            }
        }
        Ok(())
    }
}

#[async_methods]
impl Watch for Watched {
    async fn next(&mut self) -> Result<&Pairs, Error> {
        while self.session.changed.is_empty() {
            let limit = self.session.limit;
            self.session.listen(Instant::now() + (limit / PINGS).min(PING_EVERY_MAX)).await?;
            if self.session.last_received.elapsed() > limit.min(TIMEOUT) {
                return Err(self.session.error("it stopped responding"));
            }
            self.session.send(jute::ping()).await?;
        }
        self.session.listen(Instant::now() + SETTLE).await?;
        self.read().await?;
        self.pairs = self.nodes.pairs();
        if bytes(self.pairs.iter()) > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(&self.pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::unnecessary_wraps, reason = "as the store says it")]
    fn contents(data: &str, children: &[&str]) -> Option<(String, Vec<String>)> {
        Some((data.to_owned(), children.iter().map(ToString::to_string).collect()))
    }

    #[test]
    fn nodes_are_read_once_and_go_with_those_above_them() {
        let mut nodes = Nodes { root: "/t".to_owned(), values: BTreeMap::new() };
        assert_eq!(nodes.take("/t", contents("", &["a", "a-b"])), ["/t/a", "/t/a-b"]);
        assert_eq!(nodes.take("/t/a", contents("1", &["x"])), ["/t/a/x"]);
        assert_eq!(nodes.take("/t/a/x", contents("2", &[])), [""; 0]);
        assert_eq!(nodes.take("/t/a-b", contents("3", &[])), [""; 0]);
        let pairs = |nodes: &Nodes| {
            let pairs = nodes.pairs().into_iter();
            pairs.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(pairs(&nodes), "a=1 a-b=3 a/x=2");
        assert_eq!(nodes.take("/t", contents("", &["a-b", "c"])), ["/t/c"], "the others are known");
        assert_eq!(pairs(&nodes), "a-b=3");
        nodes.take("/t", None);
        assert!(nodes.values.is_empty());
    }
}
