//! `traffic`: proxied requests through every peer, to an unchanging router and to routers that are being modified.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::RunContext;
use super::documents::REGISTERS;
use crate::client;
use crate::history::{Loss, Span, Timing};
use crate::http::{Connection, Request};
use crate::random::Random;
use crate::server::ReceivedRequest;

/// Users of each peer.
pub(crate) const USERS_PER_PEER: usize = 2;
/// The host of the router that is never changed.
pub(crate) const HOST: &str = "traffic.test";
/// The timeout of one request.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest pause between two requests of a user.
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// The delay after a request that got no response.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);
/// Losses that are kept.
const LOSSES_MAX: usize = 1_000_000;
/// Longest body that is sent, and that comes back.
const BODY_BYTES_MAX: usize = 256 << 10;

/// A user of one peer.
pub(crate) struct User {
    peer: usize,
    random: Random,
    setting: RunContext,
    connection: Option<Connection>,
    /// Of the last request.
    sent: Option<Instant>,
    requests: u64,
}

impl User {
    pub(crate) fn new(peer: usize, number: usize, setting: RunContext) -> Self {
        let stream = u64::try_from(2000 + peer * 100 + number).unwrap_or(0);
        let random = Random::for_client(setting.seed, stream);
        Self { peer, random, setting, connection: None, sent: None, requests: 0 }
    }

    /// Makes requests until told to stop.
    pub(crate) async fn run(mut self) {
        while !self.setting.stop.is_cancelled() {
            let start = self.setting.clock.now();
            let answered = self.request().await;
            let end = self.setting.clock.now();
            let pause = match answered {
                Ok(()) => {
                    let mut history = self.setting.journal.open();
                    if let Some(count) = history.answered.get_mut(self.peer) {
                        *count += 1;
                    }
                    history.timings.push(Timing::new(Span { from: start, to: end }));
                    self.random.up_to(PAUSE_MAX)
                }
                Err(error) => {
                    let sent = self.sent.map(|instant| self.setting.clock.at(instant));
                    let reason = format!("{error:#}");
                    let loss = Loss { peer: self.peer, start, sent, end, reason };
                    let mut history = self.setting.journal.open();
                    if history.losses.len() < LOSSES_MAX {
                        history.losses.push(loss);
                    }
                    ERROR_BACKOFF
                }
            };
            let _stopped = self.setting.stop.run_until_cancelled(sleep(pause)).await;
        }
    }

    /// One request; most on a connection that has been used before.
    async fn request(&mut self) -> anyhow::Result<()> {
        self.requests += 1;
        self.sent = None;
        let host = match self.random.below(2) {
            0 => HOST.to_owned(),
            _ => client::host(self.random.below(REGISTERS)),
        };
        let target = format!("/{host}/{}", self.requests);
        let fresh = self.random.percent(10);
        let body = self.body();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let kept = self.connection.take().filter(|connection| connection.reusable() && !fresh);
        let mut connection = if let Some(connection) = kept {
            connection
        } else {
            let address = self.setting.client.peers.get(self.peer);
            let address = address.map_or("", |address| address.web.as_str());
            Connection::open(address, deadline).await?
        };
        let method = if body.is_empty() { "GET" } else { "POST" };
        let request = Request { method, target: &target, host: &host, body: &body, headers: &[] };
        let response = connection.send(&request, deadline).await;
        self.sent = connection.sent();
        let response = response.with_context(|| host.clone())?;
        ensure!(
            response.status == 200,
            "{host}: returned {} `{}` to `{target}`",
            response.status,
            response.text().trim_end()
        );
        let expected = expected(target.as_bytes(), &body);
        ensure!(response.body == expected, "{host}: unexpected response to `{target}`");
        self.connection = Some(connection);
        Ok(())
    }

    /// Nothing, for most requests, or bytes that nobody else sends.
    fn body(&mut self) -> Vec<u8> {
        let (kind, length) = (self.random.below(100), self.random.below(BODY_BYTES_MAX));
        let length = match kind {
            0..80 => return Vec::new(),
            80..95 => 1 + length / 256,
            _ => 1 + length,
        };
        let mut bytes = Random::new(self.random.next());
        let mut body = Vec::with_capacity(length + 8);
        while body.len() < length {
            body.extend(bytes.next().to_le_bytes());
        }
        body.truncate(length);
        body
    }
}

/// The answer to a request: its target, and its body.
pub(super) fn expected(target: &[u8], body: &[u8]) -> Vec<u8> {
    [target, b"\n", body].concat()
}

/// The upstream's response to a request.
pub(crate) fn respond(asked: &ReceivedRequest) -> Vec<u8> {
    expected(asked.target.as_bytes(), &asked.body)
}
