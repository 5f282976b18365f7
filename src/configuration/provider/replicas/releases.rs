//! Compares the releases that the hosts of a service run. A page needs the scripts of its own release, so with `localFirst` a peer
//! that fills a gap keeps to one.

use std::collections::{BTreeMap, BTreeSet};

use super::Merge;
use super::members::Definition;

/// Messages show this many of the 64 digits of an image's ID.
const SHOWN_DIGITS: usize = 12;

/// The releases of each host, by its name.
type ByHost<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

fn by_host<'a>(replicas: &[Definition<'a>]) -> ByHost<'a> {
    let mut all = ByHost::new();
    for Definition { host, replica, .. } in replicas.iter().copied() {
        all.entry(&host.name).or_default().insert(&replica.release);
    }
    all
}

/// The hosts that run the release of `home`, or else that of most other hosts; in a tie, the newest. During a rolling deploy, this
/// changes from the old release to the new one only once.
pub(super) fn leading_hosts<'a>(replicas: &[Definition<'a>], home: &str) -> BTreeSet<&'a str> {
    let mut others = by_host(replicas);
    let own = others.remove(home);
    let hosts_with = |releases: &BTreeSet<&str>| -> BTreeSet<&'a str> {
        others.iter().filter(|(_, it)| *it == releases).map(|(host, _)| *host).collect()
    };
    let leading = others.values().max_by_key(|releases| {
        let hosts = hosts_with(releases);
        let members = replicas.iter().filter(|it| hosts.contains(it.host.name.as_str()));
        let newest = members.map(|it| (it.replica.created, it.replica.sequence)).max();
        (own.as_ref() == Some(*releases), hosts.len(), newest)
    });
    leading.map(hosts_with).unwrap_or_default()
}

impl Merge<'_> {
    /// Notes the replicas of a service if their hosts run different releases.
    pub(super) fn note_releases(&mut self, key: &str, group: &[Definition<'_>]) {
        let mut running = group.to_vec();
        running.retain(|it| it.is_live() && it.replica.serves && !it.replica.release.is_empty());
        if by_host(&running).into_values().collect::<BTreeSet<_>>().len() < 2 {
            return;
        }
        let describe = |it: &Definition<'_>| {
            let release = &it.replica.release;
            let is_digest = release.len() == 64;
            let shown =
                release.get(..SHOWN_DIGITS).filter(|_| is_digest).unwrap_or(release.as_str());
            format!("{} runs {shown}", it.container())
        };
        let replicas: BTreeSet<String> = running.iter().map(describe).collect();
        // Containers with several services are reported only once.
        if !self.notes.differing_releases.values().any(|it| *it == replicas) {
            self.notes.differing_releases.insert(self.qualified(key), replicas);
        }
    }
}
