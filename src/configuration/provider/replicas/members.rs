//! The containers of all hosts, ranked by whose labels prevail, and indexed by the objects that they define.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::replica::{Object, Replica, Role, kind, references};
use super::route::{Route, priority};
use super::{Context, Host, Liveness};

/// An object as one container defines it.
#[derive(Clone, Copy)]
pub(super) struct Definition<'a> {
    pub(super) key: &'a str,
    pub(super) object: &'a Object,
    pub(super) replica: &'a Replica,
    pub(super) host: &'a Host,
    /// Identifies the container; the labels of a lower rank prevail.
    pub(super) rank: usize,
    /// The container has no invalid object, and names no missing middleware.
    pub(super) is_valid: bool,
}

impl<'a> Definition<'a> {
    pub(super) fn shape(self) -> &'a Json {
        &self.object.shape
    }

    pub(super) fn is_live(self) -> bool {
        self.host.liveness == Liveness::Live
    }

    /// With the short ID that `docker ps` shows.
    pub(super) fn container(self) -> String {
        let (service, id) = self.replica.name.rsplit_once('-').unwrap_or(("", &self.replica.name));
        format!("{service}-{id:.12} on {}", self.host.name)
    }

    /// Whether two containers that both have `route` may be replicas. Every database has the rule ``HostSNI(`*`)``.
    pub(super) fn may_merge(self, other: Self, route: &Route<'_>) -> bool {
        let (own, theirs) = (self.replica, other.replica);
        let stays = |it: Self| it.replica.is_local || it.object.is_confined;
        self.host.name == other.host.name
            || (!stays(self)
                && !stays(other)
                && !self.is_ordered_against(other)
                && (own.compose_project() == theirs.compose_project() || route.names_host()))
    }

    /// For routers with an equal rule: whether the operator has given two applications an order, as for a "back soon" page.
    pub(super) fn is_ordered_against(self, other: Self) -> bool {
        self.replica.application != other.replica.application
            && priority(self.shape()) != priority(other.shape())
    }

    /// All routers of the same container.
    pub(super) fn routers(self) -> impl Iterator<Item = Definition<'a>> {
        let routers = self.replica.objects.iter().filter(|(key, _)| kind(key) == "routers");
        routers.map(move |(key, object)| Self { key, object, ..self })
    }
}

pub(super) struct Members<'a> {
    /// By key, in the order of their ranks.
    definitions: BTreeMap<&'a str, Vec<Definition<'a>>>,
    /// The peers that dial a host-local server directly, by its container and address.
    owners: BTreeMap<(&'a str, &'a str), BTreeSet<&'a str>>,
}

impl<'a> Members<'a> {
    pub(super) fn new(hosts: &'a [Host], context: Context<'_>) -> Self {
        let mut members = Self { definitions: BTreeMap::new(), owners: BTreeMap::new() };
        for host in hosts {
            for (id, replica) in &host.replicas {
                for object in replica.objects.values() {
                    members.add_owners(host, id, object);
                }
            }
        }
        for (rank, (host, replica, is_valid)) in ranked(hosts, context).into_iter().enumerate() {
            for (key, object) in &replica.objects {
                members.add(Definition { key, object, replica, host, rank, is_valid });
            }
        }
        members
    }

    fn add_owners(&mut self, host: &'a Host, id: &str, object: &'a Object) {
        let can_check =
            |peer: &&String| host.disconnected.get(*peer).is_none_or(|known| known.contains(id));
        for server in &object.servers {
            if let Some(container) = &server.container {
                let owners = self.owners.entry((container.as_str(), server.address())).or_default();
                owners.extend(
                    host.sharing.iter().filter(can_check).chain([&host.name]).map(String::as_str),
                );
            }
        }
    }

    fn add(&mut self, definition: Definition<'a>) {
        let Definition { key, host, .. } = definition;
        let best = self.definitions.get(key).and_then(|all| all.first());
        let is_superseded = best.is_some_and(|best| best.host.liveness != Liveness::Expired);
        if host.liveness != Liveness::Expired || !(is_superseded || kind(key) == "routers") {
            self.definitions.entry(key).or_default().push(definition);
        }
    }

