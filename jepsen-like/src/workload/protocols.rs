//! `protocols`: HTTP/2, HTTP/3, WebSocket and gRPC over TLS.
//!
//! Each user goes from peer to peer, and offers each the session ticket of the one before. Most exchanges are streams of several
//! messages with pauses, so that faults and reloads hit them in flight.

mod origin;
mod tls;
mod transport;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::RunContext;
use super::traffic::{self, RESPONSE_TIMEOUT};
use crate::client;
use crate::history::{Loss, Span, Timestamp, Timing};
use crate::random::Random;
pub(crate) use tls::Identity;
use transport::{Connection, Stream};

const HOST: &str = "protocols.test";
/// The paths of the servers that echo. All others lead to the HTTP/1.1 server of `traffic`.
const STREAM_PATH: &str = "/jepsen.Echo/Stream";
const WEBSOCKET_PATH: &str = "/websocket";
const USERS_PER_PROTOCOL: usize = 2;
const EXCHANGES_PER_CONNECTION_MAX: usize = 4;
const MESSAGES_PER_STREAM_MAX: usize = 6;
const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// The longest pause after a message, an exchange or an error.
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Protocol {
    Http2,
    Http3,
    WebSocket,
    Grpc,
}

impl Protocol {
    pub(crate) const ALL: [Self; 4] = [Self::Http2, Self::Http3, Self::WebSocket, Self::Grpc];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http2 => "HTTP/2",
            Self::Http3 => "HTTP/3",
            Self::WebSocket => "WebSocket",
            Self::Grpc => "gRPC",
        }
    }
}

/// The outcomes of one protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProtocolResults {
    /// Complete exchanges, by peer.
    pub(crate) served: Vec<u64>,
    /// For each of them, the time until its first response.
    pub(crate) timings: Vec<Timing>,
    pub(crate) losses: Vec<Loss>,
    pub(crate) tickets: Vec<OfferedTicket>,
}

/// A handshake in which the client offered a session ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfferedTicket {
    /// From the start of the issuing connection until the ticket arrived.
    pub(crate) issued: Handshake,
    pub(crate) offered: Handshake,
    pub(crate) is_resumed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handshake {
    pub(crate) peer: usize,
    pub(crate) span: Span,
}

