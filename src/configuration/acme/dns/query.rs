//! The DNS queries of the DNS-01 challenge: for CNAMEs, zones, name servers and TXT records.
//!
//! Nothing is cached, because callers poll for changes.

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use pontoon_upstream::resolver::{self, is_conclusive};
use tokio::time::timeout;
use tracing::warn;

/// The timeout of one query, as in lego, the ACME library that Traefik uses.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many CNAME lookups are made in a row. This ends a loop of CNAMEs.
const CNAME_CHAIN_MAX: usize = 10;
const DNS_PORT: u16 = 53;

/// Name servers that are queried in order until one responds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NameServers(Vec<String>);

impl NameServers {
    /// Parses `servers`, each of which is `HOST`, `HOST:PORT` or `[ADDRESS]:PORT`.
    pub(super) fn new(servers: &[String]) -> Result<Self, String> {
        let servers = servers.iter().map(|server| with_port(server.trim()));
        Ok(Self(servers.collect::<Result<_, _>>()?))
    }

    /// The name servers in `/etc/resolv.conf`, for when none are configured. In the errors, "not set" refers to the
    /// option that would configure them.
    pub(super) fn from_system() -> Result<Self, String> {
        let bytes = std::fs::read("/etc/resolv.conf")
            .map_err(|error| format!("not set, and the system has none: {error}"))?;
        let text = String::from_utf8_lossy(&bytes);
        let servers: Vec<_> =
            resolver::all_name_servers(&text).map(|server| server.to_string()).collect();
        if servers.is_empty() {
            return Err("not set, and `/etc/resolv.conf` names no name server".to_owned());
        }
        Ok(Self(servers))
    }

    /// Returns each server as `HOST:PORT`.
    pub(super) fn servers(&self) -> &[String] {
        &self.0
    }

    /// Returns the first conclusive response (success or NXDOMAIN), or an error if no server gives one.
    async fn lookup(&self, name: &str, record_type: RecordType) -> Result<Message, String> {
        let mut last_error = "there is no name server".to_owned();
        for server in &self.0 {
            match lookup(server, name, record_type).await {
                Ok(response) if is_conclusive(&response) => return Ok(response),
                Ok(response) => {
                    last_error = format!("{server} returned {}", response.metadata.response_code);
                }
                Err(reason) => last_error = reason,
            }
        }
        Err(last_error)
    }

    /// Follows the CNAME chain from `name`, and returns its last name. As in lego, a failed lookup ends the chain.
    pub(super) async fn follow_cnames(&self, name: &str) -> Result<String, String> {
        let mut name = name.to_owned();
        for _ in 0..CNAME_CHAIN_MAX {
            let response = match self.lookup(&name, RecordType::CNAME).await {
                Ok(response) => response,
                Err(error) => {
                    warn!(error, name, "the CNAME lookup failed; the name itself gets the record");
                    return Ok(name);
                }
            };
            let alias = response.answers.iter().find_map(|record| match &record.data {
                RData::CNAME(alias) if is_same_name(&record.name, &name) => {
                    Some(alias.0.to_ascii())
                }
                _ => None,
            });
            match alias {
                Some(alias) => name = alias,
                None => return Ok(name),
            }
        }
        Err(format!("CNAME chain is longer than {CNAME_CHAIN_MAX}"))
    }

    /// Returns the zone that holds `name`: the name itself or its nearest parent with an SOA record.
    pub(super) async fn zone_of(&self, name: &str) -> Result<String, String> {
        let mut candidate = name;
        while !candidate.is_empty() {
            let response = self.lookup(candidate, RecordType::SOA).await?;
            let is_zone = response.answers.iter().any(|record| {
                matches!(record.data, RData::SOA(_)) && is_same_name(&record.name, candidate)
            });
            if is_zone {
                return Ok(candidate.to_owned());
            }
            candidate = candidate.split_once('.').map_or("", |(_, parent)| parent);
        }
        Err(format!("no parent of it has an SOA record at {}", self.0.join(", ")))
    }

    /// Returns the authoritative name servers of `zone`, each as the list of its socket addresses.
    pub(super) async fn authoritative_servers(
        &self,
        zone: &str,
    ) -> Result<Vec<Vec<String>>, String> {
        let response = self.lookup(zone, RecordType::NS).await?;
        let names = response.answers.iter().filter_map(|record| match &record.data {
            RData::NS(name) => Some(name.0.to_ascii()),
            _ => None,
        });
        let mut servers = Vec::new();
        for name in names {
            let addresses = self.addresses(&name).await?;
            if !addresses.is_empty() {
                servers.push(addresses);
            }
        }
        if servers.is_empty() {
            return Err(format!("no name server of the zone `{zone}` is known"));
        }
        Ok(servers)
    }

