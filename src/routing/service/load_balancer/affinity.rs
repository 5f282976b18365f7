//! Finds the endpoint that a request belongs to: by a pin, a sticky session, an authenticated connection or `hrw`.
//!
//! Affinity outranks trying another server. A server that lacks the session does not fail: it logs the user out, which looks
//! like a success. So a repeat stays too, whatever the response was, unless its server accepts no connection.

use pontoon_http::{Pinned, Request};

use super::session_table::{Session, oldest};
use super::{Endpoint, Endpoints, Keeps, LoadBalancer, Tried};
use crate::balancer::{FNV_OFFSET_BASIS, fnv1a};
use crate::endpoints::{Affinity, Strategy};
use crate::health::Sample;

impl LoadBalancer {
    /// Each attempt needs a new one, because the failure of the last may have moved the session.
    pub(crate) fn affinity(
        &self,
        endpoints: &Endpoints,
        request: &Request,
        is_unreachable: Tried<'_>,
    ) -> Affinity {
        let (policy, pin) = (endpoints.policy(), request.extensions().get::<Pinned>());
        let client = (policy.strategy == Strategy::Hrw).then(|| self.client_hash(request));
        let sample = if policy.passive.is_some() { Sample::of(request) } else { Sample::default() };
        let keeps =
            &|one: &Endpoint| endpoints.keeps_session(one, is_unreachable(one), sample.client);
        let home = pin.and_then(|pin| pinned(endpoints, *pin, keeps));
        let Session { home, binding } = match self.session_table(endpoints) {
            Some(table) if home.is_none() => table.find(endpoints, request, keeps),
            Some(_) | None => Session { home, binding: None },
        };
        // Cookies come first, because the connection of a proxy in front carries the requests of many users.
        let home = home
            .or_else(|| authenticated(endpoints, request, keeps))
            .or_else(|| endpoints.hashed(client?, keeps));
        if home.is_some() {
            request.exchange().note_affinity();
        }
        Affinity {
            needs_stand_in: home.is_some_and(is_unreachable),
            home: home.and_then(|home| u32::try_from(home.index).ok()),
            client: client.unwrap_or(0),
            sample,
            binding,
            needs_pin: pin.is_some(),
        }
    }

    /// Whether the request would return to one of its endpoints, if that were healthy.
    pub(super) fn has_affinity(&self, request: &Request) -> bool {
        let endpoints = self.endpoints.current();
        endpoints.policy().strategy == Strategy::Hrw
            || request
                .extensions()
                .get::<Pinned>()
                .is_some_and(|pin| pinned(&endpoints, *pin, &|_| true).is_some())
            || self.session_table(&endpoints).is_some_and(|table| table.has_session(request))
            || authenticated(&endpoints, request, &|_| true).is_some()
    }

    fn client_hash(&self, request: &Request) -> u64 {
        match &self.hash_by {
            None => fnv1a(FNV_OFFSET_BASIS, request.exchange().connection.remote_ip.as_bytes()),
            Some(template) => fnv1a(FNV_OFFSET_BASIS, template.expand(request).as_bytes()),
        }
    }
}

fn pinned<'a>(endpoints: &'a Endpoints, pin: Pinned, keeps: Keeps<'_>) -> Option<&'a Endpoint> {
    let by_address = endpoints.all().iter().filter(|endpoint| Pinned::to(endpoint.id()) == pin);
    let by_url = endpoints
        .by_server()
        .filter_map(oldest)
        .filter(|endpoint| Pinned::to(endpoint.server()) == pin);
    by_address.chain(by_url).find(|endpoint| keeps(endpoint))
}

/// NTLM and Negotiate authenticate a connection, so the client has to stay on it.
fn authenticated<'a>(
    endpoints: &'a Endpoints,
    request: &Request,
    keeps: Keeps<'_>,
) -> Option<&'a Endpoint> {
    let client = &request.exchange().connection;
    if !client.own.is_used() {
        return None;
    }
    // An earlier attempt may have used up that connection.
    let last = request.exchange().record().attempts.last().map(|last| last.server);
    endpoints.all().iter().find(|endpoint| {
        (endpoint.upstream.is_pinned_by(client) || Some(endpoint.upstream.id()) == last)
            && keeps(endpoint)
    })
}
