//! Redis, standalone or behind sentinels. It reads all keys, and then those named in notifications. A full scan follows soon
//! after, because Redis does not report the keys that `FLUSHDB` deletes.
//!
//! Notifications are enabled with `CONFIG SET`, as in Traefik. If they remain disabled, or the server denies the subscription,
//! all keys are polled every few seconds.
//!
//! The Sentinel client of the `redis` crate is not used: it requires permission for `ROLE` or `INFO`, has a fixed timeout of
//! 500 ms, and omits the client certificate with `insecureSkipVerify`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::select_ok;
use pontoon_async_methods::async_methods;
use pontoon_base::waits::capped;
use pontoon_config::value::ClientTls;
use pontoon_redis::{Connection, Connector, RedisOptions, Subscription, Value};
use pontoon_upstream::{Certificate, Options, host_and_port};
use tokio::time::{Instant, timeout_at};
use tracing::info;

use super::{BYTES_MAX, Error, Pairs, Redis, Sentinel, Store, Watch, bytes, root};
use crate::heartbeat;

/// The timeout for connecting, and for each response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The intervals between full scans, with and without notifications.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The delay from a change to the next full scan.
const RESYNC_DELAY: Duration = Duration::from_millis(500);
/// The pause between scans, as a multiple of the last one's duration, so that a large store is not read constantly.
const RESYNC_PAUSE_FACTOR: u32 = 10;
/// Notifications within this time are batched.
const SETTLE: Duration = Duration::from_millis(2);
/// For a larger batch, all keys are read instead.
const ONE_BY_ONE_MAX: usize = 1000;
/// The number of keys per request.
const BATCH_SIZE: usize = 200;
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The store.
pub(super) struct RedisStore {
    options: Redis,
    tls: Option<Options>,
    database: u32,
    /// Ends with a slash.
    root: String,
}

impl RedisStore {
    pub(super) fn new(options: &Redis) -> Result<Self, String> {
        match &options.sentinel {
            None if options.endpoints.len() > 1 => {
                return Err(
                    "endpoints: several are sentinels: set `sentinel.masterName`".to_owned()
                );
            }
            Some(sentinel) => check(sentinel)?,
            None => {}
        }
        if options.endpoints.is_empty() {
            return Err("endpoints: cannot be empty".to_owned());
        }
        for endpoint in &options.endpoints {
            if host_and_port(endpoint).is_none() {
                return Err(format!("endpoints: `{endpoint}` is not `host:port`"));
            }
        }
        let database = u32::try_from(options.db);
        let tls = options.tls.as_ref().map(tls_options).transpose();
        Ok(Self {
            tls: tls.map_err(|error| format!("tls: {error}"))?,
            database: database.map_err(|_error| "db: must not be below 0".to_owned())?,
            root: format!("{}/", root(&options.root_key)?),
            options: options.clone(),
        })
    }

