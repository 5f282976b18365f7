//! Prepares a host's own containers for `runsOn: eachPeer`, where other hosts may use the same names for other things.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::replica::{Object, kind, protocol, references, service_key};
use super::route::Route;
use super::versions::set;
use super::{Replica, Replicas};

/// Puts a [withheld](Replica::withheld) router behind all others.
pub(super) const WITHHELD_PRIORITY: i64 = i32::MIN as i64;

/// Gives each container a [vanished](Object::has_vanished) copy of the middlewares that its host has lost while it ran, so that
/// it never takes another host's instead. New containers get `sequence`.
pub fn following(
    previous: &Replicas,
    current: &Replicas,
    provider: &str,
    sequence: u64,
) -> Replicas {
    let (before, now) = (middlewares(previous), middlewares(current));
    let follow = |(id, replica): (&Arc<str>, &Arc<Replica>)| {
        let known = previous.get(id);
        let sequence = known.map_or(sequence, |it| it.sequence);
        let mut next = Replica { sequence, ..Replica::clone(replica) };
        let is_defined = |key: &str| now.get(key).is_some_and(|it| !it.has_vanished());
        next.objects.retain(|key, object| !(object.has_vanished() && is_defined(key)));
        let named = next.objects.iter().flat_map(|(key, it)| references(key, &it.shape, provider));
        let mut open: BTreeSet<String> = named.collect();
        while let Some(key) = open.pop_first() {
            if kind(&key) == "middlewares"
                && !now.contains_key(key.as_str())
                && !next.objects.contains_key(&key)
                && let Some(known) = known
                && let Some(lost) = known.objects.get(&key).or(before.get(key.as_str()).copied())
            {
                open.extend(references(&key, &lost.shape, provider));
                next.objects.insert(key, Object { is_invalid: true, ..lost.clone() });
            }
        }
        (!next.objects.is_empty()).then(|| (id.clone(), Arc::new(next)))
    };
    current.iter().filter_map(follow).collect()
}

/// Those that containers define, running ones in preference to others.
fn middlewares(replicas: &Replicas) -> BTreeMap<&str, &Object> {
    let mut all = BTreeMap::new();
    for replica in replicas.values() {
        for (key, object) in replica.objects.iter().filter(|(key, _)| kind(key) == "middlewares") {
            if !object.has_vanished() || !(replica.serves || all.contains_key(key.as_str())) {
                all.insert(key.as_str(), object);
            }
        }
    }
    all
}

impl Replica {
    /// What remains of a container that is stopped or still starting: the names of its middlewares stay its host's.
    pub(crate) fn make_dormant(&mut self) {
        self.objects.retain(|key, object| kind(key) == "middlewares" && !object.is_invalid);
        self.objects.values_mut().for_each(|object| object.is_invalid = true);
    }

    /// What other hosts learn of a container that stays on its own: no servers, and of its routers only those that may need a
    /// certificate, behind all others.
    pub(super) fn withheld(&self, provider: &str) -> Self {
        let named = self.objects.iter().filter(|(key, object)| {
            kind(key) == "routers" && Route::of(&object.shape).names_host()
        });
        let needed: BTreeSet<String> =
            named.filter_map(|(key, it)| service_key(key, &it.shape, provider)).collect();
        let mut objects = self.objects.clone();
        objects.retain(|key, object| match kind(key) {
            "routers" => {
                set(&mut object.shape, "priority", WITHHELD_PRIORITY.into());
                Route::of(&object.shape).names_host()
            }
            "services" => {
                object.servers.clear();
                if protocol(key) == "http" {
                    object.shape = serde_json::json!({"respond": {"status": 404}});
                }
                protocol(key) == "http" || needed.contains(key)
            }
            _ => !object.has_vanished(),
        });
        Self { objects, serves: false, is_local: false, ..self.clone() }
    }
}
