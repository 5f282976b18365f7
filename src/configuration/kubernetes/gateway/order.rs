//! The precedence among routes that match the same requests: the oldest wins, then the first by namespace and name. Within a
//! route, the first rule wins.
//!
//! Gateway API: `HTTPRoute`, "hostnames" and "matches". Routes arrive here in that order. Of two identical rules, only the first
//! gets a router, as in Traefik. Traefik's priorities are raised where they would violate the order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::hosts::Precision;
use super::rules::Rank;
use crate::draft::{Draft, Place};

/// The rules and routers added so far.
#[derive(Default)]
pub(super) struct Order {
    taken: BTreeMap<Claim, Owner>,
    ranked: Vec<Ranked>,
}

/// A match that only one router can own.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub(super) entry_point: String,
    pub(super) protocol: String,
    pub(super) rule: String,
}

/// A rule of a route.
#[derive(Clone, PartialEq)]
struct Owner {
    /// Such as ``HTTPRoute `a/b` ``.
    route: String,
    number: usize,
}

/// A router whose priority is still open.
pub(super) struct Ranked {
    pub(super) place: Place,
    pub(super) router: String,
    pub(super) entry_point: String,
    /// Hosts that it is for, all equally precise. Empty: all.
    pub(super) hosts: Vec<String>,
    pub(super) rank: (Precision, Rank),
    /// Its minimum priority, which is raised if the order requires it.
    pub(super) priority: i64,
}

/// The result of claiming a rule.
pub(super) enum Verdict {
    Served,
    /// It was already added through another listener.
    Known,
    /// Another rule has it: a sentence.
    Taken(String),
}

impl Order {
    /// Claims a rule for an entry point and protocol, unless it is taken.
    pub(super) fn take(&mut self, claim: Claim, route: String, number: usize) -> Verdict {
        let own = Owner { route, number };
        match self.taken.entry(claim) {
            Entry::Vacant(free) => {
                free.insert(own);
                Verdict::Served
            }
            Entry::Occupied(other) if *other.get() == own => Verdict::Known,
            Entry::Occupied(other) => {
                let Owner { route, number: first } = other.get();
                let entry_point = &other.key().entry_point;
                Verdict::Taken(format!(
                    "rule {number} is not served at the entry point `{entry_point}`: rule {first} of {route} matches the same, and \
                     comes first"
                ))
            }
        }
    }

    /// Records an added router. Earlier ones win.
    pub(super) fn rank(&mut self, router: Ranked) {
        self.ranked.push(router);
    }

    /// Assigns priorities, so that the more specific of two overlapping routers wins.
    pub(super) fn finish(self, draft: &mut Draft) {
        let mut ranked = self.ranked;
        ranked.reverse();
        ranked.sort_by_key(|router| router.rank);
        // The highest priority so far, by section, entry point and host. Less specific routers come first.
        let mut highest = BTreeMap::<(&str, String, String), i64>::new();
        for Ranked { place, router, entry_point, hosts, priority, .. } in ranked {
            let hosts = if hosts.is_empty() { vec![String::new()] } else { hosts };
            let at = |host: String| (place.0, entry_point.clone(), host);
            let met = hosts.iter().flat_map(|host| above(host));
            let below = met.filter_map(|host| highest.get(&at(host))).max();
            let priority = below.map_or(priority, |below| priority.max(below + 1));
            highest.extend(hosts.into_iter().map(|host| (at(host), priority)));
            draft.set(place, &router, "priority", priority.into());
        }
    }
}

/// A host and all wildcards that match it, including the empty name for all hosts.
fn above(host: &str) -> impl Iterator<Item = String> {
    let own = Some(host.to_owned()).filter(|host| !host.is_empty());
    let name = host.trim_start_matches("*.");
    let parents = name.match_indices('.').filter_map(|(place, _)| name.get(place..));
    let parents: Vec<String> = parents.map(|parent| format!("*{parent}")).collect();
    own.into_iter().chain(parents).chain([String::new()])
}
