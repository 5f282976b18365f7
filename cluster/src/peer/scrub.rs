//! Reads the files of a running peer from time to time, and rewrites damaged ones from memory.
//!
//! These files are otherwise read only at a start, or when another peer has fallen behind. Damage on several peers could then add up
//! unnoticed until a power cut restarts them all.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::components::Components;
use crate::common::host::Work;
use crate::consensus::raft::{observe, wait_until};
use crate::storage::aside::Repaired;
use crate::storage::identity::Identity;
use crate::storage::{Backend, Error};

/// Checking the log opens a copy of its database, which costs much more than reading the snapshot.
const ROUNDS_PER_LOG_CHECK: u32 = 10;
/// Each such part of the snapshot adds one interval to the pause, which bounds what an idle peer reads.
const BYTES_PER_INTERVAL: usize = 1 << 20;
/// The longest wait for Raft to take a snapshot, and to purge the log.
const RAFT_TIMEOUT: Duration = Duration::from_secs(10);
/// While the log is known to be damaged, it is tried again this often.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(core: &Components, backend: Arc<dyn Backend>) {
    let interval = core.base.options.scrub_interval;
    let mut log_damage = core.base.log.damage();
    let mut pause = interval;
    for round in (1..=ROUNDS_PER_LOG_CHECK).cycle() {
        drop(timeout(pause, log_damage.wait_for(Option::is_some)).await);
        // A disk that rejects writes may hold an older identity, and could not be repaired anyway.
        if !core.base.log.has_trouble() && !core.base.is_store_damaged() {
            check_identity(core).await;
            if let Some(bytes) = check_snapshot(core).await {
                let parts = u32::try_from(bytes / BYTES_PER_INTERVAL).unwrap_or(u32::MAX);
                pause = interval.saturating_mul(parts.saturating_add(1));
            }
            if round == ROUNDS_PER_LOG_CHECK || log_damage.borrow().is_some() {
                check_log(core, &backend).await;
            }
        }
        if log_damage.borrow().is_some() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn note_repair(core: &Components, cause: String) {
    tracing::warn!(cause, "rewrote a damaged file from memory: check this peer's disk");
    let at_ms = core.base.host.wall_clock_ms();
    *core.rewritten.lock() = Some(Repaired { cause, at_ms, series: 1, directory: None });
}

async fn check_identity(core: &Components) {
    let base = &core.base;
    // Until then the joiner writes the file.
    if !core.joiner.has_arrived() {
        return;
    }
    let directory = base.options.data_dir.clone();
    let identity = Identity { arrived: true, ..base.identity.clone() };
    let check = move || {
        let cause = match Identity::read(&directory) {
            Ok(Some(_)) => return None,
            Ok(None) => "the identity file is missing".to_owned(),
            Err(error) => error.to_string(),
        };
        identity.save(&directory).is_ok().then_some(cause)
    };
    if let Ok(Some(cause)) = base.host.run(Work::Read, check).await {
        note_repair(core, cause);
    }
}

/// Returns the size of an intact snapshot.
async fn check_snapshot(core: &Components) -> Option<usize> {
    let machine = &core.base.machine;
    match machine.verify().await {
        Ok(bytes) => return Some(bytes),
        Err(Error::Closed) => {}
        Err(error) if error.is_exhaustion() => {}
        Err(error) => {
            if machine.rewrite().await.is_ok() {
                note_repair(core, error.with_sources());
            }
        }
    }
    None
}

async fn check_log(core: &Components, backend: &Arc<dyn Backend>) {
    let log = &core.base.log;
    let known = log.damage().borrow().clone();
    let cause = if let Some(cause) = known {
        cause
    } else {
        let backend = Arc::clone(backend);
        match core.base.host.run(Work::Read, move || backend.verify_log()).await {
            Ok(Ok(()) | Err(Error::Closed)) | Err(_) => return,
            Ok(Err(error)) if error.is_exhaustion() => return,
            Ok(Err(error)) => error.with_sources(),
        }
    };
    // The database usually has all of a small log in its cache. Otherwise the entries are given up for a snapshot.
    if log.rewrite().await.is_err() {
        purge_applied(core).await;
        if let Err(error) = log.rewrite().await {
            tracing::debug!(%error, "cannot rewrite the log");
            log.note_damage(Some(cause));
            return;
        }
    }
    log.note_damage(None);
    note_repair(core, cause);
}

/// A leader postpones the purge while a follower needs the entries, which is why a peer with a damaged log does not lead.
async fn purge_applied(core: &Components) {
    let raft = &core.base.raft;
    let applied = core.base.shared.progress().index();
    let is_saved = || observe(raft, |it| it.snapshot.is_some_and(|id| id.index >= applied));
    let is_purged = || observe(raft, |it| it.purged.is_some_and(|id| id.index >= applied));
    let purge = async {
        raft.trigger().snapshot().await.ok()?;
        wait_until(raft, is_saved).await;
        raft.trigger().purge_log(applied).await.ok()?;
        Some(wait_until(raft, is_purged).await)
    };
    _ = timeout(RAFT_TIMEOUT, purge).await;
}
