//! The functions that need no more than the table of file descriptors.

use rustix::fs::{FileType, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;

use super::call::{Call, Result};
use crate::descriptors::Descriptor;

/// Rights are not tracked: a file's open mode and the mount's `ro` decide.
const ALL_RIGHTS: u64 = (1 << 30) - 1;
pub(super) const FLAG_APPEND: u32 = 1;

impl Call<'_> {
    pub(super) fn fd_prestat_get(&mut self) -> Result {
        let [number, result] = self.arguments();
        let name = self.descriptors.mounted_at(number)?;
        self.put_words(result, [(name.len() as u64) << 32])
    }

    pub(super) fn fd_prestat_dir_name(&mut self) -> Result {
        let [number, buffer, limit] = self.arguments();
        let name = self.descriptors.mounted_at(number)?;
        if name.len() > limit as usize {
            return Err(Errno::NAMETOOLONG.into());
        }
        self.put(buffer, name.as_bytes())
    }

    pub(super) fn fd_fdstat_get(&mut self) -> Result {
        let [number, result] = self.arguments();
        let kind_and_flags = match self.descriptors.get(number)? {
            Descriptor::File(file) => {
                let appends = fcntl_getfl(&file.handle)?.contains(OFlags::APPEND);
                wasi_kind(file.kind) | u64::from(appends) << 16
            }
            Descriptor::Input | Descriptor::Output => wasi_kind(FileType::CharacterDevice),
        };
        self.put_words(result, [kind_and_flags, ALL_RIGHTS, ALL_RIGHTS])
    }

    /// Only appending makes a difference, since no descriptor ever blocks.
    pub(super) fn fd_fdstat_set_flags(&mut self) -> Result {
        let [number, flags] = self.arguments();
        if let Descriptor::File(file) = self.descriptors.get(number)?
            && file.kind == FileType::RegularFile
        {
            let append = if flags & FLAG_APPEND == 0 { OFlags::empty() } else { OFlags::APPEND };
            fcntl_setfl(&file.handle, OFlags::NONBLOCK | append)?;
        }
        Ok(())
    }

    /// Advice may be ignored.
    pub(super) fn fd_advise(&mut self) -> Result {
        let [number] = self.arguments();
        self.descriptors.file(number)?;
        Ok(())
    }

    pub(super) fn fd_renumber(&mut self) -> Result {
        let [from, to] = self.arguments();
        self.descriptors.get(to)?;
        let moved = self.descriptors.remove(from)?;
        self.descriptors.set(to as usize, moved);
        Ok(())
    }
}

pub(super) fn wasi_kind(kind: FileType) -> u64 {
    match kind {
        FileType::BlockDevice => 1,
        FileType::CharacterDevice => 2,
        FileType::Directory => 3,
        FileType::RegularFile => 4,
        FileType::Socket => 6,
        FileType::Symlink => 7,
        FileType::Fifo | FileType::Unknown => 0,
    }
}
