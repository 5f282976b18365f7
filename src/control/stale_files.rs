//! Keeps a new leader from activating its files if they are older than what is active.
//!
//! Clocks and times of change cannot be compared between machines, so a peer goes by what it has seen: its files were
//! active once and were replaced, or it has started with files that differ from those of the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::{Cluster, Document, PeerStatus, Revision, Role};
use pontoon_provider::{Provider, digest_of, source_errors};
use tracing::error;

const INTERVAL: Duration = Duration::from_millis(500);

/// What this peer has seen of the files of each provider.
#[derive(Default)]
pub struct FileVersions(Mutex<BTreeMap<&'static str, Seen>>);

#[derive(Debug, Clone, Default)]
struct Seen {
    /// The digest of this peer's files.
    own: String,
    active: Active,
    origin: Origin,
}

/// The active document.
#[derive(Debug, Clone, Default)]
struct Active {
    digest: String,
    revision: Revision,
}

/// What is known about the age of this peer's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Origin {
    /// The process has started with them.
    #[default]
    Start,
    /// They were edited after the last change of the active document.
    Edited,
    /// They were active, or the active document has changed since their edit.
    NotNewer,
}

impl Seen {
    fn note(&mut self, own: String, active: Active) {
        if own == active.digest {
            self.origin = Origin::NotNewer;
        } else if !self.own.is_empty() && self.own != own {
            self.origin = Origin::Edited;
        } else if self.origin == Origin::Edited && self.active.revision != active.revision {
            self.origin = Origin::NotNewer;
        }
        (self.own, self.active) = (own, active);
    }

    /// `others` has the digest of each other voter, as far as it is known.
    fn is_stale(&self, others: &[Option<&str>]) -> bool {
        let alike = others.iter().filter(|digest| **digest == Some(&self.own)).count();
        if self.own == self.active.digest || alike == others.len() {
            return false;
        }
        match self.origin {
            Origin::Edited => false,
            Origin::NotNewer => true,
            Origin::Start => {
                others.contains(&Some(&self.active.digest)) && 2 * (alike + 1) <= others.len() + 1
            }
        }
    }
}

impl FileVersions {
    /// Reads the provider's files, and compares them with the active document. Returns their digest.
    pub(crate) async fn look(
        &self,
        provider: &dyn Provider,
        active: Option<Arc<Document>>,
    ) -> Option<String> {
        let (name, own) = (provider.name(), provider.digest().await?);
        let known = self.0.lock().get(name).map(|seen| seen.active.clone()).unwrap_or_default();
        let active = match active.filter(|active| active.revision != known.revision) {
            Some(active) => {
                let digest = move || {
                    let entries = active.entries.iter().map(|(key, entry)| (&**key, &*entry.bytes));
                    Active { digest: digest_of(entries), revision: active.revision }
                };
                tokio::task::spawn_blocking(digest).await.ok()?
            }
            None => known,
        };
        self.0.lock().entry(name).or_default().note(own.clone(), active);
        Some(own)
    }

    /// Returns once this peer, which leads, may publish its files.
    pub(crate) async fn wait_until_current(
        &self,
        cluster: &Cluster,
        provider: &dyn Provider,
        active: &Arc<Document>,
    ) {
        let (name, mut is_reported) = (provider.name(), false);
        while self.look(provider, Some(active.clone())).await.is_some() {
            let status = cluster.status();
            let is_other =
                |peer: &&PeerStatus| peer.role == Role::Voter && peer.name != status.name;
            let others = status.peers.iter().filter(is_other);
            let others: Vec<_> =
                others.map(|peer| peer.files.get(name).map(String::as_str)).collect();
            if !self.0.lock().get(name).is_some_and(|seen| seen.is_stale(&others)) {
                break;
            }
            if !std::mem::replace(&mut is_reported, true) {
                let text = format!(
                    "the files of the leader {} are older than the active configuration, which stays: deploy the current files there",
                    status.name
                );
                error!(provider = name, "{text}");
                source_errors::note(name, &[text]);
            }
            tokio::time::sleep(INTERVAL).await;
        }
        if is_reported {
            source_errors::start(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `steps` are this peer's digest and the active one, as it has seen them.
    fn is_stale(steps: &[(&str, &str)], others: [Option<&str>; 2]) -> bool {
        let mut seen = Seen::default();
        for (own, active) in steps {
            let revision =
                Revision(seen.active.revision.0 + u64::from(seen.active.digest != *active));
            seen.note((*own).to_owned(), Active { digest: (*active).to_owned(), revision });
        }
        seen.is_stale(&others)
    }

    #[test]
    fn files_that_were_replaced_stay_out_unless_all_voters_have_them() {
        let replaced = [("old", "old"), ("old", "new")];
        assert!(is_stale(&replaced, [Some("new"), Some("new")]));
        assert!(
            is_stale(&replaced, [Some("new"), Some("old")]),
            "only the former leader was edited"
        );
        assert!(is_stale(&replaced, [None, Some("old")]));
        assert!(!is_stale(&replaced, [Some("old"), Some("old")]));
    }

    #[test]
    fn an_edit_counts_even_if_it_goes_back() {
        assert!(!is_stale(&[("new", "new"), ("old", "new")], [Some("new"), Some("new")]));
    }

    #[test]
    fn an_edit_is_overtaken_by_a_later_change_although_it_was_never_seen_active() {
        assert!(is_stale(&[("a", "a"), ("b", "a"), ("b", "c")], [Some("c"), Some("c")]));
    }

    #[test]
    fn after_a_start_the_majority_decides() {
        assert!(is_stale(&[("old", "new")], [Some("new"), Some("new")]));
        assert!(!is_stale(&[("newer", "new")], [Some("newer"), Some("new")]));
        assert!(
            !is_stale(&[("newer", "new")], [None, Some("other")]),
            "nobody has the active files"
        );
    }
}
