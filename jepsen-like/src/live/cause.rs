//! Explains failed requests from what Pontoon and the resolver tell.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::cluster::{Cluster, QUERY_TIMEOUT};
use super::fault::Kind;
use super::loss::Loss;
use super::site::{Service, Site, Visit};
use super::step::Step;

/// A line of `pontoon tail --json`.
#[derive(Deserialize)]
struct Logged {
    status: u16,
    message: Option<String>,
}

/// Pontoon's reason for its newest response to the site with the status of a failed visit.
pub(super) async fn ask_proxy(cluster: &Cluster, site: &Site, failed: &[Visit]) -> Option<String> {
    let status = *failed.iter().rev().find_map(|visit| visit.result.as_ref().ok())?;
    let arguments = ["tail", "--no-follow", "--json", "-n", "20", "--host", site.target.host()];
    let output = cluster.peers.first()?.machine.proxy(&arguments, "", QUERY_TIMEOUT).await.ok()?;
    let mut logged = output.lines().rev().filter_map(|it| serde_json::from_str::<Logged>(it).ok());
    logged.find(|it| it.status == status)?.message
}

/// Why a site that `working` peers serve fails at the others, without any fault.
pub(super) fn of_uneven_site(site: &Site, working: &[&str]) -> Option<String> {
    let Service { name, servers } = site.service.as_ref()?;
    let server = servers.iter().find(|it| it.is_loopback).filter(|_| !working.is_empty())?;
    Some(format!(
        "the server {} of {name} means each peer's own machine, and works only on {}: give it an \
         `owner`, or an address that all peers reach",
        server.url,
        working.join(" and ")
    ))
}

/// The causes of a loss. `reason` is that of [`ask_proxy`].
pub(super) fn of_loss(
    cluster: &Cluster,
    site: &Site,
    step: &Step,
    loss: &Loss,
    reason: Option<&str>,
) -> String {
    let servers = site.service.as_ref().filter(|_| !loss.at_others.failed.is_empty());
    let servers = servers.and_then(|service| of_servers(service, step));
    let address = of_address(cluster, step, loss);
    let elsewhere = (servers.is_none() && (address.is_none() || !loss.at_others.failed.is_empty()))
        .then(|| most_common(loss.at_others.failed.iter().chain(&loss.by_name.failed)))
        .flatten()
        .map(|error| reason.map_or_else(|| error.clone(), |reason| format!("{error}: {reason}")));
    [servers, address, elsewhere].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn of_servers(service: &Service, step: &Step) -> Option<String> {
    let Service { name, servers } = service;
    let victim = step.victim.as_str();
    // A server that peers reach directly outlives the proxy on its machine.
    let lost = servers.iter().filter(|it| {
        it.machine.as_deref() == Some(victim) && (it.is_relayed || step.kind == Kind::Network)
    });
    match (lost.count(), servers.len()) {
        (0, _) => None,
        (1, 1) => Some(format!("the only server of {name} is on {victim}")),
        (lost, all) if lost == all => Some(format!("all servers of {name} are on {victim}")),
        _ => Some(format!("{name} kept sending requests to its server on {victim}")),
    }
}

/// Explains the visits by name that got no response.
fn of_address(cluster: &Cluster, step: &Step, loss: &Loss) -> Option<String> {
    let victim = &step.victim;
    let is_victims = |address| cluster.owner(address) == Some(victim);
    let unanswered = || loss.by_name.failed.iter().filter(|it| it.result.is_err());
    if unanswered().any(|visit| visit.address.is_some_and(is_victims)) {
        // A port that refuses connections sends a client to the next address, if there is one.
        let had_choice = |visit: &Visit| !visit.resolved.iter().copied().all(is_victims);
        if matches!(step.kind, Kind::Kill | Kind::Restart) && unanswered().all(had_choice) {
            return Some(format!("connections that {victim} had accepted were cut off"));
        }
        let resolved = loss.by_name.visits.iter().filter(|it| !it.resolved.is_empty());
        let during = resolved.filter(|visit| step.span.contains(visit.span.from));
        let mut withdrawn = during.filter(|visit| !visit.resolved.iter().copied().any(is_victims));
        return Some(match withdrawn.next() {
            None => format!("the records still name {victim}"),
            Some(visit) => {
                let seconds = visit.span.from.since(step.span.from).as_secs_f64();
                format!("the records named {victim} for {seconds:.0} s")
            }
        });
    }
    // Otherwise the other peers are the cause.
    let address =
        unanswered().filter(|_| loss.at_others.failed.is_empty()).find_map(|it| it.address)?;
    if cluster.status.floating().contains(&address) {
        return Some(format!("the floating address {address} had to move"));
    }
    let is_shared = cluster.owner(address).is_none();
    is_shared.then(|| format!("{address} did not respond, although the other peers did"))
}

pub(super) fn most_common<'a>(failed: impl Iterator<Item = &'a Visit>) -> Option<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for visit in failed {
        *counts.entry(visit.describe()).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(text, _)| text)
}
