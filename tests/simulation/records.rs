//! Writes of records, and the checks on them.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cluster::records::{Kind, Records, Write};
use pontoon_cluster::{Expected, Reply, Revision, WriteRecords};

use crate::clients::Client;
use crate::ledger::{Verdict, require};

/// Each of these records is written once.
pub(crate) const UNIQUE: Kind = Kind::Certificates;
/// These are compared and set.
const CONTENDED: Kind = Kind::Orders;
const SHORT_LIVED: Kind = Kind::RequestedNames;
/// Longer than any run, and shorter than any clock is wrong.
const LONG_TTL_MS: u64 = 3_600_000;
const SHORT_TTL_MS: u64 = 2000;

#[derive(Default)]
pub(crate) struct RecordLedger {
    writes: u64,
    /// The unique record of each acknowledged batch.
    acknowledged: BTreeMap<Revision, String>,
    /// The unique records of batches that had a conflict.
    rejected: BTreeSet<String>,
    /// The key and revision that each acknowledged batch has replaced.
    replaced: BTreeMap<Revision, (String, Revision)>,
    /// A restore deletes acknowledged records, at a revision that is unknown if it times out.
    was_restored: bool,
}

impl RecordLedger {
    pub(crate) fn begin_restore(&mut self) {
        self.was_restored = true;
    }

    pub(crate) fn rewind(&mut self, revision: Revision) {
        self.acknowledged.retain(|at, _| *at <= revision);
        self.replaced.retain(|at, _| *at <= revision);
    }

    fn stored(&mut self, unique: String, revision: Revision, key: &str, old: Revision) -> Verdict {
        let replaced = (key.to_owned(), old);
        let is_first = old.0 == 0 || self.replaced.values().all(|other| *other != replaced);
        require!(is_first, "compare-and-set", "two writes have replaced record {key} of {old}");
        self.replaced.insert(revision, replaced);
        self.acknowledged.insert(revision, unique);
        Ok(())
    }

    /// Checks the records that a peer has at `revision`.
    pub(crate) fn observe(&self, records: &Records, revision: Revision) -> Verdict {
        let has = |key: &&String| records.table(UNIQUE).get(key).is_some();
        let rejected = self.rejected.iter().find(has);
        require!(rejected.is_none(), "rejected-write", "record {rejected:?} exists");
        let mut due = self.acknowledged.range(..=revision).map(|(_, key)| key);
        let lost = due.find(|key| !has(key)).filter(|_| !self.was_restored);
        require!(lost.is_none(), "lost-write", "record {lost:?} is missing at {revision}");
        Ok(())
    }
}

/// Writes one batch with a record of each kind.
pub(crate) async fn write(client: &Client, key: &str) {
    let unique = {
        let ledger = &mut client.ledger.lock().records;
        ledger.writes += 1;
        format!("record-{}", ledger.writes)
    };
    let records = client.cluster.replica().records();
    let old = records.table(CONTENDED).get(key).map_or_default(|record| record.revision);
    let writes = vec![
        Write { ttl_ms: LONG_TTL_MS, ..Write::put(UNIQUE, &*unique, &*unique) },
        Write { expected: Expected::unchanged_since(old), ..Write::put(CONTENDED, key, &*unique) },
        Write { ttl_ms: SHORT_TTL_MS, ..Write::put(SHORT_LIVED, &*unique, "") },
    ];
    let result = client.cluster.propose(WriteRecords { writes, fence: None }.into()).await;
    let mut ledger = client.ledger.lock();
    match result.map(|applied| applied.reply) {
        Ok(Reply::Stored { revision, .. }) => {
            let verdict = ledger.records.stored(unique, revision, key, old);
            ledger.note(verdict);
        }
        Ok(_) => drop(ledger.records.rejected.insert(unique)),
        Err(_) => {}
    }
}
