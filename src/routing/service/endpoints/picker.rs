//! Applies a load balancing strategy (`balancer/`) to a fixed list of endpoints. An *endpoint* is one address of a
//! server, and the endpoints of each server are adjacent in the list.
//!
//! `wrr` (weighted round robin) and `hrw` (rendezvous hashing) first pick a server, and then one of its addresses. So a
//! server keeps its share and its clients while its addresses change. `p2c` (power of two choices) and `leasttime`
//! compare the load of all endpoints directly.

use std::ops::Range;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use super::{Endpoint, SharedConfig, Strategy};
use crate::balancer::{Balancer, Hrw, LeastTime, Member, P2c, Phases, Wrr, hrw_score};

pub(super) struct Picker {
    method: Method,
    /// The endpoints of each server, by the server's index in the configuration.
    servers: Box<[ServerEndpoints]>,
}

enum Method {
    /// Picks a server in turn.
    RoundRobin(Wrr),
    /// Picks a server by the client's hash.
    Hash(Hrw),
    /// Picks an endpoint by its load.
    Load(Box<dyn Balancer>),
}

/// The endpoints of one server.
struct ServerEndpoints {
    /// The indexes of this server's endpoints in the list of all endpoints.
    range: Range<usize>,
    /// Rotates among the endpoints. It exists only under `wrr`, and only if there are several.
    round_robin: Option<Box<Wrr>>,
}

impl Picker {
    /// Builds the picker for the endpoints `all`. Round robin continues where `previous` has stopped.
    pub(super) fn new<U>(
        config: &SharedConfig<U>,
        all: &[Endpoint<U>],
        previous: Option<&Self>,
    ) -> Self {
        let strategy = config.policy.strategy;
        let phases = previous.map_or_default(Self::phases);
        // Neither `wrr` nor `hrw` reads a member's load, so each server gets an empty load counter.
        let servers = config
            .servers
            .iter()
            .map(|(server, _)| Member::new(server.name.clone(), server.weight, Arc::default()));
        let method = match strategy {
            Strategy::Wrr => Method::RoundRobin(Wrr::new(&servers.collect::<Vec<_>>(), &phases)),
            Strategy::Hrw => Method::Hash(Hrw::new(&servers.collect::<Vec<_>>())),
            Strategy::P2c => Method::Load(Box::new(P2c::new(&to_members(all)))),
            Strategy::LeastTime => {
                Method::Load(Box::new(LeastTime::new(&to_members(all), &phases)))
            }
        };
        let servers =
            all.chunk_by(|one, next| one.server_index == next.server_index).map(|group| {
                let start = group.first().map_or(0, |first| first.index);
                let needs_round_robin = strategy == Strategy::Wrr && group.len() > 1;
                let round_robin =
                    needs_round_robin.then(|| Box::new(Wrr::new(&to_members(group), &phases)));
                ServerEndpoints { range: start..start + group.len(), round_robin }
            });
        Self { method, servers: servers.collect() }
    }

    /// The indexes of a server's endpoints.
    pub(super) fn endpoint_range(&self, server: usize) -> Range<usize> {
        self.servers.get(server).map_or(0..0, |addresses| addresses.range.clone())
    }

    /// Picks one of the usable endpoints in `all`. `client` is the hash of the client, which only `hrw` reads.
    pub(super) fn pick<'a, U>(
        &self,
        all: &'a [Endpoint<U>],
        client: u64,
        is_usable: impl Fn(&Endpoint<U>) -> bool,
    ) -> Option<&'a Endpoint<U>> {
        let usable = |index: usize| all.get(index).is_some_and(&is_usable);
        let has_usable = |server: usize| self.endpoint_range(server).any(usable);
        let server = match &self.method {
            Method::RoundRobin(round_robin) => round_robin.next(&has_usable),
            Method::Hash(hrw) => hrw.pick_by_hash(client, &has_usable),
            // These strategies ignore the client, so its address is left empty.
            Method::Load(balancer) => return all.get(balancer.pick(&[], &usable)?),
        };

        // Then pick one of that server's addresses.
        let ServerEndpoints { range, round_robin } = self.servers.get(server?)?;
        match (all.get(range.clone())?, round_robin) {
            ([only], _) => Some(only),
            (group, Some(round_robin)) => {
                group.get(round_robin.next(&|offset| usable(range.start + offset))?)
            }
            (group, None) => {
                // Several addresses without round robin mean `hrw`. Servers are picked with Traefik's hash, FNV, but
                // that hardly distinguishes addresses that differ only at the end. So addresses use SipHash.
                let hasher = SipHasher13::new_with_keys(client, 0);
                let scored = group.iter().filter(|endpoint| is_usable(endpoint)).map(|endpoint| {
                    (hrw_score(hasher.hash(endpoint.id.as_bytes()), endpoint.weight), endpoint)
                });
                scored.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, endpoint)| endpoint)
            }
        }
    }

    /// Collects the round-robin positions of all servers and addresses, for the next picker.
    fn phases(&self) -> Phases {
        let mut phases = match &self.method {
            Method::RoundRobin(round_robin) => round_robin.phases(),
            Method::Hash(_) => Phases::new(),
            Method::Load(balancer) => balancer.phases(),
        };
        phases.extend(
            self.servers
                .iter()
                .filter_map(|group| group.round_robin.as_deref())
                .flat_map(Wrr::phases),
        );
        phases
    }
}

fn to_members<U>(endpoints: &[Endpoint<U>]) -> Vec<Member> {
    let member = |endpoint: &Endpoint<U>| Member {
        name: endpoint.id.clone(),
        weight: endpoint.weight,
        load: endpoint.load.clone(),
    };
    endpoints.iter().map(member).collect()
}
