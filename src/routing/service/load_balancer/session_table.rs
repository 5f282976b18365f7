//! Maps sticky sessions to the endpoints of one snapshot.
//!
//! A session names its server's URL, as in Traefik, unless the server has several addresses; then it names the URL and an
//! address. Both forms are always understood, so a session stays where it is when a name gains or loses other addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use pontoon_http::Request;
use pontoon_replica::sessions::Sessions;

use super::{Endpoint, Endpoints, Keeps, Ticket};
use crate::BuildError;
use crate::learned::LearnedSessions;
use crate::options::ServerSticky;
use crate::sticky::Sticky;

pub(crate) struct SessionTable {
    method: Method,
    /// First the name that new sessions get, for each endpoint in order, and then the aliases.
    entries: Box<[Entry]>,
}

enum Method {
    Cookie(Sticky),
    Learn(LearnedSessions),
}

struct Entry {
    name: Arc<str>,
    endpoint: usize,
    /// A peer that starts now would map it to another endpoint, so its sessions are bound again.
    is_ambiguous: bool,
}

/// What the table knows about a request.
pub(super) struct Session<'a> {
    pub(super) home: Option<&'a Endpoint>,
    pub(super) needs_cookie: bool,
}

impl SessionTable {
    pub(super) fn new(
        options: &ServerSticky,
        service: &str,
        endpoints: &Endpoints,
        sessions: &Sessions,
    ) -> Result<Option<Box<Self>>, BuildError> {
        let entries = entries(endpoints);
        let names = entries.iter().map(|entry| &*entry.name);
        let method = match (&options.cookie, &options.learn) {
            (None, None) => return Ok(None),
            (Some(cookie), None) => Method::Cookie(Sticky::new(cookie, service, names)?),
            (None, Some(learn)) => {
                let weights = endpoints.all().iter().map(|endpoint| endpoint.weight);
                let weighted = names.zip(weights.chain(std::iter::repeat(0)));
                Method::Learn(LearnedSessions::new(learn, service, weighted, sessions)?)
            }
            (Some(_), Some(_)) => {
                return Err(BuildError::option("sticky", "set `cookie` or `learn`, not both"));
            }
        };
        Ok(Some(Box::new(Self { method, entries })))
    }

    pub(super) fn find<'a>(
        &self,
        endpoints: &'a Endpoints,
        request: &Request,
        keeps_session: Keeps<'_>,
    ) -> Session<'a> {
        let kept = |entry: usize| {
            let endpoint = endpoints.all().get(self.entries.get(entry)?.endpoint)?;
            keeps_session(endpoint).then_some(endpoint)
        };
        let is_ambiguous =
            |entry: usize| self.entries.get(entry).is_some_and(|entry| entry.is_ambiguous);
        match &self.method {
            Method::Cookie(sticky) => {
                let target = sticky.find(request.headers());
                if target.is_none() && endpoints.is_resolving() {
                    // The cookie may name an address that this peer does not know yet.
                    return Session {
                        home: None,
                        needs_cookie: !sticky.is_present(request.headers()),
                    };
                }
                let home = target.and_then(|target| kept(target.index));
                let is_current =
                    target.is_some_and(|target| target.current && !is_ambiguous(target.index));
                Session { home, needs_cookie: home.is_none() || !is_current }
            }
            Method::Learn(learned) => {
                let home = learned.value(request).and_then(|value| {
                    let keeps = |entry| kept(entry).is_some();
                    let candidate = |entry: usize| endpoints.all().get(entry);
                    let is_preferred = |entry| {
                        candidate(entry)
                            .is_some_and(|one| endpoints.is_hash_target(one, keeps_session))
                    };
                    let is_possible = |entry| {
                        keeps(entry) && candidate(entry).is_some_and(Endpoint::accepts_new_sessions)
                    };
                    let entry = learned
                        .choose(&value, &keeps, &is_preferred)
                        .or_else(|| learned.choose(&value, &keeps, &is_possible))?;
                    let home = kept(entry)?;
                    if is_ambiguous(entry) {
                        learned.choose(&value, &|_| false, &|entry| entry == home.index);
                    }
                    Some(home)
                });
                Session { home, needs_cookie: false }
            }
        }
    }

    pub(super) fn sticky(&self) -> Option<&Sticky> {
        match &self.method {
            Method::Cookie(sticky) => Some(sticky),
            Method::Learn(_) => None,
        }
    }

    /// Learns from the headers of a response, or returns the cookie that it needs.
    pub(super) fn bind(&self, ticket: Ticket<'_>, headers: &HeaderMap) -> Option<HeaderValue> {
        let index = ticket.endpoint.index;
        match &self.method {
            Method::Cookie(sticky) if ticket.needs_cookie => sticky.cookie(index),
            Method::Cookie(_) => None,
            Method::Learn(learned) => {
                learned.learn_from_response(headers, &self.entries.get(index)?.name);
                None
            }
        }
    }

    /// The number of learned sessions of each server.
    pub(super) fn counts(&self, endpoints: &Endpoints) -> Option<Vec<(Arc<str>, usize)>> {
        let Method::Learn(learned) = &self.method else { return None };
        let count = learned.sessions();
        let counts = endpoints.by_server().filter_map(|own| {
            let server = own.first()?.server();
            let resolved = own.iter().filter(|endpoint| endpoint.address().is_some());
            let by_address: usize = resolved.map(|endpoint| count(endpoint.id())).sum();
            Some((server.clone(), count(server) + by_address))
        });
        Some(counts.collect())
    }
}

fn entries(endpoints: &Endpoints) -> Box<[Entry]> {
    let entry = |name: &Arc<str>, endpoint: &Endpoint| Entry {
        name: name.clone(),
        endpoint: endpoint.index,
        is_ambiguous: false,
    };
    let (mut entries, mut aliases) = (Vec::new(), Vec::new());
    for own in endpoints.by_server() {
        if let [only] = own {
            entries.push(entry(only.server(), only));
            aliases.extend(only.address().map(|_| entry(only.id(), only)));
        } else if let Some((first, oldest)) = own.first().zip(oldest(own)) {
            entries.extend(own.iter().map(|endpoint| entry(endpoint.id(), endpoint)));
            aliases.push(Entry {
                is_ambiguous: oldest.index != first.index,
                ..entry(oldest.server(), oldest)
            });
        }
    }
    entries.into_iter().chain(aliases).chain(ownerless_aliases(endpoints)).collect()
}

/// For sessions that Traefik or an earlier release has bound to a bare URL, if only one machine has that.
fn ownerless_aliases(endpoints: &Endpoints) -> Vec<Entry> {
    let mut by_url: BTreeMap<&str, Option<usize>> = BTreeMap::new();
    for endpoint in endpoints.all() {
        let url = crate::without_owner(endpoint.server());
        if url != &**endpoint.server() {
            by_url.entry(url).and_modify(|only| *only = None).or_insert(Some(endpoint.index));
        }
    }
    let aliases = by_url.into_iter().filter_map(|(url, only)| {
        Some(Entry { name: url.into(), endpoint: only?, is_ambiguous: true })
    });
    aliases.collect()
}

/// The endpoint of sessions that name only the server. Among equally old ones it is the first, on every peer.
pub(super) fn oldest(endpoints: &[Endpoint]) -> Option<&Endpoint> {
    endpoints.iter().min_by_key(|endpoint| endpoint.added)
}
