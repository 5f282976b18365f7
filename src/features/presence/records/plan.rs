//! Turns the verdicts into writes for one name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::provider::Step;
use super::tracker::Verdicts;

/// Additions come first, and an address is removed only beside a wanted one. So no prefix of the steps empties a name.
pub(super) fn steps(published: &BTreeSet<IpAddr>, verdicts: &Verdicts) -> Vec<Step> {
    let Verdicts { wanted, unwanted } = verdicts;
    // Nearly all clients have IPv4, and they are better off without AAAA records than with dead ones.
    let has_replacement =
        |address: &IpAddr| wanted.iter().any(|other| other.is_ipv4() || address.is_ipv6());
    let added = by_family(wanted - published).map(Step::Add);
    let removed = published.intersection(unwanted).copied().filter(has_replacement).collect();
    added.chain(by_family(removed).map(Step::Remove)).collect()
}

/// The addresses of a name after `steps`.
pub(super) fn apply(mut addresses: BTreeSet<IpAddr>, steps: &[Step]) -> BTreeSet<IpAddr> {
    for step in steps {
        match step {
            Step::Add(added) => addresses.extend(added),
            Step::Remove(removed) => addresses.retain(|address| !removed.contains(address)),
        }
    }
    addresses
}

fn by_family(addresses: BTreeSet<IpAddr>) -> impl Iterator<Item = BTreeSet<IpAddr>> {
    let (ipv4, ipv6): (BTreeSet<_>, BTreeSet<_>) = addresses.into_iter().partition(IpAddr::is_ipv4);
    [ipv4, ipv6].into_iter().filter(|family| !family.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> BTreeSet<IpAddr> {
        let parse = |it: &str| it.parse().or_else(|_| format!("192.0.2.{it}").parse()).unwrap();
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn an_address_is_removed_only_after_its_replacement_is_there() {
        let (add, remove) = (|it| Step::Add(set(it)), |it| Step::Remove(set(it)));
        for (published, wanted, unwanted, expected) in [
            ("1 2", "1 2", "3", vec![]),
            ("1 ::1", "2 ::2", "1 ::1", vec![add("2"), add("::2"), remove("1"), remove("::1")]),
            ("1 9", "", "1", vec![]),
            ("1 2 ::2", "1", "2 ::2", vec![remove("2"), remove("::2")]),
            ("1 ::1 ::2", "::2", "1 ::1", vec![remove("::1")]),
        ] {
            let verdicts = Verdicts { wanted: set(wanted), unwanted: set(unwanted) };
            assert_eq!(steps(&set(published), &verdicts), expected, "{published}");
        }
    }
}
