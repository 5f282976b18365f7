//! Leases of budgets with `onNoQuorum: deny` are in the Raft log before they are spent, so that no crash can forget them.
//!
//! Each peer has one entry for each account: its ledger, with the claim in it. Once the entry is applied, so are all before it, and
//! the peer keeps what fits beside them. Of two claims the later one sees the earlier, whoever has restarted in between.
//! Spending within a lease needs no write: after a crash, the whole lease counts as spent.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::clock::milliseconds;
use pontoon_base::{hex, log_throttle};
use pontoon_cluster::{
    Cluster, Command, Document, Entry, Expected, PatchDocument, Reply, TimeBounds, Value,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::accounts::{Account, Budgets};
use super::ledger::Ledger;

/// By the digest of an account's name, and the name of a peer.
const DOCUMENT: &str = ".leases";
const AUTHOR: &str = "budgets";
/// All documents share one limit, and configuration must find room.
const DOCUMENT_BYTES_MAX: usize = 24 << 20;
/// An entry grows by a row for each start of a peer within the period.
const ENTRY_BYTES_MAX: usize = 64 << 10;
/// By how much clocks that are right may differ.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// How often a peer that has just started checks whether it knows the time.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest wait for a write, which may span an election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);
/// How often the leader deletes expired entries, and how many at a time.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const SWEEP_ENTRIES_MAX: usize = 5000;

#[derive(Serialize, Deserialize)]
struct Record {
    account: Arc<str>,
    /// Milliseconds since the Unix epoch; it was not written later than that.
    written_ms: u64,
    ledger: Ledger,
}

/// An entry that has been applied here.
struct Seen {
    entry: Entry,
    at: Instant,
    /// From when on nothing in it counts.
    expires_at: Option<Instant>,
}

impl Seen {
    /// With its ledger as it is now. A ledger that is aged too little counts for too long, which is safe.
    fn record(&self, time: &TimeBounds) -> Option<Record> {
        let mut record: Record = serde_json::from_slice(&self.entry.bytes).ok()?;
        let written = Duration::from_millis(record.written_ms) + CLOCK_TOLERANCE;
        let age = time.earliest().saturating_sub(written).max(self.at.elapsed());
        record.ledger.advance(milliseconds(age));
        Some(record)
    }
}

/// The document, as far as accounts have heard of it.
#[derive(Default)]
struct Index {
    document: Arc<Document>,
    entries: BTreeMap<Arc<str>, Seen>,
    by_expiry: BTreeSet<(Instant, Arc<str>)>,
    bytes: usize,
}

impl Index {
    /// Merges what has changed into the accounts.
    fn catch_up(&mut self, document: Arc<Document>, budgets: &Budgets, time: &TimeBounds) {
        let known = std::mem::replace(&mut self.document, document);
        let document = self.document.clone();
        let mut changes = known.entries.differences(&document.entries, |old, new| old == new);
        // The newest entry knows best how old the spending is that the others repeat.
        changes.sort_by_key(|change| std::cmp::Reverse(change.new.map(|entry| entry.revision)));
        for change in changes {
            let bytes = |entry: &Entry| change.key.len() + entry.bytes.len();
            self.bytes = self.bytes + change.new.map_or(0, bytes) - change.old.map_or(0, bytes);
            if let Some(end) = self.entries.remove(change.key).and_then(|seen| seen.expires_at) {
                self.by_expiry.remove(&(end, change.key.clone()));
            }
            let Some(entry) = change.new.cloned() else { continue };
            let mut seen = Seen { entry, at: Instant::now(), expires_at: None };
            if let Some(Record { account, ledger, .. }) = seen.record(time) {
                let lifetime = ledger.lifetime();
                seen.expires_at = seen.at.checked_add(lifetime);
                self.by_expiry.extend(seen.expires_at.map(|end| (end, change.key.clone())));
                if !lifetime.is_zero()
                    && let Some(account) = budgets.account(&account, ledger.budget)
                {
                    account.load(ledger);
                }
            }
            self.entries.insert(change.key.clone(), seen);
        }
    }

    fn expired(&self, now: Instant) -> Vec<(String, Expected)> {
        (self.by_expiry.iter().take_while(|(end, _)| *end <= now))
            .filter_map(|(_, key)| {
                Some((key.to_string(), Expected::At(self.entries.get(key)?.entry.revision)))
            })
            .take(SWEEP_ENTRIES_MAX)
            .collect()
    }

    /// The entry with which `peer` records what it holds of `account`; `None` where there is no room.
    fn stage(
        &self,
        account: &Account,
        peer: &str,
        time: &TimeBounds,
        room: &mut usize,
    ) -> Option<(String, Value, Expected)> {
        let prefix = format!("{:.32}/", hex::lower(&Sha256::digest(account.name.as_bytes())));
        if account.is_first_staging() {
            // The account may have been evicted since its entries were applied.
            let from = self.entries.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
            let mut all: Vec<_> = from.take_while(|(key, _)| key.starts_with(&prefix)).collect();
            all.sort_by_key(|(_, seen)| std::cmp::Reverse(seen.entry.revision));
            for record in all.into_iter().filter_map(|(_, seen)| seen.record(time)) {
                account.load(record.ledger);
            }
        }
        let ledger = account.stage();
        let written_ms = milliseconds(time.latest());
        let record = Record { account: account.name.clone(), written_ms, ledger };
        let bytes = serde_json::to_vec(&record).ok().filter(|it| it.len() <= ENTRY_BYTES_MAX)?;
        let key = prefix + peer;
        // The entry that is replaced has been merged into this one. A write that timed out cannot overtake a later one.
        let expected = if let Some(seen) = self.entries.get(&*key) {
            Expected::At(seen.entry.revision)
        } else {
            *room = room.checked_sub(key.len() + bytes.len())?;
            Expected::Absent
        };
        Some((key, bytes.into(), expected))
    }
}

pub(super) struct Leases {
    cluster: Cluster,
    budgets: Arc<Budgets>,
    index: Mutex<Index>,
}

impl Leases {
    pub(super) fn new(cluster: Cluster, budgets: Arc<Budgets>) -> Self {
        Self { cluster, budgets, index: Mutex::default() }
    }

    /// Commits the claims of `accounts`, and merges all that the log has before them. Those that it does not reach stay uncommitted.
    pub(super) async fn write(&self, accounts: &[&Account], peer: &str) {
        if !accounts.is_empty() {
            drop(timeout(WRITE_TIMEOUT, self.commit(accounts, peer)).await);
        }
    }

    async fn commit(&self, accounts: &[&Account], peer: &str) -> Option<()> {
        let time = self.catch_up().await;
        let (staged, set): (Vec<&Account>, Vec<_>) = {
            let index = self.index.lock();
            let mut room = DOCUMENT_BYTES_MAX.saturating_sub(index.bytes);
            let stage = |account| Some((account, index.stage(account, peer, &time, &mut room)?));
            accounts.iter().copied().filter_map(stage).unzip()
        };
        if staged.len() < accounts.len() && log_throttle::due(DOCUMENT, "full").is_some() {
            warn!(
                "no space in the log for leases: some AI budgets with onNoQuorum: deny reject \
                 requests"
            );
        }
        if set.is_empty() {
            return None;
        }
        self.patch(PatchDocument { set, ..PatchDocument::default() }).await?;
        self.catch_up().await;
        for account in staged {
            account.commit();
        }
        Some(())
    }

    /// `Some` once it is applied here.
    async fn patch(&self, patch: PatchDocument) -> Option<()> {
        let patch = PatchDocument { provider: DOCUMENT.to_owned(), ..patch };
        let outcome = self.cluster.propose(Command::patch(patch, AUTHOR)).await;
        let (reply, revision) = outcome
            .inspect_err(|error| debug!(%error, "AI budget leases are not written to the log"))
            .map(|applied| (applied.reply, applied.revision))
            .ok()?;
        match reply {
            Reply::Stored { .. } | Reply::Unchanged => {
                let mut applied = self.cluster.replica().watch();
                applied.wait_for(|applied| *applied >= revision).await.ok().map(drop)
            }
            Reply::Conflict { .. } => None,
            Reply::Refused { reason, .. } => {
                if log_throttle::due(DOCUMENT, "refused").is_some() {
                    warn!(reason, "AI budget leases are not written to the log");
                }
                None
            }
        }
    }

    /// Waits until the time of day is known, and merges all that is applied here.
    async fn catch_up(&self) -> TimeBounds {
        let time = loop {
            match self.cluster.time_bounds() {
                Some(time) => break time,
                None => sleep(CLOCK_POLL_INTERVAL).await,
            }
        };
        let mut index = self.index.lock();
        let document = self.cluster.replica().document(DOCUMENT);
        index.catch_up(document.unwrap_or_default(), &self.budgets, &time);
        time
    }

    /// Merges entries as they are applied, so that every peer shows what is spent.
    pub(super) async fn follow(self: Arc<Self>) {
        let mut applied = self.cluster.replica().watch();
        self.catch_up().await;
        while applied.changed().await.is_ok() {
            self.catch_up().await;
        }
    }

    /// Deletes expired entries while this peer leads.
    pub(super) async fn sweep(self: Arc<Self>) {
        let leadership = self.cluster.leadership();
        loop {
            sleep(SWEEP_INTERVAL).await;
            if !leadership.borrow().me {
                continue;
            }
            let delete = self.index.lock().expired(Instant::now());
            if !delete.is_empty() {
                self.patch(PatchDocument { delete, ..PatchDocument::default() }).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
