//! `sticky.learn`: session affinity by a header, query parameter, cookie or address that the client already sends.
//!
//! Consistent hashing picks the server for a first request, so that all peers agree without communicating. The session is
//! then bound, and does not move when other servers are added, removed or drained. Bounded loads are not used, because peers
//! with slightly different counts would disagree.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ::http::{HeaderMap, HeaderName, header};
use hashring::HashRing;
use pontoon_http::Request;
use pontoon_replica::sessions::{Limits, Scope, Sessions};
use siphasher::sip::SipHasher24;

use super::BuildError;
use super::options::Learn;

/// Virtual nodes on the ring for a server of average weight. Shares then differ by about 10%.
const VIRTUAL_NODES: u64 = 128;
/// The limit on virtual nodes per server.
const VIRTUAL_NODES_MAX: u64 = 16 * VIRTUAL_NODES;
/// How many virtual nodes are tried to find a usable server.
const ATTEMPTS_MAX: u32 = 32;
/// Most entries that may be configured.
const ENTRIES_MAX: i64 = pontoon_state::SESSIONS_MAX as i64;

/// Binds sessions to servers by a value in the request.
pub(crate) struct LearnedSessions {
    source: Source,
    scope: Arc<Scope>,
    limits: Limits,
    ring: HashRing<VirtualNode>,
    /// Hash of each server's name, and its index; rising.
    servers: Box<[(u64, usize)]>,
}

/// Where the value stands in a request.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    Header(HeaderName),
    Query(String),
    Cookie(String),
    Client,
}

/// One of a server's positions on the hash ring.
#[derive(Debug, Clone)]
struct VirtualNode {
    server: u64,
    number: u64,
    index: usize,
}

impl Hash for VirtualNode {
    /// The index is this peer's own: servers are shuffled.
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.server, self.number).hash(state);
    }
}

/// What a server is known by in all peers; never 0.
fn id(server: &str) -> u64 {
    let mut hasher = SipHasher24::new();
    hasher.write(server.as_bytes());
    hasher.finish().max(1)
}

impl Source {
    fn from_options(options: &Learn) -> Result<Self, BuildError> {
        let problem = |problem: &str| Err(BuildError::option("sticky.learn", problem));
        let Learn { header, query, cookie, client_ip, .. } = options;
        match (header.as_str(), query.as_str(), cookie.as_str(), client_ip) {
            ("", "", "", true) => Ok(Self::Client),
            ("", "", cookie, false) if !cookie.is_empty() => Ok(Self::Cookie(cookie.to_owned())),
            ("", query, "", false) if !query.is_empty() => Ok(Self::Query(query.to_owned())),
            ("", "", "", false) => problem("set one of `header`, `query`, `cookie` and `clientIP`"),
            (header, "", "", false) => match header.parse() {
                Ok(header) => Ok(Self::Header(header)),
                Err(_) => problem("`header` is not a valid header name"),
            },
            _ => problem("set only one of `header`, `query`, `cookie` and `clientIP`"),
        }
    }

    /// The value in a request; an empty one is none.
    fn find<'a>(&self, request: &'a Request) -> Option<Cow<'a, [u8]>> {
        let exchange = request.exchange();
        let value = match self {
            Self::Header(name) => request.headers().get(name)?.as_bytes(),
            Self::Query(name) => {
                let pairs =
                    request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
                pairs.into_iter().find(|(key, _)| key == name)?.1.as_bytes()
            }
            Self::Cookie(name) => cookie(request.headers(), name)?,
            Self::Client => return Some(exchange.address_text(exchange.client())),
        };
        (!value.is_empty()).then_some(value.into())
    }
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    pontoon_http::cookies::get(headers, name).map(str::as_bytes)
}

impl LearnedSessions {
    /// `servers` are names and weights in the balancer's order; `service` is the qualified name.
    pub(crate) fn new<'a>(
        options: &Learn,
        service: &str,
        servers: impl Iterator<Item = (&'a str, u32)>,
        sessions: &Sessions,
    ) -> Result<Self, BuildError> {
        let source = Source::from_options(options)?;
        let ttl = options.ttl.positive().filter(|ttl| ttl.as_secs() > 0);
        let ttl =
            ttl.ok_or_else(|| BuildError::option("sticky.learn.ttl", "must be at least 1s"))?;
        if !(1..=ENTRIES_MAX).contains(&options.max_entries) {
            let problem = format!("must be between 1 and {ENTRIES_MAX}");
            return Err(BuildError::option("sticky.learn.maxEntries", problem));
        }
        let limits = Limits {
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            sessions_max: u32::try_from(options.max_entries).unwrap_or(u32::MAX),
        };
        let servers = servers.enumerate().map(|(index, (name, weight))| (id(name), index, weight));
        let mut servers: Vec<(u64, usize, u32)> = servers.collect();
        servers.sort_unstable();
        let ring = ring(&servers);
        let servers = servers.into_iter().map(|(server, index, _)| (server, index)).collect();
        let scope = sessions.scope(service, limits);
        Ok(Self { source, scope, limits, ring, servers })
    }

