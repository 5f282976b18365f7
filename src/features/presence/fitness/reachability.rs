//! What the other peers' probes prove about this peer. One pass outweighs all failures, and a failure counts only if the prober's
//! own link is known to work.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::report::{AddressReport, Grade, Outcome, Reason};
use super::visitors::Visitors;
use crate::peers::Report;

/// This peer, and the others that are alive.
pub(super) struct Witnesses<'a> {
    pub(super) name: &'a str,
    pub(super) own: &'a Report,
    pub(super) others: Vec<(&'a str, &'a Report)>,
}

pub(super) enum Reachability {
    Unknown,
    /// Some port passes. `closed` have stopped passing here, but pass at another peer.
    Open {
        closed: Vec<u16>,
    },
    /// No port of this IP address passes; the peers that report it.
    Closed {
        ip: IpAddr,
        probers: BTreeSet<String>,
    },
}

#[derive(PartialEq, Eq)]
enum ProberLink {
    Works,
    Suspect,
    Unknown,
}

impl Witnesses<'_> {
    /// Where a floating address gives no evidence, as on a peer that does not hold it, its interface's own address stands in.
    pub(super) fn reachability(&self, address: IpAddr, report: &AddressReport) -> Reachability {
        let substitute = report.targets.iter().map(SocketAddr::ip).find(|ip| *ip != address);
        match (self.of_ip(address, report, report.direct), substitute) {
            (Reachability::Unknown, Some(ip)) => self.of_ip(ip, report, true),
            (found, _) => found,
        }
    }

    /// Whether the failures that `probers` report at `ip` are this peer's fault.
    pub(super) fn convicts(
        &self,
        ip: IpAddr,
        probers: &BTreeSet<String>,
        visitors: Visitors,
    ) -> bool {
        let reporting = self.others.iter().filter(|(name, _)| probers.contains(*name));
        let links: Vec<_> = reporting.map(|(name, it)| self.link_of(name, it, ip)).collect();
        let unknown = links.iter().filter(|link| **link == ProberLink::Unknown).count();
        let needed = match visitors {
            Visitors::Arriving => return false,
            Visitors::Ceased => 1,
            Visitors::Unknown => 2,
        };
        links.contains(&ProberLink::Works) || unknown >= needed
    }

    fn of_ip(&self, ip: IpAddr, report: &AddressReport, is_direct: bool) -> Reachability {
        let (mut is_open, mut is_pending) = (false, false);
        let (mut closed, mut probers) = (Vec::new(), BTreeSet::new());
        for target in report.targets.iter().filter(|target| target.ip() == ip) {
            let has = |test: fn(Outcome) -> bool| self.outcomes(*target).any(|(.., it)| test(it));
            if has(Outcome::has_passed) {
                is_open = true;
            } else if has(|outcome| outcome == Outcome::Pending) {
                is_pending = true;
            } else {
                let mut all = self.others.iter().map(|(_, report)| *report).chain([self.own]);
                if has(|outcome| outcome == Outcome::Failed)
                    && all.any(|prober| self.passes_elsewhere(prober, *target))
                {
                    closed.push(target.port());
                }
                // Without NAT, a probe that other peers pass should pass here from the start.
                let failing = self.outcomes(*target).filter(|(_, prober, outcome)| {
                    *outcome == Outcome::Failed
                        || (is_direct && self.passes_elsewhere(prober, *target))
                });
                probers.extend(failing.map(|(name, ..)| name.to_owned()));
            }
        }
        if is_open {
            Reachability::Open { closed }
        } else if is_pending || probers.is_empty() {
            Reachability::Unknown
        } else {
            Reachability::Closed { ip, probers }
        }
    }

    fn outcomes(&self, target: SocketAddr) -> impl Iterator<Item = (&str, &Report, Outcome)> {
        self.others.iter().filter_map(move |(name, report)| {
            let probed =
                report.fitness.probes.get(self.name).filter(|it| it.run == self.own.run)?;
            Some((*name, *report, *probed.outcomes.get(&target)?))
        })
    }

    /// The results of `prober` at the other running peers, in the IP family of `ip`.
    fn elsewhere(&self, prober: &Report, ip: IpAddr) -> Vec<(u16, Outcome)> {
        self.others.iter().flat_map(|(name, _)| results(prober, name, ip)).collect()
    }

    fn passes_elsewhere(&self, prober: &Report, target: SocketAddr) -> bool {
        let results = self.elsewhere(prober, target.ip());
        results.iter().any(|(port, outcome)| *port == target.port() && outcome.has_passed())
    }

    /// Whether `prober` fails at a peer that this one reaches, as when a firewall blocks its outgoing connections.
    fn is_blind(&self, prober: &Report, ip: IpAddr) -> bool {
        let mut others = self.others.iter();
        others.any(|(name, _)| {
            fails(&results(prober, name, ip)) && passes(&results(self.own, name, ip))
        })
    }

    fn link_of(&self, name: &str, prober: &Report, ip: IpAddr) -> ProberLink {
        let (outgoing, incoming) = (self.elsewhere(prober, ip), results(self.own, name, ip));
        let addresses = || {
            let all = prober.fitness.addresses.iter();
            all.filter(|(address, _)| address.is_ipv4() == ip.is_ipv4()).map(|(_, report)| report)
        };
        let is_unplugged = addresses().any(|it| {
            it.verdict.grade == Grade::Down
                && matches!(it.verdict.reason, Some(Reason::Link | Reason::Address))
        });
        if passes(&outgoing) {
            ProberLink::Works
        } else if is_unplugged || self.is_blind(prober, ip) {
            ProberLink::Suspect
        } else if addresses().any(|it| it.visited) || (passes(&incoming) && !fails(&incoming)) {
            ProberLink::Works
        } else if fails(&outgoing) {
            ProberLink::Suspect
        } else {
            ProberLink::Unknown
        }
    }
}

/// The results of `prober` at `peer` by port, in the IP family of `ip`.
fn results(prober: &Report, peer: &str, ip: IpAddr) -> Vec<(u16, Outcome)> {
    let all = prober.fitness.probes.get(peer).into_iter().flat_map(|probed| &probed.outcomes);
    let family = all.filter(|(target, _)| target.is_ipv4() == ip.is_ipv4());
    family.map(|(target, outcome)| (target.port(), *outcome)).collect()
}

fn passes(results: &[(u16, Outcome)]) -> bool {
    results.iter().any(|(_, outcome)| outcome.has_passed())
}

fn fails(results: &[(u16, Outcome)]) -> bool {
    results.iter().any(|(_, outcome)| matches!(outcome, Outcome::Failed | Outcome::Pending))
}
