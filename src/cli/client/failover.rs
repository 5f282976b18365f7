//! Chooses among the addresses of `--api`, and repeats a call at the next one if a peer hangs or has no quorum.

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

use crate::cli::call::{Answer, Call, Client};
use crate::cli::output;

const ADDRESSES_MAX: usize = 32;
/// How long the question for a quorum waits for its response, and until the next address is asked too.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const SURVEY_STAGGER: Duration = Duration::from_millis(500);
const SURVEY_BYTES_MAX: u64 = 1 << 20;
/// How often a write is sent to each address. No round begins later than [`ROUNDS_TIMEOUT`], which outlasts several elections.
const ROUNDS_MAX: usize = 5;
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(17);
const ROUND_DELAY: Duration = Duration::from_secs(1);

/// The peers that a command may ask. The first is the one in use.
pub(super) struct Peers(VecDeque<Peer>);

#[derive(Clone)]
struct Peer {
    url: Uri,
    /// Present if the URL's host has several.
    address: Option<SocketAddr>,
}

/// What a peer says about itself, the most promising first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// It has a quorum, or does not tell, as a standalone peer or one behind a login.
    Usable,
    NoQuorum,
    Silent,
}

/// Why an attempt has failed. The greatest is reported, so that "nothing was changed" never hides an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    Unreachable,
    Declined,
    Unknown,
}

impl Peers {
    /// Each URL at each of its addresses. If there are several, one with a quorum comes first: a peer that is cut off has
    /// outdated data, and even accepts some writes, such as maintenance, only for itself.
    pub(super) fn find(urls: &[Uri], client: &Client) -> anyhow::Result<Self> {
        let mut all = VecDeque::new();
        for url in urls {
            let unbound = Peer { url: url.clone(), address: None };
            let addresses = unbound.client(client).addresses()?;
            all.extend(addresses.iter().map(|it| Peer { address: Some(*it), ..unbound.clone() }));
            all.extend(addresses.is_empty().then_some(unbound));
        }
        ensure!(all.len() <= ADDRESSES_MAX, "--api has more than {ADDRESSES_MAX} addresses");
        if all.len() > 1 {
            all.rotate_left(survey(&all, client));
        }
        Ok(Self(all))
    }

    /// The one in use, for messages.
    pub(super) fn name(&self) -> String {
        self.0.front().map(Peer::name).unwrap_or_default()
    }

    pub(super) fn move_on(&mut self) {
        self.0.rotate_left(1);
    }

    /// Returns the first response that another attempt would not improve, or else that of the worst [`Failure`].
    pub(super) fn send(&mut self, client: &Client, call: &Call<'_>) -> anyhow::Result<Answer> {
        let is_write = !matches!(call.method, "GET" | "HEAD");
        let idempotency_key = is_write.then(|| format!("{:032x}", rand::random::<u128>()));
        let client = Client { idempotency_key, ..client.clone() };
        let deadline = Instant::now() + waits::capped(ROUNDS_TIMEOUT);
        let mut worst: Option<(Failure, String, anyhow::Result<Answer>)> = None;
        for round in 0..if is_write { ROUNDS_MAX } else { 1 } {
            if round > 0 {
                #[expect(clippy::disallowed_methods, reason = "a command has no runtime to block")]
                std::thread::sleep(ROUND_DELAY);
            }
            let mut is_any_reachable = false;
            for _ in 0..self.0.len() {
                let peer = self.0.front().context("--api has no address")?;
                let result = peer.client(&client).send(call);
                let Some((failure, reason)) = failure(&result, is_write) else { return result };
                is_any_reachable |= failure != Failure::Unreachable;
                if self.0.len() > 1 {
                    output::note(&output::one_line(&format!("note: {}: {reason}", peer.name())));
                }
                if worst.as_ref().is_none_or(|(worst, ..)| failure >= *worst) {
                    worst = Some((failure, peer.name(), result));
                }
                self.move_on();
            }
            if !is_any_reachable || Instant::now() >= deadline {
                break;
            }
        }
        let (_, name, result) = worst.context("--api has no address")?;
        let index = self.0.iter().position(|peer| peer.name() == name);
        self.0.rotate_left(index.unwrap_or_default());
        result
    }
}

impl Peer {
    fn client(&self, client: &Client) -> Client {
        Client { base: self.url.clone(), address: self.address, ..client.clone() }
    }

    fn name(&self) -> String {
        let url = without_secrets(&self.url.to_string());
        let url = url.trim_end_matches('/');
        self.address.map_or_else(|| url.to_owned(), |it| format!("{url} at {}", it.ip()))
    }
}

/// `None` if another attempt would fare no better.
fn failure(result: &anyhow::Result<Answer>, is_write: bool) -> Option<(Failure, String)> {
    Some(match result.as_ref().map(|answer| answer.status) {
        Ok(429) if is_write => (Failure::Declined, "it is busy".to_owned()),
        Ok(503) => (Failure::Declined, "it has no quorum, or is unavailable".to_owned()),
        Ok(504) => (Failure::Unknown, "it has timed out".to_owned()),
        Ok(_) => return None,
        // Only a failure to connect is an I/O error.
        Err(error) if error.is::<std::io::Error>() => {
            (Failure::Unreachable, output::with_causes(error))
        }
        Err(error) => (Failure::Unknown, output::with_causes(error)),
    })
}

/// The index of the first peer that turns out to be usable, or else of the most promising one.
fn survey(peers: &VecDeque<Peer>, client: &Client) -> usize {
    let client = Client { read_timeout: SURVEY_TIMEOUT, ..client.clone() };
    let (sender, receiver) = sync_channel(peers.len());
    let mut results = Vec::new();
    for (index, peer) in peers.iter().enumerate() {
        let client = peer.client(&client);
        let sender = sender.clone();
        // Nobody waits for the thread of a peer that hangs.
        std::thread::spawn(move || sender.send((standing(&client), index)).unwrap_or_default());
        match receiver.recv_timeout(SURVEY_STAGGER) {
            Ok((Standing::Usable, index)) => return index,
            Ok(result) => results.push(result),
            Err(_) => {}
        }
    }
    drop(sender);
    for (standing, index) in receiver {
        if standing == Standing::Usable {
            return index;
        }
        results.push((standing, index));
    }
    results.into_iter().min().map_or(0, |(_, index)| index)
}

fn standing(client: &Client) -> Standing {
    /// The part of the cluster's status that every release has.
    #[derive(Deserialize)]
    struct Status {
        leader: Option<String>,
        quorum: bool,
    }
    let answer = client.send(&Call::new("GET", "/api/cluster"));
    let Some(answer) = answer.ok().filter(|it| it.status < 500) else { return Standing::Silent };
    match serde_json::from_reader(answer.reader().take(SURVEY_BYTES_MAX)) {
        Ok(Status { leader: None, .. } | Status { quorum: false, .. }) => Standing::NoQuorum,
        Ok(_) | Err(_) => Standing::Usable,
    }
}

/// The URLs in one value of `--api`. A comma separates only before a scheme, because a password may contain one.
pub(super) fn split_urls(text: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for part in text.split(',') {
        let is_url = ["http://", "https://"].iter().any(|it| part.trim_start().starts_with(it));
        match urls.last_mut().filter(|_| !is_url) {
            Some(url) => url.extend([",", part]),
            None => urls.push(part.to_owned()),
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