    fn server_options(&self) -> RedisOptions<'_> {
        RedisOptions {
            endpoints: &[],
            tls: self.tls.clone(),
            username: &self.options.username,
            password: self.options.password.expose(),
            database: self.database,
            pool_size: 1,
            idle_min: 0,
            active_max: 1,
            read_timeout: capped(TIMEOUT),
            write_timeout: capped(TIMEOUT),
            dial_timeout: capped(TIMEOUT),
        }
    }

    /// The address of the server to read from.
    async fn server(&self) -> Result<String, Error> {
        let Some(sentinel) = &self.options.sentinel else {
            return Ok(self.options.endpoints.first().cloned().unwrap_or_default());
        };
        let mut last = None;
        for endpoint in &self.options.endpoints {
            match self.query_sentinel(endpoint, sentinel).await {
                Ok(server) => return Ok(server),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| Error::Sentinel("there is none".to_owned())))
    }

    /// The server that a sentinel names. A sentinel that was cut off may still name the master before a failover, which is
    /// none any more, or will not be for long.
    async fn query_sentinel(&self, endpoint: &str, sentinel: &Sentinel) -> Result<String, Error> {
        let (server, is_master) = self.named_by(endpoint, sentinel).await?;
        if is_master {
            let connection = connector(&self.server_options())?.connect(&server).await?;
            let role = match connection.query(&[b"ROLE"]).await {
                Ok(role) => texts(role).into_iter().next(),
                // Without permission for this command, trust the sentinel.
                Err(error) if error.code().is_some() => None,
                Err(error) => return Err(error.into()),
            };
            if role.is_some_and(|role| role != "master") {
                let problem = format!("{endpoint} names {server}, which is not a master");
                return Err(Error::Sentinel(problem));
            }
        }
        Ok(server)
    }

    /// The server that a sentinel names, and whether it is the master.
    async fn named_by(&self, endpoint: &str, sentinel: &Sentinel) -> Result<(String, bool), Error> {
        let options = RedisOptions {
            username: &sentinel.username,
            password: sentinel.password.expose(),
            database: 0,
            ..self.server_options()
        };
        let connection = connector(&options)?.connect(endpoint).await?;
        let name = sentinel.master_name.as_bytes();
        let master = connection.query(&[b"SENTINEL", b"get-master-addr-by-name", name]).await?;
        let master = address(&texts(master)).ok_or_else(|| {
            Error::Sentinel(format!("{endpoint} reports no master `{}`", sentinel.master_name))
        })?;
        let only_replicas = sentinel.replica_strategy;
        if !(only_replicas || sentinel.latency_strategy || sentinel.random_strategy) {
            return Ok((master, true));
        }
        let Value::Array(replicas) = connection.query(&[b"SENTINEL", b"replicas", name]).await?
        else {
            return Err(Error::Sentinel(format!("{endpoint} reports no replicas")));
        };
        let usable = |reply| replica(&texts(reply), sentinel.use_disconnected_replicas);
        let mut servers: Vec<String> = replicas.into_iter().filter_map(usable).collect();
        if !only_replicas {
            servers.push(master.clone());
        }
        if servers.is_empty() {
            return Err(Error::Sentinel(format!("{endpoint} reports no replica that can be used")));
        }
        let server = if sentinel.latency_strategy {
            self.nearest(servers).await?
        } else {
            servers.swap_remove(rand::random_range(0..servers.len()))
        };
        let is_master = server == master;
        Ok((server, is_master))
    }

    /// The server that responds first.
    async fn nearest(&self, servers: Vec<String>) -> Result<String, Error> {
        let tries = servers.into_iter().map(|server| {
            Box::pin(async move {
                let connection = connector(&self.server_options())?.connect(&server).await?;
                connection.query(&[b"PING"]).await?;
                Ok::<_, Error>(server)
            })
        });
        Ok(select_ok(tries).await?.0)
    }
}

fn connector(options: &RedisOptions<'_>) -> Result<Connector, Error> {
    Connector::new(options, REPLY_BYTES_MAX).map_err(Error::RedisOptions)
}

fn check(sentinel: &Sentinel) -> Result<(), String> {
    if sentinel.master_name.is_empty() {
        return Err("sentinel.masterName: cannot be empty".to_owned());
    }
    let strategies =
        [sentinel.latency_strategy, sentinel.random_strategy, sentinel.replica_strategy];
    if strategies.iter().filter(|is_set| **is_set).count() > 1 {
        return Err("sentinel: only one strategy can be set".to_owned());
    }
    Ok(())
}

fn tls_options(tls: &ClientTls) -> Result<Options, String> {
    let tls = tls.read()?;
    if tls.cert.is_empty() != tls.key.is_empty() {
        return Err("`cert` and `key` must be set together".to_owned());
    }
    let pair =
        (!tls.cert.is_empty()).then_some(Certificate { cert_file: tls.cert, key_file: tls.key });
    Ok(Options {
        insecure_skip_verify: tls.insecure_skip_verify,
        root_cas: Some(tls.ca).into_iter().filter(|ca| !ca.is_empty()).collect(),
        certificates: pair.into_iter().collect(),
        ..Options::default()
    })
}

