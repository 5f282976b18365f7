//! `watch`: watchers follow the change stream, and resume at another peer when their connection fails.

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::RunContext;
use crate::client::change;
use crate::journal::WatchEvent;

/// Those who watch; each begins at a peer of its own.
pub(crate) const WATCHERS: usize = 3;
/// After this long without data, a watcher moves to another peer, since its own may be partitioned.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before it connects to that peer.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Watches from `from` on, until told to stop: later than the load, so that nothing is missed.
pub(crate) async fn run(
    watcher: usize,
    mut from: u64,
    setting: RunContext,
    stop: CancellationToken,
) {
    let mut peer = watcher;
    while !stop.is_cancelled() {
        let watching = follow(watcher, peer, &mut from, &setting);
        // However it ended, it goes on elsewhere.
        if let Some(Err(_broken)) = stop.run_until_cancelled(watching).await {
            let _stopped = stop.run_until_cancelled(sleep(RECONNECT_DELAY)).await;
        }
        peer = (peer + 1) % setting.peers();
    }
}

async fn follow(
    watcher: usize,
    peer: usize,
    from: &mut u64,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let address = setting.client.peers.get(peer).context("there is no such peer")?;
    let mut stream = timeout(IDLE_TIMEOUT, TcpStream::connect(&address.api)).await??;
    let head = format!(
        "GET /api/config/watch?from={from} HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\n\r\n",
        address.api,
        setting.client.authorization()
    );
    stream.write_all(head.as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let mut first = true;
    // Sizes of chunks stand between the lines of the events, and say nothing here.
    while let Some(line) = timeout(IDLE_TIMEOUT, lines.next_line()).await?? {
        let at = setting.clock.now();
        if std::mem::take(&mut first) && !line.starts_with("HTTP/1.1 200") {
            if !line.starts_with("HTTP/1.1 410") {
                bail!("{line}");
            }
            // Too much has happened meanwhile: it begins anew, and says so.
            let revision = setting.client.status(peer).await?.revision;
            let told = WatchEvent { watcher, peer, at, revision, routers: None };
            setting.journal.open().told.push(told);
            *from = revision;
            return Ok(());
        }
        let Some(data) = line.strip_prefix("data: ") else { continue };
        let Some(change) = serde_json::from_str(data).ok().as_ref().and_then(change) else {
            // `compacted`: the next question is told so.
            return Ok(());
        };
        *from = change.revision;
        let routers = Some(change.routers);
        let told = WatchEvent { watcher, peer, at, revision: change.revision, routers };
        setting.journal.open().told.push(told);
    }
    Ok(())
}
