//! Works out what a restore will change, and carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek as _};

use pontoon_artifacts::backup as installed;
use pontoon_cluster::backup::{self, Backup};
use pontoon_cluster::records::Kind;
use pontoon_cluster::{
    Applied, Cluster, Documents, RestoreAuthor, RestorePolicy as _, SERVER_STATES, is_internal,
};
use pontoon_control::plan::maintenance;
use pontoon_control::providers::orphaned_documents;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::merge::{CREDENTIALS, Merge};
use crate::summary::count;
use crate::{Backups, Error, Summary};

/// Most changed objects that are listed.
const LISTED_MAX: usize = 10_000;

/// What a restore changes.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestorePreview")]
#[serde(rename_all = "camelCase", default)]
pub struct Preview {
    pub backup: Summary,
    /// `+`, `~` or `-`, and the object as `KEY@DOCUMENT`.
    pub objects: Vec<String>,
    /// Further changed objects.
    pub unlisted_objects: usize,
    /// For each provider that keeps its routes, how many objects of the backup it lacks or has in another version.
    pub skipped_objects: BTreeMap<String, usize>,
    /// Credentials that become valid.
    pub restored_credentials: Vec<String>,
    /// Credentials of the backup that stay invalid.
    pub revoked_credentials: Vec<String>,
    /// By kind.
    pub restored_records: BTreeMap<String, usize>,
    /// Records that were revoked or withdrawn, by kind.
    pub revoked_records: BTreeMap<String, usize>,
    /// The commands that install the files which the backup names but lacks.
    pub missing_files: BTreeSet<String>,
}

/// A backup that has been verified and compared with the cluster.
pub struct Restoration {
    pub preview: Preview,
    backup: Backup,
    merge: Merge,
}

impl Backups {
    /// Changes nothing. The caller has made a linearizable read.
    pub async fn prepare(&self, file: &File) -> Result<Restoration, Error> {
        let source = reopen(file).map_err(|error| backup::Error::Read(error.kind()))?;
        let cluster = self.cluster.clone();
        tokio::task::spawn_blocking(move || compare(&cluster, source)).await?
    }

    pub async fn restore(
        &self,
        file: &File,
        restoration: &Restoration,
        force: bool,
        author: RestoreAuthor<'_>,
    ) -> Result<Applied, Error> {
        let _files = self.artifacts.restore_files(&restoration.backup.files).await?;
        Ok(self.cluster.restore(|| reopen(file), &restoration.merge, force, author).await?)
    }
}

fn reopen(file: &File) -> io::Result<File> {
    let mut file = file.try_clone()?;
    file.rewind().map(|()| file)
}

fn compare(cluster: &Cluster, source: File) -> Result<Restoration, Error> {
    let (backup, batches) = cluster.open_backup(source)?;
    let mut merge =
        Merge::new(cluster.may_descend_from(backup.state.revision), cluster.replica().records());
    let mut preview = Preview { backup: Summary::new(&backup), ..Preview::default() };
    for batch in batches {
        let (kind, records) = batch?;
        count(&mut preview.backup.records, kind, records.len());
        for (key, record) in records.iter().filter(|_| kind == Kind::Certificates) {
            merge.note_certificate(key, record.revision);
        }
        let missing = cluster.missing_records(kind, records);
        let admitted = missing.iter().filter(|write| merge.admits(kind, &write.key)).count();
        count(&mut preview.restored_records, kind, admitted);
        count(&mut preview.revoked_records, kind, missing.len() - admitted);
    }
    let current = cluster.replica().documents();
    let after = Backup { state: merge.merge(backup.state.clone(), &current), ..Backup::default() };
    preview.compare_objects(&current, &after);
    preview.count_skipped(&backup, &after);
    preview.compare_credentials(&backup, &current, &after);
    preview.missing_files =
        installed::missing(&backup).iter().map(|file| file.command.to_owned()).collect();
    Ok(Restoration { preview, backup, merge })
}

impl Preview {
    fn compare_objects(&mut self, current: &Documents, after: &Backup) {
        let is_shown = |name: &str| {
            !is_internal(name)
                || [SERVER_STATES, maintenance::DOCUMENT].contains(&name)
                || installed::names_files(name)
        };
        for (name, entries) in after.state.documents.iter().filter(|(name, _)| is_shown(name)) {
            let before = current.documents.get(name).cloned().unwrap_or_default();
            let kept: BTreeSet<&str> = entries.iter().map(|(key, _)| key.as_str()).collect();
            let deleted = before
                .entries
                .keys()
                .map(|key| ('-', &**key))
                .filter(|(_, key)| !kept.contains(key));
            let written =
                entries.iter().filter_map(|(key, value)| match before.entries.get(key.as_str()) {
                    Some(entry) => (entry.bytes != *value).then_some(('~', key.as_str())),
                    None => Some(('+', key.as_str())),
                });
            let objects = deleted.chain(written).filter(|(_, key)| !is_internal(key));
            self.objects.extend(objects.map(|(sign, key)| format!("{sign} {key}@{name}")));
        }
        self.unlisted_objects = self.objects.len().saturating_sub(LISTED_MAX);
        self.objects.truncate(LISTED_MAX);
    }

    fn count_skipped(&mut self, backup: &Backup, after: &Backup) {
        for (name, saved) in backup
            .state
            .documents
            .iter()
            .filter(|(name, _)| orphaned_documents::provider_of(name).is_some())
        {
            let kept: BTreeMap<_, _> =
                after.entries(name).iter().map(|(key, value)| (key, value)).collect();
            let skipped = saved.iter().filter(|(key, value)| kept.get(key) != Some(&value)).count();
            self.skipped_objects.extend((skipped > 0).then(|| (name.clone(), skipped)));
        }
    }

    fn compare_credentials(&mut self, backup: &Backup, current: &Documents, after: &Backup) {
        for (document, kind) in CREDENTIALS {
            let before = current.documents.get(document).cloned().unwrap_or_default();
            let after: BTreeMap<_, _> =
                after.entries(document).iter().map(|(name, value)| (name, value)).collect();
            for (name, value) in backup.entries(document) {
                if after.get(name) != Some(&value) {
                    let cause = if after.contains_key(name) {
                        " (the cluster has another of that name)"
                    } else {
                        ""
                    };
                    self.revoked_credentials.push(format!("{kind} {name}{cause}"));
                } else if !before.entries.contains_key(name.as_str()) {
                    self.restored_credentials.push(format!("{kind} {name}"));
                }
            }
        }
    }
}
