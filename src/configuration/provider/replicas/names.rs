//! Decides which of several different objects keeps their common name. The others are named `NAME-DIGEST`.
//!
//! Other providers refer to the plain name, so it must not pass to an unrelated container while its holder is recreated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::members::Definition;
use super::replica::{Role, kind};
use super::route::Route;
use super::{Conflicts, Context, Host};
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
        // Another host's middleware is no successor, even if its container has the same name: it may have other passwords.
        let scoped = |it: Definition<'_>, text: &str| match kind(it.key) {
            "middlewares" => format!("{text}@{}", it.host.name),
            _ => text.to_owned(),
        };
        let routes = group.iter().flat_map(|&it| {
            it.routers().map(move |router| scoped(it, &Route::of(router.shape()).identity()))
        });
        Self {
            digest: digest(identity),
            routes: routes.collect(),
            applications: group.iter().map(|it| scoped(*it, &it.replica.application)).collect(),
            vacant_since: None,
        }
    }

    /// For a middleware: the applications that define it, each with its host.
    fn places(&self) -> impl Iterator<Item = (&str, &str)> {
        self.applications.iter().filter_map(|it| it.split_once('@'))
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
    /// What a contested key means to containers whose host does not define it: by host, or else under the empty name.
    borrowed: BTreeMap<&'a str, BTreeMap<String, String>>,
    conflicts: Conflicts,
}

impl<'a> Names<'a> {
    pub(super) fn new(context: Context<'a>) -> Self {
        Self {
            context,
            derived: BTreeMap::new(),
            borrowed: BTreeMap::new(),
            conflicts: Conflicts::default(),
        }
    }

    /// Names the groups that define `key`.
    pub(super) fn assign(
        &mut self,
        key: &'a str,
        groups: Vec<Vec<Definition<'a>>>,
        identify: impl Fn(Definition<'a>) -> String,
    ) -> Groups<'a> {
        if groups.len() == 1 && !self.context.previous.claims.contains_key(key) {
            return groups.into_iter().map(|group| (key.to_owned(), group)).collect();
        }
        let identities: Vec<String> = (groups.iter())
            .map(|group| group.iter().map(|it| identify(*it)).min().unwrap_or_default())
            .collect();
        let claim = |(group, identity): (&Vec<Definition<'a>>, &String)| {
            // Groups with an equal rule are apart because of their projects, or because one stays on its host.
            let is_ambiguous = identities.iter().filter(|it| *it == identity).count() > 1;
            let cause = group.iter().filter(|_| is_ambiguous).map(|it| {
                let host = if it.object.is_confined { it.host.name.as_str() } else { "" };
                format!("{} {}{host}", it.replica.application, it.replica.is_local)
            });
            Claim::new(group, &format!("{identity}{}", cause.min().unwrap_or_default()))
        };
        let claims: Vec<Claim> = groups.iter().zip(&identities).map(claim).collect();
        let all = || groups.iter().map(Vec::as_slice).zip(&claims);
        let running: Vec<_> =
            all().filter(|(group, _)| !group.iter().all(|it| it.object.has_vanished())).collect();
        let holder = self.choose(key, &running);
        let own = all().find(|(group, _)| self.is_own(group, &holder)).map(|(_, claim)| claim);
        let final_key = |claim: &Claim| {
            if claim == own.unwrap_or(&holder) {
                key.to_owned()
            } else {
                format!("{key}-{}", claim.digest)
            }
        };
        let borrowed = self.borrowed.entry(key).or_default();
        if own.is_some() {
            borrowed.insert(String::new(), final_key(&holder));
        }
        // On the former holder's host, a container without a vanished copy has been deployed since.
        if let [(group, only)] = running.as_slice()
            && holder.vacant_since.is_some()
        {
            let hosts =
                holder.places().filter(|(_, host)| group.iter().all(|it| it.host.name != *host));
            borrowed.extend(hosts.map(|(_, host)| (host.to_owned(), final_key(only))));
        }
        let mut named = Groups::new();
        for (group, claim) in groups.iter().cloned().zip(&claims) {
            let derived = final_key(claim);
            if derived == key {
                named.insert(key.to_owned(), group);
                continue;
            }
            for definition in &group {
                self.derived.entry(key).or_default().insert(definition.rank, derived.clone());
                let by_host = self.conflicts.renamed.entry(key.to_owned()).or_default();
                by_host.insert(definition.host.name.clone(), name_in(&derived));
            }
            named.insert(derived, group);
        }
        if holder != Claim::default() && (own.is_some() || self.derived.contains_key(key)) {
            self.conflicts.claims.insert(key.to_owned(), holder);
        }
        named
    }

    /// Whether a group has the name on this peer, although another host's has it in the cluster.
    fn is_own(&self, group: &[Definition<'_>], holder: &Claim) -> bool {
        let Some(home) = self.context.home else { return false };
        let is_version = |it: &Definition<'_>| {
            it.object.has_vanished()
                || (it.object.is_confined && holder.applications.contains(&it.replica.application))
                || holder.places().any(|(name, _)| name == it.replica.application)
        };
        holder.places().all(|(_, host)| host != home.name)
            && group
                .iter()
                .any(|it| it.host.name == home.name && (it.replica.is_local || is_version(it)))
    }

    /// The claim of the previous holder or its successor, or else of the group that was there first.
    fn choose(&self, key: &str, groups: &[(&[Definition<'a>], &Claim)]) -> Claim {
        let now = self.context.now_seconds;
        let previous =
            self.context.previous.claims.get(key).filter(|claim| !claim.has_expired(now));
        if let Some(previous) = previous
            && groups.iter().all(|(_, claim)| !claim.likeness(previous).contains(&true))
        {
            return Claim { vacant_since: previous.vacant_since.or(Some(now)), ..previous.clone() };
        }
        let best = groups.iter().copied().max_by_key(|&(group, claim)| {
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
        !self.borrowed.is_empty()
    }

    /// The final key of a definition that has not kept its name.
    pub(super) fn derived(&self, definition: Definition<'_>) -> Option<&str> {
        self.derived.get(definition.key)?.get(&definition.rank).map(String::as_str)
    }

    /// The final key that the containers of `host` mean by a name that they do not define, unless it is the plain one.
    pub(super) fn borrowed(&self, key: &str, host: &Host) -> Option<&str> {
        let by_host = self.borrowed.get(key)?;
        by_host.get(&host.name).or_else(|| by_host.get("")).map(String::as_str)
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