#[async_methods]
impl Store for RedisStore {
    async fn watch(&self) -> Result<Box<dyn Watch>, Error> {
        let server = self.server().await?;
        let connector = connector(&self.server_options())?;
        let reader = connector.connect(&server).await?;
        // A server that is locked down rejects it.
        drop(reader.query(&[b"CONFIG", b"SET", b"notify-keyspace-events", b"KEA"]).await);
        let channel = format!("__keyspace@{}__:{}", self.database, self.root);
        let pattern = format!("{}*", escaped(&channel));
        let notices = match connector.subscribe(&server, &pattern).await {
            Ok(notices) => Some(notices),
            // Since Redis 7, users may use no channel unless an ACL names it.
            Err(error) if error.code().is_some() => {
                info!(%error, every = ?POLL_INTERVAL, "no change notifications: polling all keys");
                None
            }
            Err(error) => return Err(error.into()),
        };
        let mut watched = Watched {
            reader,
            notices,
            root: self.root.clone(),
            channel,
            pairs: Pairs::new(),
            interval: POLL_INTERVAL,
            due: Instant::now(),
            resync_delay: RESYNC_DELAY,
        };
        if watched.notices.is_some() && watched.notifies().await {
            watched.interval = RESYNC_INTERVAL;
        }
        Ok(Box::new(watched))
    }
}

struct Watched {
    reader: Connection,
    /// `None` if the server denies the subscription.
    notices: Option<Subscription>,
    root: String,
    /// The channel prefix for keys below the root.
    channel: String,
    pairs: Pairs,
    /// The interval between full scans.
    interval: Duration,
    /// When all keys are read again.
    due: Instant,
    /// The delay from a change to the next full scan.
    resync_delay: Duration,
}

impl Watched {
    /// Whether notifications are enabled, as far as the server reveals it.
    async fn notifies(&mut self) -> bool {
        let response = self.reader.query(&[b"CONFIG", b"GET", b"notify-keyspace-events"]).await;
        let flags = response.map_or_default(texts).pop().unwrap_or_default();
        // `K` enables keyspace events; `A`, or `$` with `g`, covers writes and deletions of strings.
        flags.contains('K') && (flags.contains('A') || flags.contains('$') && flags.contains('g'))
    }

    async fn read_all(&mut self) -> Result<(), Error> {
        let pattern = format!("{}*", escaped(&self.root));
        let mut cursor = "0".to_owned();
        let mut keys = BTreeSet::new();
        loop {
            let scan: [&[u8]; 6] =
                [b"SCAN", cursor.as_bytes(), b"MATCH", pattern.as_bytes(), b"COUNT", b"1000"];
            let Value::Array(reply) = self.reader.query(&scan).await? else {
                return Err(Error::RedisReply("SCAN"));
            };
            let mut reply = reply.into_iter();
            let next = reply.next().and_then(text).unwrap_or_default();
            keys.extend(reply.next().map_or_default(texts));
            if next == "0" || next.is_empty() {
                break;
            }
            cursor = next;
        }
        self.pairs.clear();
        self.read(keys).await
    }

    /// Reads these keys again.
    async fn read(&mut self, keys: BTreeSet<String>) -> Result<(), Error> {
        let keys: Vec<String> = keys.into_iter().collect();
        for some in keys.chunks(BATCH_SIZE) {
            let all = std::iter::once(&b"MGET"[..]).chain(some.iter().map(String::as_bytes));
            let all: Vec<&[u8]> = all.collect();
            let Value::Array(values) = self.reader.query(&all).await? else {
                return Err(Error::RedisReply("MGET"));
            };
            for (key, value) in some.iter().zip(values) {
                let Some(key) = key.strip_prefix(&self.root) else { continue };
                // As in Traefik, an empty value is ignored; `true` denotes an empty object.
                match text(value).filter(|value| !value.is_empty()) {
                    Some(value) => drop(self.pairs.insert(key.to_owned(), value)),
                    None => drop(self.pairs.remove(key)),
                }
            }
        }
        if bytes(self.pairs.iter()) > BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(())
    }

    /// The key that a channel is about.
    fn key(&self, channel: &str) -> Option<String> {
        let key = channel.strip_prefix(&self.channel)?;
        Some(format!("{}{key}", self.root))
    }
}

