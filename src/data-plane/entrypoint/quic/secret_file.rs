//! Keeps the secret for stateless resets across restarts, for a proxy without a cluster.
//!
//! A process locks its file, so that two which share a port never use the same secret.

use std::cmp::Reverse;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};

use crate::registry::{self, Kind, Request, SocketSet};

/// Processes on one port that get a lasting secret.
const SLOTS: usize = 4;

pub(super) struct SecretFile {
    pub(super) secret: [u8; 32],
    _locked: Arc<SocketSet>,
}

impl SecretFile {
    /// Uses the first writable one of systemd's state directory and the temporary directories.
    pub(super) fn open(name: &str, user: u32) -> Option<Self> {
        let state = std::env::var_os("STATE_DIRECTORY");
        let state = state.and_then(|paths| std::env::split_paths(&paths).next());
        let mut directories = state.into_iter().chain([std::env::temp_dir(), "/dev/shm".into()]);
        directories.find_map(|directory| Self::open_in(&directory, name, user))
    }

    fn open_in(directory: &Path, name: &str, user: u32) -> Option<Self> {
        let path = |slot| directory.join(format!("pontoon-quic-{user}-{name}-{slot}.key"));
        let mut paths: Vec<PathBuf> = (0..SLOTS).map(path).collect();
        // The newest file that is not locked is that of the predecessor.
        paths.sort_by_cached_key(|it| Reverse(fs::metadata(it).and_then(|it| it.modified()).ok()));
        let lock = || {
            let file = paths.iter().find_map(|path| Self::lock(path, user).ok());
            file.map(|file| vec![file]).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
        };
        // After an upgrade the predecessor still runs, and shares its lock.
        let request =
            Request { owner: "", address: name, kind: Kind::Lock, may_be_activated: false };
        registry::open(request, lock).and_then(Self::read).ok()
    }

    fn lock(path: &Path, user: u32) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
        // Anybody can create a file or a link in a temporary directory.
        let found = file.metadata()?;
        if found.mode() != libc::S_IFREG | 0o600 || found.uid() != user || found.nlink() != 1 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        file.try_lock().map_err(io::Error::other)?;
        Ok(file)
    }

    fn read(locked: Arc<SocketSet>) -> io::Result<Self> {
        let file: File = locked.duplicate()?;
        let mut stored = [0_u8; 32];
        if file.read_exact_at(&mut stored, 0).is_err() || stored == [0; 32] {
            stored = rand::random();
        }
        // This also marks the file as the newest.
        file.write_all_at(&stored, 0)?;
        // Machines that were cloned from one image have the same file.
        let machine = fs::read("/etc/machine-id").unwrap_or_default();
        let host = fs::read("/etc/hostname").unwrap_or_default();
        let mixed = digest(&SHA256, &[stored.to_vec(), machine, host].concat());
        Ok(Self { secret: mixed.as_ref().try_into().map_err(io::Error::other)?, _locked: locked })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_secret_is_reused_only_after_its_holder_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let user = directory.path().metadata().unwrap().uid();
        let open = || SecretFile::open_in(directory.path(), "443", user).unwrap();
        let (first, second) = (open(), open());
        assert_ne!(first.secret, second.secret);
        let secret = first.secret;
        drop(first);
        assert_eq!(open().secret, secret);
    }

    #[test]
    fn a_file_that_others_may_know_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let user = directory.path().metadata().unwrap().uid();
        let (path, link) = (directory.path().join("key"), directory.path().join("link"));
        assert!(SecretFile::lock(&path, user).is_ok());
        assert!(SecretFile::lock(&path, user + 1).is_err());
        symlink(&path, &link).unwrap();
        assert!(SecretFile::lock(&link, user).is_err());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(SecretFile::lock(&path, user).is_err());
    }
}
