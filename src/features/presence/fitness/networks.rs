//! Decides whether a floating address belongs to another site than this peer, from the networks of all members' interfaces.
//!
//! Probes cannot show it: a remote holder passes them at its own address. Nor need an address lie in the network of any
//! interface, because a router may send it to the segment all the same.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use tokio::time::Instant;

use super::interfaces::{self, Interface};
use crate::peers::Peers;

/// This bounds the size of a report.
const NETWORKS_MAX: usize = 16;

/// Returns whether this machine's interface of this name has an address in the network of `address`. It blocks.
pub fn is_on_network(interface: &str, address: IpAddr) -> bool {
    let all = interfaces::read().unwrap_or_default();
    all.get(interface).is_some_and(|it| it.networks.iter().any(|it| it.contains(&address)))
}

/// Lists the networks of the interface of `address`, without the floating addresses that it holds.
pub(super) fn of_interface(
    interface: &Interface,
    address: IpAddr,
    is_floating: impl Fn(IpAddr) -> bool,
) -> BTreeSet<IpNet> {
    let fixed = interface.networks.iter().filter(|network| !is_floating(network.addr()));
    let mut networks: Vec<IpNet> = fixed.map(IpNet::trunc).collect();
    networks.sort_by_key(|network| (!network.contains(&address), *network));
    networks.dedup();
    networks.into_iter().take(NETWORKS_MAX).collect()
}

/// The site of an address consists of the members that are on its network, and of the peers that share a network with one of
/// them. If no member is on it, the site consists of all regular peers, and of the standbys that share a network with one.
///
/// Silent members count with their last reports, because the address does not move to another site when its own fails.
pub(super) fn is_remote(
    address: IpAddr,
    own: &BTreeSet<IpNet>,
    is_standby: bool,
    peers: &Peers,
    now: Instant,
) -> bool {
    let has_address = |networks: &BTreeSet<IpNet>| networks.iter().any(|it| it.contains(&address));
    // An interface without addresses gives no evidence.
    if own.is_empty() || has_address(own) {
        return false;
    }
    let mut on_network: Vec<&IpNet> = Vec::new();
    let mut regular: Vec<&IpNet> = Vec::new();
    for (_, report) in peers.last_reports(now).filter(|(name, _)| *name != peers.name) {
        let Some(theirs) = report.fitness.addresses.get(&address) else { continue };
        if has_address(&theirs.networks) {
            on_network.extend(&theirs.networks);
        } else if !report.fitness.standby {
            regular.extend(&theirs.networks);
        }
    }
    let is_shared =
        |theirs: &&IpNet| own.iter().any(|it| it.contains(*theirs) || theirs.contains(it));
    if on_network.is_empty() {
        is_standby && !regular.iter().any(is_shared)
    } else {
        !on_network.iter().any(is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fitness::report::AddressReport;
    use crate::peers::{Report, SILENCE_MAX};

    fn networks(text: &str) -> BTreeSet<IpNet> {
        text.split_whitespace().map(|it| it.parse().unwrap()).collect()
    }

    #[test]
    fn an_address_is_remote_for_peers_outside_its_site_also_while_that_is_silent() {
        let address = IpAddr::from([192, 0, 2, 10]);
        // The last column has the results for a regular peer and for a standby.
        for (own, theirs, expected) in [
            ("192.0.2.0/24", "192.0.2.0/24", [false, false]),
            ("192.0.2.0/24", "203.0.113.0/24", [false, false]),
            ("203.0.113.0/24", "192.0.2.0/24", [true, true]),
            ("203.0.113.7/32", "192.0.2.0/24 10.0.0.0/24", [true, true]),
            ("10.0.0.0/24", "192.0.2.0/24 10.0.0.0/16", [false, false]),
            ("10.0.0.0/24", "10.0.0.0/24", [false, false]),
            ("10.0.1.0/24", "10.0.0.0/24", [false, true]),
            ("203.0.113.0/24", "", [false, true]),
            ("", "192.0.2.0/24", [false, false]),
        ] {
            let now = Instant::now();
            let mut report = Report::default();
            let reported = AddressReport { networks: networks(theirs), ..AddressReport::default() };
            report.fitness.addresses.insert(address, reported);
            let mut peers = Peers::new("a".to_owned(), Report::default());
            peers.set_members(&["b".to_owned()]);
            peers.hear("b", report, now);
            for at in [now, now + SILENCE_MAX] {
                let found =
                    [false, true].map(|it| is_remote(address, &networks(own), it, &peers, at));
                assert_eq!(found, expected, "{own} beside {theirs}");
            }
        }
    }

    #[test]
    fn a_held_address_does_not_put_an_interface_on_its_network() {
        let address = IpAddr::from([192, 0, 2, 10]);
        let all = networks("192.0.2.10/32 203.0.113.7/24").into_iter().collect();
        let interface = Interface { networks: all, ..Interface::default() };
        assert_eq!(
            of_interface(&interface, address, |ip| ip == address),
            networks("203.0.113.0/24")
        );
    }
}
