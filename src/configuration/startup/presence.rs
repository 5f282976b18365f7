//! Options of `cluster.dns` and `cluster.floatingAddresses`: how clients find a ready peer. Pontoon extension.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Cluster;

/// Limit for the public addresses, floating addresses and name servers of one peer.
const ENTRIES_MAX: usize = 32;
const TTL_SECONDS_MAX: u64 = 300;

/// An authoritative DNS responder for one delegated zone. It answers with the `publicAddresses` of the ready peers.
/// Default: off.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Dns {
    /// The delegated zone, such as `edge.example.com`. Required.
    pub zone: String,
    /// Listen address for UDP and TCP, as `IP:port` or `:port`. Default: `:53`.
    #[default(":53".to_owned())]
    pub address: String,
    /// TTL of the answers, in whole seconds from 1 s to 5 min. A stopping peer serves for this much longer. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub ttl: Duration,
    /// Names in the zone's NS records; they should equal the delegation in the parent zone. Default: `ns.ZONE`.
    pub name_servers: Vec<String>,
    /// UDP responses per second to one client network (/24 or /56). Above it, queries are dropped or sent to TCP in
    /// turn. 0 turns the limit off. Default: 200.
    #[default(200)]
    pub rate_limit: u32,
}

/// An IP address that one ready peer holds at a time.
#[options]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FloatingAddress {
    /// The IPv4 or IPv6 address. A prefix length is accepted, but the address is always added as /32 or /128 and creates
    /// no route. Required.
    pub address: String,
    /// This peer's Ethernet interface for the address. Required.
    pub interface: String,
    /// Hold the address only with a quorum. Otherwise a peer without a quorum takes it if no other host answers for it.
    /// Default: false.
    pub require_quorum: bool,
    /// Absolute path of a program that is run as `HOOK up|down ADDRESS INTERFACE` after this peer has taken or released
    /// the address. It has 30 s, and is run again 5 s after a failure. Default: none.
    pub hook: String,
}

impl FloatingAddress {
    /// `address` without its prefix length; `None` if it is malformed.
    pub fn ip(&self) -> Option<IpAddr> {
        let (ip, length) = self.address.split_once('/').unwrap_or((&self.address, "0"));
        let ip = unicast(ip)?;
        (length.parse::<u8>().ok()? <= if ip.is_ipv4() { 32 } else { 128 }).then_some(ip)
    }
}

impl Cluster {
    /// The valid entries of `publicAddresses`.
    pub fn public_ips(&self) -> Vec<IpAddr> {
        self.public_addresses.iter().filter_map(|text| unicast(text)).collect()
    }
}

fn unicast(text: &str) -> Option<IpAddr> {
    let ip = text.parse::<IpAddr>().ok()?.to_canonical();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    (!ip.is_unspecified() && !ip.is_multicast() && !is_broadcast).then_some(ip)
}

/// Leaves room for the labels `ns` and `hostmaster` within the 253 characters of a name.
fn is_domain_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.len() <= 240 && name.strip_suffix('.').unwrap_or(name).split('.').all(is_label)
}