/// Starts the servers, and stores the certificate and the routers.
pub(crate) async fn set_up(
    servers: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<Identity> {
    let client = &setting.client;
    let identity = Identity::generate()?;
    client.put(0, "tls/stores/default", &identity.store()).await?;
    let router = |path: &str, service: &str| {
        let rule = format!("Host(`{HOST}`) && PathPrefix(`{path}`)");
        json!({ "entryPoints": ["secure"], "rule": rule, "service": service, "tls": {} })
    };
    for (name, path, url) in [
        ("stream", STREAM_PATH, format!("h2c://{}", origin::start_h2c(servers).await?)),
        (
            "websocket",
            WEBSOCKET_PATH,
            format!("http://{}", origin::start_websocket(servers).await?),
        ),
    ] {
        let service = json!({ "loadBalancer": { "servers": [{ "url": url }] } });
        client.put(0, &format!("http/services/{name}"), &service).await?;
        client.put(1, &format!("http/routers/{name}"), &router(path, name)).await?;
    }
    client.put(2, "http/routers/protocols", &router("/", client::SERVICE)).await?;
    Ok(identity)
}

pub(crate) fn start(
    identity: &Identity,
    tasks: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<()> {
    for (number, protocol) in Protocol::ALL.repeat(USERS_PER_PROTOCOL).into_iter().enumerate() {
        let served = vec![0; setting.peers()];
        let results = ProtocolResults { served, ..ProtocolResults::default() };
        setting.journal.open().protocols.insert(protocol, results);
        let user = User {
            protocol,
            tls: tls::Client::new(identity, protocol, setting.clock)?,
            random: Random::for_client(setting.seed, 13_000 + number as u64),
            peer: number % setting.peers(),
            start: Timestamp::default(),
            responded: None,
            setting: setting.clone(),
        };
        tasks.spawn(user.run());
    }
    Ok(())
}

struct User {
    protocol: Protocol,
    tls: tls::Client,
    random: Random,
    setting: RunContext,
    peer: usize,
    /// When the current exchange began, or the connection was last known to work.
    start: Timestamp,
    /// When the current exchange got its first response, which proves that the peer has accepted it.
    responded: Option<Timestamp>,
}

impl User {
    async fn run(mut self) {
        while !self.setting.stop.is_cancelled() {
            (self.start, self.responded) = (self.setting.clock.now(), None);
            if let Err(error) = Box::pin(self.visit()).await {
                let Self { peer, start, responded: sent, .. } = self;
                let (end, reason) = (self.setting.clock.now(), format!("{error:#}"));
                self.record(|results| results.losses.push(Loss { peer, start, sent, end, reason }));
                self.pause().await;
            }
            let peers = self.setting.peers();
            self.peer = (self.peer + 1 + self.random.below(peers - 1)) % peers;
        }
    }

    /// One connection, with some exchanges.
    async fn visit(&mut self) -> anyhow::Result<()> {
        let address = self.setting.client.peers.get(self.peer).context("there is no such peer")?;
        self.tls.begin_handshake(self.peer);
        let opening = Connection::open(self.protocol, address.secure.parse()?, self.tls.config());
        let mut connection = in_time(opening).await.context("connecting")?;
        if let Some(ticket) = self.tls.end_handshake() {
            self.record(|results| results.tickets.push(ticket));
        }
        let mut from = self.start;
        // A WebSocket takes its connection with it.
        let exchanges_max =
            if self.protocol == Protocol::WebSocket { 1 } else { EXCHANGES_PER_CONNECTION_MAX };
        for _ in 0..=self.random.below(exchanges_max) {
            let is_http = matches!(self.protocol, Protocol::Http2 | Protocol::Http3);
            if is_http && self.random.percent(50) {
                self.post(&mut connection).await.context("in a POST")?;
            } else {
                self.converse(&mut connection).await.context("in a stream")?;
            }
            self.start = self.setting.clock.now();
            let to = self.responded.take().unwrap_or(self.start);
            self.record(|results| {
                results.served.get_mut(self.peer).into_iter().for_each(|count| *count += 1);
                results.timings.push(Timing::new(Span { from, to }));
            });
            self.pause().await;
            from = self.setting.clock.now();
        }
        Ok(())
    }

    /// A whole request, and then its whole response.
    async fn post(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let (path, body) = (format!("/{}", self.random.next()), self.message());
        let mut stream = in_time(connection.stream(&path)).await?;
        in_time(stream.send(body.clone())).await?;
        in_time(stream.finish()).await?;
        self.expect(&mut stream, &traffic::expected(path.as_bytes(), &body)).await?;
        expect_end(&mut stream).await
    }

    /// Messages, each of which must come back before the next is sent.
    async fn converse(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let path = if self.protocol == Protocol::WebSocket { WEBSOCKET_PATH } else { STREAM_PATH };
        let mut stream = in_time(connection.stream(path)).await?;
        for _ in 0..=self.random.below(MESSAGES_PER_STREAM_MAX) {
            let message = self.message();
            in_time(stream.send(message.clone())).await?;
            self.expect(&mut stream, &message).await?;
            self.pause().await;
        }
        in_time(stream.finish()).await?;
        expect_end(&mut stream).await
    }

    async fn expect(&mut self, stream: &mut Stream, expected: &[u8]) -> anyhow::Result<()> {
        let mut received = Vec::new();
        while received.len() < expected.len() {
            received.extend(in_time(stream.receive()).await?.context("the response ended early")?);
            self.responded.get_or_insert(self.setting.clock.now());
        }
        ensure!(received == expected, "the response differs from what the server sent");
        Ok(())
    }

    /// Bytes that nobody else sends, in the form of an uncompressed gRPC message.
    fn message(&mut self) -> Bytes {
        let bytes_max = if self.random.percent(10) { MESSAGE_BYTES_MAX } else { 512 };
        let words = 1 + self.random.below(bytes_max / 8);
        let mut message = vec![0];
        message.extend(u32::try_from(8 * words).unwrap_or(u32::MAX).to_be_bytes());
        let mut content = Random::new(self.random.next());
        message.extend((0..words).flat_map(|_| content.next().to_le_bytes()));
        message.into()
    }

    async fn pause(&mut self) {
        sleep(self.random.up_to(PAUSE_MAX)).await;
    }

    fn record(&self, change: impl FnOnce(&mut ProtocolResults)) {
        change(self.setting.journal.open().protocols.entry(self.protocol).or_default());
    }
}

async fn expect_end(stream: &mut Stream) -> anyhow::Result<()> {
    while let Some(rest) = in_time(stream.receive()).await? {
        ensure!(rest.is_empty(), "the response has bytes that the server did not send");
    }
    Ok(())
}

async fn in_time<T>(step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout(RESPONSE_TIMEOUT, step).await.context("timeout")?
}
