//! `copy`: a peer is restored from an older copy of its data, as from a backup.
//!
//! It forgets its later acknowledgements and votes, which is safe only if all other peers are up to date. So the restore
//! waits for that, and no other fault starts until the peer has caught up.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::{ActiveFault, Repair, damage};
use crate::client::{Client, Status};
use crate::peers::Peers;

/// How long the other peers may take to catch up.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An earlier copy of a peer's data.
pub(crate) struct Backup {
    peer: usize,
    data: tempfile::TempDir,
    client: Client,
}

pub(super) async fn begin(
    peer: usize,
    peers: &mut Peers,
    client: &Client,
) -> anyhow::Result<ActiveFault> {
    peers.wait_up().await?;
    peers.stop(peer).await?;
    let old = Backup { peer, data: tempfile::tempdir()?, client: client.clone() };
    damage::copy(&peers.data(peer), old.data.path()).context("copying a store")?;
    peers.spawn(peer).await?;
    let text = format!("copied the data of {}, to restore it later", peers.name(peer));
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::PutBack(old) })
}

impl Backup {
    /// Waits until these peers have applied what the newest of them had at first, under one leader.
    async fn await_convergence(&self, which: &[usize], peers: &mut Peers) -> anyhow::Result<()> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        let mut newest = None;
        loop {
            let mut all: Vec<Status> = Vec::new();
            for &peer in which {
                all.extend(self.client.status(peer).await);
            }
            if all.len() == which.len() {
                let highest = all.iter().map(|status| status.revision).max().unwrap_or(0);
                let newest = *newest.get_or_insert(highest);
                let first = all.first().and_then(|status| status.leader.clone());
                let settled = |status: &Status| status.revision >= newest && status.leader == first;
                if first.is_some() && all.iter().all(settled) {
                    return Ok(());
                }
            }
            ensure!(Instant::now() < deadline, "peers do not agree within {CONVERGENCE_TIMEOUT:?}");
            peers.poll()?;
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn restore(self, peers: &mut Peers) -> anyhow::Result<()> {
        let data = peers.data(self.peer);
        peers.wait_up().await?;
        peers.kill(&[self.peer]).await?;
        let others: Vec<usize> = (0..peers.count()).filter(|&peer| peer != self.peer).collect();
        self.await_convergence(&others, peers).await?;
        damage::clear(&data).context("clearing a store")?;
        damage::copy(self.data.path(), &data).context("restoring a store")?;
        peers.spawn(self.peer).await?;
        peers.wait_up().await?;
        self.await_convergence(&(0..peers.count()).collect::<Vec<_>>(), peers).await
    }
}
