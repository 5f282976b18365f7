//! Turns DNS responses into addresses: search domains, A and AAAA records, SRV records.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hickory_proto::op::Message;
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::time::timeout;

use super::Error;
use super::config::Config;
use super::exchange::query;
use super::records::{Answer, RECORDS_MAX};

/// How long AAAA records are waited for after the A records. Some name servers ignore such queries.
const IPV6_WAIT: Duration = Duration::from_millis(200);
/// How long further targets of SRV records are waited for once one has an address.
const TARGET_WAIT: Duration = Duration::from_millis(1500);
/// Docker's embedded name server gives containers a fixed TTL, although their addresses may be reassigned at any time.
const DOCKER_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const DOCKER_TTL: Duration = Duration::from_mins(10);
/// How long the address of a container or from the hosts file is kept while lookups fail. They often fail just because it was removed.
const LOCAL_STALE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Host,
    Service,
}

/// Tries `host` in each search domain. `previous` is the full name that last had addresses: only its failure is an outage,
/// and must not lead to a namesake in another domain.
pub(super) async fn search(
    config: &Config,
    host: &str,
    kind: Kind,
    previous: Option<&str>,
) -> Result<Answer, Error> {
    let (mut failure, mut is_gone) = (None, false);
    for name in config.dns.candidates(host) {
        let is_previous = previous == Some(name.as_str());
        // As in the C library, a timeout skips the remaining search domains.
        if failure == Some(Error::Timeout) && name != host && !is_previous {
            continue;
        }
        let result = match kind {
            Kind::Host => host_addresses(config, &name).boxed().await,
            Kind::Service => service_addresses(config, &name).boxed().await,
        };
        match result {
            Ok(answer) => return Ok(answer),
            Err(Error::NotFound) => is_gone |= is_previous,
            Err(error) if is_previous => return Err(error),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.filter(|_| !is_gone).unwrap_or(Error::NotFound))
}

pub(super) fn from_hosts_file(config: &Config, host: &str) -> Option<Answer> {
    let addresses = config.hosts.get(host).filter(|_| config.sources.files_precede_dns)?;
    Some(local_answer(host, &by_family(addresses.clone())))
}

/// Puts IPv4 first, unless this machine has no route for it. Unlike IPv6 first, this gives peers the same endpoints whether or
/// not they have IPv6.
pub(super) fn by_family(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    // Connecting a UDP socket sends nothing.
    let has_no_route = |address: &SocketAddr| {
        !address.ip().is_loopback()
            && UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
                .is_ok_and(|socket| socket.connect((address.ip(), 9)).is_err())
    };
    let prefers_ipv6 = addresses.iter().any(SocketAddr::is_ipv6)
        && addresses.iter().filter(|address| address.is_ipv4()).all(has_no_route);
    addresses.sort_by_key(|address| address.is_ipv6() != prefers_ipv6);
    addresses
}

async fn host_addresses(config: &Config, name: &str) -> Result<Answer, Error> {
    let mut ipv4 = pin!(query(&config.dns, name, RecordType::A));
    let mut ipv6 = pin!(async {
        if !config.dns.queries_ipv6 {
            return Err(Error::NotFound);
        }
        query(&config.dns, name, RecordType::AAAA).await
    });
    let (ipv4, ipv6) = tokio::select! {
        first = &mut ipv4 => {
            let is_conclusive = match &first {
                Ok(response) => response.answers.iter().any(|record| address_of(record).is_some()),
                Err(error) => *error == Error::NotFound,
            };
            let wait = if is_conclusive { IPV6_WAIT } else { Duration::MAX };
            (first, timeout(wait, ipv6).await.unwrap_or(Err(Error::Timeout)))
        }
        first = &mut ipv6 => (ipv4.await, first),
    };
    let records = || ipv4.iter().chain(&ipv6).flat_map(|response| &response.answers);
    let (addresses, ttl) =
        (by_family(records().filter_map(address_of).collect()), ttl_of(records()));
    if addresses.is_empty() {
        return Err(ipv4.and(ipv6).err().unwrap_or(Error::NotFound));
    }
    if ttl == DOCKER_TTL && config.dns.servers.iter().any(|server| server.ip() == DOCKER_SERVER) {
        return Ok(local_answer(name, &addresses));
    }
    let mut answer = Answer::of_host(name, &addresses, ttl);
    if ipv4.is_err_and(|error| error != Error::NotFound) {
        answer.incomplete.push(name.into());
    }
    Ok(answer)
}

async fn service_addresses(config: &Config, name: &str) -> Result<Answer, Error> {
    let response = query(&config.dns, name, RecordType::SRV).await?;
    let mut answer = Answer::of_host(name, &[], ttl_of(response.answers.iter()));
    let mut lookups = FuturesUnordered::new();
    for record in response.answers.iter().take(RECORDS_MAX) {
        // The target `.` means that the service is not available.
        if let RData::SRV(service) = &record.data
            && !service.target.is_root()
        {
            answer.incomplete.push(target_of(service));
            let response = &response;
            lookups
                .push(async move { (service, target_addresses(config, response, service).await) });
        }
    }
    let mut failure = Error::NotFound;
    loop {
        let wait = if answer.records.is_empty() { Duration::MAX } else { TARGET_WAIT };
        let Ok(Some((service, result))) = timeout(wait, lookups.next()).await else { break };
        let host = target_of(service);
        match result {
            Ok(found) => {
                answer.incomplete.retain(|other| *other != host);
                add_target(&mut answer, service, found);
            }
            Err(Error::NotFound) => answer.incomplete.retain(|other| *other != host),
            Err(error) => failure = error,
        }
    }
    answer.records.sort_by_key(|record| record.priority);
    if answer.records.is_empty() { Err(failure) } else { Ok(answer) }
}

async fn target_addresses(
    config: &Config,
    response: &Message,
    service: &SRV,
) -> Result<Answer, Error> {
    let host = target_of(service);
    match from_hosts_file(config, &host).or_else(|| from_additional_section(response, service)) {
        Some(answer) => Ok(answer),
        None => host_addresses(config, &host).boxed().await,
    }
}

fn from_additional_section(response: &Message, service: &SRV) -> Option<Answer> {
    let records = || response.additionals.iter().filter(|record| record.name == service.target);
    let addresses = by_family(records().filter_map(address_of).collect());
    (!addresses.is_empty())
        .then(|| Answer::of_host(&target_of(service), &addresses, ttl_of(records())))
}

fn add_target(answer: &mut Answer, service: &SRV, found: Answer) {
    answer.ttl = answer.ttl.min(found.ttl);
    answer.incomplete.extend(found.incomplete);
    for mut record in found.records {
        record.address.set_port(service.port);
        (record.priority, record.weight) = (service.priority, service.weight.max(1));
        answer.records.push(record);
    }
}

/// An answer from this machine, which is cheap to get again.
fn local_answer(host: &str, addresses: &[SocketAddr]) -> Answer {
    Answer { stale_max: LOCAL_STALE_MAX, ..Answer::of_host(host, addresses, Duration::ZERO) }
}

fn target_of(service: &SRV) -> Arc<str> {
    service.target.to_ascii().trim_end_matches('.').to_ascii_lowercase().into()
}

fn address_of(record: &Record) -> Option<SocketAddr> {
    let ip = match &record.data {
        RData::A(address) => IpAddr::V4(address.0),
        RData::AAAA(address) => IpAddr::V6(address.0),
        _ => return None,
    };
    Some(SocketAddr::new(ip, 0))
}

/// The lowest TTL, which may be that of an alias.
fn ttl_of<'a>(records: impl Iterator<Item = &'a Record>) -> Duration {
    Duration::from_secs(records.map(|record| record.ttl).min().unwrap_or(0).into())
}
