//! Lists of addresses and networks, as in `trustedIPs`, `sourceRange` and `excludedIPs`.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

/// The length of the prefix `::ffff:0:0/96`.
const MAPPED_BITS: u8 = 96;

/// A list of addresses and networks.
#[derive(Debug, Clone, Default)]
pub struct Networks(Vec<IpNet>);

/// An entry of a list that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is neither an IP address nor a network")]
pub struct NetworkError(pub String);

impl Networks {
    /// Each entry is an address or a network, such as `10.0.0.0/8`.
    pub fn parse(entries: &[String]) -> Result<Self, NetworkError> {
        let parse = |entry: &String| {
            let text = entry.trim();
            let parsed = address(text).map(IpNet::from).or_else(|| text.parse().ok().map(unmapped));
            parsed.ok_or_else(|| NetworkError(entry.clone()))
        };
        entries.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }

    /// The first entry that contains all addresses of its family.
    pub fn universal(&self) -> Option<IpNet> {
        self.0.iter().copied().find(|network| network.prefix_len() == 0)
    }

    pub fn as_slice(&self) -> &[IpNet] {
        &self.0
    }
}

/// Parses an address. A zone is dropped, and an IPv4-mapped address becomes IPv4.
pub(crate) fn address(text: &str) -> Option<IpAddr> {
    let text = text.split_once('%').map_or(text, |(address, _zone)| address);
    text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Addresses are compared in canonical form, so an IPv4-mapped network would otherwise match nothing.
fn unmapped(network: IpNet) -> IpNet {
    match (network, network.addr().to_canonical(), network.prefix_len().checked_sub(MAPPED_BITS)) {
        (IpNet::V6(_), IpAddr::V4(start), Some(bits)) => {
            Ipv4Net::new(start, bits).map_or(network, IpNet::V4)
        }
        _ => network,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_networks_are_told_from_mistakes() {
        let entries = ["10.0.0.0/8", " ::1", "::ffff:192.0.2.0/120", "::ffff:198.51.100.1"];
        let networks = Networks::parse(&entries.map(String::from)).unwrap();
        for (address, expected) in [
            ("10.9.9.9", true),
            ("::ffff:10.0.0.1", true),
            ("::1", true),
            ("192.0.2.9", true),
            ("198.51.100.1", true),
            ("11.0.0.1", false),
        ] {
            assert_eq!(networks.contains(address.parse().unwrap()), expected, "{address}");
        }
        assert_eq!(Networks::parse(&["10.0.0.0/33".into()]).unwrap_err().0, "10.0.0.0/33");
    }
}
