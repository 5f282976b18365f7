//! Adapts the `redis` crate to Traefik's options, to the cores of the data plane, and to the TLS and DNS of `upstream`.
//!
//! Differs from go-redis: commands share connections, so a core opens more than one only for `minIdleConns`. A cluster is
//! recognized by its first redirect, not by the number of endpoints.

mod bounded;
mod cluster;
mod connection;
mod pool;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pontoon_base::cores::{self, PerCore};
use pontoon_upstream::{BuildError, Options};
use redis::cluster_async::ClusterConnection;
use redis::{Cmd, ErrorKind, RedisError};
use tokio::sync::OnceCell;
use tokio::time::timeout;

pub use redis::Value;

pub use self::connection::{Connection, Connector, Subscription};

use self::cluster::{Node, Nodes};

/// The default of `poolSize`, as in go-redis.
const CONNECTIONS_PER_CORE: usize = 10;
/// Enough for the slots of a fragmented cluster.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// Why a command has failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("redis at {server}: {reason}")]
pub struct Error {
    server: String,
    reason: String,
    /// The server's error reply.
    reply: Option<RedisError>,
}

impl Error {
    fn new(server: &str, error: RedisError) -> Self {
        if let Some(code) = error.code() {
            let reason = format!("{code} {}", error.detail().unwrap_or_default());
            Self { server: server.to_owned(), reason, reply: Some(error) }
        } else if error.kind() == ErrorKind::Parse {
            // The parser's message quotes the data.
            Self::transport(server, "the reply is not a valid Redis reply")
        } else if error.is_connection_dropped() {
            Self::closed(server)
        } else {
            Self::transport(server, error)
        }
    }

    fn transport(server: &str, reason: impl Display) -> Self {
        Self { server: server.to_owned(), reason: reason.to_string(), reply: None }
    }

    fn closed(server: &str) -> Self {
        Self::transport(server, "it has closed the connection")
    }

    fn is_transport(&self) -> bool {
        self.reply.is_none()
    }

    /// The code of an error reply, such as `NOPERM`; `None` if the server has not replied.
    pub fn code(&self) -> Option<&str> {
        self.reply.as_ref()?.code()
    }
}

/// What a client is built from.
pub struct RedisOptions<'a> {
    /// `host:port`; several are nodes of one cluster.
    pub endpoints: &'a [String],
    /// Of these, what belongs to TLS counts; `None`: plaintext.
    pub tls: Option<Options>,
    /// Empty: none.
    pub username: &'a str,
    /// Empty: none.
    pub password: &'a str,
    pub database: u32,
    /// Connections; 0: ten for each core.
    pub pool_size: usize,
    pub idle_min: usize,
    /// Connections; 0: as many as the pool has.
    pub active_max: usize,
    pub read_timeout: Duration,
    pub write_timeout: Duration,
    pub dial_timeout: Duration,
}

impl RedisOptions<'_> {
    fn connections_per_core(&self) -> usize {
        let share = |total: usize| (total > 0).then(|| total.div_ceil(cores::count()));
        let pool = share(self.pool_size).unwrap_or(CONNECTIONS_PER_CORE);
        share(self.idle_min).unwrap_or(1).min(pool).min(share(self.active_max).unwrap_or(pool))
    }
}

/// A Lua script and its digest.
pub struct Script {
    text: &'static str,
    digest: String,
}

impl Script {
    pub fn new(text: &'static str) -> Self {
        Self { text, digest: redis::Script::new(text).get_hash().to_owned() }
    }
}

/// A Redis server or cluster.
pub struct Redis {
    endpoints: Vec<String>,
    routes: PerCore<Arc<Route>>,
    /// Bounds a command with all its redirects.
    cluster_timeout: Duration,
}

/// Where a core sends its commands, until a server fails.
struct Route {
    nodes: Arc<Nodes>,
    endpoint: usize,
    cluster: OnceCell<ClusterConnection<Node>>,
}

