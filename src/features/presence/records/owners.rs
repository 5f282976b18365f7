//! Remembers which addresses are or were peers', because no other one may be removed.
//!
//! Each peer keeps the list on its disk and shares it with the others, so a leader knows the address of a peer that died before
//! its own start.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use pontoon_base::state_file;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::peers::Peers;

pub(super) const FILE: &str = "address-records.json";

/// The name of the peer that has or had each address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Owners(BTreeMap<IpAddr, String>);

impl Owners {
    /// A damaged file counts as empty: the other peers have copies, and an unknown address is left alone.
    pub(super) fn load(path: &Path) -> Self {
        let bytes = fs::read(path).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        state_file::replace(path, &serde_json::to_vec(self)?)
    }

    /// Forgets a former address once no name has it, because it may then be given to another machine.
    pub(super) fn update(
        &mut self,
        peers: &Peers,
        may_be_published: impl Fn(IpAddr) -> bool,
        now: Instant,
    ) {
        let has_members = !peers.own.voters.is_empty();
        let is_unheard = |name: &str| {
            !has_members || peers.silent(now).any(|(it, report)| it == name && report.is_none())
        };
        self.0.retain(|address, name| may_be_published(*address) || is_unheard(name));
        for (name, report) in peers.last_reports(now) {
            self.0.extend(report.addresses.iter().map(|address| (*address, name.to_owned())));
        }
    }

    /// Adds what another peer knows.
    pub(super) fn merge(&mut self, other: Self) {
        for (address, name) in other.0 {
            self.0.entry(address).or_insert(name);
        }
    }

    /// Keeps only `addresses`.
    pub(super) fn among(&self, addresses: &BTreeSet<IpAddr>) -> Self {
        let kept = self.0.iter().filter(|(address, _)| addresses.contains(address));
        Self(kept.map(|(address, name)| (*address, name.clone())).collect())
    }

    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.0.keys().copied().collect()
    }

    pub(super) fn name_of(&self, address: IpAddr) -> Option<&str> {
        self.0.get(&address).map(String::as_str)
    }
}
