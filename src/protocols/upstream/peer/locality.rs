//! Defines host-local addresses: those that stand for a different server on each machine.
//!
//! The Docker provider gives such a server an owner, and the fallback relay never tries it on another peer.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use parking_lot::RwLock;

/// Names that each host, or each engine, resolves for itself.
const DOMAINS: [&str; 5] =
    [".localhost", ".localdomain", ".docker.internal", ".containers.internal", ".dns.podman"];

/// Docker takes the subnets of bridges from here first.
pub const DOCKER_POOL: IpNet =
    IpNet::V4(Ipv4Net::new_assert(std::net::Ipv4Addr::new(172, 16, 0, 0), 12));

static ENGINE_SUBNETS: RwLock<Vec<IpNet>> = RwLock::new(Vec::new());

/// `host` is a name or an IP address. `subnets` are those of the container networks that do not span hosts.
pub fn is_host_local(host: &str, subnets: &[IpNet]) -> bool {
    if let Ok(ip) = host.parse() {
        return is_local_ip(ip, subnets);
    }
    let name = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    // `%` begins the zone of a link-local address.
    name.contains('%') || DOMAINS.iter().any(|domain| name.ends_with(domain))
}

/// Tells the fallback relay the `subnets` of this peer's engine.
pub fn set_engine_subnets(subnets: Vec<IpNet>) {
    *ENGINE_SUBNETS.write() = subnets;
}

pub(super) fn is_local_here(ip: IpAddr) -> bool {
    is_local_ip(ip, &ENGINE_SUBNETS.read())
}

pub(super) fn is_local_ip(ip: IpAddr, subnets: &[IpNet]) -> bool {
    let ip = ip.to_canonical();
    let is_reserved = match ip {
        // A proxy in a container reaches its host at a bridge's gateway, even if it cannot ask the engine.
        IpAddr::V4(ip) => ip.is_link_local() || matches!(ip.octets(), [172, 17..32, 0, 1]),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_reserved
        || ip.is_loopback()
        || ip.is_unspecified()
        || subnets.iter().any(|subnet| subnet.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_machine_are_recognized() {
        let subnets = ["10.88.0.0/16".parse().unwrap()];
        let local = "127.8.0.1 ::1 ::ffff:127.0.0.1 0.0.0.0 :: 169.254.1.1 fe80::1%2 LocalHost a.localhost. \
                     172.17.0.1 172.31.0.1 10.88.0.7 host.docker.internal host.containers.internal";
        for host in local.split(' ') {
            assert!(is_host_local(host, &subnets), "{host}");
        }
        for host in ["10.0.0.1", "172.31.4.1", "fd00::1", "db", "localhost.example.com"] {
            assert!(!is_host_local(host, &subnets), "{host}");
        }
    }
}