#[async_methods]
impl Watch for Watched {
    async fn next(&mut self) -> Result<&Pairs, Error> {
        let mut changed = BTreeSet::new();
        loop {
            let until = if changed.is_empty() { self.due } else { Instant::now() + SETTLE };
            let Some(notices) = &mut self.notices else {
                tokio::time::sleep_until(until).await;
                break;
            };
            let ping_at = Instant::now() + capped(heartbeat::INTERVAL);
            match timeout_at(until.min(ping_at), notices.next_channel()).await {
                Ok(channel) => changed.extend(self.key(&channel?)),
                Err(_elapsed) if ping_at < until => drop(self.reader.query(&[b"PING"]).await?),
                Err(_elapsed) => break,
            }
            if changed.len() > ONE_BY_ONE_MAX {
                break;
            }
        }
        let begin = Instant::now();
        if changed.is_empty() || changed.len() > ONE_BY_ONE_MAX || begin >= self.due {
            // Nothing may have come for long: is the connection still there?
            if let Some(notices) = &mut self.notices {
                notices.reset().await?;
            }
            self.read_all().await?;
            self.due = begin + self.interval;
            self.resync_delay = RESYNC_DELAY.max(begin.elapsed() * RESYNC_PAUSE_FACTOR);
        } else {
            self.due = self.due.min(begin + self.resync_delay);
            self.read(changed).await?;
        }
        Ok(&self.pairs)
    }
}

/// A text for a pattern that it matches alone.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars() {
        if matches!(letter, '*' | '?' | '[' | ']' | '\\' | '^' | '-') {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

fn text(reply: Value) -> Option<String> {
    match reply {
        Value::SimpleString(text) => Some(text),
        Value::BulkString(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        _ => None,
    }
}

/// The texts of a list.
fn texts(reply: Value) -> Vec<String> {
    match reply {
        Value::Array(all) => all.into_iter().filter_map(text).collect(),
        _ => Vec::new(),
    }
}

/// Joins a host and a port.
fn address(parts: &[String]) -> Option<String> {
    let [host, port] = parts else { return None };
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// The address of a usable replica. `facts` are the sentinel's alternating names and values.
fn replica(facts: &[String], disconnected_too: bool) -> Option<String> {
    let (pairs, _) = facts.as_chunks::<2>();
    let fact = |name: &str| pairs.iter().find_map(|[key, value]| (key == name).then_some(value));
    let flags: Vec<&str> = fact("flags")?.split(',').collect();
    let down = flags.iter().any(|flag| matches!(*flag, "s_down" | "o_down"));
    let linked = !flags.contains(&"disconnected") && fact("master-link-status")? == "ok";
    if down || !(linked || disconnected_too) {
        return None;
    }
    address(&[fact("ip")?.clone(), fact("port")?.clone()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(flags: &str, link: &str) -> Vec<String> {
        let all = ["name", "x", "ip", "10.0.0.2", "port", "6379", "flags", flags];
        all.iter().chain(&["master-link-status", link]).map(ToString::to_string).collect()
    }

    #[test]
    fn replicas_are_used_while_they_have_their_master() {
        for (flags, link, connected, any) in [
            ("slave", "ok", true, true),
            ("slave", "err", false, true),
            ("slave,disconnected", "ok", false, true),
            ("s_down,slave", "ok", false, false),
        ] {
            let usable = |too| replica(&facts(flags, link), too).is_some();
            assert_eq!((usable(false), usable(true)), (connected, any), "{flags} {link}");
        }
        assert_eq!(replica(&facts("slave", "ok"), false).unwrap(), "10.0.0.2:6379");
        assert_eq!(address(&["::1".to_owned(), "1".to_owned()]).unwrap(), "[::1]:1");
    }

    #[test]
    fn a_root_is_no_pattern() {
        assert_eq!(escaped("a*b-[c]/"), "a\\*b\\-\\[c\\]/");
    }

    #[test]
    fn one_strategy_can_be_set() {
        let named = Sentinel { master_name: "m".to_owned(), ..Sentinel::default() };
        let both = Sentinel { latency_strategy: true, random_strategy: true, ..named.clone() };
        assert!(check(&named).is_ok() && check(&both).is_err());
        assert!(check(&Sentinel { master_name: String::new(), ..named }).is_err());
    }
}
