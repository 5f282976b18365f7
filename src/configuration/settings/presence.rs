//! Options of `cluster.dns` and `cluster.floatingAddresses`: how clients find a ready peer. Pontoon extension.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::dns_records::is_name;
use super::{Cluster, DnsRecord};

/// Limit for the public addresses, floating addresses and name servers of one peer.
const ENTRIES_MAX: usize = 32;
const DNS_PORT: u16 = 53;
const TTL_SECONDS_MAX: u64 = 300;

/// An authoritative DNS responder for one delegated zone. It answers with the fittest `publicAddresses` of the peers.
/// Default: off.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Dns {
    /// The delegated zone, such as `edge.example.com`. Required.
    pub zone: String,
    /// Listen addresses for UDP and TCP, one or a list, each as `IP` (port 53), `IP:port` or `:port`. Default: `:53`.
    #[default(vec![":53".to_owned()])]
    #[schemars(extend("x-machine-specific" = true))]
    pub address: Vec<String>,
    /// TTL of the answers, in whole seconds from 1 s to 5 min. A stopping peer serves for this much longer. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub ttl: Duration,
    /// Names in the zone's NS records; they should equal the delegation in the parent zone. Default: `ns.ZONE`.
    pub name_servers: Vec<String>,
    /// UDP responses per second to one client network (/24 or /56). Above it, responses are truncated, which sends
    /// a resolver to TCP. 0 turns the limit off. Default: 200.
    #[default(200)]
    pub rate_limit: u32,
    /// Static records, at most 1,000, which should be equal on all peers. A name with an A, AAAA or CNAME record does not
    /// resolve to the peers. Default: none.
    pub records: Vec<DnsRecord>,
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
    #[schemars(extend("x-machine-specific" = true))]
    pub interface: String,
    /// Hold the address only with a quorum. Otherwise a peer without a quorum takes it if no other host answers for it.
    /// Default: false.
    pub require_quorum: bool,
    /// Absolute path of a program that is run as `HOOK up|down ADDRESS INTERFACE` after this peer has taken or released
    /// the address. It has 30 s. If `up` fails, another peer takes the address; a holder repeats `up` at least every 30 s.
    /// Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub hook: String,
}

impl Dns {
    /// The valid entries of `address` with their ports, except those that a wildcard among them covers.
    pub fn listen_addresses(&self) -> Vec<String> {
        let all: Vec<_> = self.address.iter().filter_map(|text| listen_address(text)).collect();
        let mut seen = BTreeSet::new();
        let complete = |text: &String| {
            let address = listen_address(text)?;
            // An IPv6 wildcard also receives IPv4.
            let is_covered = all.iter().any(|other| {
                *other != address
                    && other.port() == address.port()
                    && other.ip().is_unspecified()
                    && (other.is_ipv6() || address.is_ipv4())
            });
            // Unlike `[::]:53`, `:53` also works on a machine without IPv6.
            let text = if port_only(text).is_some() { text.clone() } else { address.to_string() };
            (!is_covered && seen.insert(address)).then_some(text)
        };
        self.address.iter().filter_map(complete).collect()
    }

    /// `nameServers`, or its default.
    pub fn name_server_names(&self) -> Vec<String> {
        if self.name_servers.is_empty() {
            return vec![format!("ns.{}", self.zone)];
        }
        self.name_servers.clone()
    }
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

fn port_only(text: &str) -> Option<u16> {
    text.strip_prefix(':')?.parse().ok()
}

fn listen_address(text: &str) -> Option<SocketAddr> {
    if let Some(port) = port_only(text) {
        return Some(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port));
    }
    let forms = [text.to_owned(), format!("{text}:{DNS_PORT}"), format!("[{text}]:{DNS_PORT}")];
    forms.iter().find_map(|form| form.parse().ok())
}

/// Leaves room for the labels `ns` and `hostmaster` within the 253 characters of a name.
fn is_domain_name(name: &str) -> bool {
    name.len() <= 240 && !name.contains('_') && is_name(name.strip_suffix('.').unwrap_or(name))
}

pub(super) fn check(cluster: &Cluster, problems: &mut Vec<String>) {
    if let Some(fitness) = &cluster.fitness {
        fitness.validate(problems);
    }
    if let Some(records) = &cluster.address_records {
        records.check(problems);
    }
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
    if !(1..=ENTRIES_MAX).contains(&dns.address.len()) {
        problems.push(format!("cluster.dns.address: needs 1 to {ENTRIES_MAX} entries"));
    }
    for address in dns.address.iter().filter(|text| listen_address(text).is_none()) {
        problems
            .push(format!("cluster.dns.address: `{address}` is not `IP`, `IP:port` or `:port`"));
    }
    super::dns_records::check(dns, problems);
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
    fn listen_addresses_get_a_port_and_never_overlap() {
        for (written, expected) in [
            ("192.0.2.1 ::1 [::2] [::1]:54", "192.0.2.1:53 [::1]:53 [::2]:53 [::1]:54"),
            ("0.0.0.0 ::", "[::]:53"),
            ("192.0.2.1 0.0.0.0 ::1 ::1", "0.0.0.0:53 [::1]:53"),
            (":53 [::]:53 192.0.2.1:54", ":53 192.0.2.1:54"),
        ] {
            let dns =
                Dns { address: written.split(' ').map(str::to_owned).collect(), ..Dns::default() };
            assert_eq!(dns.listen_addresses().join(" "), expected);
        }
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
            (dns(json!({"zone": "a.test", "address": ["53"]})), "dns.address"),
            (dns(json!({"zone": "a.test", "address": []})), "dns.address"),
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
