//! Chooses the addresses that DNS answers name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::time::Instant;

use crate::fitness::Grade;
use crate::peers::{Peers, Report};

/// The part of the zone that depends on the state of the peers.
#[derive(Default)]
pub(crate) struct Answers {
    /// Empty if resolvers must try another server.
    pub(crate) sites: BTreeSet<IpAddr>,
    /// For name servers without a static record. Resolvers choose among those themselves, so fitness does not count.
    pub(crate) name_servers: BTreeSet<IpAddr>,
    /// This peer may have missed an ACME challenge that the others have.
    pub(crate) is_cut_off: bool,
}

impl Answers {
    pub(super) fn new(peers: &Peers, now: Instant) -> Self {
        let reports = peers.alive(now).map(|(_, report)| report).chain(last_reports(peers, now));
        let responders = reports.filter(|report| report.ttl_seconds > 0);
        let sites = select(peers, now);
        Self {
            name_servers: responders.flat_map(|report| report.addresses.iter().copied()).collect(),
            is_cut_off: sites.is_empty() || peers.is_isolated(now),
            sites,
        }
    }
}

struct Entry<'a> {
    peer: &'a str,
    address: IpAddr,
    grade: Grade,
}

/// The addresses for visitors. They can be empty only on a peer that has closed its ports, or that is not ready and has never
/// heard of the rest of its cluster. So the running peers of a cluster that has worked cannot all fail a query.
pub(crate) fn select(peers: &Peers, now: Instant) -> BTreeSet<IpAddr> {
    let is_whole_cluster = peers.own.voters.iter().eq([&peers.name]);
    // Closed ports are not even a last resort, as long as a resolver has another peer to ask.
    let omits_itself = peers.has_closed_ports && !is_whole_cluster;
    let mut entries = Vec::new();
    for (peer, report) in peers.alive(now) {
        if omits_itself && peer == peers.name {
            continue;
        }
        let entry =
            |&address: &IpAddr| Entry { peer, address, grade: peers.fitness(peer, address, now) };
        entries.extend(report.addresses.iter().map(entry));
    }
    let mut selected = fittest(&entries);
    if entries.iter().map(|entry| entry.grade).max() == Some(Grade::Standby) {
        // A standby that is only cut off from the regular peers is not the last resort.
        let regular: BTreeSet<IpAddr> = peers.serving_beyond_partition(now).collect();
        if !regular.is_empty() {
            return regular;
        }
    }
    let serves = |entry: &Entry<'_>| entry.peer != peers.name && entry.grade >= Grade::Standby;
    if peers.can_serve() || entries.iter().any(serves) {
        return selected;
    }
    // The silent peers may be the healthy side of a partition.
    let silent: Vec<IpAddr> =
        last_reports(peers, now).flat_map(|it| it.addresses.iter().copied()).collect();
    let with_result = |result: Option<bool>| -> BTreeSet<IpAddr> {
        silent.iter().copied().filter(|address| peers.probe(*address) == result).collect()
    };
    let (proven, unknown) = (with_result(Some(true)), with_result(None));
    if !peers.own.ready && !is_whole_cluster && silent.is_empty() && peers.alive(now).count() == 1 {
        return BTreeSet::new();
    }
    // Without proof they may be dead, so this side stays in the answer, as it would with static records.
    selected.retain(|address| !proven.iter().any(|other| other.is_ipv4() || address.is_ipv6()));
    selected.into_iter().chain(proven).chain(unknown).collect()
}

fn last_reports(peers: &Peers, now: Instant) -> impl Iterator<Item = &Report> {
    peers.silent(now).filter_map(|(_, report)| report)
}

