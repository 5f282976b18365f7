//! What happens before the first fault: the checks of cluster and sites, the plan, and the operator's consent.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fault::Kind;
use super::loss::streak;
use super::site::{self, Site, Visit};
use super::{Run, cause, say, writer};
use crate::history::Timestamp;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fails with everything that speaks against a run.
pub(super) async fn check(run: &Arc<Run>) -> anyhow::Result<()> {
    let mut found = check_health(run).await;
    if !found.is_empty() {
        // A single lost request is no reason to refuse.
        found = check_health(run).await;
    }
    found.extend(run.foreign_faults().await);
    for peer in run.victims().filter(|_| run.options.faults.contains(&Kind::Network)) {
        let name = &peer.name;
        if peer.machine.is_here {
            found.push(format!(
                "the harness runs on {name}, and would lose its network too: run it on another \
                 machine, or leave `network` out of --faults"
            ));
        } else if !peer.machine.has_firewall {
            found.push(format!(
                "`nft` does not work on {name}: install nftables, or leave `network` out of --faults"
            ));
        }
    }
    ensure!(found.is_empty(), "refused, and nothing was changed:\n  - {}", found.join("\n  - "));
    Ok(())
}

async fn check_health(run: &Arc<Run>) -> Vec<String> {
    let mut found = Vec::new();
    for (site, visits) in run.sites.iter().zip(survey(run).await) {
        found.extend(check_site(run, site, &visits).await);
    }
    found.extend(run.cluster.health().await.err().unwrap_or_default());
    found
}

/// A few visits on each route of each site. The timeout of a visit bounds the wait.
async fn survey(run: &Arc<Run>) -> Vec<Vec<Vec<Visit>>> {
    run.forget_visits();
    let mut visitors = JoinSet::new();
    site::start_visitors(run, &mut visitors);
    let of_site = |site: &Site| -> Option<Vec<Vec<Visit>>> {
        site.routes.iter().map(|it| it.latest(streak(site, it), Timestamp::default())).collect()
    };
    let visits = loop {
        if let Some(visits) = run.sites.iter().map(of_site).collect() {
            break visits;
        }
        sleep(POLL_INTERVAL).await;
    };
    visitors.shutdown().await;
    visits
}

async fn check_site(run: &Run, site: &Site, routes: &[Vec<Visit>]) -> Option<String> {
    // A login page is a response of the site too.
    let statuses = routes.iter().flatten().filter_map(|visit| visit.result.clone().ok());
    if let Some(status) = statuses.filter(|it| matches!(it, 200..=399 | 401 | 403)).min() {
        site.expected.get_or_init(|| status);
    }
    let (mut working, mut failing, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (route, visits) in site.routes.iter().zip(routes) {
        let peer = route.peer.and_then(|peer| run.cluster.peers.get(peer));
        failed.extend(visits.iter().filter(|visit| site.has_failed(visit)).cloned());
        match (cause::most_common(visits.iter().filter(|visit| site.has_failed(visit))), peer) {
            (None, peer) => working.extend(peer.map(|peer| peer.name.as_str())),
            (Some(error), None) => failing.push(format!("by its name ({error})")),
            (Some(error), Some(peer)) => {
                failing.push(format!("at {} ({}: {error})", peer.name, peer.address));
            }
        }
    }
    if failing.is_empty() {
        return None;
    }
    let is_uneven = working.len() < site.peers();
    let cause = match cause::of_uneven_site(site, &working).filter(|_| is_uneven) {
        Some(cause) => Some(cause),
        None => cause::ask_proxy(&run.cluster, site, &failed).await,
    };
    let has = |text: &str| failing.iter().any(|it| it.starts_with("at ") && it.contains(text));
    let hint = if has("UnknownIssuer") {
        Some("pass a private CA with --cacert".to_owned())
    } else {
        has(": connect").then(|| "if a peer has another public address, pass --address".to_owned())
    };
    let cause = cause.or(hint).map_or_default(|it| format!(": {it}"));
    Some(format!("{} fails without any fault, {}{cause}", site.target.shown(), failing.join(", ")))
}

pub(super) fn print(run: &Run) {
    let options = &run.options;
    say("\nPeers");
    for peer in &run.cluster.peers {
        let manager = if peer.machine.is_docker { "Docker container" } else { "systemd unit" };
        let leads = run.cluster.status.leader.as_ref() == Some(&peer.name);
        let role = match (leads, run.cluster.status.is_standby(&peer.name)) {
            (_, true) => ", a standby, which gets no visits",
            (true, false) => ", the leader",
            (false, false) => "",
        };
        say(&format!("  {} at {}, {manager} {}{role}", peer.name, peer.address, options.service));
    }
    let visited = run.sites.first().map_or(0, Site::peers);
    let rate = f64::from(options.rate) * (1.0 + visited as f64 / 2.0);
    say(&format!(
        "Sites: each gets {rate} GET requests per second in all, by its name and at the peers"
    ));
    for site in &run.sites {
        let status = site.expected.get().copied().unwrap_or_default();
        let remark = if status < 300 { "" } else { ", which may not come from its servers" };
        say(&format!("  {} must keep its status {status}{remark}", site.target.shown()));
    }
    let victims: Vec<&str> = run.victims().map(|peer| peer.name.as_str()).collect();
    say(&format!("Faults: {} in all, one at a time, at {}", run.steps(), victims.join(", ")));
    for kind in &options.faults {
        say(&format!("  {kind:<8} {}", kind.describe(options.fault_seconds)));
    }
    say("  Each machine undoes its fault by itself. Ctrl-C undoes it at once.");
    if !options.no_writes {
        let (register, claim, writes) = (writer::REGISTER, writer::CLAIM, writer::WRITES_MAX);
        say(&format!("Writes: at most {writes}, through every peer, to two unused middlewares"));
        say(&format!("  {register} and {claim}, which are removed at the end"));
    }
    say(&format!("Budget: {}", run.budget()));
    if options.max_gap >= options.fault_seconds {
        say("  Note: the faults are too short to exceed that gap; raise --fault-seconds.");
    }
    for problem in &run.cluster.status.problems {
        say(&format!("Note: the cluster reports: {}", problem.title));
    }
}

/// Blocks, while nothing else runs.
pub(super) fn ask() -> anyhow::Result<()> {
    let mut output = std::io::stdout();
    write!(output, "\nReal visitors may lose requests. Type `yes` to begin: ")?;
    output.flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if !answer.trim().eq_ignore_ascii_case("yes") {
        bail!("not confirmed, and nothing was changed; a script can pass --yes");
    }
    Ok(())
}
