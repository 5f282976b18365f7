//! Decides which containers are replicas of one service, and lists their servers.

use std::collections::BTreeSet;
use std::iter::repeat;

use serde_json::{Value as Json, json};

use super::Merge;
use super::members::{Definition, partition};
use super::names::Groups;
use super::releases::leading_hosts;
use super::replica::{Server, lookup, service_key};
use super::route::Route;
use super::versions::Version;

/// When a server gets requests without a session, the first choice first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    First,
    /// With `localFirst`: while this host has no healthy replica.
    Second,
    Last,
}

/// A service of one container, with the routers of that container which lead to it.
pub(super) struct Exposed<'a> {
    service: Definition<'a>,
    pub(super) routers: Vec<(Definition<'a>, Route<'a>)>,
}

impl<'a> Exposed<'a> {
    pub(super) fn new(service: Definition<'a>, provider: &str) -> Self {
        let routers = service.routers().filter(|router| {
            service_key(router.key, router.shape(), provider).as_deref() == Some(service.key)
        });
        Self { service, routers: routers.map(|it| (it, Route::of(it.shape()))).collect() }
    }

    pub(super) fn shares_route(&self, other: &Self) -> bool {
        self.routers.iter().any(|(_, own)| other.routers.iter().any(|(_, it)| own.overlaps(it)))
    }

    fn has_explicit_rule(&self) -> bool {
        // Other peers do not get the routers of a confined service.
        (self.service.object.is_confined && self.routers.is_empty())
            || self.routers.iter().any(|(router, _)| router.shape().get("defaultRule").is_none())
    }

    /// For containers on different hosts.
    fn is_replica_of(&self, other: &Self) -> bool {
        let (own, theirs) = (self.service, other.service);
        if self.routers.is_empty() && other.routers.is_empty() {
            return own.may_merge(theirs, &Route::of(&Json::Null));
        }
        let is_one_application = own.replica.application == theirs.replica.application;
        self.routers.iter().any(|(router, route)| {
            let is_alike =
                |it| route.overlaps(it) || (is_one_application && route.shares_whole_host(it));
            other.routers.iter().any(|(rival, it)| is_alike(it) && router.may_merge(*rival, route))
        })
    }

    fn is_same_service(&self, other: &Self) -> bool {
        let projects = [self, other].map(|it| it.service.replica.compose_project());
        if self.service.host.name != other.service.host.name {
            return self.is_replica_of(other);
        }
        if self.shares_route(other) {
            return true;
        }
        // On one engine the name is enough, as in Traefik, unless the labels show two different sites.
        let has_common_router = self
            .routers
            .iter()
            .any(|(own, _)| other.routers.iter().any(|(theirs, _)| own.key == theirs.key));
        let is_other_site = matches!(projects, [Some(own), Some(theirs)] if own != theirs)
            && self.has_explicit_rule()
            && other.has_explicit_rule();
        !has_common_router && !is_other_site
    }
}

/// Differs between services of one name that stay apart.
pub(super) fn identity(service: Definition<'_>, provider: &str) -> String {
    let first = Exposed::new(service, provider).routers.iter().map(|(_, it)| it.identity()).min();
    first.unwrap_or_else(|| service.replica.compose_project().unwrap_or_default().to_owned())
}

