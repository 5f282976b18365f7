//! The functions that take a path, which is always resolved beneath an open folder.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::{self, Errno};

use super::call::{Call, Result};
use super::descriptors::FLAG_APPEND;
use super::files::filestat;
use crate::descriptors::{Descriptor, File};
use crate::mount::open_beneath;

const PATH_BYTES_MAX: u32 = 4096;
const FOLLOW_LINKS: u32 = 1;
const OPEN_CREATE: u32 = 1;
const OPEN_DIRECTORY: u32 = 2;
const OPEN_EXCLUSIVE: u32 = 4;
const OPEN_TRUNCATE: u32 = 8;
/// `dsync`, `rsync` and `sync`.
const FLAGS_SYNC: u32 = 0b1_1010;
const RIGHT_READ: u64 = 1 << 1;
const RIGHT_WRITE: u64 = 1 << 6;

/// A guest's path, and the folder that it starts from.
struct Path {
    folder: Arc<OwnedFd>,
    text: Vec<u8>,
    read_only: bool,
}

impl Call<'_> {
    pub(super) async fn path_open(&mut self) -> Result {
        let [folder, lookup, at, length, how, flags, result] = self.arguments();
        let path = self.path(folder, at, length)?;
        let flags = open_flags(how, flags, self.wide_argument()) | lookup_flags(lookup);
        let number = self.descriptors.vacant()?;
        let file = self.blocking(move || path.open(flags)).await?;
        self.put_size(result, number)?;
        self.descriptors.set(number, Descriptor::File(file));
        Ok(())
    }

    pub(super) async fn path_filestat_get(&mut self) -> Result {
        let [folder, lookup, at, length, result] = self.arguments();
        let path = self.path(folder, at, length)?;
        let record = self.blocking(move || filestat(&path.locate(lookup_flags(lookup))?)).await?;
        self.put_words(result, record)
    }

    pub(super) async fn path_readlink(&mut self) -> Result {
        let [folder, at, length, buffer, limit, result] = self.arguments();
        let path = self.path(folder, at, length)?;
        let read = move || {
            let (parent, name) = path.entry()?;
            fs::readlinkat(parent, name, Vec::new())
        };
        let mut target = self.blocking(read).await?.into_bytes();
        target.truncate(limit as usize);
        self.put(buffer, &target)?;
        self.put_size(result, target.len())
    }

    pub(super) async fn path_create_directory(&mut self) -> Result {
        self.change(|parent, name| fs::mkdirat(parent, name, Mode::RWXU)).await
    }

    pub(super) async fn path_remove_directory(&mut self) -> Result {
        self.change(|parent, name| fs::unlinkat(parent, name, AtFlags::REMOVEDIR)).await
    }

    pub(super) async fn path_unlink_file(&mut self) -> Result {
        self.change(|parent, name| fs::unlinkat(parent, name, AtFlags::empty())).await
    }

    pub(super) async fn path_rename(&mut self) -> Result {
        let [_, _, _, folder, at, length] = self.arguments();
        let target = self.path(folder, at, length)?;
        target.check_writable()?;
        self.change(move |parent, name| {
            let (new_parent, new_name) = target.entry()?;
            fs::renameat(parent, name, new_parent, new_name)
        })
        .await
    }

    /// Changes the entry of a folder that the first three arguments name.
    async fn change(
        &self,
        change: impl FnOnce(OwnedFd, &[u8]) -> io::Result<()> + Send + 'static,
    ) -> Result {
        let [folder, at, length] = self.arguments();
        let path = self.path(folder, at, length)?;
        path.check_writable()?;
        self.blocking(move || path.entry().and_then(|(parent, name)| change(parent, name))).await
    }

    fn path(&self, folder: u32, at: u32, length: u32) -> Result<Path> {
        let folder = self.descriptors.file(folder)?;
        if length > PATH_BYTES_MAX {
            return Err(Errno::NAMETOOLONG.into());
        }
        let text = self.get(at, length as usize)?.to_vec();
        Ok(Path { folder: Arc::clone(&folder.handle), text, read_only: folder.read_only })
    }
}

impl Path {
    fn check_writable(&self) -> io::Result<()> {
        if self.read_only { Err(Errno::ROFS) } else { Ok(()) }
    }

    /// Only files and folders: a pipe or a device could hold a thread for ever.
    fn open(&self, flags: OFlags) -> io::Result<File> {
        if flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC) {
            self.check_writable()?;
        }
        let flags = flags | OFlags::NONBLOCK | OFlags::NOCTTY;
        let handle = Arc::new(open_beneath(&self.folder, &self.text, flags)?);
        match FileType::from_raw_mode(fs::fstat(&handle)?.st_mode) {
            kind @ (FileType::RegularFile | FileType::Directory) => {
                Ok(File { handle, kind, read_only: self.read_only, mounted_at: None })
            }
            _ => Err(Errno::NOTSUP),
        }
    }

    fn locate(&self, flags: OFlags) -> io::Result<OwnedFd> {
        open_beneath(&self.folder, &self.text, OFlags::PATH | flags)
    }

    /// The parent folder and a plain name in it, for system calls that cannot confine a path themselves.
    fn entry(&self) -> io::Result<(OwnedFd, &[u8])> {
        let mut text = self.text.as_slice();
        while let Some(shorter) = text.strip_suffix(b"/") {
            text = shorter;
        }
        let (parent, name) = match text.iter().rposition(|&byte| byte == b'/') {
            Some(slash) => text.split_at(slash + 1),
            None => (b".".as_slice(), text),
        };
        if name == b".." {
            return Err(Errno::PERM);
        }
        Ok((open_beneath(&self.folder, parent, OFlags::PATH | OFlags::DIRECTORY)?, name))
    }
}

fn lookup_flags(lookup: u32) -> OFlags {
    if lookup & FOLLOW_LINKS == 0 { OFlags::NOFOLLOW } else { OFlags::empty() }
}

fn open_flags(how: u32, descriptor_flags: u32, rights: u64) -> OFlags {
    let writes = rights & RIGHT_WRITE != 0 && how & OPEN_DIRECTORY == 0;
    let mut flags = match (rights & RIGHT_READ != 0, writes) {
        (true, true) => OFlags::RDWR,
        (false, true) => OFlags::WRONLY,
        (_, false) => OFlags::RDONLY,
    };
    flags.set(OFlags::CREATE, how & OPEN_CREATE != 0);
    flags.set(OFlags::DIRECTORY, how & OPEN_DIRECTORY != 0);
    flags.set(OFlags::EXCL, how & OPEN_EXCLUSIVE != 0);
    flags.set(OFlags::TRUNC, how & OPEN_TRUNCATE != 0);
    flags.set(OFlags::APPEND, descriptor_flags & FLAG_APPEND != 0);
    flags.set(OFlags::SYNC, descriptor_flags & FLAGS_SYNC != 0);
    flags
}
