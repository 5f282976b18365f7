//! `reloads`: each peer's startup file changes and is reloaded, while the other workloads use that peer.
//!
//! Each version trusts the forwarding headers of another client address, so a request shows whether it is active.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::RunContext;
use super::traffic::RESPONSE_TIMEOUT;
use crate::client::Call;
use crate::history::Loss;
use crate::http::{Connection, Request};
use crate::journal::Reload;
use crate::peers::Peers;
use crate::random::Random;
use crate::server::{self, ReceivedRequest};

const HOST: &str = "reloads.test";
/// Longest pause between two reloads of a peer.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The value of `X-Forwarded-Host`, which reaches the server only from a trusted address.
const CLAIM: &str = "claimed.test";

pub(crate) async fn set_up(servers: &mut JoinSet<()>, setting: &RunContext) -> anyhow::Result<()> {
    let echo = |request: &ReceivedRequest| {
        Vec::from(request.header("x-forwarded-host").unwrap_or_default())
    };
    let url = format!("http://{}", server::start(servers, echo).await?);
    let service = json!({ "loadBalancer": { "servers": [{ "url": url }] } });
    let router = json!({ "rule": format!("Host(`{HOST}`)"), "service": "reloads" });
    setting.client.put(0, "http/services/reloads", &service).await?;
    setting.client.put(0, "http/routers/reloads", &router).await
}

/// Starts an operator for each peer.
pub(crate) fn start(
    peers: &Peers,
    tasks: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<()> {
    for peer in 0..peers.count() {
        let file = peers.startup_file(peer);
        let original = std::fs::read_to_string(&file).context("reading a startup file")?;
        tasks.spawn(Operator { peer, file, original, setting: setting.clone() }.run());
    }
    Ok(())
}

struct Operator {
    peer: usize,
    file: PathBuf,
    original: String,
    setting: RunContext,
}

impl Operator {
    async fn run(self) {
        let RunContext { stop, seed, .. } = &self.setting;
        let mut random = Random::for_client(*seed, 12_000 + self.peer as u64);
        let mut version = 0;
        while stop.run_until_cancelled(sleep(random.up_to(PAUSE_MAX))).await.is_some() {
            version += 1;
            self.record_failure(self.change(version)).await;
        }
        // Plans are compared at the end, and depend on the entry points.
        self.record_failure(self.reload(&self.original)).await;
    }

    async fn record_failure(&self, attempt: impl Future<Output = anyhow::Result<()>>) {
        let RunContext { clock, journal, .. } = &self.setting;
        let start = clock.now();
        if let Err(error) = attempt.await {
            let (end, reason) = (clock.now(), format!("{error:#}"));
            let loss = Loss { peer: self.peer, start, sent: None, end, reason };
            journal.open().reloads.failures.push(loss);
        }
    }

    /// Both requests use one connection, so a restart cannot pass for a reload.
    async fn change(&self, version: u16) -> anyhow::Result<()> {
        let RunContext { client, clock, journal, .. } = &self.setting;
        let web = client.peers.get(self.peer).context("there is no such peer")?.web.parse()?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut connection = Connection::open_from(trusted(version), web, deadline).await?;
        let was_active = is_trusted(&mut connection).await.context("before the reload")?;
        self.reload(&edited(&self.original, version)).await?;
        let is_active = is_trusted(&mut connection).await.context("after the reload")?;
        let reload = Reload { peer: self.peer, at: clock.now(), was_active, is_active };
        journal.open().reloads.acknowledged.push(reload);
        Ok(())
    }

    async fn reload(&self, text: &str) -> anyhow::Result<()> {
        // The peer may start at any moment, and must find a whole file.
        let new = self.file.with_extension("new");
        std::fs::write(&new, text)?;
        std::fs::rename(&new, &self.file)?;
        let call = self.setting.client.call(self.peer, Call::new("POST", "/api/reload", ""));
        let response = call.await.context("reloading")?;
        ensure!(
            response.status == 200,
            "the reload returned {} {}",
            response.status,
            response.text()
        );
        Ok(())
    }
}

/// No peer has an address in this part of the loopback network.
fn trusted(version: u16) -> Ipv4Addr {
    let [high, low] = version.to_be_bytes();
    Ipv4Addr::new(127, 254, high, low)
}

/// Versions also add, move and remove an entry point in turns, and every second one replaces the upstream connections.
fn edited(original: &str, version: u16) -> String {
    let address = trusted(version);
    let extra = if version.is_multiple_of(3) {
        String::new()
    } else {
        format!("  extra:\n    address: {address}:0\n")
    };
    let beginning = format!(
        "serversTransport:\n  maxIdleConnsPerHost: {}\n\
         entryPoints:\n{extra}  web:\n    forwardedHeaders: {{trustedIPs: [{address}]}}\n",
        200 + version / 2
    );
    original.replacen("entryPoints:\n  web:\n", &beginning, 1)
}

async fn is_trusted(connection: &mut Connection) -> anyhow::Result<bool> {
    let headers = [("X-Forwarded-Host", CLAIM.to_owned())];
    let request = Request { method: "GET", target: "/", host: HOST, headers: &headers, body: &[] };
    let response = connection.send(&request, Instant::now() + RESPONSE_TIMEOUT).await?;
    ensure!(response.status == 200, "returned {}", response.status);
    Ok(response.text() == CLAIM)
}