impl<'a> Merge<'a> {
    pub(super) fn name_services(&mut self) -> Groups<'a> {
        let (members, provider) = (self.members, self.context.provider);
        let mut named = Groups::new();
        for (key, definitions) in members.of_kind("services") {
            let groups =
                partition(definitions, |it| Exposed::new(it, provider), Exposed::is_same_service);
            named.extend(self.names.assign(key, groups, |it| identity(it, provider)));
        }
        named
    }

    pub(super) fn add_services(&mut self, groups: &Groups<'a>) {
        // A middleware that is examined for one service may name another, which comes later.
        self.objects.extend(groups.keys().map(|key| (key.clone(), json!({"loadBalancer": {}}))));
        for (key, group) in groups {
            let service = self.service(key, group, group, self.context.home_name());
            self.objects.insert(key.clone(), service);
            self.note_releases(key, group);
        }
    }

    /// The version of `preferred` if it works, with those of `admitted` whose guards it has.
    pub(super) fn service(
        &mut self,
        key: &str,
        group: &[Definition<'a>],
        admitted: &[Definition<'a>],
        preferred: &str,
    ) -> Json {
        let Some(mut version) = self.choose(key, group, preferred) else { return Json::Null };
        let mut admitted = admitted.to_vec();
        if self.differing.contains_key(key) {
            admitted.retain(|it| self.covers(&version, *it));
        }
        let servers = self.servers(&version, &admitted);
        self.use_own_authenticators(&mut version);
        let mut shape = version.shape;
        if let Some(balancer) = shape.get_mut("loadBalancer").and_then(Json::as_object_mut) {
            balancer.shift_remove("servers");
            if !servers.is_empty() {
                balancer.insert("servers".to_owned(), servers.into());
            }
        }
        shape
    }

    fn servers(&self, version: &Version<'_>, group: &[Definition<'a>]) -> Vec<Json> {
        let is_balanced =
            lookup(&version.shape, "/loadBalancer/preferLocal") == Some(&json!(false));
        let is_local_first = self.context.is_local_first() && !is_balanced;
        let mut turns = self.turns(version, group, is_local_first);
        turns.sort_by_key(|&(turn, it)| (turn, it.host.name.as_str(), it.replica.name.as_str()));
        let (mut servers, mut seen) = (Vec::new(), BTreeSet::new());
        for (turn, server) in
            turns.into_iter().flat_map(|(turn, it)| repeat(turn).zip(&it.object.servers))
        {
            let peers = self.owners(server);
            let mut options = server.options.as_object().cloned().unwrap_or_default();
            if let Some(container) = &server.container {
                options.insert("owner".to_owned(), json!({"peers": peers, "container": container}));
            }
            if turn == Turn::Last {
                options.insert("standby".to_owned(), true.into());
            }
            if turn != Turn::First && is_local_first {
                options.insert("secondary".to_owned(), true.into());
            }
            if seen.insert((server.address(), peers)) {
                servers.push(Json::Object(options));
            }
        }
        servers
    }

    /// The replicas of lost hosts stay only if there are no others: a container may have outlived its peer. Those with other labels,
    /// and those of an engine that cannot be read, come last. With `localFirst`, so do those of another release.
    fn turns(
        &self,
        version: &Version<'_>,
        group: &[Definition<'a>],
        is_local_first: bool,
    ) -> Vec<(Turn, Definition<'a>)> {
        let own = group.iter().filter(|it| version.is_of(it.host));
        let labels: BTreeSet<&String> = own.map(|it| &it.replica.version).collect();
        let distance = |it: &Definition<'_>| {
            self.context.home.map(|_| (!labels.contains(&it.replica.version), it.host.is_failing))
        };
        let mut group = group.to_vec();
        group.retain(|it| !it.object.servers.is_empty());
        if group.iter().any(|it| it.is_live()) {
            group.retain(|it| it.is_live());
        }
        let least = group.iter().map(distance).min();
        let (nearest, others): (Vec<_>, Vec<_>) =
            group.into_iter().partition(|it| Some(distance(it)) == least);
        let home = self.context.home_name();
        let has_own = nearest.iter().any(|it| it.host.name == home);
        let leading = is_local_first.then(|| leading_hosts(&nearest, home));
        let turn = |host: &str| match &leading {
            Some(leading) if host != home && !leading.contains(host) => Turn::Last,
            Some(_) if host != home && has_own => Turn::Second,
            Some(_) | None => Turn::First,
        };
        let nearest = nearest.iter().map(|&it| (turn(&it.host.name), it));
        nearest.chain(others.into_iter().map(|it| (Turn::Last, it))).collect()
    }

    /// Empty if every peer dials the server directly.
    fn owners(&self, server: &'a Server) -> BTreeSet<&'a str> {
        let Some(container) = &server.container else { return BTreeSet::new() };
        let mut owners = self.members.owners(container, server.address());
        let peers = self.context.peers;
        if !peers.is_empty() && peers.iter().all(|peer| owners.contains(peer.as_str())) {
            owners.clear();
        }
        owners
    }
}
