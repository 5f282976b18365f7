//! The events of one webhook, and which of them it has received. Copies can be merged in any order.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use pontoon_base::{date, state_file};
use pontoon_feature::Severity;
use pontoon_feature::problems::ReportedProblem;
use serde::{Deserialize, Serialize};

use crate::digest;
use crate::message::{Event, Transition};

const DAY_SECONDS: u64 = 24 * 3600;
/// An entry without an update is deleted after this long, so a peer that was away longer revives nothing.
const RETENTION_SECONDS: u64 = 7 * DAY_SECONDS;
/// A ledger must fit into one call between peers.
const BYTES_MAX: usize = pontoon_cluster::CALL_BYTES_MAX / 4 * 3;
/// Warnings leave room for worse problems.
const WARNING_BYTES_MAX: usize = BYTES_MAX / 3 * 2;
/// Above this, finished entries are deleted early.
const HISTORY_BYTES_MAX: usize = BYTES_MAX / 3;
const ENTRY_OVERHEAD_BYTES: usize = 200;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// By the id of the problem.
    pub(crate) entries: BTreeMap<String, Entry>,
    /// New entries count from here, so that they reuse no number of a deleted one.
    floor: u64,
}

/// The latest occurrence of one problem. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) problem: ReportedProblem,
    /// The number of its beginning. Its end has the next one.
    number: u64,
    began: u64,
    pub(crate) ended: Option<u64>,
    /// The number of the last event that was delivered.
    delivered: u64,
    updated: u64,
    /// How often in a row it has returned soon after its end.
    pub(crate) flaps: u32,
    /// Its size as JSON, at most.
    bytes: usize,
}

impl Entry {
    fn last_number(&self) -> u64 {
        self.number + u64::from(self.ended.is_some())
    }

    fn pending(&self, scope: &str) -> impl Iterator<Item = Event> {
        let end = self.ended.map(|time| (self.number + 1, Transition::Ended, time));
        let all = [(self.number, Transition::Began, self.began)].into_iter().chain(end);
        all.filter(|(number, ..)| *number > self.delivered).map(
            move |(number, transition, time)| Event {
                id: digest(format!("{scope}/{}/{number}", self.problem.id)),
                transition,
                time: date::rfc3339(time),
                problem: self.problem.clone(),
                number,
            },
        )
    }
}

impl Ledger {
    /// For a peer that stores nothing: its numbers must differ from those before its restart.
    pub(crate) fn volatile(now_ms: u64) -> Self {
        Self { floor: now_ms, ..Self::default() }
    }

    /// Also for an open problem that has become worse.
    pub(crate) fn begin(&mut self, problem: &ReportedProblem, flaps: u32, now: u64) {
        let bytes = serde_json::to_vec(problem).unwrap_or_default().len() + ENTRY_OVERHEAD_BYTES;
        let earlier = self.entries.get(&problem.id);
        let limit = if problem.severity == Severity::Bad { BYTES_MAX } else { WARNING_BYTES_MAX };
        if self.bytes() + bytes > limit + earlier.map_or(0, |it| it.bytes) {
            // It is announced once there is room.
            return;
        }
        let number = earlier.map_or(self.floor + 1, |it| it.number + 2);
        self.entries.insert(
            problem.id.clone(),
            Entry {
                problem: problem.clone(),
                number,
                began: now,
                ended: None,
                delivered: 0,
                updated: now,
                flaps,
                bytes,
            },
        );
    }

    pub(crate) fn end(&mut self, id: &str, now: u64) {
        if let Some(entry) = self.entries.get_mut(id) {
            (entry.ended, entry.updated) = (Some(now), now);
        }
    }

    /// Keeps the entries of open problems from expiring.
    pub(crate) fn renew(&mut self, now: u64) {
        for entry in self.entries.values_mut() {
            if entry.ended.is_none() && entry.updated + DAY_SECONDS < now {
                entry.updated = now;
            }
        }
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.entries.values().any(|entry| entry.delivered < entry.last_number())
    }

    /// The undelivered events, worst first. `scope` separates their ids from those of other clusters.
    pub(crate) fn pending(&self, scope: &str, limit: usize) -> Vec<Event> {
        let mut entries: Vec<_> = self.entries.values().collect();
        let mut counts = BTreeMap::<&str, usize>::new();
        for entry in self.entries.values() {
            *counts.entry(&entry.problem.kind).or_default() += 1;
        }
        // Rare kinds come first, so that a flood of one kind pushes no other out of a message.
        entries.sort_by_key(|it| {
            (it.ended.is_some(), it.problem.severity, counts.get(it.problem.kind.as_str()).copied())
        });
        entries.into_iter().flat_map(|entry| entry.pending(scope)).take(limit).collect()
    }

    pub(crate) fn acknowledge(&mut self, events: &[Event]) {
        for event in events {
            if let Some(entry) = self.entries.get_mut(&event.problem.id) {
                entry.delivered = entry.delivered.max(event.number);
            }
        }
    }

