//! Decides which object keeps a name that the labels of several Docker containers use for different objects.
//!
//! This is one step of the merge (`mod.rs`), which combines the labels of the containers on all Docker hosts.
//!
//! Suppose that a shop and a blog both define a router `web`, with different rules. Both routers must be served, so the
//! name is *contested*. One router, the *holder*, keeps the *plain* name `web`. The other router gets the *derived*
//! name `web-DIGEST`.
//!
//! Files and other providers refer to the plain name, as `web@docker`. If the shop holds the name, it must not pass to
//! the blog while the shop's container is recreated. Each merge therefore leaves a *claim*, a description of the
//! holder, for the next merge. If the holder is gone, the name stays *reserved* (unused) for [`RESERVED_SECONDS`].
//!
//! A [`ContainerDefinition`] is a router, service or middleware as the labels of one container (its `replica`) define
//! it. A group is the definitions that merge into one object, and its *final key* is its key in the result, such as
//! `http/routers/web-DIGEST`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use super::members::ContainerDefinition;
use super::replica::{Role, kind};
use super::route::Route;
use super::{Conflicts, Context, Host};
use crate::digest_of;

/// How long a contested name stays reserved after its holder's last container has gone.
pub(super) const RESERVED_SECONDS: u64 = 60;

/// Stands for every host that has no entry of its own in `Names::default_targets`.
const ANY_HOST: &str = "";

/// Describes a group of definitions. The holder's claim is kept for the next merge, which uses it to recognize the
/// holder even if a deploy has changed the holder's labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    /// The digest of the text that identifies the group. It is also the suffix of the group's derived name.
    digest: String,
    /// The routes (rule, entry points and use of TLS) of all routers in the group's containers. For a middleware, each
    /// ends in `@HOST`.
    routes: BTreeSet<String>,
    /// The applications (Compose services, or else container names) of the group's containers. For a middleware, each
    /// ends in `@HOST`.
    applications: BTreeSet<String>,
    /// When the holder's last container went away, in seconds since 1970. It is set only while the name is reserved.
    vacant_since: Option<u64>,
}

impl Claim {
    /// Describes `group`. `identity` is a text that differs from those of the other groups with the same name.
    fn new(group: &[ContainerDefinition<'_>], identity: &str) -> Self {
        // A middleware on another host must not be recognized as the holder, even if it has the same route and
        // application, because it may have other passwords. The host's name is appended to prevent that match.
        let with_host_if_middleware =
            |definition: ContainerDefinition<'_>, text: &str| match kind(definition.key) {
                "middlewares" => format!("{text}@{}", definition.host.name),
                _ => text.to_owned(),
            };
        let routes = group.iter().flat_map(|&definition| {
            definition.routers().map(move |router| {
                with_host_if_middleware(definition, &Route::of(router.options()).identity())
            })
        });
        Self {
            digest: digest(identity),
            routes: routes.collect(),
            applications: group
                .iter()
                .map(|definition| {
                    with_host_if_middleware(*definition, &definition.replica.application)
                })
                .collect(),
            vacant_since: None,
        }
    }

    /// For a middleware, returns the applications that define it, as pairs of application and host. For a router or
    /// service it returns nothing, because their claims record no hosts.
    fn applications_with_hosts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.applications.iter().filter_map(|application| application.split_once('@'))
    }

    /// Whether the name was reserved, and the reservation has ended.
    pub(super) fn has_expired(&self, now_seconds: u64) -> bool {
        self.vacant_since.is_some_and(|since| now_seconds.abs_diff(since) >= RESERVED_SECONDS)
    }

    /// Returns three signs that both claims describe the same object: an equal digest, a common route, and a common
    /// application. The strongest sign comes first, so a greater array means a closer match.
    fn similarity(&self, other: &Self) -> [bool; 3] {
        [
            self.digest == other.digest,
            !self.routes.is_disjoint(&other.routes),
            !self.applications.is_disjoint(&other.applications),
        ]
    }
}

/// The definitions that become one object, by the object's final key.
pub(super) type DefinitionsByFinalKey<'a> = BTreeMap<String, Vec<ContainerDefinition<'a>>>;

/// The naming decisions of one merge.
pub(super) struct Names<'a> {
    context: Context<'a>,
    /// The final keys of the renamed definitions, by their original key and then by their `container_index`.
    derived: BTreeMap<&'a str, BTreeMap<usize, String>>,
    /// Where a reference to a contested name leads, if the host of the referring container does not define that name.
    /// It maps the contested key, and then the referring host or [`ANY_HOST`], to a final key. Every contested key has
    /// an entry. If its inner map has no match, the reference keeps the plain name.
    default_targets: BTreeMap<&'a str, BTreeMap<String, String>>,
    /// The claims for the next merge, and the renamed objects for the operator.
    conflicts: Conflicts,
}

impl<'a> Names<'a> {
    pub(super) fn new(context: Context<'a>) -> Self {
        Self {
            context,
            derived: BTreeMap::new(),
            default_targets: BTreeMap::new(),
            conflicts: Conflicts::default(),
        }
    }

