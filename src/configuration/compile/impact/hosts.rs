//! Finds the hosts that a change of the configuration affects, and classifies what the change does to each.
//!
//! After a change, the proxy observes these hosts, and compares their traffic with their traffic before the change, in
//! order to detect a change that breaks a site. The earlier traffic was counted by router, not by host. If a router had
//! the rule ``Host(`a`) || Host(`b`)``, only the sum for `a` and `b` is known. So hosts that shared a router before the
//! change are observed together, as one [`HostGroup`].
//!
//! `before` and `old` refer to the compilation without the change, and `after` and `new` to the compilation with it.
//! Only active routers count: those in a routing table, other than the internal ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use pontoon_router::tcp::Target;
use serde::{Deserialize, Serialize};

use super::succession::SuccessorMap;
use super::{
    AffectedRouter, active_routers, exact_hosts, matches_same_requests, matches_unnamed_hosts,
    service_options,
};
use crate::Compiled;
use crate::routers::compiled::CompiledRouter;

/// Hosts that shared routers before a change. Statistics are kept by router, so their earlier traffic is known only as
/// a sum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostGroup {
    /// The hosts of the group, and what the change does to each.
    pub hosts: BTreeMap<String, Role>,
    /// The routers that named these hosts before the change.
    pub former_routers: BTreeSet<Arc<str>>,
    /// The routers that name these hosts after the change, and are not among `former_routers`.
    pub added_routers: BTreeSet<Arc<str>>,
    /// Whether some requests for these hosts may now match another router than before, or none.
    pub is_rerouted: bool,
    /// Whether connections for these hosts now meet another certificate, other TLS options, or a TCP router.
    pub has_new_handshake: bool,
}

/// What a change does to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// The host's routers, the objects that they use, or its handshake have changed. This includes a router that still
    /// exists, but no longer names the host.
    Touched,
    /// The host's own routers are unchanged, but another router may take its requests, or it shares a router with a
    /// touched host.
    Neighbor,
    /// The host's routers are deleted, but a host that is new uses a service with the same options. So the site has
    /// probably moved to the new name, or its name is now mistyped.
    Replaced,
    /// The host's routers are deleted, and no new host has taken over their service.
    Deleted,
}

/// The active routers without a parent, by each host that they name, except wildcards.
type ByHost<'a> = BTreeMap<String, Vec<&'a CompiledRouter>>;

/// The two compilations, with the indexes that classifying a host needs.
struct Comparison<'a> {
    before: &'a Compiled,
    after: &'a Compiled,
    /// The routers that have changed, use a changed object, or are a parent of such a router, by configured name.
    affected: &'a BTreeMap<Arc<str>, AffectedRouter>,
    /// Finds what the routers of `before` have become, under the same name or a new one.
    successor_map: SuccessorMap<'a>,
    /// The routers of each host before the change.
    old: ByHost<'a>,
    /// The routers of each host after the change.
    new: ByHost<'a>,
    /// The options of the services behind the hosts that no router named before the change.
    new_services: Vec<&'a pontoon_service::Options>,
    /// The names of the changed TLS options, in the forms by which routers refer to them.
    changed_tls_options: BTreeSet<String>,
}

impl HostGroup {
    /// Whether the change affects none of the group's hosts directly.
    pub fn has_only_neighbors(&self) -> bool {
        self.hosts.values().all(|role| *role == Role::Neighbor)
    }
}

/// Returns the groups to observe: those with a host that is touched, replaced or deleted. `affected` has the affected
/// routers, by configured name.
///
/// If a new or changed router has a wildcard or requires no host, it may take the requests of any host. In that case
/// the groups that have only neighbors are returned too, at the end of the list.
pub fn touched_hosts(
    before: &Compiled,
    after: &Compiled,
    affected: &BTreeMap<Arc<str>, AffectedRouter>,
) -> Vec<HostGroup> {
    let old = by_host(before);
    let new = by_host(after);
    let new_hosts = new.iter().filter(|(host, _)| !old.contains_key(*host));
    let routers_of_new_hosts = new_hosts.flat_map(|(_, routers)| routers);
    let comparison = Comparison {
        new_services: routers_of_new_hosts
            .filter_map(|router| service_options(after, router))
            .collect(),
        successor_map: SuccessorMap::new(before, after),
        changed_tls_options: changed_tls_options(before, after),
        before,
        after,
        affected,
        old,
        new,
    };

    let may_reroute_any_host = active_routers(after)
        .any(|router| !matches_same_requests(router, before) && matches_unnamed_hosts(router));

    // Put each host of either compilation into one group. `seen` has the hosts that already are in a group.
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for host in comparison.old.keys().chain(comparison.new.keys()) {
        if seen.contains(host) {
            continue;
        }
        let mut group = comparison.group_of(host);
        seen.extend(group.hosts.keys().cloned());
        group.is_rerouted |= may_reroute_any_host;
        if may_reroute_any_host || !group.has_only_neighbors() {
            groups.push(group);
        }
    }
    // `false` sorts before `true`, so the groups that have only neighbors come last.
    groups.sort_by_key(HostGroup::has_only_neighbors);
    groups
}

