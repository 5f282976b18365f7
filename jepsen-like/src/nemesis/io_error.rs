//! `io-error`: the block devices of some or all peers reject writes for a while. Later, these machines reboot.
//!
//! Each disk is a loop device over a thin pool, which runs full. The file system has room, so `write` succeeds and the sync
//! fails. Linux then keeps the unwritten pages in its cache, marked clean: a peer reads them back, also after a restart of its
//! process. Only the reboot shows whether it has built on them.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::kill::Victims;
use super::{ActiveFault, Repair, disk, names};
use crate::calm;
use crate::client::{Call, Client};
use crate::peers::Peers;
use crate::random::Random;
use crate::workload::RunContext;

/// How long the load builds on the recovered disks before the reboot.
const BEFORE_REBOOT: Duration = Duration::from_secs(2);
/// The large write has this many numbers of 16 digits, which fill several pages.
const PADDING_NUMBERS: usize = 4000;

/// When the victims' processes are restarted, without a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Restart {
    Never,
    WhileFailing,
    /// The old process never sees a disk that works again.
    AtRecovery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Failure {
    victims: Victims,
    restart: Restart,
    padding_seed: u64,
}

impl Failure {
    pub(crate) fn choose(random: &mut Random, peers: usize) -> Self {
        let victims = Victims::choose(random, peers);
        let restart = match random.below(4) {
            0 => Restart::WhileFailing,
            1 => Restart::AtRecovery,
            _ => Restart::Never,
        };
        Self { victims, restart, padding_seed: random.next() }
    }
}

/// The peers whose disks reject writes.
pub(crate) struct FailingDisks {
    victims: Vec<usize>,
    restart: Restart,
}

pub(super) async fn begin(
    failure: Failure,
    peers: &mut Peers,
    client: &Client,
    leader: Option<usize>,
) -> anyhow::Result<ActiveFault> {
    let victims = failure.victims.chosen(leader, peers.count());
    let exhaust = |&peer: &usize| {
        let data = peers.data(peer);
        spawn_blocking(move || disk::exhaust_pool(&data))
    };
    for result in try_join_all(victims.iter().map(exhaust)).await? {
        result.context("exhausting a pool")?;
    }
    write_padding(failure.padding_seed, client, leader.unwrap_or(0)).await;
    let restart = match failure.restart {
        Restart::Never => "",
        Restart::WhileFailing => "a restart meanwhile, and ",
        Restart::AtRecovery => "a restart when they recover, and ",
    };
    let text = format!(
        "the disks of {} reject writes, with {restart}a reboot later",
        names(peers, &victims)
    );
    let disks = FailingDisks { victims: victims.clone(), restart: failure.restart };
    Ok(ActiveFault { peers: victims, text, repair: Repair::Reboot(disks) })
}

/// A small write shares its page with the next one, whose sync would write both.
async fn write_padding(seed: u64, client: &Client, peer: usize) {
    let mut random = Random::new(seed);
    let mut prefix = "/".to_owned();
    for _ in 0..PADDING_NUMBERS {
        let _infallible = write!(prefix, "{:016x}", random.next());
    }
    let body = json!({ "addPrefix": { "prefix": prefix } }).to_string();
    // Whether it succeeds depends on the victims, and on the step's other fault.
    let _response =
        client.call(peer, Call::new("PUT", "/api/config/http/middlewares/padding", &body)).await;
}

impl FailingDisks {
    /// The disks work again, the peers must resume by themselves, and then their machines reboot.
    pub(super) async fn recover_and_reboot(
        self,
        peers: &mut Peers,
        setting: &RunContext,
    ) -> anyhow::Result<()> {
        if self.restart != Restart::Never {
            peers.kill(&self.victims).await?;
        }
        if self.restart == Restart::WhileFailing {
            self.spawn(peers).await?;
            peers.wait_up().await?;
        }
        for &peer in &self.victims {
            disk::extend_pool(&peers.data(peer))?;
        }
        if self.restart == Restart::AtRecovery {
            self.spawn(peers).await?;
        }
        calm::require_recovery(peers, setting).await.context("after the disks have recovered")?;
        peers.pause(BEFORE_REBOOT).await?;

        peers.kill(&self.victims).await?;
        for &peer in &self.victims {
            let data = peers.data(peer);
            spawn_blocking(move || disk::remount(&data)).await??;
        }
        self.spawn(peers).await?;
        calm::require_recovery(peers, setting).await.context("after the reboot")
    }

    async fn spawn(&self, peers: &mut Peers) -> anyhow::Result<()> {
        for &peer in &self.victims {
            peers.spawn(peer).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    /// These tests need root.
    mod real_peers {
        use std::fs::{self, File};
        use std::io::Write as _;

        use super::super::disk::{self, Provisioning};

        #[test]
        fn pages_of_a_failed_sync_are_readable_until_the_reboot() {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("data");
            let content = vec![7; 1 << 16];
            let write = |name: &str| {
                let mut file = File::create(path.join(name)).unwrap();
                file.write_all(&content).unwrap();
                file.sync_all()
            };
            let is_intact = |name: &str| fs::read(path.join(name)).is_ok_and(|it| it == content);
            disk::make(&path, Provisioning::Thin).unwrap();
            let mut rounds = Vec::new();
            // The second round has a disk that was copied, and blocks that were in use before.
            for _ in 0..2 {
                disk::exhaust_pool(&path).unwrap();
                let has_failed = write("during").is_err();
                disk::extend_pool(&path).unwrap();
                let has_recovered = write("after").is_ok();
                let was_readable = is_intact("during");
                disk::remount(&path).unwrap();
                let is_lost = !is_intact("during");
                rounds.push([has_failed, has_recovered, was_readable, is_lost, is_intact("after")]);
                for name in ["during", "after"] {
                    drop(fs::remove_file(path.join(name)));
                }
            }
            disk::remove(&path);
            assert_eq!(rounds, [[true; 5]; 2]);
        }
    }
}
