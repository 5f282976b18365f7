//! Rules out nearly all addresses that are not in a large set of networks, by reading one cache line.
//!
//! Nearly all bans are single hosts, and nearly all clients are not banned. So the hosts are kept in a Bloom filter.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_http::networks::Ranges;

/// Hosts for each word of the filter, at most: about one lookup in a hundred then searches in vain.
const HOSTS_PER_WORD: usize = 4;

pub(crate) struct Filter {
    /// For IPv4 addresses, and for what is within one IPv6 /64.
    words: Box<[u64]>,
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

fn is_host(network: &IpNet) -> bool {
    network.prefix_len() >= network.max_prefix_len().min(64)
}

impl Default for Filter {
    fn default() -> Self {
        Self::new(std::iter::empty())
    }
}

impl Filter {
    pub(crate) fn new(networks: impl Iterator<Item = IpNet> + Clone) -> Self {
        let hosts = networks.clone().filter(is_host);
        let count = hosts.clone().count().div_ceil(HOSTS_PER_WORD).next_power_of_two();
        let mut words = vec![0; count];
        for (word, bits) in hosts.map(|host| place(host.addr(), count)) {
            words.get_mut(word).into_iter().for_each(|word| *word |= bits);
        }
        Self { words: words.into(), wider: networks.filter(|it| !is_host(it)).collect() }
    }

    /// True for every address in the networks, and for a few others.
    #[inline]
    pub(crate) fn may_contain(&self, address: IpAddr) -> bool {
        let (word, bits) = place(address, self.words.len());
        self.words.get(word).is_some_and(|word| word & bits == bits) || self.wider.contains(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_passes_all_listed_addresses_and_few_others() {
        let host = |number: u32| IpAddr::from((number * 977).to_be_bytes());
        let others = ["10.0.0.0/8", "2001:db8::/64", "2001:db8:1::7/128", "2001:db9::/32"]
            .map(|text| text.parse().unwrap());
        let listed: Vec<IpNet> =
            (0..10_000).map(|number| host(2 * number).into()).chain(others).collect();
        let filter = Filter::new(listed.into_iter());
        let texts =
            ["10.9.9.9", "::ffff:0.0.7.162", "2001:db8::5", "2001:db8:1::7", "2001:db9:5::1"];
        let hosts = (0..10_000).map(|number| host(2 * number));
        for address in hosts.chain(texts.map(|text| text.parse().unwrap())) {
            assert!(filter.may_contain(address), "{address}");
        }
        let others = (0..10_000).map(|number| host(2 * number + 1));
        assert!(others.filter(|address| filter.may_contain(*address)).count() < 200);
        assert!(!Filter::default().may_contain(host(0)));
    }
}