    /// What a request is known by, if it has that.
    pub(crate) fn value<'a>(&self, request: &'a Request) -> Option<Cow<'a, [u8]>> {
        self.source.find(request)
    }

    /// The server for a value: the one that it is bound to if that `keeps` its sessions, else one that is `usable`, to
    /// which it is bound from now on.
    pub(crate) fn choose(
        &self,
        value: &[u8],
        keeps: &dyn Fn(usize) -> bool,
        usable: &dyn Fn(usize) -> bool,
    ) -> Option<usize> {
        let key = self.scope.key(value);
        let bound = key.and_then(|key| self.scope.find(key));
        if let Some(index) = bound.and_then(|server| self.index(server, keeps)) {
            return Some(index);
        }
        let index = self.first_choice(value, usable)?;
        let (server, _) = self.servers.iter().find(|(_, known)| *known == index)?;
        match key {
            Some(key) => self.scope.bind(key, *server, bound.unwrap_or(0), self.limits),
            None => self.scope.bind_early(value, *server),
        }
        Some(index)
    }

    /// Binds the session of a value to the server with `index`, wherever it was.
    pub(crate) fn rebind(&self, value: &[u8], index: usize) {
        self.choose(value, &|_| false, &|other| other == index);
    }

    /// Where the session of a value is, without changing that.
    pub(crate) fn find(&self, value: &[u8], keeps: &dyn Fn(usize) -> bool) -> Place {
        let Some(server) = self.scope.key(value).and_then(|key| self.scope.find(key)) else {
            return Place::New;
        };
        self.index(server, keeps).map_or(Place::Leaving, Place::At)
    }

    /// Binds a session to `server` if its response sets the session's cookie or header.
    pub(crate) fn learn_from_response(&self, headers: &HeaderMap, server: &str) {
        let assign = |value: &[u8]| {
            if !value.is_empty() {
                self.scope.assign(value, id(server), self.limits);
            }
        };
        match &self.source {
            Source::Cookie(name) => {
                for line in headers.get_all(header::SET_COOKIE) {
                    let pair =
                        line.to_str().ok().and_then(|line| line.split(';').next()?.split_once('='));
                    if let Some((_, value)) = pair.filter(|(key, _)| key.trim() == name) {
                        assign(value.trim().trim_matches('"').as_bytes());
                    }
                }
            }
            Source::Header(name) => {
                if let Some(value) = headers.get(name) {
                    assign(value.as_bytes());
                }
            }
            Source::Query(_) | Source::Client => {}
        }
    }

    /// How many sessions a server has.
    pub(crate) fn sessions(&self) -> impl Fn(&str) -> usize {
        let counts = self.scope.counts();
        move |server| counts.get(&id(server)).copied().unwrap_or(0)
    }

    /// A server of that hash which will do. The same may be configured twice.
    fn index(&self, server: u64, will_do: &dyn Fn(usize) -> bool) -> Option<usize> {
        let first = self.servers.partition_point(|(known, _)| *known < server);
        let same = self.servers.iter().skip(first).take_while(|(known, _)| *known == server);
        same.map(|(_, index)| *index).find(|index| will_do(*index))
    }

    /// All peers with the same servers choose alike.
    pub(crate) fn first_choice(
        &self,
        value: &[u8],
        usable: &dyn Fn(usize) -> bool,
    ) -> Option<usize> {
        for number in 0..ATTEMPTS_MAX {
            let place = self.ring.get(&(value, number))?;
            if usable(place.index) {
                return Some(place.index);
            }
        }
        // Hardly any is usable: those that are share what is left.
        let usable = || self.servers.iter().map(|(_, index)| *index).filter(|index| usable(*index));
        let mut hasher = SipHasher24::new();
        hasher.write(value);
        let turn = usize::try_from(hasher.finish() >> 32).unwrap_or(0);
        usable().nth(turn.checked_rem(usable().count())?)
    }
}

/// Where a learned session is.
#[derive(Clone, Copy)]
pub(crate) enum Place {
    New,
    /// With the server of this index, which keeps it.
    At(usize),
    /// Its server does not keep it.
    Leaving,
}

/// Places by weight. With equal weights, other servers change none of them.
fn ring(servers: &[(u64, usize, u32)]) -> HashRing<VirtualNode> {
    let used = || servers.iter().filter(|(_, _, weight)| *weight > 0);
    let sum: u64 = used().map(|(_, _, weight)| u64::from(*weight)).sum();
    let mut places = Vec::new();
    for (server, index, weight) in used() {
        let share = VIRTUAL_NODES * u64::from(*weight) * used().count() as u64 / sum.max(1);
        let numbers = 0..share.clamp(1, VIRTUAL_NODES_MAX);
        places.extend(numbers.map(|number| VirtualNode { server: *server, number, index: *index }));
    }
    let mut ring = HashRing::new();
    ring.batch_add(places);
    ring
}

#[cfg(test)]
mod tests;