    pub(super) fn of_kind(
        &self,
        wanted: &'static str,
    ) -> impl Iterator<Item = (&'a str, &[Definition<'a>])> {
        let all = self.definitions.iter().filter(move |(key, _)| kind(key) == wanted);
        all.map(|(key, definitions)| (*key, definitions.as_slice()))
    }

    pub(super) fn has_several_hosts(&self) -> bool {
        let mut hosts = self.definitions.values().flatten().map(|it| &it.host.name);
        hosts.next().is_some_and(|first| hosts.any(|it| it != first))
    }

    /// The definition that a container means by `key`: its own, or else that of its host. `None`: whichever has the name.
    pub(super) fn resolve(&self, from: Definition<'_>, key: &str) -> Option<Definition<'a>> {
        let all = self.definitions.get(key)?;
        if let Ok(own) = all.binary_search_by_key(&from.rank, |it| it.rank) {
            return all.get(own).copied();
        }
        // The copy that a running container keeps of a vanished middleware binds only that container.
        let local = all.iter().copied().filter(|it| {
            it.host.name == from.host.name && !(it.object.has_vanished() && it.replica.serves)
        });
        let first = local.clone().next()?;
        if local.clone().all(|it| it.replica.version == first.replica.version) {
            return Some(first);
        }
        // The name may belong to another host, so this chooses as the host alone would.
        let is_shared = all.iter().any(|it| it.host.name != from.host.name);
        local.filter(|_| is_shared).min_by_key(|Definition { object, replica, .. }| {
            (object.is_invalid, object.role == Role::None, replica.sequence, replica.created)
        })
    }

    pub(super) fn owners(&self, container: &'a str, address: &'a str) -> BTreeSet<&'a str> {
        self.owners.get(&(container, address)).cloned().unwrap_or_default()
    }
}

/// Working containers come first. Among those, the labels of the majority on a host prevail, so that a site never depends on the first
/// container of a new release; in a tie, the newest.
fn ranked<'a>(hosts: &'a [Host], context: Context<'_>) -> Vec<(&'a Host, &'a Replica, bool)> {
    let hosts = hosts.iter().filter(|host| context.only_host.is_none_or(|only| only == host.name));
    let all = hosts.flat_map(|host| host.replicas.values().map(move |it| (host, &**it)));
    let (mut keys, mut votes) = (BTreeSet::<&str>::new(), BTreeMap::<_, usize>::new());
    for (host, replica) in all.clone() {
        keys.extend(replica.objects.keys().map(String::as_str));
        *votes.entry((&host.name, &replica.version)).or_default() +=
            usize::from(replica.serves && host.liveness == Liveness::Live);
    }
    let is_valid = |(key, object): (&String, &Object)| {
        let mut named = references(key, &object.shape, context.provider).into_iter();
        !object.is_invalid && named.all(|it| kind(&it) != "middlewares" || keys.contains(&*it))
    };
    let mut all: Vec<_> =
        all.map(|(host, it)| (host, it, it.objects.iter().all(is_valid))).collect();
    all.sort_by_cached_key(|&(host, it, is_valid)| {
        let votes = votes.get(&(&host.name, &it.version)).copied();
        let merit = (host.liveness, it.serves, is_valid, votes, it.created, it.sequence);
        (Reverse(merit), &it.name, &host.name)
    });
    all
}

/// Partitions definitions by the transitive closure of `are_related`, which compares what `describe` returns.
pub(super) fn partition<'a, T>(
    definitions: &[Definition<'a>],
    describe: impl Fn(Definition<'a>) -> T,
    are_related: impl Fn(&T, &T) -> bool,
) -> Vec<Vec<Definition<'a>>> {
    if definitions.len() == 1 {
        return vec![definitions.to_vec()];
    }
    let mut groups: Vec<Vec<(Definition<'a>, T)>> = Vec::new();
    for &definition in definitions {
        let description = describe(definition);
        let (mut related, others): (Vec<_>, Vec<_>) = groups
            .into_iter()
            .partition(|group| group.iter().any(|(_, other)| are_related(&description, other)));
        let mut joined = related.pop().unwrap_or_default();
        joined.extend(related.into_iter().flatten().chain([(definition, description)]));
        groups = others;
        groups.push(joined);
    }
    let by_rank = |mut group: Vec<(Definition<'a>, T)>| {
        group.sort_by_key(|(definition, _)| definition.rank);
        group.into_iter().map(|(definition, _)| definition).collect()
    };
    groups.into_iter().map(by_rank).collect()
}