impl Route {
    fn new(nodes: Arc<Nodes>, endpoint: usize) -> Arc<Self> {
        Arc::new(Self { nodes, endpoint, cluster: OnceCell::new() })
    }
}

impl Redis {
    /// Builds a client, which connects on its first use. `is_limited`: it belongs to a limited token's set.
    pub fn build(options: &RedisOptions<'_>, is_limited: bool) -> Result<Self, BuildError> {
        let connector = Connector::new(options, REPLY_BYTES_MAX)?.limited_if(is_limited);
        let endpoints = options.endpoints.to_vec();
        if let Some(address) = endpoints.iter().find(|address| connector.target(address).is_err()) {
            return Err(BuildError::option("endpoints", format!("`{address}` is not `host:port`")));
        }
        if endpoints.is_empty() {
            return Err(BuildError::option("endpoints", "cannot be empty"));
        }
        if endpoints.len() > 1 && options.database != 0 {
            return Err(BuildError::option("db", "a cluster has no database but 0"));
        }
        let nodes = || Arc::new(Nodes::new(connector.clone(), options.connections_per_core()));
        Ok(Self {
            endpoints,
            routes: PerCore::new(|| Route::new(nodes(), 0)),
            cluster_timeout: (options.dial_timeout + options.read_timeout) * 2,
        })
    }

