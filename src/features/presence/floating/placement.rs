//! Which peer should claim each address. Peers with the same reports reach the same result; promises keep them safe when
//! their reports differ.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::time::Instant;

use crate::peers::{Peers, Report};

pub(crate) struct Placement<'a> {
    alive: BTreeMap<&'a str, &'a Report>,
    /// Some peer that is alive has a quorum.
    pub(super) has_quorum: bool,
}

impl<'a> Placement<'a> {
    pub(crate) fn new(peers: &'a Peers, now: Instant) -> Self {
        let alive: BTreeMap<_, _> = peers.alive(now).collect();
        Self { has_quorum: alive.values().any(|report| report.floating.quorum), alive }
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

pub(super) struct Owners<'a>(pub(super) BTreeMap<IpAddr, &'a str>);

impl Owners<'_> {
    pub(super) fn count(&self, name: &str) -> usize {
        self.0.values().filter(|owner| **owner == name).count()
    }
}