    pub(crate) fn merge(&mut self, other: Self, now: u64) {
        self.floor = self.floor.max(other.floor);
        // The rest of the entry breaks ties, so that all copies become equal.
        let version = |entry: &Entry| {
            (entry.last_number(), entry.updated, serde_json::to_vec(entry).unwrap_or_default())
        };
        for (id, mut theirs) in other.entries {
            if let Some(own) = self.entries.get_mut(&id) {
                own.delivered = own.delivered.max(theirs.delivered);
                theirs.delivered = own.delivered;
                if *own == theirs || version(own) > version(&theirs) {
                    continue;
                }
            }
            self.entries.insert(id, theirs);
        }
        self.prune(now);
    }

    /// Deletes expired entries, and the oldest finished ones while the ledger is large.
    pub(crate) fn prune(&mut self, now: u64) {
        let is_expired = |updated: u64| updated + RETENTION_SECONDS < now;
        let unneeded = self
            .entries
            .iter()
            .filter(|(_, it)| it.delivered > it.number || is_expired(it.updated));
        let mut unneeded: Vec<_> = unneeded.map(|(id, it)| (it.updated, id.clone())).collect();
        unneeded.sort_unstable();
        let mut bytes = self.bytes();
        for (updated, id) in unneeded {
            if (bytes > HISTORY_BYTES_MAX || is_expired(updated))
                && let Some(entry) = self.entries.remove(&id)
            {
                self.floor = self.floor.max(entry.number + 1);
                bytes -= entry.bytes;
            }
        }
    }

    fn bytes(&self) -> usize {
        self.entries.values().map(|entry| entry.bytes).sum()
    }

    /// Differs between copies that have something to merge.
    pub(crate) fn digest(&self) -> String {
        let versions: Vec<_> = self
            .entries
            .iter()
            .map(|(id, it)| (id, it.last_number(), it.delivered, it.updated))
            .collect();
        digest(serde_json::to_vec(&(self.floor, versions)).unwrap_or_default())
    }

    /// Blocks.
    pub(crate) fn load(path: &Path) -> io::Result<Self> {
        match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    /// Replaces the file atomically. Blocks.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        state_file::replace(path, &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(id: &str) -> ReportedProblem {
        ReportedProblem { id: id.to_owned(), ..ReportedProblem::default() }
    }

    fn deliver(ledger: &mut Ledger) -> Vec<(Transition, String)> {
        let events = ledger.pending("", usize::MAX);
        ledger.acknowledge(&events);
        events.into_iter().map(|event| (event.transition, event.id)).collect()
    }

    #[test]
    fn both_sides_of_a_partition_use_one_id_and_converge() {
        let (mut one, mut other) = (Ledger::default(), Ledger::default());
        one.begin(&problem("a"), 0, 10);
        other.begin(&problem("a"), 0, 17);
        assert_eq!(deliver(&mut one)[0].1, other.pending("", 1)[0].id);
        let before = one.clone();
        one.merge(other.clone(), 20);
        other.merge(before.clone(), 20);
        assert_eq!(one, other);
        assert!(!other.has_pending());
        one.end("a", 30);
        deliver(&mut one);
        one.merge(before, 40);
        assert!(
            one.entries["a"].ended.is_some() && !one.has_pending(),
            "an old copy revives nothing"
        );
    }

    #[test]
    fn a_problem_that_ends_before_its_delivery_has_both_events() {
        let mut ledger = Ledger::default();
        ledger.begin(&problem("a"), 0, 1);
        ledger.end("a", 2);
        let transitions: Vec<_> = deliver(&mut ledger).into_iter().map(|(it, _)| it).collect();
        assert_eq!(transitions, [Transition::Began, Transition::Ended]);
    }

    #[test]
    fn no_id_is_reused_after_an_entry_has_expired() {
        let (mut ledger, mut ids) = (Ledger::default(), std::collections::BTreeSet::new());
        for now in [0, 1, 2 * RETENTION_SECONDS] {
            ledger.prune(now);
            assert_eq!(ledger.entries.len(), usize::from(now == 1));
            ledger.begin(&problem("a"), 0, now);
            ledger.end("a", now);
            ids.extend(deliver(&mut ledger).into_iter().map(|(_, id)| id));
        }
        assert_eq!(ids.len(), 6);
    }

    #[test]
    fn its_size_is_bounded_and_only_finished_entries_make_room() {
        let mut ledger = Ledger::default();
        for id in 0..200 {
            let severity = if id < 100 { Severity::Warn } else { Severity::Bad };
            ledger.begin(
                &ReportedProblem {
                    severity,
                    detail: "x".repeat(10_000),
                    ..problem(&id.to_string())
                },
                0,
                0,
            );
        }
        assert!(serde_json::to_vec(&ledger).unwrap().len() <= BYTES_MAX);
        assert!(!ledger.entries.contains_key("99") && ledger.entries.contains_key("100"));
        ledger.end("0", 1);
        ledger.prune(1);
        assert!(ledger.entries.contains_key("0"));
        deliver(&mut ledger);
        ledger.prune(1);
        assert!(!ledger.entries.contains_key("0") && ledger.entries.contains_key("1"));
    }
}
