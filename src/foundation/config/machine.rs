//! The files and environment variables that a configuration names.
//!
//! A proxy sees those of its process. `pontoon check compose.yml` substitutes those of a container, so that the code of a start reads
//! what it would read in there. Paths stay as they are configured, and pass through [`path`] once, just before a system call.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{env, fs, io};

static SUBSTITUTE: OnceLock<Arc<dyn Machine>> = OnceLock::new();

/// Another machine's view of this one.
pub trait Machine: Send + Sync {
    fn variable(&self, name: &str) -> Option<String>;

    /// Without `.` and `..`, and still a path of that machine.
    fn absolute(&self, path: &Path) -> PathBuf;

    /// Where this process finds the file; a path that does not exist if it cannot.
    fn local_path(&self, path: &Path) -> PathBuf;

    /// The entries of a directory that are mount points, or lead to one.
    fn mount_points(&self, directory: &Path) -> Vec<OsString>;
}

/// Applies to the rest of the process. Only the first call has an effect.
pub fn substitute(machine: Arc<dyn Machine>) {
    SUBSTITUTE.get_or_init(|| machine);
}

pub fn is_substituted() -> bool {
    SUBSTITUTE.get().is_some()
}

pub fn variable(name: &str) -> Option<String> {
    SUBSTITUTE.get().map_or_else(|| env::var(name).ok(), |machine| machine.variable(name))
}

/// What to pass to the system for a configured path.
pub fn path(configured: impl AsRef<Path>) -> PathBuf {
    let configured = configured.as_ref();
    SUBSTITUTE.get().map_or_else(|| configured.to_owned(), |machine| machine.local_path(configured))
}

/// [`std::path::absolute`], to compare configured paths.
pub fn absolute(configured: &Path) -> io::Result<PathBuf> {
    SUBSTITUTE
        .get()
        .map_or_else(|| std::path::absolute(configured), |it| Ok(it.absolute(configured)))
}

/// [`fs::canonicalize`], to compare configured paths. The links of a substitute are not resolved.
pub fn canonicalize(configured: impl AsRef<Path>) -> io::Result<PathBuf> {
    let configured = configured.as_ref();
    SUBSTITUTE.get().map_or_else(|| fs::canonicalize(configured), |it| Ok(it.absolute(configured)))
}

pub fn is_directory(configured: &Path) -> bool {
    !mount_points(configured).is_empty() || path(configured).is_dir()
}

/// The sorted entries of a directory, as configured paths, without the metadata files of macOS.
pub fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = mount_points(directory);
    match fs::read_dir(path(directory)) {
        Ok(entries) => {
            for entry in entries {
                names.push(entry?.file_name());
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && !names.is_empty() => {}
        Err(error) => return Err(error),
    }
    names.sort();
    names.dedup();
    Ok(names
        .iter()
        .map(|name| directory.join(name))
        .filter(|entry| !is_apple_double(entry))
        .collect())
}

/// macOS copies the attributes of `NAME` to other systems as a binary file `._NAME`.
fn is_apple_double(configured: &Path) -> bool {
    /// RFC 1740, appendix B.
    const MAGIC: [u8; 4] = [0, 5, 0x16, 7];
    let mut start = [0; 4];
    configured.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"._"))
        && path(configured).is_file()
        && fs::File::open(path(configured)).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == MAGIC
}

fn mount_points(directory: &Path) -> Vec<OsString> {
    SUBSTITUTE.get().map_or_default(|machine| machine.mount_points(directory))
}
