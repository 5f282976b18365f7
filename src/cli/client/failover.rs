//! Failover between the addresses of `--api`: picks a peer with a quorum, and retries a call at the next address if a
//! peer hangs or has no quorum.
//!
//! A *round* tries a call once at each address. A read gets one round; a write gets several, so that it can outlast an
//! election.

use std::collections::VecDeque;
use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::Uri;
use pontoon_base::waits;
use pontoon_http::url::without_secrets;
use serde::Deserialize;
use tokio::time::Instant;

use crate::cli::call::{Call, Client, Response};
use crate::cli::output;

/// The most addresses that `--api` may resolve to. Querying their health takes up to one thread for each.
const ADDRESSES_MAX: usize = 32;
/// The read timeout of the request for a peer's cluster status.
const HEALTH_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer has to report its health before the next address is queried too.
const HEALTH_QUERY_STAGGER: Duration = Duration::from_millis(500);
/// The most that is read of a status response.
const HEALTH_RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// How often a write is sent to each address, at most.
const ROUNDS_MAX: usize = 5;
/// No further round is started once this time has passed since the first attempt. It outlasts several elections.
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(17);
/// The pause between two rounds.
const ROUND_DELAY: Duration = Duration::from_secs(1);

/// The peers that a command may call. The first is the one in use.
pub(super) struct Peers(VecDeque<Peer>);

#[derive(Clone)]
struct Peer {
    url: Uri,
    /// The address to connect to, if the URL's host name resolves to several.
    address: Option<SocketAddr>,
}

/// What a peer's cluster status says about it. The variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// The peer has a quorum, or does not report on one, like a standalone peer or an API behind a login.
    Usable,
    NoQuorum,
    /// The request has failed, or its status was 5xx.
    Unresponsive,
}

/// Why an attempt has failed. If all attempts fail, the variant that is declared last is reported. So if any attempt
/// may have taken effect, the user is told that, even if the later attempts were rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    /// No connection was established.
    Unreachable,
    /// The peer has responded that it did not execute the call.
    Rejected,
    /// The call may or may not have taken effect.
    OutcomeUnknown,
}

struct FailedAttempt {
    kind: FailureKind,
    peer_name: String,
    result: anyhow::Result<Response>,
}

impl Peers {
    /// Resolves each URL to its addresses. If there are several, a peer with a quorum is put first: a partitioned peer
    /// has stale data. It even accepts some writes, such as turning on maintenance mode, but applies them only locally.
    pub(super) fn find(urls: &[Uri], client: &Client) -> anyhow::Result<Self> {
        let mut peers = VecDeque::new();
        for url in urls {
            let unbound = Peer { url: url.clone(), address: None };
            let addresses = unbound.bind_client(client).alternative_addresses()?;
            peers.extend(
                addresses.iter().map(|address| Peer { address: Some(*address), ..unbound.clone() }),
            );
            // A host without alternative addresses is called by its URL alone.
            if addresses.is_empty() {
                peers.push_back(unbound);
            }
        }
        ensure!(peers.len() <= ADDRESSES_MAX, "--api has more than {ADDRESSES_MAX} addresses");
        if peers.len() > 1 {
            peers.rotate_left(find_healthiest_peer(&peers, client));
        }
        Ok(Self(peers))
    }

    /// Names the peer in use, for messages.
    pub(super) fn name(&self) -> String {
        self.0.front().map_or_default(Peer::name)
    }

    /// Switches to the next peer. The current one goes to the end of the list.
    pub(super) fn switch_to_next_peer(&mut self) {
        self.0.rotate_left(1);
    }

    /// Tries `call` at one peer after the other. Returns the first result that a retry would not improve, or else the
    /// result with the greatest [`FailureKind`].
    pub(super) fn send(&mut self, client: &Client, call: &Call<'_>) -> anyhow::Result<Response> {
        let is_write = !matches!(call.method, "GET" | "HEAD");

        // All attempts of a write have the same key, so that the cluster recognizes the retries.
        let idempotency_key = is_write.then(|| format!("{:032x}", rand::random::<u128>()));
        let client = Client { idempotency_key, ..client.clone() };
        let deadline = Instant::now() + waits::capped(ROUNDS_TIMEOUT);

        let mut worst: Option<FailedAttempt> = None;
        let rounds = if is_write { ROUNDS_MAX } else { 1 };
        for round in 0..rounds {
            if round > 0 {
                #[expect(clippy::disallowed_methods, reason = "a command has no runtime to block")]
                std::thread::sleep(ROUND_DELAY);
            }
            let mut is_any_reachable = false;
            for _ in 0..self.0.len() {
                let peer = self.0.front().context("--api has no address")?;
                let result = peer.bind_client(&client).send(call);
                let Some((failure, reason)) = retryable_failure(&result, is_write) else {
                    return result;
                };
                is_any_reachable |= failure != FailureKind::Unreachable;
                if self.0.len() > 1 {
                    output::note(&output::one_line(&format!("note: {}: {reason}", peer.name())));
                }
                if worst.as_ref().is_none_or(|worst| failure >= worst.kind) {
                    worst = Some(FailedAttempt { kind: failure, peer_name: peer.name(), result });
                }
                self.switch_to_next_peer();
            }
            // Further rounds wait for an election to end, which is pointless if no peer could even be reached.
            if !is_any_reachable || Instant::now() >= deadline {
                break;
            }
        }

        // Every attempt has failed. Put the peer whose result is returned first, so that the error message names it.
        let FailedAttempt { peer_name, result, .. } = worst.context("--api has no address")?;
        let index = self.0.iter().position(|peer| peer.name() == peer_name);
        self.0.rotate_left(index.unwrap_or_default());
        result
    }
}