pub(super) fn check(cluster: &Cluster, problems: &mut Vec<String>) {
    let name_servers = cluster.dns.as_ref().map_or(0, |dns| dns.name_servers.len());
    for (key, count) in [
        ("publicAddresses", cluster.public_addresses.len()),
        ("floatingAddresses", cluster.floating_addresses.len()),
        ("dns.nameServers", name_servers),
    ] {
        if count > ENTRIES_MAX {
            problems
                .push(format!("cluster.{key}: has {count} entries; the limit is {ENTRIES_MAX}"));
        }
    }
    for text in cluster.public_addresses.iter().filter(|text| unicast(text).is_none()) {
        problems.push(format!("cluster.publicAddresses: `{text}` is not a unicast IP address"));
    }
    if let Some(dns) = &cluster.dns {
        check_dns(dns, problems);
        if cluster.public_addresses.is_empty() {
            problems.push(
                "cluster.publicAddresses: is required with `cluster.dns`: list the IP addresses at which \
                 clients reach this peer"
                    .to_owned(),
            );
        }
    }
    let mut seen = BTreeSet::new();
    for (index, floating) in cluster.floating_addresses.iter().enumerate() {
        let mut add = |text| problems.push(format!("cluster.floatingAddresses[{index}].{text}"));
        let FloatingAddress { address, interface, hook, .. } = floating;
        match floating.ip() {
            None => add(format!(
                "address: `{address}` is not a unicast IP address, such as `192.0.2.10/24`"
            )),
            Some(ip) if !seen.insert(ip) => add(format!("address: `{ip}` is listed twice")),
            Some(_) => {}
        }
        if !(1..=15).contains(&interface.len()) || interface.contains(['/', ' ', ':', '\0']) {
            add(format!("interface: `{interface}` is not an interface name, such as `eth0`"));
        }
        if !hook.is_empty() && !hook.starts_with('/') {
            add(format!("hook: `{hook}` is not an absolute path"));
        }
    }
}

fn check_dns(dns: &Dns, problems: &mut Vec<String>) {
    let servers = dns.name_servers.iter().map(|name| ("nameServers", name));
    for (key, name) in servers.chain([("zone", &dns.zone)]) {
        if !is_domain_name(name) {
            problems.push(format!(
                "cluster.dns.{key}: `{name}` is not a domain name, such as `edge.example.com`"
            ));
        }
    }
    let port_only = dns.address.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
    if !port_only && dns.address.parse::<std::net::SocketAddr>().is_err() {
        let address = &dns.address;
        problems.push(format!("cluster.dns.address: `{address}` is not `IP:port` or `:port`"));
    }
    let ttl = std::time::Duration::from(dns.ttl);
    if !(1..=TTL_SECONDS_MAX).contains(&ttl.as_secs()) || ttl.subsec_nanos() != 0 {
        problems.push("cluster.dns.ttl: must be whole seconds, from 1 s to 5 min".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn problems(cluster: Value) -> Vec<String> {
        let mut found = Vec::new();
        check(&serde_json::from_value(cluster).unwrap(), &mut found);
        found
    }

    #[test]
    fn each_mistake_names_its_option() {
        let dns = |dns: Value| json!({"publicAddresses": ["192.0.2.1"], "dns": dns});
        let floating = |list: Value| json!({"floatingAddresses": list});
        let good = json!({"address": "2001:db8::1/64", "interface": "eth0"});
        assert_eq!(problems(dns(json!({"zone": "Edge.example.com."}))), [""; 0]);
        assert_eq!(problems(floating(json!([good]))), [""; 0]);
        for (cluster, key) in [
            (json!({"dns": {"zone": "a.test"}}), "publicAddresses: is required"),
            (json!({"publicAddresses": ["0.0.0.0"]}), "publicAddresses: `0.0.0.0`"),
            (json!({"publicAddresses": vec!["192.0.2.1"; 33]}), "the limit is 32"),
            (dns(json!({})), "dns.zone"),
            (dns(json!({"zone": "*.a.test"})), "dns.zone"),
            (dns(json!({"zone": "a.test", "nameServers": ["a..b"]})), "dns.nameServers"),
            (dns(json!({"zone": "a.test", "address": "53"})), "dns.address"),
            (dns(json!({"zone": "a.test", "ttl": "1500ms"})), "dns.ttl"),
            (floating(json!([{"address": "192.0.2.1/33", "interface": "a"}])), "[0].address"),
            (floating(json!([{"address": "192.0.2.1"}])), "[0].interface"),
            (floating(json!([{"address": "192.0.2.1", "interface": "a", "hook": "x"}])), "hook"),
            (floating(json!([good, good])), "[1].address: `2001:db8::1` is listed twice"),
        ] {
            let found = problems(cluster);
            assert!(found.len() == 1 && found[0].contains(key), "{key}: {found:?}");
        }
    }
}
