//! Bans that are probably a mistake: those that cover the operator, or a huge range.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::index;
use crate::published::warning;

/// Longest prefixes that count as huge. No provider has a larger allocation, and a lost digit results in one.
const HUGE_V4_BITS: u8 = 8;
const HUGE_V6_BITS: u8 = 16;
/// IPv4 addresses that count as huge when many entries add up to them: 1/32 of all.
const HUGE_V4_TOTAL: u64 = 1 << 27;

/// A sentence for each risk of banning `networks`, which are sorted.
pub fn assess(networks: &[IpNet], caller: Option<IpAddr>) -> Vec<String> {
    let own = caller.and_then(|caller| covers_caller(networks, caller));
    own.into_iter().chain(huge_range(networks)).collect()
}

fn covers_caller(networks: &[IpNet], caller: IpAddr) -> Option<String> {
    let caller = caller.to_canonical();
    let network = index::text(*networks.iter().find(|network| network.contains(&caller))?);
    Some(format!(
        "the ban of {network} covers your own address {caller}; if it locks you out of the API, \
         run `pontoon ban remove` on a peer"
    ))
}

fn huge_range(networks: &[IpNet]) -> Option<String> {
    let is_huge = |network: &IpNet| match network {
        IpNet::V4(network) => network.prefix_len() <= HUGE_V4_BITS,
        IpNet::V6(network) => network.prefix_len() <= HUGE_V6_BITS,
    };
    let huge: Vec<_> = networks.iter().copied().filter(is_huge).collect();
    if let [network] = huge.as_slice() {
        let family = if network.addr().is_ipv4() { "IPv4" } else { "IPv6" };
        let share = 1_u32 << network.prefix_len();
        return Some(format!("{network} is a huge range: 1/{share} of all {family} addresses"));
    }
    warning("these are huge ranges", &huge).or_else(|| {
        let mut disjoint = networks.to_vec();
        disjoint.dedup_by(|next, kept| kept.contains(&*next));
        let v4 = disjoint.iter().filter(|network| network.addr().is_ipv4());
        let total: u64 = v4.map(|network| 1_u64 << (32 - network.prefix_len())).sum();
        let percent = (total * 100) >> 32;
        (total >= HUGE_V4_TOTAL).then(|| {
            format!("the entries add up to a huge range: {percent}% of all IPv4 addresses")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manual::network;

    #[test]
    fn the_callers_address_and_huge_ranges_are_risks() {
        for (banned, caller, expected) in [
            ("203.0.113.7/2", "10.0.0.1", "192.0.0.0/2 is a huge range: 1/4 of all IPv4"),
            ("2001:db8::/6", "10.0.0.1", "1/64 of all IPv6"),
            ("192.0.2.0/24", "::ffff:192.0.2.9", "your own address 192.0.2.9"),
            ("2001:db8::1", "2001:db8::2", "your own address 2001:db8::2"),
        ] {
            let risks = assess(&[network(banned).unwrap()], caller.parse().ok());
            assert!(matches!(risks.as_slice(), [risk] if risk.contains(expected)), "{risks:?}");
        }
    }

    #[test]
    fn entries_add_up_without_their_overlaps() {
        let pair = |first| [9, 10].map(|bits| network(&format!("{first}.0.0.0/{bits}")).unwrap());
        let networks: Vec<_> = (20..36).flat_map(pair).collect();
        assert!(assess(&networks, None).concat().contains("3% of all IPv4"));
        assert_eq!(assess(&networks[2..], "10.0.0.1".parse().ok()), [""; 0]);
    }
}
