//! Maps sticky sessions to the endpoints of one snapshot.
//!
//! A session names its server's URL, as in Traefik, unless the server has several addresses; then it names the URL and an
//! address. Both forms are always understood, so a session stays where it is when a name gains or loses other addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderValue;
use pontoon_http::{Request, Response};
use pontoon_replica::sessions::Sessions;

use super::{Endpoint, Endpoints, Keeps, Ticket};
use crate::BuildError;
use crate::learned::{LearnedSessions, Place};
use crate::options::ServerSticky;
use crate::sticky::{Binding, Sticky};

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
    pub(super) binding: Option<Binding>,
}

impl Session<'_> {
    const NONE: Self = Self { home: None, binding: None };
}

/// A note of the exchange: the value of a learned session that moves if the next server responds well. Forwarding may change the
/// header that it came from.
#[derive(Clone)]
struct MovingSession(Vec<u8>);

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
        match &self.method {
            Method::Cookie(sticky) => {
                let headers = request.headers();
                let target = sticky.find(headers);
                // The cookie may name an address that this peer does not know yet.
                if target.is_none() && endpoints.is_resolving() && sticky.is_present(headers) {
                    return Session::NONE;
                }
                let home = target.and_then(|it| self.endpoint(endpoints, it.index));
                let home = home.filter(|home| keeps_session(home));
                let is_current = home.is_some()
                    && target.is_some_and(|it| it.current && !self.is_ambiguous(it.index));
                Session { home, binding: (!is_current).then(|| sticky.binding(headers)) }
            }
            Method::Learn(learned) => self
                .find_learned(learned, endpoints, request, keeps_session)
                .unwrap_or(Session::NONE),
        }
    }

    fn find_learned<'a>(
        &self,
        learned: &LearnedSessions,
        endpoints: &'a Endpoints,
        request: &Request,
        keeps_session: Keeps<'_>,
    ) -> Option<Session<'a>> {
        let value = learned.value(request)?;
        let keeps = |entry| self.endpoint(endpoints, entry).is_some_and(keeps_session);
        let candidate = |entry: usize| endpoints.all().get(entry);
        let is_preferred =
            |entry| candidate(entry).is_some_and(|it| endpoints.is_hash_target(it, keeps_session));
        let is_possible =
            |entry| keeps(entry) && candidate(entry).is_some_and(Endpoint::accepts_new_sessions);
        let entry = match learned.find(&value, &keeps) {
            Place::At(entry) => entry,
            Place::New => learned
                .choose(&value, &keeps, &is_preferred)
                .or_else(|| learned.choose(&value, &keeps, &is_possible))?,
            Place::Leaving => {
                let entry = learned
                    .first_choice(&value, &is_preferred)
                    .or_else(|| learned.first_choice(&value, &is_possible))?;
                request.exchange().record().notes.insert(MovingSession(value.into_owned()));
                return Some(Session { home: candidate(entry), binding: Some(Binding::MOVE) });
            }
        };
        let home = self.endpoint(endpoints, entry)?;
        if self.is_ambiguous(entry) {
            learned.rebind(&value, home.index);
        }
        Some(Session { home: Some(home), binding: None })
    }

    fn endpoint<'a>(&self, endpoints: &'a Endpoints, entry: usize) -> Option<&'a Endpoint> {
        endpoints.all().get(self.entries.get(entry)?.endpoint)
    }

    fn is_ambiguous(&self, entry: usize) -> bool {
        self.entries.get(entry).is_some_and(|entry| entry.is_ambiguous)
    }

    /// Whether the request belongs to a session of one of the endpoints.
    pub(super) fn has_session(&self, request: &Request) -> bool {
        match &self.method {
            Method::Cookie(sticky) => sticky.find(request.headers()).is_some(),
            Method::Learn(learned) => learned
                .value(request)
                .is_some_and(|value| matches!(learned.find(&value, &|_| true), Place::At(_))),
        }
    }

    pub(super) fn sticky(&self) -> Option<&Sticky> {
        match &self.method {
            Method::Cookie(sticky) => Some(sticky),
            Method::Learn(_) => None,
        }
    }

    /// Learns from a response, or returns the cookie that it needs.
    pub(super) fn bind(
        &self,
        ticket: Ticket<'_>,
        request: &Request,
        response: &Response,
    ) -> Option<HeaderValue> {
        let index = ticket.endpoint.index;
        match &self.method {
            Method::Cookie(sticky) => sticky.issue(index, ticket.binding?, response),
            Method::Learn(learned) => {
                if ticket.binding.is_some_and(|binding| binding.is_allowed_by(response)) {
                    let moving = request.exchange().record().notes.remove::<MovingSession>();
                    if let Some(MovingSession(value)) = moving {
                        learned.rebind(&value, index);
                    }
                }
                learned.learn_from_response(response.headers(), &self.entries.get(index)?.name);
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
