//! `floating`: no floating address is on two peers at once.

use std::collections::BTreeSet;

use crate::journal::AddressChange;

/// What is wrong with the changes of `addresses`, which are in the kernel's order.
pub(crate) fn check(addresses: &[&str], holdings: &[AddressChange]) -> Vec<String> {
    let mut wrong = Vec::new();
    for address in addresses {
        let mut holders = BTreeSet::new();
        let mut changes = holdings.iter().filter(|it| it.address == *address).peekable();
        if changes.peek().is_none() {
            wrong.push(format!("no peer has held {address}: the run is inconclusive"));
        }
        for AddressChange { at, peer, holds, .. } in changes {
            holders.remove(peer);
            if *holds {
                let overlap = |other| format!("[{at}] {peer} took {address} while {other} held it");
                wrong.extend(holders.iter().map(overlap));
                holders.insert(peer);
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    #[test]
    fn a_takeover_before_the_release_is_a_violation() {
        let change = |peer: &str, address: &str, holds| AddressChange {
            at: Timestamp(1),
            peer: peer.to_owned(),
            address: address.to_owned(),
            holds,
        };
        let mut changes = [
            change("a", "x", true),
            change("b", "y", true),
            change("a", "x", false),
            change("b", "x", true),
        ];
        assert_eq!(check(&["x", "y"], &changes), Vec::<String>::new());
        assert!(check(&["z"], &changes)[0].contains("inconclusive"));
        changes.swap(2, 3);
        assert!(check(&["x", "y"], &changes)[0].contains("b took x while a held it"));
    }
}
