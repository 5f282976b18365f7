//! Decides which of several different objects keeps their common name. The others are named `NAME-DIGEST`.
//!
//! Other providers refer to the plain name, so it must not pass to an unrelated container while its holder is recreated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::members::Definition;
use super::replica::Role;
use super::route::Route;
use super::{Conflicts, Context};
use crate::digest_of;

/// How long a contested name stays reserved after its holder's last container has gone.
pub(super) const RESERVED_SECONDS: u64 = 60;

/// Describes the holder of a contested name, so that it and its next release are recognized.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    digest: String,
    routes: BTreeSet<String>,
    applications: BTreeSet<String>,
    vacant_since: Option<u64>,
}

impl Claim {
    fn new(group: &[Definition<'_>], identity: &str) -> Self {
        let routers = group.iter().flat_map(|it| it.routers());
        Self {
            digest: digest(identity),
            routes: routers.map(|it| Route::of(it.shape()).identity()).collect(),
            applications: group.iter().map(|it| it.replica.application.clone()).collect(),
            vacant_since: None,
        }
    }

    pub(super) fn has_expired(&self, now_seconds: u64) -> bool {
        self.vacant_since.is_some_and(|since| now_seconds.abs_diff(since) >= RESERVED_SECONDS)
    }

    /// What both have in common, the strongest evidence first.
    fn likeness(&self, other: &Self) -> [bool; 3] {
        [
            self.digest == other.digest,
            !self.routes.is_disjoint(&other.routes),
            !self.applications.is_disjoint(&other.applications),
        ]
    }
}

/// Definitions that become one object, by its final key.
pub(super) type Groups<'a> = BTreeMap<String, Vec<Definition<'a>>>;

pub(super) struct Names<'a> {
    context: Context<'a>,
    /// Final keys, by the original key and the rank of the container.
    derived: BTreeMap<&'a str, BTreeMap<usize, String>>,
    conflicts: Conflicts,
}

impl<'a> Names<'a> {
    pub(super) fn new(context: Context<'a>) -> Self {
        Self { context, derived: BTreeMap::new(), conflicts: Conflicts::default() }
    }

    /// Names the groups that define `key`. `identify` must differ between groups.
    pub(super) fn assign(
        &mut self,
        key: &'a str,
        groups: Vec<Vec<Definition<'a>>>,
        identify: impl Fn(Definition<'a>) -> String,
    ) -> Groups<'a> {
        if groups.len() == 1 && !self.context.previous.claims.contains_key(key) {
            return groups.into_iter().map(|group| (key.to_owned(), group)).collect();
        }
        let claim = |group: &Vec<Definition<'a>>| {
            Claim::new(group, &group.iter().map(|it| identify(*it)).min().unwrap_or_default())
        };
        let claims: Vec<Claim> = groups.iter().map(claim).collect();
        let holder = self.choose(key, &groups, &claims);
        let mut named = Groups::new();
        for (group, claim) in groups.into_iter().zip(&claims) {
            if *claim == holder {
                named.insert(key.to_owned(), group);
                continue;
            }
            let derived = format!("{key}-{}", claim.digest);
            for definition in &group {
                self.derived.entry(key).or_default().insert(definition.rank, derived.clone());
                let by_host = self.conflicts.renamed.entry(key.to_owned()).or_default();
                by_host.insert(definition.host.name.clone(), name_in(&derived));
            }
            named.insert(derived, group);
        }
        if self.derived.contains_key(key) {
            self.conflicts.claims.insert(key.to_owned(), holder);
        }
        named
    }

    /// The claim of the previous holder or its successor, or else of the group that was there first.
    fn choose(&self, key: &str, groups: &[Vec<Definition<'a>>], claims: &[Claim]) -> Claim {
        let now = self.context.now_seconds;
        let previous =
            self.context.previous.claims.get(key).filter(|claim| !claim.has_expired(now));
        if let Some(previous) = previous
            && claims.iter().all(|claim| !claim.likeness(previous).contains(&true))
        {
            return Claim { vacant_since: previous.vacant_since.or(Some(now)), ..previous.clone() };
        }
        let best = groups.iter().zip(claims).max_by_key(|&(group, claim)| {
            // Whoever names a middleware gets a guard if any version of it is one.
            let is_guard = group.iter().any(|it| it.object.role != Role::None);
            let is_valid = group.iter().any(|it| !it.object.is_invalid);
            let age = group.iter().map(|it| (it.replica.sequence, it.replica.created)).min();
            let likeness = previous.map(|previous| claim.likeness(previous));
            (is_valid, is_guard, likeness, Reverse(age), &claim.digest)
        });
        best.map(|(_, claim)| claim.clone()).unwrap_or_default()
    }

    pub(super) fn has_derived(&self) -> bool {
        !self.derived.is_empty()
    }

    /// The final key of a definition that has not kept its name.
    pub(super) fn derived(&self, definition: Definition<'_>) -> Option<&str> {
        self.derived.get(definition.key)?.get(&definition.rank).map(String::as_str)
    }

    pub(super) fn finish(self) -> Conflicts {
        self.conflicts
    }
}

/// The suffix of a derived name.
pub(super) fn digest(identity: &str) -> String {
    digest_of([("", identity.as_bytes())].into_iter())
}

/// `NAME` in `http/routers/NAME`.
pub(super) fn name_in(key: &str) -> String {
    percent_decode_str(key.rsplit('/').next().unwrap_or_default()).decode_utf8_lossy().into_owned()
}
