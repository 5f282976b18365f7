//! Merges routers, and keeps each away from the containers whose guards it lacks.

use std::collections::{BTreeMap, BTreeSet};

use super::Merge;
use super::members::{Definition, partition};
use super::names::{Groups, digest, name_in};
use super::replica::{protocol, service_key};
use super::route::{Route, priority};
use super::services::Exposed;
use super::versions::{Version, set};

#[derive(Clone)]
pub(super) struct Router<'a> {
    pub(super) version: Version<'a>,
    pub(super) group: Vec<Definition<'a>>,
}

impl Router<'_> {
    /// Whether a container of that host defines it.
    pub(super) fn is_on(&self, host: &str) -> bool {
        self.group.iter().any(|it| it.host.name == host)
    }
}

impl<'a> Merge<'a> {
    pub(super) fn add_routers(&mut self, services: &Groups<'a>) {
        let mut routers = Vec::new();
        let members = self.members;
        for (key, definitions) in members.of_kind("routers") {
            let groups = partition(
                definitions,
                |it| (it, Route::of(it.shape())),
                |(one, route), (other, theirs)| {
                    route.overlaps(theirs) && one.may_merge(*other, route)
                },
            );
            let named = self.names.assign(key, groups, |it| Route::of(it.shape()).identity());
            self.note_versions(key, &named);
            for (key, group) in named {
                let version = self.choose(&key, &group, self.context.home_name());
                routers.extend(version.map(|version| Router { version, group }));
            }
        }
        let replaced = self.replaced(&routers);
        routers.retain(|it| !replaced.contains(&it.version.key));
        if self.context.home.is_some() || members.has_several_hosts() {
            routers = self.settle_rivals(&routers);
        }
        for mut router in routers {
            self.restrict(&mut router, services);
            self.use_own_authenticators(&mut router.version);
            self.objects.insert(router.version.key, router.version.shape);
        }
    }

    /// While a deploy changes a router's rule, one of its versions has a derived name.
    fn note_versions(&mut self, key: &str, named: &Groups<'_>) {
        let Some(holder) = named.get(key).and_then(|group| group.first()) else { return };
        let is_version = |it: &Definition<'_>| {
            it.replica.application == holder.replica.application
                && Route::of(it.shape()).may_share_host(&Route::of(holder.shape()))
        };
        for (derived, group) in named {
            if derived != key && protocol(key) == "http" && group.iter().any(is_version) {
                let [name, alias] = [key, derived].map(|it| self.qualified(it));
                self.notes.router_aliases.entry(name).or_default().insert(alias);
            }
        }
    }

    pub(super) fn qualified(&self, key: &str) -> String {
        format!("{}@{}", name_in(key), self.context.provider)
    }

    /// The keys of the routers that a release on the same host has renamed while adding a guard.
    fn replaced(&self, routers: &[Router<'_>]) -> BTreeSet<String> {
        let mut by_route = BTreeMap::<_, Vec<&Router<'_>>>::new();
        for router in routers {
            let Version { key, shape, lead } = &router.version;
            let place = (&lead.host.name, protocol(key), Route::of(shape));
            by_route.entry(place).or_default().push(router);
        }
        let replaces = |new: &Router<'_>, old: &Router<'_>| {
            let is_alike = |option| new.version.shape.get(option) == old.version.shape.get(option);
            let [more, fewer] =
                [new, old].map(|it| self.guards(&it.version.key, &it.version.shape));
            ["service", "priority"].into_iter().all(is_alike)
                && new.group.iter().any(|it| it.is_valid)
                && more != fewer
                && more.covers(&fewer)
                && new.group.iter().all(|it| old.group.iter().all(|their| their.rank != it.rank))
        };
        let mut replaced = BTreeSet::new();
        for rivals in by_route.values().filter(|rivals| rivals.len() > 1) {
            let old = rivals.iter().filter(|old| rivals.iter().any(|new| replaces(new, old)));
            replaced.extend(old.map(|it| it.version.key.clone()));
        }
        replaced
    }

    /// Points a router to a copy of its service if it needs other replicas, or another version.
    fn restrict(&mut self, router: &mut Router<'a>, services: &Groups<'a>) {
        let Version { key: own, shape, lead } = &router.version;
        let key = service_key(own, shape, self.context.provider);
        let Some((key, replicas)) = key.and_then(|key| services.get_key_value(&key)) else {
            return;
        };
        let versions: BTreeSet<&String> = replicas.iter().map(|it| &it.replica.version).collect();
        if versions.len() == 1 && !self.differing.contains_key(own) && !lead.object.is_confined {
            return;
        }
        let admitted: Vec<_> =
            replicas.iter().copied().filter(|it| self.may_reach(router, *it)).collect();
        let service = self.service(key, replicas, &admitted, &lead.host.name);
        if self.objects.get(key) != Some(&service) {
            let copy = format!("{key}-{}", digest(own));
            set(&mut router.version.shape, "service", name_in(&copy).into());
            let [name, alias] = [key, &copy].map(|it| self.qualified(it));
            self.notes.service_aliases.entry(name).or_default().insert(alias);
            self.objects.insert(copy, service);
        }
    }

    fn may_reach(&self, router: &Router<'a>, service: Definition<'a>) -> bool {
        let (version, provider) = (&router.version, self.context.provider);
        let exposed = Exposed::new(service, provider);
        // A misspelled entry point may stand for a private one.
        let is_misplaced = |it: &Definition<'_>| {
            it.rank == service.rank && self.missing_entry_point(it.key, it.shape()).is_some()
        };
        let stays_on_host =
            version.lead.object.is_confined || router.group.iter().any(is_misplaced);
        if stays_on_host && !version.is_of(service.host) {
            return false;
        }
        if let Some(&own) = router.group.iter().find(|it| it.rank == service.rank) {
            // Another host's container may guard some of these requests by a router that this version lacks.
            let is_common = |theirs: Definition<'_>| {
                version.lead.replica.objects.get(theirs.key).is_some_and(|ours| {
                    let [ours, theirs] =
                        [&ours.shape, theirs.shape()].map(|it| (Route::of(it), priority(it)));
                    ours == theirs
                })
            };
            let is_safe = |it| (is_common(own) && is_common(it)) || self.covers(version, it);
            let mut siblings = own.routers().filter(|it| protocol(it.key) == protocol(own.key));
            return self.covers(version, own) && (version.is_of(own.host) || siblings.all(is_safe));
        }
        // A neighbor that is no other release of the same site may add a router to the service, as in Traefik.
        let is_added_on_purpose = router.group.iter().any(|author| {
            let theirs = Definition { key: service.key, ..*author };
            !author.replica.objects.contains_key(service.key)
                || (author.host.name == service.host.name
                    && !exposed.shares_route(&Exposed::new(theirs, provider)))
        });
        is_added_on_purpose || exposed.routers.iter().all(|(own, _)| self.covers(version, *own))
    }
}
