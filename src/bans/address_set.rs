//! A large set of networks, in which the lookup of an address that is not listed reads one cache line.
//!
//! Nearly all bans are single hosts, and nearly all clients are not banned. So a Bloom filter stands before the search among the hosts.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_http::networks::Ranges;

/// Hosts for each word of the filter, at most: about one lookup in a hundred then searches in vain.
const HOSTS_PER_WORD: usize = 4;

pub(crate) struct AddressSet {
    /// IPv4 addresses, and what is within one IPv6 /64.
    hosts: Ranges,
    filter: Box<[u64]>,
    wider: Ranges,
}

/// The word of an address in a filter of `words`, which is a power of two, and its bits there.
fn place(address: IpAddr, words: usize) -> (usize, u64) {
    let host = match address.to_canonical() {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        IpAddr::V6(address) => u64::try_from(address.to_bits() >> 64).unwrap_or_default(),
    };
    let mixed = (host ^ host >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = [58, 52, 46].iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63));
    (usize::try_from(hash >> 16 & 0x3fff_ffff).unwrap_or_default() & (words - 1), bits)
}

impl AddressSet {
    pub(crate) fn new(networks: Vec<IpNet>) -> Self {
        let is_host = |network: &IpNet| network.prefix_len() >= network.max_prefix_len().min(64);
        let (hosts, wider): (Vec<_>, Vec<_>) = networks.into_iter().partition(is_host);
        let mut filter = vec![0; hosts.len().div_ceil(HOSTS_PER_WORD).next_power_of_two()];
        for host in &hosts {
            let (word, bits) = place(host.addr(), filter.len());
            filter.get_mut(word).into_iter().for_each(|word| *word |= bits);
        }
        Self {
            hosts: hosts.into_iter().collect(),
            filter: filter.into(),
            wider: wider.into_iter().collect(),
        }
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let (word, bits) = place(address, self.filter.len());
        self.filter.get(word).is_some_and(|word| word & bits == bits)
            && self.hosts.contains(address)
            || self.wider.contains(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_the_ranges_and_seldom_searches_in_vain() {
        let host = |number: u32| IpAddr::from((number * 977).to_be_bytes());
        let others = ["10.0.0.0/8", "2001:db8::/64", "2001:db8:1::7/128", "2001:db9::/32"]
            .map(|text| text.parse().unwrap());
        let listed: Vec<IpNet> =
            (0..10_000).map(|number| host(2 * number).into()).chain(others).collect();
        let (ranges, set): (Ranges, _) =
            (listed.iter().copied().collect(), AddressSet::new(listed));
        let texts = [
            "10.9.9.9",
            "::ffff:0.0.7.162",
            "2001:db8::5",
            "2001:db8:1::7",
            "2001:db8:1::8",
            "2001:db9:5::1",
        ];
        for address in (0..20_000).map(host).chain(texts.map(|text| text.parse().unwrap())) {
            assert_eq!(set.contains(address), ranges.contains(address), "{address}");
        }
        let passes = |(word, bits): &(usize, u64)| set.filter[*word] & bits == *bits;
        assert!(
            (0..10_000)
                .map(|number| place(host(2 * number + 1), set.filter.len()))
                .filter(passes)
                .count()
                < 200
        );
    }
}
