//! Compares the *releases* that the Docker hosts of a service run. A container's release is the ID of its image, or its
//! label `traefik.docker.release`.
//!
//! This is one step of the merge (`mod.rs`), which combines the labels of the containers on all Docker hosts.
//!
//! A web page needs the scripts of its own release, so a client should not alternate between releases. With
//! `localFirst`, a peer whose own containers fail falls back to those of other hosts, and then prefers hosts that all
//! run one release. A [`ContainerDefinition`] here is the service in one container, with that container (`replica`) and
//! its host.

use std::collections::{BTreeMap, BTreeSet};

use super::Merge;
use super::members::ContainerDefinition;

/// Messages show this many of the 64 digits of an image's ID, as Docker does.
const SHOWN_DIGITS: usize = 12;

/// The releases of each host, by its name.
type ByHost<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

fn by_host<'a>(replicas: &[ContainerDefinition<'a>]) -> ByHost<'a> {
    let mut releases = ByHost::new();
    for ContainerDefinition { host, replica, .. } in replicas.iter().copied() {
        releases.entry(&host.name).or_default().insert(&replica.release);
    }
    releases
}

/// Returns the hosts to which the host `this_peer` falls back first.
///
/// The other hosts are grouped by the set of releases that they run, and one group is returned. The group with the same
/// releases as `this_peer` wins. Without one, the largest group wins, and in a tie the group with the newest container.
/// During a rolling deploy, the choice thus changes from the old release to the new one only once.
pub(super) fn preferred_fallback_hosts<'a>(
    replicas: &[ContainerDefinition<'a>],
    this_peer: &str,
) -> BTreeSet<&'a str> {
    let mut others = by_host(replicas);
    let own_releases = others.remove(this_peer);
    let hosts_with = |releases: &BTreeSet<&str>| -> BTreeSet<&'a str> {
        others
            .iter()
            .filter(|(_, host_releases)| *host_releases == releases)
            .map(|(host, _)| *host)
            .collect()
    };
    let best_releases = others.values().max_by_key(|releases| {
        let hosts = hosts_with(releases);
        let members =
            replicas.iter().filter(|definition| hosts.contains(definition.host.name.as_str()));
        let newest = members
            .map(|definition| (definition.replica.created, definition.replica.sequence))
            .max();
        (own_releases.as_ref() == Some(*releases), hosts.len(), newest)
    });
    best_releases.map_or_default(hosts_with)
}

impl Merge<'_> {
    /// If the hosts of the service `key` run different releases, records for the operator which release each healthy
    /// container runs. `group` has the service's definitions.
    pub(super) fn note_releases(&mut self, key: &str, group: &[ContainerDefinition<'_>]) {
        let mut running = group.to_vec();
        running.retain(|definition| {
            definition.is_live()
                && definition.replica.is_healthy
                && !definition.replica.release.is_empty()
        });
        let distinct_releases = by_host(&running).into_values().collect::<BTreeSet<_>>().len();
        if distinct_releases < 2 {
            return;
        }

        let describe = |definition: &ContainerDefinition<'_>| {
            let release = &definition.replica.release;
            let is_digest = release.len() == 64;
            let short_id = if is_digest { release.get(..SHOWN_DIGITS) } else { None };
            let label = short_id.unwrap_or(release.as_str());
            format!("{} runs {label}", definition.describe_container())
        };
        let replicas: BTreeSet<String> = running.iter().map(describe).collect();
        // A container can define several services. If another service already has this list, it is not reported again.
        if !self.notes.differing_releases.values().any(|noted| *noted == replicas) {
            self.notes.differing_releases.insert(self.qualified_name(key), replicas);
        }
    }
}
