//! Compares the startup options of peers. They exchange keyed digests, so no value leaves its machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aws_lc_rs::hmac;
use pontoon_cluster::PeerStatus;
use pontoon_startup::shared::SharedOptions;
use serde::{Deserialize, Serialize};

use super::{Kind, PeerProblem, problem};

const DIGEST_BYTES: usize = 8;
/// Options that one problem lists.
const LISTED_MAX: usize = 12;

/// The [`SharedOptions`] of a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Digests {
    /// Differs between releases, which have other options and defaults, and while the cluster secret is rotated.
    scheme: String,
    values: BTreeMap<String, String>,
    ports: BTreeMap<String, u16>,
    waived: BTreeSet<String>,
}

impl Digests {
    pub(super) fn new(
        SharedOptions { mut values, ports, waived }: SharedOptions,
        key: &[u8],
    ) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let digest = |text: &str| {
            pontoon_base::hex::lower(
                hmac::sign(&key, text.as_bytes()).as_ref().split_at(DIGEST_BYTES).0,
            )
        };
        for (path, value) in &mut values {
            *value = digest(&format!("{path}={value}"));
        }
        Self { scheme: digest(env!("CARGO_PKG_VERSION")), values, ports, waived }
    }
}

pub(super) struct Peer<'a> {
    pub(super) status: &'a PeerStatus,
    pub(super) digests: &'a Digests,
}

/// A problem for each peer that differs from the most typical one, so that all peers report the same.
pub(super) fn find(peers: &[Peer<'_>]) -> Vec<PeerProblem> {
    let distance =
        |peer: &Peer<'_>| peers.iter().map(|it| differences(peer, it).len()).sum::<usize>();
    let mut by_distance: Vec<_> = peers.iter().collect();
    by_distance.sort_by_cached_key(|peer| (distance(peer), peer.status.name.clone()));
    let compare = |peer: &Peer<'_>| {
        let mut comparable =
            by_distance.iter().filter(|it| it.digests.scheme == peer.digests.scheme);
        let typical = comparable.clone().next()?;
        // The typical peer may do without an option in which the others differ.
        let complete = comparable.find(|it| it.digests.waived.is_subset(&peer.digests.waived))?;
        describe(peer, typical).or_else(|| describe(peer, complete))
    };
    peers.iter().filter_map(compare).collect()
}

fn describe(peer: &Peer<'_>, typical: &Peer<'_>) -> Option<PeerProblem> {
    let (name, other) = (&peer.status.name, &typical.status.name);
    let paths = Some(differences(peer, typical)).filter(|paths| !paths.is_empty())?;
    let line = |path: &&str| match [peer, typical].map(|it| it.digests.values.contains_key(*path)) {
        [true, true] => format!("`{path}` differs."),
        [true, false] => format!("`{path}` is set on {name}, but not on {other}."),
        [false, _] => format!("`{path}` is not set on {name}."),
    };
    let mut lines: Vec<_> = paths.iter().take(LISTED_MAX).map(line).collect();
    if paths.len() > LISTED_MAX {
        lines.push(format!("And {} more.", paths.len() - LISTED_MAX));
    }
    let title = format!("{name} has other startup options than {other}");
    let hint = "Give all peers the same options, and run `pontoon reload --all`.";
    Some(problem(Kind::StartupOptions, name, title, lines.join(" "), hint))
}

/// The paths that differ, without those below another one.
fn differences<'a>(one: &Peer<'a>, other: &Peer<'a>) -> Vec<&'a str> {
    let (ours, theirs) = (one.digests, other.digests);
    if ours.scheme != theirs.scheme || ours == theirs {
        return Vec::new();
    }
    let compares_ports = machine(one.status) != machine(other.status);
    let differs = |path: &&str| {
        ours.values.get(*path) != theirs.values.get(*path)
            || (compares_ports && ours.ports.get(*path) != theirs.ports.get(*path))
    };
    let paths = ours.values.keys().chain(theirs.values.keys()).map(String::as_str);
    let paths: BTreeSet<&str> = paths.filter(differs).collect();
    let is_outermost = |path: &&str| {
        !path.match_indices(['.', '[']).any(|(at, _)| paths.contains(path.split_at(at).0))
    };
    // A missing entry point is a problem of its own kind.
    let is_entry_point = |path: &str| {
        let address = format!("{path}.address");
        ours.ports.contains_key(&address) || theirs.ports.contains_key(&address)
    };
    let is_waived = |path: &str| ours.waived.contains(path) || theirs.waived.contains(path);
    let outermost = paths.iter().copied().filter(is_outermost);
    outermost.filter(|path| !is_entry_point(path) && !is_waived(path)).collect()
}

fn machine(peer: &PeerStatus) -> &str {
    let host = peer.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) { "localhost" } else { host }
}