    /// Gives a final key to each of `groups`, which are different objects that all have the key `key` in their labels.
    /// `identify` returns the text from which a derived name is computed, such as a router's route.
    pub(super) fn assign(
        &mut self,
        key: &'a str,
        groups: Vec<Vec<ContainerDefinition<'a>>>,
        identify: impl Fn(ContainerDefinition<'a>) -> String,
    ) -> DefinitionsByFinalKey<'a> {
        // The usual case: the name is not contested, and was not in the previous merge either.
        if groups.len() == 1 && !self.context.previous.claims.contains_key(key) {
            return groups.into_iter().map(|group| (key.to_owned(), group)).collect();
        }

        // Step 1: describe each group by a claim.
        let claims = claims_of(&groups, identify);

        // Step 2: choose the holder. Groups that consist only of vanished middlewares (the invalid copies that remain
        // when the defining container stops) cannot become the holder.
        let groups_with_claims = || groups.iter().map(Vec::as_slice).zip(&claims);
        let eligible_groups: Vec<_> = groups_with_claims()
            .filter(|(group, _)| !group.iter().all(|definition| definition.object.has_vanished()))
            .collect();
        let holder = self.choose_holder(key, &eligible_groups);

        // Step 3: decide which group has the plain name in this result. That is the holder, unless a group on this peer
        // overrides the holder for this peer alone.
        let this_peer_claim = groups_with_claims()
            .find(|(group, _)| self.keeps_name_on_this_peer(group, &holder))
            .map(|(_, claim)| claim);
        let final_key = |claim: &Claim| {
            let has_plain_name = claim == this_peer_claim.unwrap_or(&holder);
            if has_plain_name { key.to_owned() } else { format!("{key}-{}", claim.digest) }
        };

        // Step 4: decide where the name leads for containers whose own host does not define it. By default they keep
        // the plain name, and so get the holder.
        let target_by_host = self.default_targets.entry(key).or_default();
        if this_peer_claim.is_some() {
            // This peer's group has the plain name here. These containers must still get the holder, as they do on
            // every other peer.
            target_by_host.insert(ANY_HOST.to_owned(), final_key(&holder));
        }
        // Step 4 has a special case for middlewares. Suppose that the holder of `auth` on host A is gone, so the plain
        // name is reserved and leads nowhere, and the only other `auth` is on host B. A container on A that ran beside
        // the holder keeps a vanished copy of it, and never consults `default_targets`. Any other container on A was
        // started after the holder had gone, so its `auth` can only mean the one on B.
        if let [(remaining_group, remaining_claim)] = eligible_groups.as_slice()
            && holder.vacant_since.is_some()
        {
            // A host that defines the remaining middleware itself needs no entry.
            let former_hosts = holder.applications_with_hosts().filter(|(_, host)| {
                remaining_group.iter().all(|definition| definition.host.name != *host)
            });
            target_by_host.extend(
                former_hosts.map(|(_, host)| (host.to_owned(), final_key(remaining_claim))),
            );
        }

        // Step 5: name the groups, and record the renamed definitions.
        let mut named = DefinitionsByFinalKey::new();
        for (group, claim) in groups.iter().cloned().zip(&claims) {
            let group_key = final_key(claim);
            if group_key == key {
                named.insert(key.to_owned(), group);
                continue;
            }
            for definition in &group {
                self.derived
                    .entry(key)
                    .or_default()
                    .insert(definition.container_index, group_key.clone());
                let by_host = self.conflicts.renamed.entry(key.to_owned()).or_default();
                by_host.insert(definition.host.name.clone(), name_in(&group_key));
            }
            named.insert(group_key, group);
        }

        // Step 6: keep the holder's claim for the next merge, as long as the name is contested.
        let has_holder = holder != Claim::default();
        let is_contested = this_peer_claim.is_some() || self.derived.contains_key(key);
        if has_holder && is_contested {
            self.conflicts.claims.insert(key.to_owned(), holder);
        }
        named
    }

    /// Whether `group` gets the plain name on this peer, whichever group is the `holder`. This applies only with
    /// `runsOn: eachPeer`, where each peer merges for itself and `this_peer` is set. The peer then prefers an object of
    /// its own host if the object is served only there, is a vanished middleware, or is this host's version of an
    /// object of the holder's application.
    fn keeps_name_on_this_peer(&self, group: &[ContainerDefinition<'_>], holder: &Claim) -> bool {
        let Some(this_peer) = self.context.this_peer else { return false };
        let overrides_holder = |definition: &ContainerDefinition<'_>| {
            let application = &definition.replica.application;
            // `is_local_only` is the label `traefik.docker.local=true`.
            let is_served_only_here = definition.replica.is_local_only;
            // Another host's middleware must not replace a vanished middleware.
            let has_vanished = definition.object.has_vanished();
            // A confined object is one that `localFirst` keeps on its own host, so it never merges with the holder.
            let is_confined_copy_of_holder =
                definition.object.is_confined && holder.applications.contains(application);
            let is_middleware_of_holders_application =
                holder.applications_with_hosts().any(|(name, _)| name == application.as_str());
            is_served_only_here
                || has_vanished
                || is_confined_copy_of_holder
                || is_middleware_of_holders_application
        };

        // A middleware that holds the name and is itself on this peer is never overridden.
        let is_holder_on_this_peer =
            holder.applications_with_hosts().any(|(_, host)| host == this_peer.name);
        !is_holder_on_this_peer
            && group.iter().any(|definition| {
                definition.host.name == this_peer.name && overrides_holder(definition)
            })
    }

