//! The state machine as openraft drives it: in memory, with its state snapshot in the store.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use pontoon_state::command::{Outcome, Revision};
use pontoon_state::{Documents, Position, State};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::openings::Openings;
use super::reigns::Reigns;
use super::{LogId, RaftEntry, SnapshotMeta, StorageError, StoredMembership, Types, log};
use crate::codec::{self, proto};
use crate::metrics::Counters;
use crate::store::{self, Backend};

/// Wait before a disk that took no state snapshot is tried again.
const AGAIN: Duration = Duration::from_secs(1);

/// What Raft has made so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replicated {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) state: State,
    pub(crate) reigns: Reigns,
    pub(crate) openings: Openings,
}

impl Replicated {
    /// Applies an entry. One that cannot be read must stop this peer: others may read it.
    pub(super) fn take(&mut self, entry: RaftEntry) -> Result<Option<Outcome>, codec::Error> {
        let id = entry.log_id;
        let outcome = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => {
                let proposal = codec::proposal_of(proposal.0)?;
                let position = Position { index: id.index, term: id.leader_id.term };
                self.openings.note(id, proposal.wall_ms.unwrap_or(proposal.stamp_ms));
                self.state.apply(position, &proposal)
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                None
            }
        };
        self.applied = Some(id);
        self.reigns.note(id);
        Ok(outcome)
    }

    /// Whether an entry of another peer's log contradicts what was applied here.
    pub(crate) fn contradicts(&self, id: LogId) -> bool {
        self.applied.is_some_and(|applied| self.reigns.contradict(id, applied))
    }
}

/// What others read of the state machine.
pub(crate) struct Shared {
    replicated: RwLock<Replicated>,
    documents: ArcSwap<Documents>,
    applied: watch::Sender<Revision>,
    /// Bytes of commands since the last state snapshot.
    pub(crate) unsaved_bytes: AtomicU64,
}

impl Shared {
    pub(crate) fn new(replicated: Replicated) -> Self {
        let revision = Revision(replicated.applied.map_or(0, |id| id.index));
        let documents = replicated.state.store.documents.clone();
        Self {
            replicated: RwLock::new(replicated),
            documents: ArcSwap::from_pointee(Documents { revision, documents }),
            applied: watch::Sender::new(revision),
            unsaved_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Replicated> {
        self.replicated.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Replicated> {
        self.replicated.write()
    }

    pub(crate) fn documents(&self) -> Arc<Documents> {
        self.documents.load_full()
    }

    pub(crate) fn applied(&self) -> watch::Receiver<Revision> {
        self.applied.subscribe()
    }

    /// Waits until this peer has applied the entry at `index`; false if it has not in time.
    pub(crate) async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        let mut applied = self.applied();
        let waited = timeout_at(deadline, applied.wait_for(|revision| revision.0 >= index)).await;
        matches!(waited, Ok(Ok(_)))
    }

    /// What all members understand, and will for ever.
    pub(crate) fn level(&self) -> u32 {
        self.read().state.level()
    }

    pub(crate) fn publish(&self) {
        let (revision, documents) = {
            let replicated = self.read();
            let revision = Revision(replicated.applied.map_or(0, |id| id.index));
            (revision, replicated.state.store.documents.clone())
        };
        self.documents.store(Arc::new(Documents { revision, documents }));
        self.applied.send_replace(revision);
    }
}

/// Cloned as the builder of a state snapshot.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    backend: Arc<dyn Backend>,
    counters: Arc<Counters>,
    /// What the state snapshot in the store says of itself. Held by whoever reads or writes that.
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    built: Arc<AtomicU64>,
}

fn encode(replicated: &Replicated, id: &str) -> Vec<u8> {
    let message = proto::StateSnapshot {
        applied: replicated.applied.as_ref().map(codec::log_id_to),
        membership: Some(codec::stored_membership_to(&replicated.membership)),
        state: Some(codec::state_to(&replicated.state)),
        id: id.to_owned(),
        reigns: replicated.reigns.all().iter().map(codec::log_id_to).collect(),
        openings: replicated.openings.all(),
    };
    message.encode_to_vec()
}

fn decode(bytes: Vec<u8>) -> Result<(Replicated, SnapshotMeta), codec::Error> {
    let message = proto::StateSnapshot::decode(bytes::Bytes::from(bytes))?;
    let applied = message.applied.as_ref().map(codec::log_id_of);
    let membership = message.membership.ok_or(codec::Error::Missing("membership"))?;
    let membership = codec::stored_membership_of(membership);
    let state = codec::state_of(message.state.ok_or(codec::Error::Missing("state"))?)?;
    let meta = SnapshotMeta {
        last_log_id: applied,
        last_membership: membership.clone(),
        snapshot_id: message.id,
    };
    let mut reigns: Reigns = message.reigns.iter().map(codec::log_id_of).collect();
    // A state snapshot of format 1 has none.
    if let Some(applied) = applied {
        reigns.note(applied);
    }
    let openings = Openings::of(&message.openings);
    Ok((Replicated { applied, membership, state, reigns, openings }, meta))
}

fn saving(error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::write_snapshot(None, AnyError::new(error)).into()
}

fn loading(error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::read_snapshot(None, AnyError::new(error)).into()
}

/// The state snapshot of a store; the state before everything where there is none. The log must go on where it ends: it begins
/// later only where a file was lost, or put back from an old copy.
pub(super) fn load(
    backend: &dyn Backend,
) -> Result<(Replicated, Option<SnapshotMeta>), store::Error> {
    let (replicated, meta) = read(backend)?;
    if log::purged(backend)? > replicated.applied {
        let what = "the state snapshot (it is gone, or older than the log)".to_owned();
        return Err(store::Error::Corrupt { what });
    }
    Ok((replicated, meta))
}

fn read(backend: &dyn Backend) -> Result<(Replicated, Option<SnapshotMeta>), store::Error> {
    let Some(bytes) = backend.load_state()? else { return Ok((Replicated::default(), None)) };
    let (replicated, meta) = decode(bytes).map_err(|error| match error {
        codec::Error::Level(_) => store::Error::Newer(error.to_string()),
        _ => store::Error::Corrupt { what: format!("the state snapshot ({error})") },
    })?;
    Ok((replicated, Some(meta)))
}

/// Stores a state snapshot.
pub(super) fn save(
    backend: &dyn Backend,
    replicated: &Replicated,
    id: &str,
) -> Result<(), store::Error> {
    backend.save_state(&encode(replicated, id))
}

impl StateMachine {
    /// Starts from the state snapshot in the store, if there is one.
    pub(crate) fn open(
        backend: Arc<dyn Backend>,
        counters: Arc<Counters>,
    ) -> Result<(Self, Arc<Shared>), store::Error> {
        let (replicated, meta) = load(backend.as_ref())?;
        let shared = Arc::new(Shared::new(replicated));
        let (current, built) = (Arc::new(Mutex::new(meta)), Arc::default());
        let machine = Self { shared: Arc::clone(&shared), backend, counters, current, built };
        Ok((machine, shared))
    }

