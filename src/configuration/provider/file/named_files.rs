//! The files that a configuration names, with a digest of each.
//!
//! They are checked every few seconds. A file is read only if its metadata has changed, and the configuration is parsed again
//! only if the content has.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use pontoon_config::machine;
use sha2::{Digest as _, Sha256};

use super::fingerprint::Fingerprint;
use super::{inline, rule_files};

/// If a name occurs twice, the first read is kept, so that a change between the two is detected.
#[derive(Default)]
pub(crate) struct NamedFiles {
    contents: BTreeMap<String, Content>,
    /// The files that each pattern has matched. The kind of an error counts: an optional file may be missing, but not inaccessible.
    patterns: BTreeMap<PathBuf, Result<Vec<PathBuf>, io::ErrorKind>>,
}

struct Content {
    /// The digest of the file, or why it could not be read.
    digest: Result<[u8; 32], String>,
    /// The metadata with which the file last had that digest.
    fingerprint: Option<Fingerprint>,
}

impl Content {
    fn is_unchanged(&mut self, name: &str) -> bool {
        let path = machine::path(name);
        let fingerprint = Fingerprint::of(&path);
        if fingerprint.is_some() && fingerprint == self.fingerprint {
            return true;
        }
        // A pipe would be waited for.
        if path.exists() && !path.is_file() {
            return self.digest.is_err();
        }
        if inline::read(name).map(|text| digest(&text)) != self.digest {
            return false;
        }
        // An error may end without any change to the file.
        if self.digest.is_ok() {
            self.fingerprint = fingerprint;
        }
        true
    }
}

impl NamedFiles {
    pub(super) fn note(&mut self, name: &str, content: Result<&str, &String>) {
        self.contents.entry(name.to_owned()).or_insert_with(|| Content {
            digest: content.map(digest).map_err(String::clone),
            fingerprint: None,
        });
    }

    pub(super) fn note_pattern(&mut self, pattern: &Path, matches: &io::Result<Vec<PathBuf>>) {
        let matches = || matches.as_ref().cloned().map_err(io::Error::kind);
        self.patterns.entry(pattern.to_owned()).or_insert_with(matches);
    }

    /// The paths that could be read.
    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.contents.iter().filter(|(_, it)| it.digest.is_ok()).map(|(name, _)| name.into())
    }

    pub(crate) fn are_unchanged(&mut self) -> bool {
        let expand = |pattern: &Path| rule_files::expand(pattern).map_err(|error| error.kind());
        self.patterns.iter().all(|(pattern, known)| expand(pattern) == *known)
            && self.contents.iter_mut().all(|(name, known)| known.is_unchanged(name))
    }
}

fn digest(content: &str) -> [u8; 32] {
    Sha256::digest(content).into()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_file_is_read_again_only_after_its_metadata_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
            path.display().to_string()
        };
        let name = write("cert.pem", "old\n");
        let mut named = NamedFiles::default();
        named.note(&name, Ok("old\n"));
        assert!(named.are_unchanged());
        named.contents.get_mut(&name).unwrap().digest = Ok([0; 32]);
        assert!(named.are_unchanged(), "a read would have noticed the wrong digest");
        std::fs::rename(write("next.pem", "new\n"), &name).unwrap();
        assert!(!named.are_unchanged() && !named.are_unchanged());
    }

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