impl Comparison<'_> {
    /// Builds the group of the host `first`, and classifies each of its hosts.
    ///
    /// Sharing is transitive: if one former router named `a` and `b`, and another named `b` and `c`, all three hosts
    /// are in one group.
    fn group_of(&self, first: &str) -> HostGroup {
        let mut group = HostGroup::default();
        let mut pending = vec![first.to_owned()];
        while let Some(host) = pending.pop() {
            if group.hosts.contains_key(&host) {
                continue;
            }

            // Look up the host's routers before and after the change. The other hosts of each former router join the
            // group.
            let [old, new] = [&self.old, &self.new]
                .map(|by_host| by_host.get(&host).map_or_default(Vec::as_slice));
            for router in old {
                if group.former_routers.insert(router.name.clone()) {
                    pending.extend(exact_hosts(router));
                }
            }
            group.added_routers.extend(new.iter().map(|router| router.name.clone()));

            // The host is rerouted if one of its routers was deleted or added, or now matches other requests.
            let is_rerouted = old.iter().any(|router| !matches_same_requests(router, self.after))
                || new.iter().any(|router| !matches_same_requests(router, self.before));
            let has_new_handshake = new.iter().any(|router| self.has_new_handshake(&host, router));
            let is_affected =
                new.iter().any(|router| self.affected.contains_key(router.configured_name()));
            let role = if new.is_empty() {
                self.role_without_routers(old)
            } else if is_rerouted || has_new_handshake || is_affected {
                Role::Touched
            } else {
                Role::Neighbor
            };
            // Each flag of the group is true if it is true of any of its hosts.
            group.is_rerouted |= is_rerouted;
            group.has_new_handshake |= has_new_handshake;
            group.hosts.insert(host, role);
        }
        // So far, `added_routers` has all routers that name the hosts after the change. Keep only the new ones.
        group.added_routers.retain(|name| !group.former_routers.contains(name));
        group
    }

    /// Classifies a host that no router names any more. `old` are the routers that did.
    fn role_without_routers(&self, old: &[&CompiledRouter]) -> Role {
        let mut services = old.iter().filter_map(|router| service_options(self.before, router));
        if old.iter().any(|router| !self.successor_map.successors(router).is_empty()) {
            // The router still exists, so the host has been edited out of it, or the router has been disabled.
            Role::Touched
        } else if services.any(|service| self.new_services.contains(&service)) {
            // The routers are gone, but their service now serves a new host.
            Role::Replaced
        } else {
            Role::Deleted
        }
    }

    /// Whether the change alters how a connection for `host` is accepted on any entry point of `router`, which is one
    /// of the host's routers after the change.
    fn has_new_handshake(&self, host: &str, router: &CompiledRouter) -> bool {
        router.report.valid_entry_points().iter().any(|name| {
            let both =
                [self.before, self.after].map(|compiled| compiled.plan.entry_points.get(&**name));
            // An entry point that is missing from either plan gives nothing to compare.
            let [Some(old), Some(new)] = both else { return false };
            let Some(options) = router.tls_options_name() else {
                // The router has no TLS, so the only possible change is that a TCP router now takes the connections
                // before HTTP does. To find out, look up a connection without SNI or ALPN, from no particular address,
                // in the table of the TCP routers without TLS.
                let client = Ipv4Addr::UNSPECIFIED.into();
                let target = Target { server_name: "", protocols: &[], client };
                let [was_taken, is_taken] = [old, new].map(|entry_point| {
                    let streams = entry_point.streams.as_ref();
                    streams.is_some_and(|streams| streams.plain.find(&target).is_some())
                });
                return is_taken && !was_taken;
            };

            // The router has TLS. The handshake is new if the host gets another certificate, if it gets TLS options of
            // another name, or if the contents of the router's TLS options have changed.
            let has_other_certificate =
                match [old, new].map(|entry_point| entry_point.tls.certificate(host)) {
                    // Comparing the pointers is only a shortcut for comparing the certificates.
                    [Some(old), Some(new)] => !Arc::ptr_eq(&old, &new) && old.leaf() != new.leaf(),
                    [old, new] => old.is_some() != new.is_some(),
                };
            has_other_certificate
                || old.tls.options_of(host) != new.tls.options_of(host)
                || self.changed_tls_options.contains(&**options)
        })
    }
}

/// Indexes the active routers by exact host. Child routers (those with `parentRefs`) are left out, because their
/// requests are already counted for their parents.
fn by_host(compiled: &Compiled) -> ByHost<'_> {
    let mut index = ByHost::new();
    for router in active_routers(compiled).filter(|router| !router.is_child()) {
        for host in exact_hosts(router) {
            index.entry(host).or_default().push(router);
        }
    }
    index
}

/// Returns the names of the TLS options that were added, deleted or edited, in the providers that `after` has.
fn changed_tls_options(before: &Compiled, after: &Compiled) -> BTreeSet<String> {
    let changed = after.state.sources.iter().flat_map(|(provider, new)| {
        let old = before.state.sources.get(provider).cloned().unwrap_or_default();
        let differences = old.tls_options.differences(&new.tls_options, |old, new| old == new);
        // Both the short and the qualified name are listed, because routers refer to `default` without a provider.
        let names = differences.into_iter().map(|difference| difference.key);
        names.flat_map(|name| [name.to_string(), format!("{name}@{provider}")]).collect::<Vec<_>>()
    });
    changed.collect()
}
