//! Merges the labels of containers, on one engine or on several, into one configuration.
//!
//! Objects with equal names behind an equal rule become one. Other objects with that name stay apart, under derived names.
//! While the replicas of a site have different labels, the site stays up, and each container receives only requests that have
//! passed the guards in its own labels.
//!
//! Each peer merges for itself, as the [`Home`]: it serves its own containers as it would alone, and other hosts only add.
//!
//! Differs: Traefik drops every object that two containers define differently.

pub mod confinement;
mod guards;
mod hostless;
pub mod inventory;
mod members;
mod middlewares;
mod names;
pub mod own;
mod releases;
mod replica;
mod rivals;
mod route;
mod routers;
mod services;
mod single_host;
pub mod surroundings;
#[cfg(test)]
mod tests;
pub mod usability;
mod versions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_dynamic::references::{kind_of, rewrite};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tracing::{info, warn};

use members::{Definition, Members};
use names::{Claim, Groups, Names};
pub use replica::Replica;
#[cfg(feature = "docker")]
pub(crate) use replica::Spanning;
#[cfg(any(test, feature = "docker"))]
pub(crate) use single_host::SingleHost;
use surroundings::Surroundings;
use usability::{Examine, Step, Usability};

/// The containers of one engine that define objects, by their IDs.
pub type Replicas = BTreeMap<Arc<str>, Arc<Replica>>;

/// An engine, as one peer sees it.
#[derive(Clone, Default)]
pub struct Host {
    /// The peer's name.
    pub name: String,
    pub liveness: Liveness,
    /// Its peer cannot read it, so other containers may have taken the addresses.
    pub is_failing: bool,
    /// Its peer has `localFirst`.
    pub is_local_first: bool,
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
    /// The guards that it has added still apply, but its servers and other labels yield to those of live hosts.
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
    /// `None` for a result that all peers share.
    pub home: Option<Home<'a>>,
}

impl<'a> Context<'a> {
    fn home_name(&self) -> &'a str {
        self.home.map_or("", |home| home.name)
    }

    fn is_local_first(&self) -> bool {
        self.home.is_some_and(|home| home.is_local_first)
    }
}

/// The peer that serves the result.
#[derive(Clone, Copy)]
pub struct Home<'a> {
    pub name: &'a str,
    pub is_local_first: bool,
    pub examine: Examine<'a>,
    pub surroundings: &'a Surroundings,
    /// The routers that other providers have for a protocol.
    pub other_routers: &'a dyn Fn(&str) -> Vec<Json>,
    /// Those of its previous [`Notes`].
    pub displaced: &'a BTreeMap<String, bool>,
}

/// Where other hosts affect what a peer serves. Unlike [`Conflicts`], it is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notes {
    /// Guards that only some hosts have, but that apply to all.
    pub shared_guards: BTreeSet<String>,
    /// Containers that name a middleware which their host has lost.
    pub vanished: BTreeSet<String>,
    /// Routers that have lost their rule to an unrelated application, and whether that still runs. They do not take over.
    pub displaced: BTreeMap<String, bool>,
    /// Services whose hosts run different images, by their qualified names, with a description of each replica.
    pub differing_releases: BTreeMap<String, BTreeSet<String>>,
    /// The other names under which versions of an HTTP router, and copies of a service, are served, by its qualified name. What
    /// an operator decides about the one applies to them too.
    pub router_aliases: Aliases,
    pub service_aliases: Aliases,
}

pub type Aliases = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, PartialEq)]
pub struct Merged {
    pub entries: BTreeMap<String, Vec<u8>>,
    pub conflicts: Conflicts,
    pub notes: Notes,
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
                "containers define this object differently; each receives only requests that pass its own guards"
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

/// The order of `hosts` does not matter.
pub fn merge(hosts: &[Host], context: Context<'_>) -> Merged {
    let members = Members::new(hosts, context);
    let mut merge = Merge {
        context,
        members: &members,
        names: Names::new(context),
        objects: BTreeMap::new(),
        middlewares: Groups::new(),
        vanished: BTreeSet::new(),
        examined: RefCell::default(),
        notes: Notes::default(),
        differing: BTreeMap::new(),
        invalid: BTreeSet::new(),
    };
    // Middlewares refer to services, and services to middlewares, so services get their names first.
    let services = merge.name_services();
    merge.add_middlewares();
    merge.add_services(&services);
    merge.add_routers(&services);
    for (key, definitions) in members.of_kind("stores") {
        merge.objects.extend(definitions.first().map(|it| (key.to_owned(), it.shape().clone())));
    }
    let entries = merge.objects.into_iter().map(|(key, it)| (key, it.to_string().into_bytes()));
    let conflicts =
        Conflicts { differing: merge.differing, invalid: merge.invalid, ..merge.names.finish() };
    Merged { entries: entries.collect(), conflicts, notes: merge.notes }
}

/// A merge in progress. Its steps are in the modules for each kind of object.
struct Merge<'a> {
    context: Context<'a>,
    members: &'a Members<'a>,
    names: Names<'a>,
    /// The result, by final keys.
    objects: BTreeMap<String, Json>,
    middlewares: Groups<'a>,
    /// The final keys of the middlewares that no running container defines any more.
    vanished: BTreeSet<String>,
    examined: RefCell<BTreeMap<(Step, Option<String>), Usability>>,
    notes: Notes,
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
        let provider = self.context.provider;
        rewrite(kind_of(definition.key), &mut shape, |reference| {
            let key = reference.key(provider, provider)?;
            let derived = match self.members.resolve(definition, &key) {
                Some(target) => self.names.derived(target),
                None => self.names.borrowed(&key, definition.host),
            };
            derived.map(names::name_in)
        });
        shape
    }
}
