//! Merges the labels of containers, on one engine or on several, into one configuration.
//!
//! Objects with equal names behind an equal rule become one. Other objects with that name stay apart, under derived names.
//! While the replicas of a site have different labels, the site stays up, and each container receives only requests that have
//! passed the guards in its own labels.
//!
//! Differs: Traefik drops every object that two containers define differently.

mod guards;
pub mod inventory;
mod members;
mod middlewares;
mod names;
mod replica;
mod route;
mod routers;
mod services;
mod single_host;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tracing::{info, warn};

use members::{Definition, Members};
use names::{Claim, Names};
pub use replica::Replica;
use replica::Role;
#[cfg(any(test, feature = "docker"))]
pub(crate) use single_host::SingleHost;

/// The containers of one engine that define objects, by their IDs.
pub type Replicas = BTreeMap<Arc<str>, Arc<Replica>>;

/// An engine, as one peer sees it.
#[derive(Clone, Default)]
pub struct Host {
    /// The peer's name.
    pub name: String,
    pub liveness: Liveness,
    /// Other peers that are known to use this engine.
    pub sharing: BTreeSet<String>,
    /// Those of them that cannot read the engine, with the IDs that they know. They cannot check newer containers, and so relay.
    pub disconnected: BTreeMap<String, BTreeSet<String>>,
    pub replicas: Replicas,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// Lost for longer than the grace period: it has no routers, and only those other objects that nobody else defines.
    Expired,
    /// Its guards still apply, but its servers and other labels yield to those of live hosts.
    Lost,
    #[default]
    Live,
}

/// What a merge depends on, apart from the hosts.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// As in `NAME@provider`.
    pub provider: &'a str,
    /// All members of the cluster, if they are known.
    pub peers: &'a BTreeSet<String>,
    /// Limits the result to the containers of one host.
    pub only_host: Option<&'a str>,
    pub previous: &'a Conflicts,
    /// Since 1970.
    pub now_seconds: u64,
}

/// Where containers disagree, by the keys of the objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conflicts {
    claims: BTreeMap<String, Claim>,
    /// The derived name that an object has, by host.
    pub renamed: BTreeMap<String, BTreeMap<String, String>>,
    /// Objects whose replicas have different labels, with the hosts of those replicas.
    pub differing: BTreeMap<String, BTreeSet<String>>,
    /// The replicas among those whose labels are ignored because they have a mistake, as `CONTAINER on HOST`.
    pub invalid: BTreeSet<String>,
}

impl Conflicts {
    /// Whether a reserved name has become free, so that the same containers merge differently now.
    pub fn has_expired_claim(&self, now_seconds: u64) -> bool {
        self.claims.values().any(|claim| claim.has_expired(now_seconds))
    }

    pub fn log_new(&self, previous: &Self) {
        for object in self.differing.keys().filter(|key| !previous.differing.contains_key(*key)) {
            warn!(
                object,
                "containers define this object differently; the guards of each version apply until their labels are equal"
            );
        }
        for (object, names) in &self.renamed {
            if !previous.renamed.contains_key(object) {
                let names: BTreeSet<&String> = names.values().collect();
                info!(object, ?names, "different objects have this name; the newer are renamed");
            }
        }
    }
}

/// Returns the entries of all objects. The order of `hosts` does not matter.
pub fn merge(hosts: &[Host], context: Context<'_>) -> (BTreeMap<String, Vec<u8>>, Conflicts) {
    let members = Members::new(hosts, context);
    let mut merge = Merge {
        context,
        members: &members,
        names: Names::new(context),
        objects: BTreeMap::new(),
        roles: BTreeMap::new(),
        differing: BTreeMap::new(),
        invalid: BTreeSet::new(),
    };
    // Middlewares refer to services, and services to middlewares, so services get their names first.
    let groups = merge.name_services();
    merge.add_middlewares();
    let services = merge.add_services(groups);
    merge.add_routers(&services);
    for (key, definitions) in members.of_kind("stores") {
        merge.objects.extend(definitions.first().map(|it| (key.to_owned(), it.shape().clone())));
    }
    let entries = merge.objects.into_iter().map(|(key, it)| (key, it.to_string().into_bytes()));
    (
        entries.collect(),
        Conflicts { differing: merge.differing, invalid: merge.invalid, ..merge.names.finish() },
    )
}

/// A merge in progress. Its steps are in the modules for each kind of object.
struct Merge<'a> {
    context: Context<'a>,
    members: &'a Members<'a>,
    names: Names<'a>,
    /// The result, by final keys.
    objects: BTreeMap<String, Json>,
    /// Of middlewares, by final keys.
    roles: BTreeMap<String, Role>,
    differing: BTreeMap<String, BTreeSet<String>>,
    invalid: BTreeSet<String>,
}

impl Merge<'_> {
    /// The options of an object, with references to the final names of the objects that its container means.
    fn linked(&self, definition: Definition<'_>) -> Json {
        let mut shape = definition.shape().clone();
        if !self.names.has_derived() {
            return shape;
        }
        for (pointer, key) in replica::references(definition.key, &shape, self.context.provider) {
            let target = self.members.resolve(definition, &key);
            if let Some(derived) = target.and_then(|it| self.names.derived(it))
                && let Some(reference) = shape.pointer_mut(&pointer)
            {
                *reference = names::name_in(derived).into();
            }
        }
        shape
    }
}
