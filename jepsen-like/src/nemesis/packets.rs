//! `packets`: nftables drops real packets between peers, so that TCP has to retransmit. Needs root.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::process::Command;

use super::{ActiveFault, Repair};
use crate::peers::Peers;
use crate::random::Random;

/// With more packet loss, connections would rarely be established.
const LOSS_PERCENT_MAX: usize = 45;

/// Whether nft runs here and may change rules.
pub(crate) fn can_filter() -> bool {
    let mut list = std::process::Command::new("nft");
    list.args(["list", "tables"]).stdout(Stdio::null()).stderr(Stdio::null());
    list.status().is_ok_and(|status| status.success())
}

/// Chooses the percentage of packets to drop.
pub(crate) fn loss_percent(random: &mut Random) -> usize {
    1 + random.below(LOSS_PERCENT_MAX)
}

/// A table of this run's own, whose rules are about nobody else's addresses.
fn table() -> String {
    format!("inet pontoon_jepsen_{}", std::process::id())
}

async fn change(commands: &str) -> anyhow::Result<()> {
    let mut nft = Command::new("nft");
    let status = nft.arg(commands).status().await.context("running nft")?;
    ensure!(status.success(), "nft {commands}: {status}");
    Ok(())
}

pub(super) async fn begin(lost: usize, peers: &Peers) -> anyhow::Result<ActiveFault> {
    let table = table();
    let mut commands = vec![
        format!("add table {table}"),
        format!("add chain {table} out {{ type filter hook output priority 0; }}"),
    ];
    for address in peers.links() {
        let (host, port) = address.rsplit_once(':').context("an address without port")?;
        let there = format!("ip daddr {host} tcp dport {port}");
        let back = format!("ip saddr {host} tcp sport {port}");
        for way in [there, back] {
            let rule = format!("{way} numgen random mod 100 < {lost} drop");
            commands.push(format!("add rule {table} out {rule}"));
        }
    }
    change(&commands.join("; ")).await?;
    let text = format!("{lost} % of all packets between peers are lost");
    Ok(ActiveFault { peers: Vec::new(), text, repair: Repair::Packets })
}

pub(super) async fn end() -> anyhow::Result<()> {
    change(&format!("delete table {}", table())).await
}

/// At the end of a run that broke off.
pub(crate) fn clean_up() {
    let mut nft = std::process::Command::new("nft");
    nft.arg(format!("delete table {}", table())).stdout(Stdio::null()).stderr(Stdio::null());
    // There may be none, and no nft either.
    drop(nft.status());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_packets_always_come_through() {
        let mut random = Random::new(1);
        assert!((0..1000).all(|_| (1..=LOSS_PERCENT_MAX).contains(&loss_percent(&mut random))));
    }
}
