//! Recovery from the permanent loss of a majority: one surviving peer continues as a single-peer cluster.
//!
//! It gets a new id, so that lost peers that return with their data do not recognize it, and cannot merge with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_state::command::Revision;

use super::backup::Snapshot;
use crate::common::host::{Host, System};
use crate::common::secret::{self, Keyring};
use crate::protocol::types::Peer;
use crate::storage::disk::Disk;
use crate::storage::identity::{self, Identity};
use crate::storage::standalone::ReplayedLog;
use crate::storage::{self, Backend};

/// Why a survivor cannot go on alone.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A secret cannot be used.
    #[error(transparent)]
    Secret(#[from] secret::Error),
    /// The identity cannot be read or written.
    #[error(transparent)]
    Identity(#[from] identity::Error),
    /// The store cannot be read or written.
    #[error(transparent)]
    Store(#[from] storage::Error),
    /// There is nothing to recover.
    #[error("`{}` contains no peer data", .0.display())]
    Empty(PathBuf),
    /// The store is locked.
    #[error("the peer that uses `{}` is running: stop it first", .0.display())]
    Running(PathBuf),
}

/// The data of a stopped peer, locked while this lives.
pub struct Survivor {
    directory: PathBuf,
    identity: Identity,
    backend: Arc<dyn Backend>,
    host: Arc<dyn Host>,
    whole: ReplayedLog,
}

impl Survivor {
    /// Reads the data of a stopped peer, and changes nothing.
    pub fn open(directory: &Path, secrets: &[String]) -> Result<Self, Error> {
        let keyring = Arc::new(Keyring::new(secret::parse(secrets)?)?);
        let empty = || Error::Empty(directory.to_owned());
        // Opening would create a database.
        Identity::read(directory)?.ok_or_else(empty)?;
        let backend = match Disk::salvage(directory, &keyring) {
            Ok(disk) => Arc::new(disk),
            Err(error) if error.is_locked() => return Err(Error::Running(directory.to_owned())),
            Err(error) => return Err(error.into()),
        };
        Self::open_on(directory, backend, Arc::new(System))
    }

    /// As [`Self::open`], for the store of a [`Platform`](crate::peer::platform::Platform).
    pub fn open_on(
        directory: &Path,
        backend: Arc<dyn Backend>,
        host: Arc<dyn Host>,
    ) -> Result<Self, Error> {
        let empty = || Error::Empty(directory.to_owned());
        let identity = Identity::read(directory)?.ok_or_else(empty)?;
        let whole = ReplayedLog::read(backend.as_ref())?;
        if whole.last() == 0 {
            return Err(empty());
        }
        Ok(Self { directory: directory.to_owned(), identity, backend, host, whole })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.identity.name
    }

    /// The names of the other members, sorted: they are lost.
    pub fn others(&self) -> Vec<String> {
        let mut members = self.whole.members();
        members.retain(|name| *name != self.identity.name);
        members.sort_unstable();
        members
    }

    /// The newest entry that it has.
    pub fn last(&self) -> Revision {
        self.whole.replicated.revision()
    }

    /// The newest entry of which it knows that a majority had it.
    pub fn committed(&self) -> Revision {
        self.whole.committed
    }

    /// When something was last written, in milliseconds since 1970.
    pub fn stamp_ms(&self) -> u64 {
        self.whole.replicated.state.stamp_ms
    }

    /// Its state, for a backup.
    pub fn snapshot(&self, secrets: &[String]) -> Result<Snapshot, Error> {
        if !self.identity.arrived {
            return Err(Error::Empty(self.directory.clone()));
        }
        let keyring = Arc::new(Keyring::new(secret::parse(secrets)?)?);
        let mut snapshot =
            Snapshot::new(keyring, &self.whole.replicated, self.name(), self.host.wall_clock_ms());
        snapshot.backup.origin.is_possibly_stale = !self.others().is_empty();
        Ok(snapshot)
    }

    /// Makes it a cluster of one. Interrupted, it can be done again.
    pub fn recover(self) -> Result<(), Error> {
        let new = Identity::new(&self.identity.name, self.host.random());
        let identity = Identity { boot: self.identity.boot, arrived: true, ..new };
        let members = self.whole.replicated.membership.membership();
        let address = members.get_node(&self.identity.id).map(|peer| peer.address.clone());
        // Where there is none, it is told at the next start.
        let peer = Peer { name: identity.name.clone(), address: address.unwrap_or_default() };
        let Self { directory, backend, host, whole, .. } = self;
        whole.make_standalone(&backend, identity.id, peer, host.random())?;
        identity.save(&directory)?;
        backend.close();
        Ok(())
    }
}
