//! Folders that a guest may use, and the one way in which anything beneath them is opened.

use std::os::fd::OwnedFd;
use std::str::FromStr;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::LoadError;

/// The kernel gives up on a path with `..` when anything is renamed meanwhile, and asks for another attempt.
const OPEN_ATTEMPTS_MAX: usize = 8;

/// An open folder, parsed from `src[:dst][:ro]`.
#[derive(Debug, Clone)]
pub struct Mount {
    pub(crate) folder: Arc<OwnedFd>,
    /// The path at which the guest finds it.
    pub(crate) name: Arc<str>,
    pub(crate) read_only: bool,
}

impl FromStr for Mount {
    type Err = LoadError;

    fn from_str(text: &str) -> Result<Self, LoadError> {
        let paths = text.strip_suffix(":ro").unwrap_or(text);
        let (source, name) = paths.split_once(':').unwrap_or((paths, paths));
        if source.is_empty() || name.is_empty() || name.contains(':') {
            return Err(LoadError::MountSyntax(text.to_owned()));
        }
        let folder = rustix::fs::open(source, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .and_then(|folder| open_beneath(&folder, b".", OFlags::DIRECTORY))
            .map_err(|cause| match cause {
                Errno::NOSYS => LoadError::MountsUnsupported,
                _ => LoadError::MountFolder { folder: source.to_owned(), cause: cause.into() },
            })?;
        let name = match name.trim_end_matches('/') {
            "" | "." => "/",
            name => name,
        };
        Ok(Self { folder: Arc::new(folder), name: name.into(), read_only: paths != text })
    }
}

/// Opens `path`. The kernel refuses it if it leaves `folder`, be it by `..`, a leading slash or a symbolic link.
pub(crate) fn open_beneath(folder: &OwnedFd, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    for _ in 0..OPEN_ATTEMPTS_MAX {
        match rustix::fs::openat2(folder, path, flags | OFlags::CLOEXEC, mode, resolve) {
            Err(Errno::AGAIN) => {}
            Err(Errno::XDEV) => return Err(Errno::PERM),
            result => return result,
        }
    }
    Err(Errno::AGAIN)
}
