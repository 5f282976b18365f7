//! Who is served where several routes ask for the same: the older one, and then the first by namespace and name. Within a
//! route it is the first rule.
//!
//! Gateway API: `HTTPRoute`, "hostnames" and "matches". Routes come here in that order. Of two with the very same rule only the
//! first has a router, as in Traefik. Where Traefik's priorities would say another order, they are raised.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::hosts::Precision;
use super::rules::Rank;
use crate::draft::{Draft, Place};

/// What has been served so far.
#[derive(Default)]
pub(super) struct Order {
    taken: BTreeMap<Claim, Owner>,
    ranked: Vec<Ranked>,
}

/// What only one router can have.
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
    /// It gets this one, or a higher one where others are in the way.
    pub(super) priority: i64,
}

/// What becomes of a rule.
pub(super) enum Verdict {
    Served,
    /// It is there already, by another listener.
    Known,
    /// Another rule has it: a sentence.
    Taken(String),
}

impl Order {
    /// Takes a rule at an entry point for a protocol, if nobody has it.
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

    /// Notes a router that has been added. Those that come first win.
    pub(super) fn rank(&mut self, router: Ranked) {
        self.ranked.push(router);
    }

    /// Gives routers their priorities: of two that may take the same request, the one that asks for more has the higher one.
    pub(super) fn finish(self, draft: &mut Draft) {
        let mut ranked = self.ranked;
        ranked.reverse();
        ranked.sort_by_key(|router| router.rank);
        // The highest so far, by section, entry point and host: what is less precise has come before.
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

/// A host and all wildcards that stand for it, with the empty name for all hosts.
fn above(host: &str) -> impl Iterator<Item = String> {
    let own = Some(host.to_owned()).filter(|host| !host.is_empty());
    let name = host.trim_start_matches("*.");
    let parents = name.match_indices('.').filter_map(|(place, _)| name.get(place..));
    let parents: Vec<String> = parents.map(|parent| format!("*{parent}")).collect();
    own.into_iter().chain(parents).chain([String::new()])
}
