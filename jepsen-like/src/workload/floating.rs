//! `floating`: floating addresses, whose moves the kernel reports.
//!
//! Each peer has an interface of its own in the run's network namespace, so one netlink socket sees all changes in their
//! true order. The interfaces share no segment, so probes prove nothing and the addresses have `requireQuorum`.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::history::Clock;
use crate::journal::{AddressChange, Journal};
use crate::peers::Address;

pub(crate) const ADDRESSES: [&str; 3] = ["192.0.2.10", "192.0.2.11", "2001:db8::10"];
/// Set for the process that runs in the new namespace.
const ISOLATED: &str = "PONTOON_JEPSEN_ISOLATED";

pub(crate) fn is_possible() -> bool {
    let mut command = std::process::Command::new("unshare");
    command.args(["--net", "ip", "link", "add", "type", "veth"]).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Replaces this process with the same command in a new network namespace, unless that has happened.
pub(crate) fn isolate() -> anyhow::Result<()> {
    if std::env::var_os(ISOLATED).is_some() {
        return Ok(());
    }
    let mut command = std::process::Command::new("unshare");
    command.arg("--net").arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(command.env(ISOLATED, "1").exec()).context("running unshare")
}

/// The lines for the `cluster` section of a peer. Its interface has its name.
pub(crate) fn startup(peer: &str) -> String {
    let entry = |address| {
        format!("    - {{address: '{address}', interface: {peer}, requireQuorum: true}}\n")
    };
    format!("  floatingAddresses:\n{}", ADDRESSES.map(entry).concat())
}

async fn ip(arguments: &str) -> anyhow::Result<()> {
    let status = Command::new("ip").args(arguments.split(' ')).status().await;
    ensure!(status.context("running ip")?.success(), "`ip {arguments}` failed");
    Ok(())
}

/// Brings up the loopback interface of the new namespace.
pub(crate) async fn prepare() -> anyhow::Result<()> {
    ip("link set lo up").await
}

/// Creates the interfaces, and records who takes and loses each address until `tasks` end.
pub(crate) async fn start(
    peers: &[Address],
    clock: Clock,
    journal: Arc<Journal>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let mut monitor = Command::new("ip");
    monitor.args(["-oneline", "monitor", "address"]).stdout(Stdio::piped());
    let mut monitor = monitor.process_group(0).kill_on_drop(true).spawn().context("running ip")?;
    let mut lines = BufReader::new(monitor.stdout.take().context("ip has no output")?).lines();
    for Address { name, .. } in peers {
        ip(&format!("link add {name} up type veth peer name to-{name}")).await?;
        ip(&format!("link set to-{name} up")).await?;
    }
    tasks.spawn(async move {
        let (_monitor, mut held) = (monitor, BTreeSet::new());
        while let Ok(Some(line)) = lines.next_line().await {
            let Some((peer, address, holds)) = parse(&line) else { continue };
            let key = (peer.to_owned(), address.to_owned());
            // Each renewal is reported too.
            let is_change = if holds { held.insert(key.clone()) } else { held.remove(&key) };
            if is_change {
                let (peer, address) = key;
                journal.open().holdings.push(AddressChange {
                    at: clock.now(),
                    peer,
                    address,
                    holds,
                });
            }
        }
    });
    Ok(())
}

/// The interface, the floating address, and whether it was added, of `[Deleted] 3: edge-1 inet 192.0.2.10/32 …`.
fn parse(line: &str) -> Option<(&str, &str, bool)> {
    let deleted = line.strip_prefix("Deleted ");
    let mut words = deleted.unwrap_or(line).split_whitespace();
    let (interface, address) = (words.nth(1)?, words.nth(1)?.split('/').next()?);
    ADDRESSES.contains(&address).then_some((interface, address, deleted.is_none()))
}
