//! `relays`: requests through every peer to servers that only another peer may connect to.
//!
//! On loopback any peer could reach them, so the kernel is asked which process holds the server's connection.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::RunContext;
use super::traffic::{self, RESPONSE_TIMEOUT};
use crate::history::Loss;
use crate::http::{self, Request};
use crate::journal::RelayPath;
use crate::network::{Processes, owner};
use crate::random::Random;
use crate::server::{self, ReceivedRequest, Reply};

/// Longest pause between two requests on a path.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// The further delay after a lost request.
const ERROR_BACKOFF: Duration = Duration::from_secs(1);
/// More than a TLS record, but little for a thin link, which Raft needs too.
const BODY_BYTES_MAX: usize = 20_000;

/// Gives each peer a server and a router of its own. Returns the servers' addresses.
pub(crate) async fn set_up(
    servers: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for (owner, peer) in setting.client.peers.iter().enumerate() {
        let address = server::start(servers, handler(setting.clone())).await?;
        let server =
            json!({ "url": format!("http://{address}"), "owner": { "peers": [peer.name] } });
        let (name, service) = (name(owner), json!({ "loadBalancer": { "servers": [server] } }));
        let router = json!({ "rule": format!("Host(`{name}.test`)"), "service": name });
        setting.client.put(0, &format!("http/services/{name}"), &service).await?;
        setting.client.put(0, &format!("http/routers/{name}"), &router).await?;
        addresses.push(address.parse()?);
    }
    Ok(addresses)
}

/// Starts a user for each path from one peer to another's server.
pub(crate) fn start(
    servers: &[SocketAddr],
    processes: &Processes,
    tasks: &mut JoinSet<()>,
    setting: &RunContext,
) {
    let paths = &mut setting.journal.open().relays.paths;
    for (owner, &server) in servers.iter().enumerate() {
        for peer in (0..setting.peers()).filter(|&peer| peer != owner) {
            let (path, processes, setting) = (paths.len(), processes.clone(), setting.clone());
            let random = Random::for_client(setting.seed, 11_000 + path as u64);
            paths.push(RelayPath { peer, owner, ..RelayPath::default() });
            tasks.spawn(User { path, peer, owner, server, processes, random, setting }.run());
        }
    }
}

fn name(owner: usize) -> String {
    format!("relay-{}", owner + 1)
}

/// Echoes requests, names the address that each came from, and records a POST that arrives twice.
fn handler(setting: RunContext) -> impl Fn(&ReceivedRequest) -> Reply {
    let posted = Mutex::new(HashSet::new());
    move |request| {
        if !request.body.is_empty() && !posted.lock().insert(request.target.clone()) {
            record_breach(&setting, format!("the server got `POST {}` twice", request.target));
        }
        Reply::Headed(format!("X-Source: {}\r\n", request.source), traffic::respond(request))
    }
}

fn record_breach(setting: &RunContext, text: String) {
    setting.journal.open().relays.breaches.push((setting.clock.now(), text));
}

struct User {
    /// Its index in the history.
    path: usize,
    peer: usize,
    owner: usize,
    server: SocketAddr,
    processes: Processes,
    random: Random,
    setting: RunContext,
}

impl User {
    async fn run(mut self) {
        let RunContext { clock, journal, stop, .. } = self.setting.clone();
        let (mut last_source, mut pause) = (None, Duration::ZERO);
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            let start = clock.now();
            let result = self.request().await;
            let holder = match result {
                Ok(source) if last_source.replace(source) != Some(source) => {
                    self.holder(source).await
                }
                Ok(_) | Err(_) => None,
            };
            let mut history = journal.open();
            let Some(path) = history.relays.paths.get_mut(self.path) else { return };
            path.connections.extend(holder.map(|holder| (start, holder)));
            pause = self.random.up_to(PAUSE_MAX);
            if let Err(error) = result {
                let (end, reason) = (clock.now(), format!("{error:#}"));
                path.losses.push(Loss { peer: self.peer, start, sent: None, end, reason });
                pause += ERROR_BACKOFF;
            } else {
                path.served += 1;
            }
        }
    }

    /// Returns the address from which the server got the request.
    async fn request(&mut self) -> anyhow::Result<SocketAddr> {
        let host = format!("{}.test", name(self.owner));
        let target = format!("/peer-{}/{}", self.peer + 1, self.random.next());
        let (method, words) = if self.random.percent(20) {
            ("POST", 1 + self.random.below(BODY_BYTES_MAX / 8))
        } else {
            ("GET", 0)
        };
        let body: Vec<u8> = (0..words).flat_map(|_| self.random.next().to_le_bytes()).collect();
        let request = Request { method, target: &target, host: &host, headers: &[], body: &body };
        let address = self.setting.client.peers.get(self.peer).context("there is no such peer")?;
        let response = http::once(&address.web, &request, RESPONSE_TIMEOUT).await?;
        ensure!(response.status == 200, "{method} returned {}", response.status);
        if response.body != traffic::expected(target.as_bytes(), &body) {
            record_breach(&self.setting, format!("{host}: a wrong response to `{target}`"));
        }
        Ok(response.header("x-source").context("the response lacks a header")?.parse()?)
    }

    /// The peer that has connected to the server from `source`; `None` if that connection has ended.
    async fn holder(&self, source: SocketAddr) -> Option<usize> {
        let (server, processes) = (self.server, *self.processes.lock());
        spawn_blocking(move || owner::find(source, server, &processes)).await.ok()?
    }
}