    /// Off the async threads, since it writes and syncs a file. openraft makes state snapshots beside all else: one
    /// that the leader has sent meanwhile is newer, and stays. Where there is no room it waits for some: a failure would end
    /// Raft.
    pub(super) async fn save(
        &self,
        meta: SnapshotMeta,
        bytes: Vec<u8>,
    ) -> Result<Vec<u8>, StorageError> {
        let (backend, current) = (Arc::clone(&self.backend), Arc::clone(&self.current));
        let save = move || {
            let mut told = false;
            loop {
                let mut current = current.lock();
                if current.as_ref().is_some_and(|known| known.last_log_id > meta.last_log_id) {
                    return Ok(bytes);
                }
                match backend.save_state(&bytes) {
                    Ok(()) => {
                        *current = Some(meta);
                        return Ok(bytes);
                    }
                    Err(error) if error.may_pass() => {
                        if !std::mem::replace(&mut told, true) {
                            let error = error.whole();
                            tracing::error!(
                                error,
                                "no state snapshot until there is room: the log grows"
                            );
                        }
                    }
                    Err(error) => return Err(error),
                }
                drop(current);
                std::thread::park_timeout(AGAIN);
            }
        };
        let saved: Result<_, store::Error> =
            tokio::task::spawn_blocking(save).await.map_err(|error| saving(&error))?;
        saved.map_err(|error| saving(&error))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let start = Instant::now();
        let replicated = self.shared.read().clone();
        self.shared.unsaved_bytes.store(0, Ordering::Relaxed);
        let number = self.built.fetch_add(1, Ordering::Relaxed);
        let index = replicated.applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id: replicated.applied,
            last_membership: replicated.membership.clone(),
            snapshot_id: format!("{index}-{number}"),
        };
        let id = meta.snapshot_id.clone();
        let encoded = tokio::task::spawn_blocking(move || encode(&replicated, &id)).await;
        let bytes = self.save(meta.clone(), encoded.map_err(|error| saving(&error))?).await?;
        self.counters.state_snapshot.record(start.elapsed());
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let replicated = self.shared.read();
        Ok((replicated.applied, replicated.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Option<Outcome>>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        {
            let mut replicated = self.shared.write();
            for entry in entries {
                let id = entry.log_id;
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    let bytes = proposal.0.len() as u64;
                    self.shared.unsaved_bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                let outcome = replicated.take(entry);
                outcomes.push(
                    outcome.map_err(|error| StorageIOError::apply(id, AnyError::new(&error)))?,
                );
            }
        }
        self.shared.publish();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = snapshot.into_inner();
        // What cannot be read must not replace what can.
        let decode = move || decode(bytes.clone()).map(|(replicated, _)| (replicated, bytes));
        let decoded = tokio::task::spawn_blocking(decode).await.map_err(|error| loading(&error))?;
        let (replicated, bytes) = decoded.map_err(|error| loading(&error))?;
        self.save(meta.clone(), bytes).await?;
        *self.shared.write() = replicated;
        self.shared.unsaved_bytes.store(0, Ordering::Relaxed);
        self.shared.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let (backend, current) = (Arc::clone(&self.backend), Arc::clone(&self.current));
        let load = move || {
            let current = current.lock();
            let Some(meta) = current.clone() else { return Ok(None) };
            let bytes = backend.load_state()?;
            Ok(bytes.map(|bytes| Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }))
        };
        let loaded: Result<_, store::Error> =
            tokio::task::spawn_blocking(load).await.map_err(|error| loading(&error))?;
        loaded.map_err(|error| loading(&error))
    }
}
