//! A set of networks that is cheap to copy and to change.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_cluster::Map;

/// A network stays until it has been removed as often as it was added.
#[derive(Clone, Default)]
pub(crate) struct NetworkSet {
    networks: Map<IpNet, u32>,
    /// The prefix lengths in use, each after whether it is one of IPv6.
    lengths: Map<(bool, u8), u32>,
}

impl NetworkSet {
    /// Adds a network for a `change` of 1, and removes it for -1.
    pub(crate) fn count(&mut self, network: IpNet, change: i32) {
        count(&mut self.networks, network.trunc(), change);
        count(&mut self.lengths, (network.addr().is_ipv6(), network.prefix_len()), change);
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let lengths = self.lengths.keys().filter(|(is_ipv6, _)| *is_ipv6 == address.is_ipv6());
        let mut candidates = lengths.filter_map(|(_, length)| IpNet::new(address, *length).ok());
        candidates.any(|network| self.networks.contains_key(&network.trunc()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.networks.is_empty()
    }

    pub(crate) fn networks(&self) -> impl Iterator<Item = IpNet> + Clone {
        self.networks.keys().copied()
    }
}

fn count<K: Ord + Copy>(counts: &mut Map<K, u32>, key: K, change: i32) {
    match counts.get(&key).copied().unwrap_or(0).saturating_add_signed(change) {
        0 => counts.remove(&key),
        sum => counts.insert(key, sum),
    };
}
