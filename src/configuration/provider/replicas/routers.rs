//! Merges routers, and keeps each away from the containers whose guards it lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::Merge;
use super::guards::Guards;
use super::members::{Definition, partition};
use super::names::{Groups, digest, name_in};
use super::replica::{protocol, service_key};
use super::route::Route;
use super::services::Exposed;

struct Router<'a> {
    key: String,
    shape: Json,
    guards: Guards,
    group: Vec<Definition<'a>>,
}

impl Router<'_> {
    fn is_live(&self) -> bool {
        self.group.iter().any(|it| it.is_live())
    }

    /// Whether this router takes the place of one with an equal route and another name: because the site has moved away from
    /// a lost host, or because a release has renamed the router and added a guard.
    fn replaces(&self, other: &Self) -> bool {
        let is_alike = |option: &str| self.shape.get(option) == other.shape.get(option);
        let is_stricter = |one: &Self, other: &Self| {
            is_alike("service")
                && is_alike("priority")
                && one.group.iter().any(|it| it.is_valid)
                && one.guards != other.guards
                && one.guards.covers(&other.guards)
                && one.group.iter().all(|it| other.group.iter().all(|their| their.rank != it.rank))
        };
        is_stricter(self, other)
            || (self.is_live() && !other.is_live() && !is_stricter(other, self))
    }
}

impl<'a> Merge<'a> {
    pub(super) fn add_routers(&mut self, services: &Groups<'a>) {
        let mut routers = Vec::new();
        let members = self.members;
        for (key, definitions) in members.of_kind("routers") {
            let groups = partition(definitions, |it| Route::of(it.shape()), Route::overlaps);
            let named = self.names.assign(key, groups, |it| Route::of(it.shape()).identity());
            let has_live_namesake = definitions.iter().any(|it| it.is_live());
            for (key, group) in named {
                let mut shape = self.reconcile(&key, &group);
                if has_live_namesake && !group.iter().any(|it| it.is_live()) {
                    self.demote(&key, &mut shape, services);
                }
                routers.push(Router { guards: self.guards(&key, &shape), key, shape, group });
            }
        }
        let replaced = replaced(&routers);
        for mut router in routers.into_iter().filter(|it| !replaced.contains(&it.key)) {
            self.restrict(&mut router, services);
            self.objects.insert(router.key, router.shape);
        }
    }

    /// A lost host misses changes of a rule. If its router leads to no live host, it yields to the new version.
    fn demote(&self, key: &str, router: &mut Json, services: &Groups<'a>) {
        let service = service_key(key, router, self.context.provider);
        let replicas = service.and_then(|key| services.get(&key));
        if replicas.is_some_and(|all| !all.iter().any(|it| it.is_live()))
            && let Some(options) = router.as_object_mut().filter(|it| it.contains_key("rule"))
        {
            options.insert("priority".to_owned(), 1.into());
        }
    }

    /// Points a router to a copy of its service if some replicas demand guards that it does not have.
    fn restrict(&mut self, router: &mut Router<'a>, services: &Groups<'a>) {
        let key = service_key(&router.key, &router.shape, self.context.provider);
        let Some((key, replicas)) = key.and_then(|key| services.get_key_value(&key)) else {
            return;
        };
        let versions: BTreeSet<&String> = replicas.iter().map(|it| &it.replica.version).collect();
        if versions.len() == 1 && !self.differing.contains_key(&router.key) {
            return;
        }
        let admitted: Vec<_> =
            replicas.iter().copied().filter(|it| self.may_reach(router, *it)).collect();
        if admitted.len() < replicas.len()
            && let Some(shape) = self.objects.get(key).cloned()
            && let Some(reference) = router.shape.get_mut("service")
        {
            let copy = format!("{key}-{}", digest(&router.key));
            *reference = name_in(&copy).into();
            self.add_service(copy, shape, &admitted);
        }
    }

    fn may_reach(&self, router: &Router<'a>, service: Definition<'a>) -> bool {
        if let Some(own) = router.group.iter().find(|it| it.rank == service.rank) {
            return router.guards.covers(&self.demanded(*own));
        }
        // A neighbor that is no other release of the same site may add a router to the service, as in Traefik.
        let exposed = Exposed::new(service, self.context.provider);
        let is_added_on_purpose = router.group.iter().any(|author| {
            let theirs = Definition { key: service.key, ..*author };
            !author.replica.objects.contains_key(service.key)
                || (author.host.name == service.host.name
                    && !exposed.shares_route(&Exposed::new(theirs, self.context.provider)))
        });
        is_added_on_purpose
            || exposed.routers.iter().all(|(own, _)| router.guards.covers(&self.demanded(*own)))
    }
}

/// The keys of the routers that another one [replaces](Router::replaces).
fn replaced(routers: &[Router<'_>]) -> BTreeSet<String> {
    let mut by_route = BTreeMap::<_, Vec<&Router<'_>>>::new();
    for router in routers {
        by_route.entry((protocol(&router.key), Route::of(&router.shape))).or_default().push(router);
    }
    let mut replaced = BTreeSet::new();
    for rivals in by_route.values().filter(|rivals| rivals.len() > 1) {
        for router in rivals {
            if rivals.iter().any(|it| !replaced.contains(&it.key) && it.replaces(router)) {
                replaced.insert(router.key.clone());
            }
        }
    }
    replaced
}
