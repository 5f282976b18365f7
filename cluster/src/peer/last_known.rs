//! Keeps the file of [`crate::storage::last_known`] current, or empty.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::components::Components;
use crate::common::host::Work;
use crate::protocol::status::{Standing, Start};
use crate::storage::last_known::{Contents, LastKnown};

/// Changes come in bursts, and one copy serves for all of a burst.
const DELAY: Duration = Duration::from_secs(2);
/// The copy is written whole, so a large one is written less often: at most 1.7 GB a day.
const BYTES_PER_SECOND_MAX: u64 = 20_000;
/// The peer reports a failing disk by itself, so the copy is only tried again now and then.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

struct Keeper<'a> {
    core: &'a Components,
    file: LastKnown,
    /// What the file was last made for. `None` if an earlier process has left it.
    known: Option<Contents>,
    is_empty: bool,
    /// When the next copy is written, if one is needed.
    due: Option<Instant>,
    not_before: Instant,
}

pub(super) async fn run(core: &Components, file: LastKnown) {
    let shared = &core.base.shared;
    let mut applied = shared.applied();
    let mut keeper =
        Keeper { core, file, known: None, is_empty: false, due: None, not_before: Instant::now() };
    loop {
        // While the copy is what this peer serves, it is newer than the log.
        let has_state = applied.borrow_and_update().0 > 0 && !shared.shows_last_known();
        if has_state && !keeper.compare().await {
            sleep(DELAY).await;
            continue;
        }
        let Some(due) = keeper.due else {
            drop(applied.changed().await);
            continue;
        };
        if Instant::now() >= due || timeout_at(due, applied.changed()).await.is_err() {
            keeper.save().await;
        }
    }
}

impl Keeper<'_> {
    /// Empties the file if it is outdated, and schedules the next copy. Returns false if the file cannot be emptied.
    async fn compare(&mut self) -> bool {
        let current = Contents::of(&self.core.base.shared.read());
        let has_other_members = current.has_other_members;
        let is_outdated = match &self.known {
            Some(known) if self.is_empty => known.has_other_members != has_other_members,
            Some(known) => !known.is_valid_for(&current),
            None => true,
        };
        let lacks_records = self.known.as_ref().is_none_or(|known| !known.has_records_of(&current));
        if is_outdated {
            let file = self.file.clone();
            let invalidate = move || file.invalidate(has_other_members);
            if !matches!(self.core.base.host.run(Work::Sync, invalidate).await, Ok(Ok(()))) {
                return false;
            }
            self.known = Some(current);
            self.is_empty = true;
        }
        if !has_other_members {
            self.due = None;
        } else if self.is_empty || lacks_records {
            self.due.get_or_insert(self.not_before.max(Instant::now() + DELAY));
        }
        true
    }

    async fn save(&mut self) {
        self.due = None;
        // A peer that replays the log from its beginning passes through configurations that were replaced long ago.
        let has_caught_up = matches!(self.core.catch_up.start(), Start::Heard(_) | Start::Alone)
            && *self.core.joiner.standing().borrow() == Standing::Member;
        if !has_caught_up {
            return;
        }
        let replicated = self.core.base.shared.read().clone();
        // Even a failed attempt may have replaced the file, so from here on it counts as a copy that must be emptied.
        self.known = Some(Contents::of(&replicated));
        self.is_empty = false;
        let file = self.file.clone();
        let pause = match self.core.base.host.run(Work::Sync, move || file.save(replicated)).await {
            Ok(Ok(bytes)) => Duration::from_secs(bytes / BYTES_PER_SECOND_MAX),
            failure => {
                tracing::debug!(?failure, "cannot write the copy of the last known state");
                self.known = None;
                RETRY_INTERVAL
            }
        };
        self.not_before = Instant::now() + pause;
    }
}
