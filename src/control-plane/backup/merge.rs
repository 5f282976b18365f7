//! What a restore takes from a backup, and what it leaves as it is.
//!
//! Only configuration is turned back. In a cluster that may descend from the backup, a credential that is missing was
//! revoked. Internal documents that are not named here stay as they are in such a cluster, so a new kind of credential
//! is safe by default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_acme::{operations, state as acme};
use pontoon_cluster::records::{Kind, Records};
use pontoon_cluster::{
    API_TOKENS, CLIENT_KEYS, Document, Documents, Expected, Invitation, MEMBERS, RETIRED,
    REVOKED_TOKENS, Restore, RestorePolicy, Revision, SERVER_STATES, Value, is_internal,
};
use pontoon_control::plan::maintenance;
use pontoon_control::providers::orphaned_documents;

/// The documents of credentials, and what their entries are called.
pub(crate) const CREDENTIALS: [(&str, &str); 2] =
    [(API_TOKENS, "API token"), (CLIENT_KEYS, "client key")];

/// Where the entries of a document come from.
enum Source {
    Backup,
    Cluster,
    /// The cluster's entry wins.
    Both,
}

pub(crate) struct Merge {
    /// The cluster may descend from the backup.
    is_descendant: bool,
    records: Arc<Records>,
    revoked_certificates: BTreeMap<String, Revision>,
}

impl Merge {
    pub(crate) fn new(is_descendant: bool, records: Arc<Records>) -> Self {
        Self { is_descendant, revoked_certificates: operations::revoked(&records), records }
    }

    /// A certificate of the backup that was stored after a revocation is the successor of the revoked one.
    pub(crate) fn note_certificate(&mut self, key: &str, stored: Revision) {
        if self.revoked_certificates.get(key).is_some_and(|revoked| *revoked < stored) {
            self.revoked_certificates.remove(key);
        }
    }

    fn source(&self, name: &str, current: Option<&Arc<Document>>, is_saved: bool) -> Source {
        if [MEMBERS, RETIRED, pontoon_cluster::LAST_BAN, pontoon_cluster::DRAINED].contains(&name) {
            return Source::Cluster;
        }
        let Some(current) = current else { return Source::Backup };
        let is_provided =
            orphaned_documents::provider_of(name).is_some() && !current.entries.is_empty();
        match name {
            _ if is_provided => Source::Cluster,
            // Running peers hash with this secret, and a backup has no sessions that need its own.
            pontoon_control::sessions::DOCUMENT => Source::Cluster,
            _ if acme::resolver_of(name).is_some() => Source::Both,
            _ if !is_internal(name) => Source::Backup,
            SERVER_STATES | maintenance::DOCUMENT => Source::Backup,
            // Routes of providers may need a file that was installed later.
            _ if pontoon_artifacts::backup::names_files(name) && is_saved => Source::Backup,
            Invitation::USES_DOCUMENT | REVOKED_TOKENS => Source::Both,
            acme::DOCUMENT if self.is_descendant => Source::Both,
            _ if self.is_descendant || !is_saved => Source::Cluster,
            API_TOKENS | CLIENT_KEYS => Source::Both,
            _ => Source::Backup,
        }
    }

    /// Backups from before feature level 4 have their certificates in documents.
    fn is_outdated_certificate(&self, document: &str, key: &str) -> bool {
        acme::resolver_of(document).zip(key.strip_prefix("tls/certificates/")).is_some_and(
            |(resolver, id)| {
                let key = acme::key_of(resolver, id);
                !self.admits(Kind::Certificates, &key)
                    || self.records.table(Kind::Certificates).get(&key).is_some()
            },
        )
    }
}

impl RestorePolicy for Merge {
    fn admits(&self, kind: Kind, key: &str) -> bool {
        match kind {
            Kind::Certificates | Kind::Orders => !self.revoked_certificates.contains_key(key),
            Kind::Chains | Kind::AiUsage | Kind::AiObjects | Kind::Authorities => true,
            Kind::Bans
            | Kind::AllowedNames
            | Kind::RequestedNames
            | Kind::AcmeOperations
            | Kind::Decisions => !self.is_descendant,
            Kind::Purges | Kind::Logins => false,
        }
    }