    /// Chooses the holder of `key` among `groups`, and returns its claim. While the name is reserved, it returns the
    /// claim of the absent holder. With neither a group nor a reservation, it returns the default claim.
    fn choose_holder(&self, key: &str, groups: &[(&[ContainerDefinition<'a>], &Claim)]) -> Claim {
        let now = self.context.now_seconds;
        let previous =
            self.context.previous.claims.get(key).filter(|claim| !claim.has_expired(now));
        // If no group resembles the previous holder in any way, that holder is gone. Reserve the name for its return.
        if let Some(previous) = previous
            && groups.iter().all(|(_, claim)| !claim.similarity(previous).contains(&true))
        {
            return Claim { vacant_since: previous.vacant_since.or(Some(now)), ..previous.clone() };
        }

        // Prefer a valid group, then a guard (a middleware that can reject requests), then the group most like the
        // previous holder, then the oldest group. The digest only breaks ties.
        let best = groups.iter().copied().max_by_key(|&(group, claim)| {
            // If one middleware of this name is a guard, a reference to the plain name may rely on being protected.
            let is_guard = group.iter().any(|definition| definition.object.role != Role::NotGuard);
            let is_valid = group.iter().any(|definition| !definition.object.is_invalid);
            // `sequence` counts up as containers appear, so both numbers are lower for an older container.
            let oldest_container = group
                .iter()
                .map(|definition| (definition.replica.sequence, definition.replica.created))
                .min();
            let similarity = previous.map(|previous| claim.similarity(previous));
            (is_valid, is_guard, similarity, Reverse(oldest_container), &claim.digest)
        });
        best.map_or_default(|(_, claim)| claim.clone())
    }

    /// Whether any name is contested, so that references may need rewriting.
    pub(super) fn has_contested_name(&self) -> bool {
        !self.default_targets.is_empty()
    }

    /// Returns the final key of a renamed definition, or `None` if it has kept the plain name.
    pub(super) fn derived_key(&self, definition: ContainerDefinition<'_>) -> Option<&str> {
        self.derived.get(definition.key)?.get(&definition.container_index).map(String::as_str)
    }

    /// Returns the final key to which a reference to `key` leads, for a container on a `host` that does not define
    /// `key`. Returns `None` if the reference keeps the plain name.
    pub(super) fn default_target(&self, key: &str, host: &Host) -> Option<&str> {
        let by_host = self.default_targets.get(key)?;
        by_host.get(&host.name).or_else(|| by_host.get(ANY_HOST)).map(String::as_str)
    }

    /// Returns the claims and the renamed objects of this merge.
    pub(super) fn finish(self) -> Conflicts {
        self.conflicts
    }
}

/// Returns a claim for each of `groups`, in the same order. `identify` is as in [`Names::assign`].
fn claims_of<'a>(
    groups: &[Vec<ContainerDefinition<'a>>],
    identify: impl Fn(ContainerDefinition<'a>) -> String,
) -> Vec<Claim> {
    // A group's identity is the least of its definitions' identities, so that it does not depend on their order.
    let identities: Vec<String> = groups
        .iter()
        .map(|group| group.iter().map(|definition| identify(*definition)).min().unwrap_or_default())
        .collect();
    let describe = |(group, identity): (&Vec<ContainerDefinition<'a>>, &String)| {
        // Two groups can have one identity, such as an equal rule, and still be separate objects: they belong to
        // different Compose projects, or one of them is only served on its own host. Their derived names must
        // differ, so those distinctions are then added to the identity.
        let is_ambiguous = identities.iter().filter(|other| *other == identity).count() > 1;
        if !is_ambiguous {
            return Claim::new(group, identity);
        }
        let distinctions = group.iter().map(|definition| {
            let host =
                if definition.object.is_confined { definition.host.name.as_str() } else { "" };
            format!("{} {}{host}", definition.replica.application, definition.replica.is_local_only)
        });
        Claim::new(group, &format!("{identity}{}", distinctions.min().unwrap_or_default()))
    };
    groups.iter().zip(&identities).map(describe).collect()
}

/// Returns the suffix of a derived name.
pub(super) fn digest(identity: &str) -> String {
    digest_of([("", identity.as_bytes())].into_iter())
}

/// Returns the decoded name in a key: `NAME` for `http/routers/NAME`.
pub(super) fn name_in(key: &str) -> String {
    percent_decode_str(key.rsplit('/').next().unwrap_or_default()).decode_utf8_lossy().into_owned()
}