/// The addresses with the best grade of their IP family.
fn fittest(entries: &[Entry<'_>]) -> BTreeSet<IpAddr> {
    let best = entries.iter().map(|entry| entry.grade).max();
    let has_best = |peer: &str| entries.iter().any(|it| it.peer == peer && Some(it.grade) == best);
    let mut selected = BTreeSet::new();
    for is_ipv4 in [true, false] {
        let family = entries.iter().filter(|entry| entry.address.is_ipv4() == is_ipv4);
        let Some(grade) = family.clone().map(|entry| entry.grade).max() else { continue };
        // Clients prefer IPv6 and nearly all have IPv4, so an unfit peer must not attract them as the only one with IPv6.
        if is_ipv4 || grade >= Grade::Recovering || family.clone().any(|it| has_best(it.peer)) {
            selected.extend(family.filter(|it| it.grade == grade).map(|it| it.address));
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fitness::Grade::{Degraded, Down, Drained, Fit, Recovering, Standby, Strained};
    use crate::peers::SILENCE_MAX;

    fn text(addresses: &BTreeSet<IpAddr>) -> String {
        let all: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        all.join(" ").replace("192.0.2.", "")
    }

    #[test]
    fn each_family_gets_its_fittest_addresses() {
        let all = [("a", "192.0.2.1"), ("b", "192.0.2.2"), ("a", "::1"), ("b", "::2")];
        for (grades, expected) in [
            (vec![Fit, Fit, Fit, Down], "1 2 ::1"),
            (vec![Down, Down, Down, Down], "1 2 ::1 ::2"),
            (vec![Fit, Fit, Down, Down], "1 2 ::1 ::2"),
            (vec![Down, Down, Fit], "1 2 ::1"),
            (vec![Drained, Down], "1"),
            (vec![Degraded, Fit, Degraded], "2"),
            (vec![Strained, Fit, Strained], "2 ::1"),
            (vec![Standby, Recovering, Standby], "2"),
            (vec![Standby, Degraded, Standby], "1 ::1"),
        ] {
            let pairs = all.into_iter().zip(grades);
            let entries: Vec<_> = pairs
                .map(|((peer, ip), grade)| Entry { peer, address: ip.parse().unwrap(), grade })
                .collect();
            assert_eq!(text(&fittest(&entries)), expected);
        }
    }

    #[test]
    fn a_peer_that_has_met_its_cluster_names_those_that_may_serve() {
        let report = |last: u8, ready: bool| Report {
            ready,
            addresses: vec![IpAddr::from([192, 0, 2, last])],
            ttl_seconds: u32::from(last != 2),
            voters: ["a", "b", "c"].map(str::to_owned).into(),
            ..Report::default()
        };
        let now = Instant::now();
        let later = now + 10 * SILENCE_MAX;
        let mut peers = Peers::new("a".to_owned(), report(1, false));
        peers.set_members(&["b".to_owned(), "c".to_owned()]);
        assert_eq!(text(&select(&peers, now)), "");
        peers.hear("b", report(2, false), now);
        peers.hear("c", report(3, false), now);
        assert_eq!(text(&select(&peers, now)), "1 2 3", "no peer is ready");
        peers.hear("b", report(2, true), now);
        let answers = Answers::new(&peers, now);
        assert_eq!([text(&answers.sites), text(&answers.name_servers)], ["2", "1 3"]);
        assert!(!answers.is_cut_off && Answers::new(&peers, later).is_cut_off);
        assert_eq!(text(&select(&peers, later)), "1 2 3", "cut off, and unable to serve");
        peers.has_closed_ports = true;
        assert_eq!(text(&select(&peers, later)), "2 3", "cut off, and finishing its last requests");
        peers.has_closed_ports = false;
        peers.own.ready = true;
        assert_eq!(text(&select(&peers, later)), "1", "the last survivor");
        peers.set_members(&[]);
        (peers.own.ready, peers.own.voters) = (false, ["a".to_owned()].into());
        assert_eq!(text(&select(&peers, now)), "1", "a cluster of one");
        peers.has_closed_ports = true;
        assert_eq!(text(&select(&peers, now)), "1", "a cluster of one that restarts");
    }
}
