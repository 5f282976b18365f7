//! A connection that its owner has alone: for large answers, and for messages that come unasked.

use std::time::Duration;

use pontoon_upstream::{BuildError, ServerStream, StreamServer, StreamTransport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::reply::{self, Reply, put_command};
use super::{Error, KEEP_ALIVE, RedisOptions, introduction};

/// Bytes of an answer.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A connection to one server.
pub struct Line {
    address: String,
    stream: ServerStream,
    /// What has come and was not read.
    buffer: Vec<u8>,
    timeout: Duration,
}

impl Line {
    /// Connects to `address` and says who asks. The endpoints of `options` do not matter here, nor do sizes of pools.
    pub async fn connect(address: &str, options: &RedisOptions<'_>) -> Result<Self, Error> {
        let error = |reason: String| Error::transport(address, reason);
        let built = |built: BuildError| error(built.to_string());
        let (over_tls, tls) = (options.tls.is_some(), options.tls.clone().unwrap_or_default());
        let transport = StreamTransport::build(Some(options.dial_timeout), Some(KEEP_ALIVE), &tls);
        let server = StreamServer::new(address, None, over_tls, transport.map_err(built)?.into());
        let stream = server.map_err(built)?.connect(b"").await;
        let stream = stream.map_err(|failure| error(failure.to_string()))?;
        let timeout = options.read_timeout;
        let mut line = Self { address: address.to_owned(), stream, buffer: Vec::new(), timeout };
        for command in introduction(options).map_err(built)? {
            line.send(&command).await?;
            line.answer().await?;
        }
        Ok(line)
    }

    /// Sends a command, and gives its answer; one that says what is wrong is an error.
    pub async fn ask(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        let mut bytes = Vec::new();
        put_command(&mut bytes, command);
        self.send(&bytes).await?;
        self.answer().await
    }

    /// What comes next, whenever that is. What has been read stays where this is dropped.
    pub async fn next(&mut self) -> Result<Reply, Error> {
        loop {
            let parsed = reply::parse(&self.buffer, ANSWER_BYTES_MAX);
            if let Some((reply, length)) = parsed.map_err(|error| self.error(error.to_string()))? {
                self.buffer.drain(..length);
                return Ok(reply);
            }
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) => return Err(self.error("it has closed the connection")),
                Ok(_) => {}
                Err(error) => return Err(self.error(error.to_string())),
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let sending = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        match timeout(self.timeout, sending).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.error(error.to_string())),
            Err(_elapsed) => Err(self.error("it does not accept commands")),
        }
    }

    async fn answer(&mut self) -> Result<Reply, Error> {
        let limit = self.timeout;
        match timeout(limit, self.next()).await {
            Ok(Ok(Reply::Error(text))) => Err(self.error(text).into_reply()),
            Ok(reply) => reply,
            Err(_elapsed) => Err(self.error("it does not respond")),
        }
    }

    fn error(&self, reason: impl Into<String>) -> Error {
        Error::transport(&self.address, reason)
    }
}