    fn merge(&self, saved: Restore, current: &Documents) -> Restore {
        let mut merged = Restore { revision: saved.revision, ..Restore::default() };
        let mut saved: BTreeMap<_, _> = saved.documents.into_iter().collect();
        for name in saved.keys().chain(current.documents.keys()).cloned().collect::<BTreeSet<_>>() {
            let (current, saved) = (current.documents.get(&name), saved.remove(&name));
            let source = self.source(&name, current, saved.is_some());
            let saved = saved
                .into_iter()
                .flatten()
                .filter(|(key, _)| !pontoon_sets::is_transient(key))
                .filter(|(key, _)| !self.is_outdated_certificate(&name, key));
            let own = current.into_iter().flat_map(|document| document.entries.iter());
            let own = own.map(|(key, entry)| (key.to_string(), entry.bytes.clone()));
            let entries = match source {
                Source::Backup => saved.collect(),
                Source::Cluster if current.is_none() => continue,
                Source::Cluster => own.collect(),
                Source::Both => union(&name, saved, own),
            };
            // These must not lose a change that is made while the restore is on its way.
            if [
                API_TOKENS,
                REVOKED_TOKENS,
                CLIENT_KEYS,
                Invitation::USES_DOCUMENT,
                RETIRED,
                pontoon_control::providers::files::PROVIDER,
            ]
            .contains(&&*name)
            {
                let revision = current.map_or_default(|document| document.revision);
                merged.expected.insert(name.clone(), Expected::unchanged_since(revision));
            }
            merged.documents.push((name, entries));
        }
        merged
    }
}

fn union(
    document: &str,
    saved: impl Iterator<Item = (String, Value)>,
    own: impl Iterator<Item = (String, Value)>,
) -> Vec<(String, Value)> {
    let mut entries: BTreeMap<_, _> = saved.collect();
    for (key, value) in own {
        // The longer entry of a join token lists more uses.
        let has_fewer_uses = document == Invitation::USES_DOCUMENT
            && entries.get(&key).is_some_and(|saved| saved.len() > value.len());
        if !has_fewer_uses {
            entries.insert(key, value);
        }
    }
    entries.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use pontoon_acme::operations::{Action, Operation};
    use pontoon_cluster::Entry;
    use pontoon_cluster::records::Record;

    use super::*;

    /// The keys of a document that has `old` in the backup and `new` in the cluster.
    fn merged(merge: &Merge, name: &str, old: &str) -> String {
        let documents = vec![(name.to_owned(), vec![(old.to_owned(), "1".into())])];
        let mut document = Document { revision: Revision(9), ..Document::default() };
        document.entries.insert("new".into(), Entry { revision: Revision(9), bytes: "2".into() });
        let current = Documents {
            revision: Revision(9),
            documents: [(name.to_owned(), Arc::new(document))].into(),
        };
        let restore = merge.merge(Restore { documents, ..Restore::default() }, &current);
        restore.documents[0].1.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_configuration_is_turned_back_in_the_same_cluster() {
        for (names, same_cluster, new_cluster) in [
            ("cluster rest .servers .maintenance .waf .geoip", "old", "old"),
            ("file docker-edge-1 .members .retired .sessions", "new", "new"),
            (".tokens .keys", "new", "new old"),
            (".joins le.acme", "new old", "new old"),
            (".acme", "new old", "old"),
            (".tickets .budgets .leases .rates .unknown", "new", "old"),
        ] {
            for name in names.split(' ') {
                let found = [true, false]
                    .map(|is_same| merged(&Merge::new(is_same, Arc::default()), name, "old"));
                assert_eq!(found, [same_cluster, new_cluster], "{name}");
            }
        }
    }

    #[test]
    fn revoked_certificates_and_withdrawn_names_do_not_return() {
        let action = Action::Revoke {
            id: "a".to_owned(),
            leaf: String::new(),
            directory: String::new(),
            reason: Default::default(),
        };
        let write =
            Operation { resolver: "le".to_owned(), action, result: Some(Ok(())) }.write("1");
        assert!(write.ttl_ms > 398 * 86_400_000);
        let mut records = Records::default();
        records.load(
            write.kind,
            "1",
            Record { revision: Revision(1), expires_ms: 0, value: write.value.unwrap() },
        );
        let merge = Merge::new(true, Arc::new(records));
        assert!(
            !merge.admits(Kind::Certificates, "le/a") && merge.admits(Kind::Certificates, "le/b")
        );
        assert_eq!(merged(&merge, "le.acme", "tls/certificates/a"), "new");
        assert!(!merge.admits(Kind::AllowedNames, "le/b"));
    }
}
