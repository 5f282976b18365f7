//! Finds the hosts that a change touches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use pontoon_router::tcp::Target;
use serde::{Deserialize, Serialize};

use super::succession::Succession;
use super::{AffectedRouter, active, exact_hosts, is_open, matches_alike, service_options};
use crate::Compiled;
use crate::routers::compiled::Kept;

/// Hosts that shared routers before a change. Statistics are kept by router, so only their common past is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostGroup {
    pub hosts: BTreeMap<String, Role>,
    /// The routers that name them before the change, and those that do so only after it.
    pub former_routers: BTreeSet<Arc<str>>,
    pub added_routers: BTreeSet<Arc<str>>,
    /// Some of their requests may find another router than before, or none.
    pub is_rerouted: bool,
    /// Their connections meet another certificate, other TLS options, or a TCP router.
    pub has_new_handshake: bool,
}

/// What a change does to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Touched,
    /// Its own routers are as they were, but another one may take its requests, or it shares one with a touched host.
    Neighbor,
    /// Its routers are deleted, and a new host has one of their services: it has moved, or is mistyped.
    Replaced,
    Deleted,
}

type ByHost<'a> = BTreeMap<String, Vec<&'a Kept>>;

struct Comparison<'a> {
    before: &'a Compiled,
    after: &'a Compiled,
    affected: &'a BTreeMap<Arc<str>, AffectedRouter>,
    succession: Succession<'a>,
    old: ByHost<'a>,
    new: ByHost<'a>,
    /// The services of hosts that are new.
    new_services: Vec<&'a pontoon_service::Options>,
    /// The names of changed TLS options, as routers have them.
    tls_options: BTreeSet<String>,
}

impl HostGroup {
    pub fn has_only_neighbors(&self) -> bool {
        self.hosts.values().all(|role| *role == Role::Neighbor)
    }
}

/// The groups with a touched host, and then, if a router for any host gets other requests, all others.
pub fn touched_hosts(
    before: &Compiled,
    after: &Compiled,
    affected: &BTreeMap<Arc<str>, AffectedRouter>,
) -> Vec<HostGroup> {
    let (old, new) = (by_host(before), by_host(after));
    let of_new_hosts = new.iter().filter(|(host, _)| !old.contains_key(*host)).flat_map(|it| it.1);
    let comparison = Comparison {
        new_services: of_new_hosts.filter_map(|it| service_options(after, it)).collect(),
        succession: Succession::new(before, after),
        tls_options: changed_tls_options(before, after),
        before,
        after,
        affected,
        old,
        new,
    };
    let has_rival = active(after).any(|it| !matches_alike(it, before) && is_open(it));
    let (mut groups, mut seen) = (Vec::new(), BTreeSet::new());
    for host in comparison.old.keys().chain(comparison.new.keys()) {
        if seen.contains(host) {
            continue;
        }
        let mut group = comparison.group(host);
        seen.extend(group.hosts.keys().cloned());
        group.is_rerouted |= has_rival;
        if has_rival || !group.has_only_neighbors() {
            groups.push(group);
        }
    }
    groups.sort_by_key(HostGroup::has_only_neighbors);
    groups
}

impl Comparison<'_> {
    fn group(&self, first: &str) -> HostGroup {
        let (mut group, mut waiting) = (HostGroup::default(), vec![first.to_owned()]);
        while let Some(host) = waiting.pop() {
            if group.hosts.contains_key(&host) {
                continue;
            }
            let [old, new] = [&self.old, &self.new]
                .map(|it| it.get(&host).map(Vec::as_slice).unwrap_or_default());
            for router in old {
                if group.former_routers.insert(router.name.clone()) {
                    waiting.extend(exact_hosts(router));
                }
            }
            group.added_routers.extend(new.iter().map(|it| it.name.clone()));
            let is_rerouted = old.iter().any(|it| !matches_alike(it, self.after))
                || new.iter().any(|it| !matches_alike(it, self.before));
            let has_new_handshake = new.iter().any(|it| self.has_new_handshake(&host, it));
            let is_affected = new.iter().any(|it| self.affected.contains_key(it.origin()));
            let role = if new.is_empty() {
                self.role_without_routers(old)
            } else if is_rerouted || has_new_handshake || is_affected {
                Role::Touched
            } else {
                Role::Neighbor
            };
            group.is_rerouted |= is_rerouted;
            group.has_new_handshake |= has_new_handshake;
            group.hosts.insert(host, role);
        }
        group.added_routers.retain(|name| !group.former_routers.contains(name));
        group
    }

    fn role_without_routers(&self, old: &[&Kept]) -> Role {
        let mut services = old.iter().filter_map(|it| service_options(self.before, it));
        if old.iter().any(|it| !self.succession.successors(it).is_empty()) {
            Role::Touched
        } else if services.any(|it| self.new_services.contains(&it)) {
            Role::Replaced
        } else {
            Role::Deleted
        }
    }

    fn has_new_handshake(&self, host: &str, router: &Kept) -> bool {
        router.report.using.iter().any(|name| {
            let both = [self.before, self.after].map(|it| it.plan.entry_points.get(&**name));
            let [Some(old), Some(new)] = both else { return false };
            let Some(options) = router.tls() else {
                let client = Ipv4Addr::UNSPECIFIED.into();
                let target = Target { server_name: "", protocols: &[], client };
                let [was_taken, is_taken] = [old, new].map(|it| {
                    it.streams.as_ref().is_some_and(|it| it.plain.find(&target).is_some())
                });
                return is_taken && !was_taken;
            };
            let has_other_certificate = match [old, new].map(|it| it.tls.certificate(host)) {
                [Some(old), Some(new)] => !Arc::ptr_eq(&old, &new) && old.leaf() != new.leaf(),
                [old, new] => old.is_some() != new.is_some(),
            };
            has_other_certificate
                || old.tls.options_of(host) != new.tls.options_of(host)
                || self.tls_options.contains(&**options)
        })
    }
}

/// Child routers are left out, because their parents count the same requests.
fn by_host(compiled: &Compiled) -> ByHost<'_> {
    let mut all = ByHost::new();
    for router in active(compiled).filter(|it| it.report.options.parent_refs.is_empty()) {
        for host in exact_hosts(router) {
            all.entry(host).or_default().push(router);
        }
    }
    all
}

fn changed_tls_options(before: &Compiled, after: &Compiled) -> BTreeSet<String> {
    let changed = after.memory.sources.iter().flat_map(|(provider, new)| {
        let old = before.memory.sources.get(provider).cloned().unwrap_or_default();
        let differences = old.tls_options.differences(&new.tls_options, |old, new| old == new);
        // `default` has no provider.
        let names = differences.into_iter().map(|it| it.key);
        names.flat_map(|name| [name.to_string(), format!("{name}@{provider}")]).collect::<Vec<_>>()
    });
    changed.collect()
}
