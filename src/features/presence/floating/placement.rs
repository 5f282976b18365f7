//! Which peer should claim each address. Peers with the same reports reach the same result; promises keep them safe when
//! their reports differ.
//!
//! Fitness acts only through what a peer offers: one that is outranked offers nothing. So releases that know no fitness agree
//! on the candidates.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::time::Instant;

use crate::fitness::Grade;
use crate::peers::{Peers, Report};

pub(crate) struct Placement<'a> {
    peers: &'a Peers,
    now: Instant,
    alive: BTreeMap<&'a str, &'a Report>,
    /// Some peer that is alive has a quorum.
    pub(super) has_quorum: bool,
}

impl<'a> Placement<'a> {
    pub(crate) fn new(peers: &'a Peers, now: Instant) -> Self {
        let alive: BTreeMap<_, _> = peers.alive(now).collect();
        let has_quorum = alive.values().any(|report| report.floating.quorum);
        Self { peers, now, alive, has_quorum }
    }

    /// The peers that may take `address`, by name.
    pub(super) fn candidates(&self, address: IpAddr) -> impl Iterator<Item = &'a str> {
        let may = move |report: &Report| {
            report.ready
                && report.floating.usable.contains(&address)
                && (report.floating.quorum || !self.has_quorum)
        };
        self.alive.iter().filter(move |(_, report)| may(report)).map(|(name, _)| *name)
    }

    /// The holder, and whether it has a quorum. Of several, one with a quorum comes first.
    pub(crate) fn holder(&self, address: IpAddr) -> Option<(&'a str, bool)> {
        let holders = self.alive.iter();
        holders
            .filter_map(|(name, report)| Some((*name, *report.floating.holds.get(&address)?)))
            .min_by_key(|(_, has_quorum)| !has_quorum)
    }

    /// Whether another candidate is fitter for `address` than this peer. Only candidates count, so one always remains.
    pub(super) fn is_outranked(&self, address: IpAddr) -> bool {
        let own = self.rank(&self.peers.name, address);
        own < Some((true, true, Grade::Fit))
            && self.candidates(address).any(|name| self.rank(name, address) > own)
    }

    /// Greater is better. Even a drained peer serves better than one that cannot attach the address.
    fn rank(&self, name: &str, address: IpAddr) -> Option<(bool, bool, Grade)> {
        let floating = &self.alive.get(name)?.floating;
        let mut grade = self.peers.fitness(name, address, self.now);
        // A holder that works again has nothing to gain from a move, which breaks connections.
        if grade == Grade::Recovering && floating.holds.contains_key(&address) {
            grade = Grade::Fit;
        }
        Some((grade > Grade::Down, !floating.failing.contains(&address), grade))
    }

    /// The other peers that would take `address` if this one were gone.
    pub(super) fn successors(&self, address: IpAddr) -> impl Iterator<Item = &'a Report> {
        self.others().filter(move |Report { ready, floating, .. }| {
            *ready
                && (floating.usable.contains(&address) || floating.reserve.contains(&address))
                && (floating.quorum || !self.has_quorum)
        })
    }

    /// Whether the cloud may still route `address` here. A successor that reports no hook takes it by its announcement, and
    /// must be the only one to have it.
    pub(super) fn allows_lingering(&self, address: IpAddr) -> bool {
        self.has_quorum
            && self.successors(address).all(|report| report.floating.hooks.contains(&address))
            && !self.others().any(|report| is_served_by(report, address))
    }

    pub(super) fn is_served(&self, address: IpAddr) -> bool {
        self.alive.values().any(|report| is_served_by(report, address))
    }

    /// Alive but not ready, as during a planned stop.
    pub(super) fn is_unready(&self, name: &str) -> bool {
        self.alive.get(name).is_some_and(|report| !report.ready)
    }

    fn others(&self) -> impl Iterator<Item = &'a Report> {
        self.alive.iter().filter(|(name, _)| **name != self.peers.name).map(|(_, report)| *report)
    }

    fn claimant(&self, address: IpAddr) -> Option<&'a str> {
        self.candidates(address).find(|name| {
            self.alive.get(name).is_some_and(|report| report.floating.claims.contains(&address))
        })
    }

    /// Leaves each address with its holder or claimant, and gives the rest to the candidates with the fewest.
    pub(super) fn owners(&self, addresses: &[IpAddr]) -> Owners<'a> {
        let current = |address: &IpAddr| {
            let holder = self.holder(*address).map(|(name, _)| name);
            Some((*address, holder.or_else(|| self.claimant(*address))?))
        };
        let mut owners = Owners(addresses.iter().filter_map(current).collect());
        let mut free: Vec<_> = addresses.iter().filter(|it| !owners.0.contains_key(it)).collect();
        // Peers may list the addresses in different orders.
        free.sort();
        for address in free {
            if let Some(name) = self.candidates(*address).min_by_key(|name| owners.count(name)) {
                owners.0.insert(*address, name);
            }
        }
        owners
    }
}

fn is_served_by(report: &Report, address: IpAddr) -> bool {
    report.floating.holds.contains_key(&address) && !report.floating.attaching.contains(&address)
}

pub(super) struct Owners<'a>(pub(super) BTreeMap<IpAddr, &'a str>);

impl Owners<'_> {
    pub(super) fn count(&self, name: &str) -> usize {
        self.0.values().filter(|owner| **owner == name).count()
    }
}
