//! An instance's file descriptors, and the functions that need no more than their table.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{FileType, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{self, Errno};

use super::Mount;
use super::call::{Call, Result};

/// Besides standard streams and mounts.
const OPEN_FILES_MAX: usize = 32;
/// Rights are not tracked: a file's open mode and the mount's `ro` decide.
const ALL_RIGHTS: u64 = (1 << 30) - 1;
pub(super) const FLAG_APPEND: u32 = 1;

pub(crate) struct Descriptors {
    slots: Vec<Option<Descriptor>>,
    slots_max: usize,
}

pub(super) enum Descriptor {
    /// Always at its end.
    Input,
    /// Goes to the debug log.
    Output,
    File(File),
}

/// An open file or folder.
pub(super) struct File {
    pub(super) handle: Arc<OwnedFd>,
    pub(super) kind: FileType,
    /// Of the mount that it is beneath.
    pub(super) read_only: bool,
    pub(super) mounted_at: Option<Arc<str>>,
}

impl Descriptors {
    pub(crate) fn new(mounts: &[Mount]) -> Self {
        let mounts = mounts.iter().map(|mount| {
            Descriptor::File(File {
                handle: Arc::clone(&mount.folder),
                kind: FileType::Directory,
                read_only: mount.read_only,
                mounted_at: Some(Arc::clone(&mount.name)),
            })
        });
        let streams = [Descriptor::Input, Descriptor::Output, Descriptor::Output];
        let slots: Vec<_> = streams.into_iter().chain(mounts).map(Some).collect();
        Self { slots_max: slots.len() + OPEN_FILES_MAX, slots }
    }

    pub(super) fn get(&self, number: u32) -> io::Result<&Descriptor> {
        self.slots.get(number as usize).and_then(Option::as_ref).ok_or(Errno::BADF)
    }

    pub(super) fn file(&self, number: u32) -> io::Result<&File> {
        match self.get(number)? {
            Descriptor::File(file) => Ok(file),
            Descriptor::Input | Descriptor::Output => Err(Errno::BADF),
        }
    }

    pub(super) fn handle(&self, number: u32) -> io::Result<Arc<OwnedFd>> {
        Ok(Arc::clone(&self.file(number)?.handle))
    }

    /// The lowest number that is not in use.
    pub(super) fn vacant(&self) -> io::Result<usize> {
        let number = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if number < self.slots_max { Ok(number) } else { Err(Errno::MFILE) }
    }

    /// `number` is in use, or comes from [`Self::vacant`].
    pub(super) fn set(&mut self, number: usize, descriptor: Descriptor) {
        match self.slots.get_mut(number) {
            Some(slot) => *slot = Some(descriptor),
            None => self.slots.push(Some(descriptor)),
        }
    }

    pub(super) fn remove(&mut self, number: u32) -> io::Result<Descriptor> {
        self.slots.get_mut(number as usize).and_then(Option::take).ok_or(Errno::BADF)
    }

    fn mounted_at(&self, number: u32) -> io::Result<Arc<str>> {
        self.file(number)?.mounted_at.clone().ok_or(Errno::BADF)
    }
}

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