impl Peer {
    /// Returns a copy of `client` that calls this peer.
    fn bind_client(&self, client: &Client) -> Client {
        Client { base: self.url.clone(), address: self.address, ..client.clone() }
    }

    fn name(&self) -> String {
        let url = without_secrets(&self.url.to_string());
        let url = url.trim_end_matches('/');
        self.address.map_or_else(|| url.to_owned(), |address| format!("{url} at {}", address.ip()))
    }
}

/// Classifies a failed attempt, and gives the reason to print. Returns `None` for a success, and for an error response
/// that a retry would not change.
fn retryable_failure(
    result: &anyhow::Result<Response>,
    is_write: bool,
) -> Option<(FailureKind, String)> {
    Some(match result.as_ref().map(|response| response.status) {
        Ok(429) if is_write => (FailureKind::Rejected, "it is busy".to_owned()),
        Ok(503) => (FailureKind::Rejected, "it has no quorum, or is unavailable".to_owned()),
        Ok(504) => (FailureKind::OutcomeUnknown, "it has timed out".to_owned()),
        Ok(_) => return None,
        // Only a failure to connect is an I/O error.
        Err(error) if error.is::<std::io::Error>() => {
            (FailureKind::Unreachable, output::with_causes(error))
        }
        Err(error) => (FailureKind::OutcomeUnknown, output::with_causes(error)),
    })
}

/// Returns the index of the first peer that turns out to be usable, or else of the one with the best [`Health`].
fn find_healthiest_peer(peers: &VecDeque<Peer>, client: &Client) -> usize {
    let client = Client { read_timeout: HEALTH_QUERY_TIMEOUT, ..client.clone() };
    let (sender, receiver) = sync_channel(peers.len());
    let mut results = Vec::new();
    for (index, peer) in peers.iter().enumerate() {
        let client = peer.bind_client(&client);
        let sender = sender.clone();

        // The thread is not joined, so a peer that hangs does not delay a usable one.
        std::thread::spawn(move || sender.send((query_health(&client), index)).unwrap_or_default());
        match receiver.recv_timeout(HEALTH_QUERY_STAGGER) {
            Ok((Health::Usable, index)) => return index,
            Ok(result) => results.push(result),
            Err(_) => {}
        }
    }

    // All peers have been queried. Wait for the outstanding results.
    drop(sender);
    for (health, index) in receiver {
        if health == Health::Usable {
            return index;
        }
        results.push((health, index));
    }
    results.into_iter().min().map_or(0, |(_, index)| index)
}

fn query_health(client: &Client) -> Health {
    /// The part of the cluster's status that every release has.
    #[derive(Deserialize)]
    struct Status {
        leader: Option<String>,
        quorum: bool,
    }
    let response = client.send(&Call::new("GET", "/api/cluster"));
    let Some(response) = response.ok().filter(|response| response.status < 500) else {
        return Health::Unresponsive;
    };
    match serde_json::from_reader(response.reader().take(HEALTH_RESPONSE_BYTES_MAX)) {
        Ok(Status { leader: None, .. } | Status { quorum: false, .. }) => Health::NoQuorum,
        // A body that is not a cluster status, such as a login page, says nothing against the peer.
        Ok(_) | Err(_) => Health::Usable,
    }
}

/// Splits one value of `--api` into URLs. A comma separates only before a scheme, because a password may contain one.
pub(super) fn split_urls(text: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for part in text.split(',') {
        let is_url =
            ["http://", "https://"].iter().any(|scheme| part.trim_start().starts_with(scheme));
        match urls.last_mut() {
            Some(url) if !is_url => url.extend([",", part]),
            _ => urls.push(part.to_owned()),
        }
    }
    urls.iter().map(|url| url.trim().trim_end_matches(',').to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comma_before_a_scheme_separates_urls() {
        assert_eq!(
            split_urls("http://a,https://b, http://c,"),
            ["http://a", "https://b", "http://c"]
        );
        assert_eq!(split_urls("http://ann:x,y@a/base"), ["http://ann:x,y@a/base"]);
    }
}