    /// Returns the socket addresses of a name server. Both IPv4 and IPv6 are included, because this host may reach only
    /// one of them.
    async fn addresses(&self, name: &str) -> Result<Vec<String>, String> {
        let mut addresses = Vec::new();
        for record_type in [RecordType::A, RecordType::AAAA] {
            let response = match self.lookup(name, record_type).await {
                // Some resolvers filter queries for IPv6 addresses.
                Err(_) if !addresses.is_empty() => break,
                response => response?,
            };
            let found = response.answers.iter().filter_map(|record| record.data.ip_addr());
            addresses.extend(found.map(|address| SocketAddr::new(address, DNS_PORT).to_string()));
        }
        Ok(addresses)
    }
}

/// The TXT values of `name` on one server, whose addresses are tried in order.
pub(super) async fn txt_values(addresses: &[String], name: &str) -> Result<Vec<String>, String> {
    let mut result = Err("it has no address".to_owned());
    for address in addresses {
        result = lookup(address, name, RecordType::TXT).await;
        if result.is_ok() {
            break;
        }
    }
    let response = result?;
    if !is_conclusive(&response) {
        let server = addresses.join(", ");
        return Err(format!("{server} returned {}", response.metadata.response_code));
    }
    let values = response.answers.iter().filter_map(|record| match &record.data {
        RData::TXT(text) => Some(String::from_utf8_lossy(&text.txt_data.concat()).into_owned()),
        _ => None,
    });
    Ok(values.collect())
}

fn is_same_name(name: &Name, text: &str) -> bool {
    name.to_ascii().eq_ignore_ascii_case(text)
}

/// Normalizes `server` to `HOST:PORT`, with port 53 as the default.
fn with_port(server: &str) -> Result<String, String> {
    if let Ok(ip) = server.trim_matches(['[', ']']).parse() {
        return Ok(SocketAddr::new(ip, DNS_PORT).to_string());
    }
    let (host, port) = server.rsplit_once(':').unwrap_or((server, "53"));
    if host.is_empty() || port.parse::<u16>().is_err() {
        return Err(format!("`{server}` is not HOST or HOST:PORT"));
    }
    Ok(format!("{host}:{port}"))
}

/// Sends a message to a server, and returns its response.
pub(super) async fn send(server: &str, message: &Message) -> Result<Message, String> {
    let response = timeout(QUERY_TIMEOUT, exchange(server, message)).await;
    response
        .map_err(|_elapsed| format!("{server} did not respond within {QUERY_TIMEOUT:?}"))?
        .map_err(|error| format!("querying {server}: {error}"))
}

async fn lookup(server: &str, name: &str, record_type: RecordType) -> Result<Message, String> {
    let name =
        Name::from_ascii(name).map_err(|error| format!("`{name}` is not a valid name: {error}"))?;
    send(server, &resolver::recursive_query(name, record_type)).await
}

/// Queries a server at its first reachable address.
async fn exchange(server: &str, request: &Message) -> std::io::Result<Message> {
    let mut last_error = std::io::Error::other("it has no address");
    for address in resolver::lookup_address(server).await? {
        match resolver::send(address, request.clone()).await {
            Ok(response) => return Ok(response),
            Err(error) => last_error = error.into(),
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{MessageType, ResponseCode};
    use tokio::net::UdpSocket;

    use super::*;

    /// On a host with IPv6 only each record counted as not visible, since name servers have IPv4 addresses, too.
    #[tokio::test]
    async fn a_server_is_asked_at_its_next_address_where_one_cannot_be_reached() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let there = server.local_addr().unwrap().to_string();
        let response = async {
            let mut buffer = [0; 512];
            let (length, client) = server.recv_from(&mut buffer).await.unwrap();
            let mut response = Message::from_vec(&buffer[..length]).unwrap();
            response.metadata.message_type = MessageType::Response;
            response.metadata.response_code = ResponseCode::NXDomain;
            server.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        };
        // On loopback, a query to a closed port fails immediately.
        let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let addresses = [closed.to_string(), there];
        let (values, ()) = tokio::join!(txt_values(&addresses, "a.test."), response);
        assert_eq!(values.unwrap(), [""; 0]);
    }

    #[test]
    fn a_server_without_a_port_gets_that_of_dns() {
        assert_eq!(with_port("1.1.1.1").unwrap(), "1.1.1.1:53");
        assert_eq!(with_port("1.1.1.1:5353").unwrap(), "1.1.1.1:5353");
        assert_eq!(with_port("2001:db8::1").unwrap(), "[2001:db8::1]:53");
        assert_eq!(with_port("[2001:db8::1]:5353").unwrap(), "[2001:db8::1]:5353");
        assert_eq!(with_port("dns.example").unwrap(), "dns.example:53");
        assert_eq!(
            with_port("dns.example:x").unwrap_err(),
            "`dns.example:x` is not HOST or HOST:PORT"
        );
    }
}
