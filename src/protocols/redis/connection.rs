//! Connections and subscriptions of the `redis` crate, over the sockets and the TLS of `upstream`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use pontoon_upstream::{BuildError, StreamServer, StreamTransport};
use redis::aio::{MultiplexedConnection, PubSub};
use redis::{AsyncConnectionConfig, Cmd, RedisConnectionInfo, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::task::unconstrained;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::bounded::Bounded;
use super::{Error, RedisOptions};

/// As in go-redis.
const KEEP_ALIVE: Duration = Duration::from_mins(5);

/// Opens authenticated connections.
#[derive(Clone)]
pub struct Connector {
    transport: Arc<StreamTransport>,
    over_tls: bool,
    login: RedisConnectionInfo,
    read_timeout: Duration,
    write_timeout: Duration,
    reply_bytes_max: usize,
}

/// A connection that concurrent commands share.
pub struct Connection {
    inner: MultiplexedConnection,
    server: Server,
    _driver: AbortOnDropHandle<()>,
}

/// A connection that receives the messages of some channels.
pub struct Subscription {
    inner: PubSub,
    server: Server,
}

struct Server {
    address: String,
    read_timeout: Duration,
}

impl Connector {
    /// Ignores the endpoints and the numbers of connections.
    pub fn new(options: &RedisOptions<'_>, reply_bytes_max: usize) -> Result<Self, BuildError> {
        // Some Redis proxies close the connection on `CLIENT SETINFO`.
        let login = RedisConnectionInfo::default().set_skip_set_lib_name();
        let login = match (options.username, options.password) {
            ("", "") => login,
            (_, "") => return Err(BuildError::option("username", "needs a password")),
            ("", password) => login.set_password(password),
            (username, password) => login.set_username(username).set_password(password),
        };
        let tls = options.tls.clone().unwrap_or_default();
        let transport = StreamTransport::build(Some(options.dial_timeout), Some(KEEP_ALIVE), &tls)?;
        Ok(Self {
            transport: Arc::new(transport),
            over_tls: options.tls.is_some(),
            login: login.set_db(options.database.into()),
            read_timeout: options.read_timeout,
            write_timeout: options.write_timeout,
            reply_bytes_max,
        })
    }

    pub(super) fn limited_if(mut self, is_limited: bool) -> Self {
        if is_limited {
            self.transport = self.transport.limited();
        }
        self
    }

    pub fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Connection, Error>> {
        Box::pin(async move {
            let (server, stream) = self.dial(address).await?;
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            let login = MultiplexedConnection::new_with_config(&self.login, stream, config);
            let (inner, driver) = server.reply(login).await?;
            let driver = AbortOnDropHandle::new(Handle::current().spawn(driver));
            Ok(Connection { inner, server, _driver: driver })
        })
    }

    pub fn subscribe<'a>(
        &'a self,
        address: &'a str,
        pattern: &'a str,
    ) -> BoxFuture<'a, Result<Subscription, Error>> {
        Box::pin(async move {
            let (server, stream) = self.dial(address).await?;
            let mut inner = server.reply(PubSub::new(&self.login, stream)).await?;
            server.reply(inner.psubscribe(pattern)).await?;
            Ok(Subscription { inner, server })
        })
    }

    pub(super) fn target(&self, address: &str) -> Result<StreamServer, BuildError> {
        StreamServer::new(address, None, self.over_tls, self.transport.clone())
    }

    async fn dial(&self, address: &str) -> Result<(Server, Bounded), Error> {
        let target = self.target(address).map_err(|error| Error::transport(address, error))?;
        let stream = target.connect(b"").await.map_err(|error| Error::transport(address, error))?;
        let server = Server { address: address.to_owned(), read_timeout: self.read_timeout };
        Ok((
            server,
            Bounded::new(stream, self.read_timeout, self.write_timeout, self.reply_bytes_max),
        ))
    }
}

impl Connection {
    /// Sends a command with its arguments. An error reply is an error.
    pub async fn query(&self, command: &[&[u8]]) -> Result<Value, Error> {
        self.send(Cmd::new().arg(command), false).await
    }

    /// `ASKING` applies to the next command of the connection, so both are written together.
    pub(super) async fn send(&self, command: &Cmd, is_asking: bool) -> Result<Value, Error> {
        let mut connection = self.inner.clone();
        let call = async {
            if !is_asking {
                return connection.send_packed_command(command).await?.extract_error();
            }
            let mut both = redis::pipe();
            both.cmd("ASKING").add_command(command.clone());
            let reply = connection.send_packed_commands(&both, 1, 1).await?.pop();
            reply.unwrap_or(Value::Nil).extract_error()
        };
        self.server.reply(call).await
    }
}

impl Subscription {
    /// Waits for a message and returns the name of its channel. Cancel safe.
    pub async fn next_channel(&mut self) -> Result<String, Error> {
        let message = self.inner.on_message().next().await;
        let message = message.ok_or_else(|| Error::closed(&self.server.address))?;
        let name: Vec<u8> = message.get_channel().unwrap_or_default();
        Ok(String::from_utf8_lossy(&name).into_owned())
    }

    /// Checks the connection, and discards the messages so far. The size limit of replies thereby bounds their queue.
    pub async fn reset(&mut self) -> Result<(), Error> {
        let ping = async { self.inner.ping::<Value>().await?.extract_error() };
        self.server.reply(ping).await?;
        while unconstrained(self.inner.on_message().next()).now_or_never().flatten().is_some() {}
        Ok(())
    }
}

impl Server {
    async fn reply<T>(&self, call: impl Future<Output = RedisResult<T>>) -> Result<T, Error> {
        let reply = timeout(self.read_timeout, call).await;
        let reply =
            reply.map_err(|_elapsed| Error::transport(&self.address, "it does not respond"))?;
        reply.map_err(|error| Error::new(&self.address, error))
    }
}
