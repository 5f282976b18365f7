//! The files that a configuration file names, with a digest of each.
//!
//! They are checked every few seconds. Reading them takes much less time than parsing the configuration file again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::{inline, rule_files};

/// `None` marks an unreadable file. If a name occurs twice, the first read is kept, so that a change between the two is
/// detected.
#[derive(Default)]
pub(super) struct NamedFiles {
    contents: BTreeMap<String, Option<[u8; 32]>>,
    /// The files that each pattern has matched. The kind of an error counts: an optional file may be missing, but not inaccessible.
    patterns: BTreeMap<PathBuf, Result<Vec<PathBuf>, io::ErrorKind>>,
}

impl NamedFiles {
    pub(super) fn note(&mut self, name: &str, content: Option<&str>) {
        self.contents.entry(name.to_owned()).or_insert_with(|| content.map(digest));
    }

    pub(super) fn note_pattern(&mut self, pattern: &Path, matches: &io::Result<Vec<PathBuf>>) {
        let matches = || matches.as_ref().cloned().map_err(io::Error::kind);
        self.patterns.entry(pattern.to_owned()).or_insert_with(matches);
    }

    /// The paths that could be read.
    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.contents.iter().filter(|(_, digest)| digest.is_some()).map(|(name, _)| name.into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.is_empty() && self.patterns.is_empty()
    }

    /// Reads them all again.
    pub(super) fn are_unchanged(&self) -> bool {
        // A pipe would be waited for.
        let read = |name: &str| Path::new(name).is_file().then(|| inline::read(name).ok())?;
        let expand = |pattern: &Path| rule_files::expand(pattern).map_err(|error| error.kind());
        self.patterns.iter().all(|(pattern, known)| expand(pattern) == *known)
            && self.contents.iter().all(|(name, known)| read(name).as_deref().map(digest) == *known)
    }
}

fn digest(content: &str) -> [u8; 32] {
    Sha256::digest(content).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_that_becomes_inaccessible_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let (pattern, mut named) =
            (directory.path().join("rules/more.conf"), NamedFiles::default());
        named.note_pattern(&pattern, &rule_files::expand(&pattern));
        assert!(named.are_unchanged());
        std::fs::write(directory.path().join("rules"), "not a directory").unwrap();
        assert!(!named.are_unchanged());
    }
}
