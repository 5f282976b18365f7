//! An instance's table of file descriptors.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::FileType;
use rustix::io::{self, Errno};

use crate::mount::Mount;

/// Besides standard streams and mounts.
const OPEN_FILES_MAX: usize = 32;

pub(crate) struct Descriptors {
    slots: Vec<Option<Descriptor>>,
    slots_max: usize,
}

pub(crate) enum Descriptor {
    /// Always at its end.
    Input,
    /// Goes to the debug log.
    Output,
    File(File),
}

/// An open file or folder.
pub(crate) struct File {
    pub(crate) handle: Arc<OwnedFd>,
    pub(crate) kind: FileType,
    /// Of the mount that it is beneath.
    pub(crate) read_only: bool,
    pub(crate) mounted_at: Option<Arc<str>>,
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

    pub(crate) fn get(&self, number: u32) -> io::Result<&Descriptor> {
        self.slots.get(number as usize).and_then(Option::as_ref).ok_or(Errno::BADF)
    }

    pub(crate) fn file(&self, number: u32) -> io::Result<&File> {
        match self.get(number)? {
            Descriptor::File(file) => Ok(file),
            Descriptor::Input | Descriptor::Output => Err(Errno::BADF),
        }
    }

    pub(crate) fn handle(&self, number: u32) -> io::Result<Arc<OwnedFd>> {
        Ok(Arc::clone(&self.file(number)?.handle))
    }

    /// The lowest number that is not in use.
    pub(crate) fn vacant(&self) -> io::Result<usize> {
        let number = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if number < self.slots_max { Ok(number) } else { Err(Errno::MFILE) }
    }

    /// `number` is in use, or comes from [`Self::vacant`].
    pub(crate) fn set(&mut self, number: usize, descriptor: Descriptor) {
        match self.slots.get_mut(number) {
            Some(slot) => *slot = Some(descriptor),
            None => self.slots.push(Some(descriptor)),
        }
    }

    pub(crate) fn remove(&mut self, number: u32) -> io::Result<Descriptor> {
        self.slots.get_mut(number as usize).and_then(Option::take).ok_or(Errno::BADF)
    }

    pub(crate) fn mounted_at(&self, number: u32) -> io::Result<Arc<str>> {
        self.file(number)?.mounted_at.clone().ok_or(Errno::BADF)
    }
}