    /// Runs a script on the server that has `key`.
    pub fn run<'a>(
        &'a self,
        script: &'a Script,
        key: &'a [u8],
        arguments: &'a [&'a [u8]],
    ) -> BoxFuture<'a, Result<Value, Error>> {
        let command = move |name: &str, script: &str| {
            let mut command = redis::cmd(name);
            command.arg(script).arg(1).arg(key).arg(arguments);
            command
        };
        Box::pin(async move {
            match self.send(&command("EVALSHA", &script.digest)).await {
                // `redis::Script` would use `SCRIPT LOAD`, which needs its own permission and every node of a cluster.
                Err(error) if error.code() == Some("NOSCRIPT") => {
                    self.send(&command("EVAL", script.text)).await
                }
                reply => reply,
            }
        })
    }

    async fn send(&self, command: &Cmd) -> Result<Value, Error> {
        let route = Arc::clone(&self.routes.local());
        let endpoint = self.endpoints.get(route.endpoint).expect("the index is below the length");
        if !route.cluster.initialized() {
            match route.nodes.pool(endpoint).send(command, false).await {
                Err(error) if matches!(error.code(), Some("MOVED" | "ASK")) => {}
                Err(error) if error.code() != Some("NOSCRIPT") => {
                    self.replace(&route, route.endpoint + 1);
                    return Err(error);
                }
                reply => return reply,
            }
        }
        let call = Box::pin(async {
            let cluster = route.cluster.get_or_try_init(|| route.nodes.discover(endpoint)).await?;
            command.query_async::<Value>(&mut cluster.clone()).await
        });
        let reply = timeout(self.cluster_timeout, call).await;
        let reply = reply.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()));
        // A replica may take over from the node, which cannot redirect to it, so the slots must be read again.
        if reply.as_ref().is_err_and(|error| error.code() != Some("NOSCRIPT")) {
            self.replace(&route, route.endpoint);
        }
        reply.map_err(|error| Error::new(endpoint, error))
    }

    /// Concurrent failures of one route count once.
    fn replace(&self, failed: &Arc<Route>, endpoint: usize) {
        let mut current = self.routes.local();
        if Arc::ptr_eq(&current, failed) {
            *current = Route::new(failed.nodes.clone(), endpoint % self.endpoints.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn options(endpoints: &[String]) -> RedisOptions<'_> {
        let minute = Duration::from_mins(1);
        RedisOptions {
            endpoints,
            tls: None,
            username: "",
            password: "",
            database: 0,
            pool_size: 0,
            idle_min: 0,
            active_max: 0,
            read_timeout: minute,
            write_timeout: minute,
            dial_timeout: minute,
        }
    }

    fn addresses(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    /// `rateLimit.redis.writeTimeout`: a server that accepts and reads nothing is given up.
    #[tokio::test]
    async fn a_server_that_takes_no_command_is_given_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = [listener.local_addr().unwrap().to_string()];
        let short = Duration::from_millis(50);
        let redis =
            Redis::build(&RedisOptions { write_timeout: short, ..options(&endpoints) }, false)
                .unwrap();
        // More than the buffers between the two hold.
        let error = redis.run(&Script::new(""), &vec![b'x'; 32 << 20], &[]).await.err().unwrap();
        assert!(error.to_string().ends_with("it does not accept commands"), "{error}");
    }

    #[tokio::test]
    async fn a_silent_connection_ends_although_its_commands_are_canceled() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let options = RedisOptions { read_timeout: Duration::from_millis(200), ..options(&[]) };
        let connection = Connector::new(&options, 1000).unwrap().connect(&address).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let mut query = Box::pin(connection.query(&[b"PING"]));
        assert!(futures_util::future::poll_immediate(&mut query).await.is_none());
        server.read_u8().await.unwrap();
        drop(query);
        timeout(Duration::from_mins(1), server.read_to_end(&mut Vec::new()))
            .await
            .unwrap()
            .unwrap();
    }

    #[test]
    fn limits_of_connections_are_shared_out_among_cores() {
        let endpoints = addresses(&["a:1"]);
        let cores = cores::count();
        let built = |pool_size, active_max, idle_min| {
            let all = RedisOptions { pool_size, idle_min, active_max, ..options(&endpoints) };
            all.connections_per_core()
        };
        assert_eq!(built(0, 0, 0), 1);
        assert_eq!(built(0, 0, 3 * cores), 3);
        assert_eq!(built(0, 0, 99 * cores), 10);
        assert_eq!(built(4 * cores, 0, 9 * cores), 4);
        assert_eq!(built(0, 2 * cores, 9 * cores), 2);
    }

    #[test]
    fn refuses_what_cannot_work() {
        let refused =
            |options: &RedisOptions<'_>| Redis::build(options, false).err().unwrap().to_string();
        let (none, odd) = (addresses(&[]), addresses(&["localhost"]));
        let two = addresses(&["a:1", "[::1]:2"]);
        assert_eq!(refused(&options(&none)), "option `endpoints`: cannot be empty");
        assert_eq!(refused(&options(&odd)), "option `endpoints`: `localhost` is not `host:port`");
        assert_eq!(
            refused(&RedisOptions { database: 1, ..options(&two) }),
            "option `db`: a cluster has no database but 0"
        );
        assert_eq!(
            refused(&RedisOptions { username: "ann", ..options(&two) }),
            "option `username`: needs a password"
        );
    }

    #[tokio::test]
    async fn failures_name_their_cause_without_quoting_data() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connector = Connector::new(&options(&[]), 1000).unwrap();
        let invalid = "the reply is not a valid Redis reply";
        for (reply, code, reason) in [
            ("-NOPERM no access\r\n".to_owned(), Some("NOPERM"), "NOPERM no access"),
            ("HTTP/1.1 200 secret\r\n".to_owned(), None, invalid),
            ("*1\r\n".repeat(200), None, invalid),
            (
                format!("*9999999999999\r\n{}", ":1\r\n".repeat(300)),
                None,
                "the reply has more than 1000 bytes",
            ),
        ] {
            let connection = connector.connect(&address).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            let respond = async {
                server.read_u8().await.unwrap();
                server.write_all(reply.as_bytes()).await.unwrap();
            };
            let query = async { connection.query(&[b"PING"]).await.unwrap_err() };
            let (error, ()) = tokio::join!(query, respond);
            assert_eq!((error.code(), error.reason.as_str()), (code, reason));
        }
    }
}
