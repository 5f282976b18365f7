//! Replaces a file so that a reader, and a start after a power failure, find all of the old content or all of the new.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Only the owner can read the new file. Blocks until it is on the disk.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_from(path, bytes).map(drop)
}

/// As [`replace`], from a stream. Returns the number of bytes.
pub fn replace_from(path: &Path, mut source: impl Read) -> io::Result<u64> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".pontoon").tempfile_in(directory)?;
    let bytes = io::copy(&mut source, &mut file)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_failed_write_leaves_only_the_old_private_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        replace(&path, b"old").unwrap();
        let unreadable = File::open(directory.path()).unwrap();
        replace_from(&path, b"new".as_slice().chain(unreadable)).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
