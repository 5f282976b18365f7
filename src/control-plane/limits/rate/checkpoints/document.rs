//! The document of checkpoints: its format and its bound. Sources appear only as keyed hashes.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use pontoon_base::clock::milliseconds;
use pontoon_cluster::{Document, Expected, PatchDocument, TimeBounds};
use pontoon_replica::limits::Checkpoint;
use pontoon_replica::limits::message::LeaseOf;
use pontoon_replica::limits::ranking::{Rank, split_off_worst};
use sha2::{Digest as _, Sha256};

use crate::checkpoint::INTERVAL;

pub(super) const DOCUMENT: &str = ".rates";
/// Of all peers together. Entries have a fixed size, so they take less than 4 MiB of the limit that all documents share.
pub(super) const ENTRIES_MAX: usize = 32_768;
/// A stored bucket wins against an equally empty one, so that a flood ceases to cause writes.
const INCUMBENCY: f64 = 1e-9;
/// An entry that is dated so far ahead was written by a wrong clock.
const AHEAD_MAX: Duration = Duration::from_mins(1);

/// Stands for a peer's name, whose length must not matter to the bound.
pub(super) fn owner_of(peer: &str) -> u32 {
    Sha256::digest(peer).first_chunk().copied().map_or(0, u32::from_be_bytes)
}

pub(super) struct Key {
    pub(super) owner: u32,
    pub(super) of: LeaseOf,
}

impl Key {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let number = |digits| u64::from_str_radix(text.get(digits)?, 16).ok();
        let of = LeaseOf { limiter: number(8..24)?, source: number(24..40)? };
        Some(Self { owner: number(0..8)?.try_into().ok()?, of })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:08x}{:016x}{:016x}", self.owner, self.of.limiter, self.of.source)
    }
}

pub(super) struct Record {
    /// Differs between the processes of a peer.
    pub(super) boot: u32,
    /// Since the Unix epoch; it was not written later than that.
    written: Duration,
    checkpoint: Checkpoint,
}

impl Record {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (boot, bytes) = bytes.split_first_chunk()?;
        let (written_ms, bytes) = bytes.split_first_chunk()?;
        Some(Self {
            boot: u32::from_le_bytes(*boot),
            written: Duration::from_millis(u64::from_le_bytes(*written_ms)),
            checkpoint: Checkpoint::decode(bytes)?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let written_ms = milliseconds(self.written).to_le_bytes();
        [self.boot.to_le_bytes().as_slice(), &written_ms, &self.checkpoint.encode()].concat()
    }

    /// With the refill until `time`.
    pub(super) fn at(&self, time: Duration) -> Checkpoint {
        self.checkpoint.aged(time.saturating_sub(self.written))
    }
}

/// A peer at the moment of a write.
pub(super) struct Writer {
    pub(super) owner: u32,
    pub(super) boot: u32,
    pub(super) members: Vec<u32>,
    pub(super) time: TimeBounds,
}

/// A bucket that competes for room.
struct Candidate {
    of: LeaseOf,
    checkpoint: Checkpoint,
    is_stored: bool,
    is_changed: bool,
}

impl Writer {
    /// Stores the `changes` that are worth it and fit. It reads all entries only if `cleans`, or room may be short.
    /// Also returns the buckets whose entries it deletes as expired.
    pub(super) fn patch(
        &self,
        document: &Document,
        changes: Vec<(LeaseOf, Checkpoint)>,
        cleans: bool,
    ) -> (PatchDocument, Vec<LeaseOf>) {
        let mut patch = PatchDocument { provider: DOCUMENT.to_owned(), ..PatchDocument::default() };
        let mut expired = Vec::new();
        if !self.members.contains(&self.owner) {
            return (patch, expired);
        }
        let key = |of| Key { owner: self.owner, of }.to_string();
        let mut candidates: Vec<_> = (changes.into_iter())
            .map(|(of, checkpoint)| {
                let is_stored = document.entries.contains_key(key(of).as_str());
                Candidate { of, checkpoint, is_stored, is_changed: true }
            })
            .filter(|it| it.is_stored || it.checkpoint.lifetime() > INTERVAL)
            .collect();
        let share = ENTRIES_MAX / self.members.len();
        let added = candidates.iter().filter(|it| !it.is_stored).count();
        if cleans || (added > 0 && document.entries.len() + added > share) {
            let others = self.scan(document, &mut candidates, &mut expired, &mut patch);
            let room = share.min(ENTRIES_MAX.saturating_sub(others));
            let evicted = split_off_worst(&mut candidates, room, Candidate::rank);
            let evicted = evicted.iter().filter(|it| it.is_stored).map(|it| &it.of);
            patch.delete.extend(evicted.chain(&expired).map(|of| (key(*of), Expected::Any)));
        }
        let (boot, written) = (self.boot, self.time.latest());
        for Candidate { of, checkpoint, .. } in candidates.into_iter().filter(|it| it.is_changed) {
            let record = Record { boot, written, checkpoint };
            patch.set.push((key(of), record.encode().into(), Expected::Any));
        }
        (patch, expired)
    }

    /// Sorts this peer's unchanged entries into `candidates` and `expired`, and deletes those of former members. Returns how
    /// many the other members have.
    fn scan(
        &self,
        document: &Document,
        candidates: &mut Vec<Candidate>,
        expired: &mut Vec<LeaseOf>,
        patch: &mut PatchDocument,
    ) -> usize {
        let changed: BTreeSet<_> = candidates.iter().map(|it| it.of).collect();
        let (earliest, latest, mut others) = (self.time.earliest(), self.time.latest(), 0);
        for (key, entry) in &document.entries {
            let Some(Key { owner, of }) = Key::parse(key) else { continue };
            if !self.members.contains(&owner) {
                patch.delete.push((key.to_string(), Expected::Any));
            } else if owner != self.owner {
                others += 1;
            } else if !changed.contains(&of) {
                let record =
                    Record::decode(&entry.bytes).filter(|it| it.written < latest + AHEAD_MAX);
                match record.map(|it| it.at(earliest)).filter(|it| !it.lifetime().is_zero()) {
                    Some(checkpoint) => {
                        candidates.push(Candidate {
                            of,
                            checkpoint,
                            is_stored: true,
                            is_changed: false,
                        });
                    }
                    None => expired.push(of),
                }
            }
        }
        others
    }
}

impl Candidate {
    fn rank(&self) -> Rank {
        let rank = self.checkpoint.rank(self.of);
        Rank { worth: rank.worth + if self.is_stored { INCUMBENCY } else { 0.0 }, ..rank }
    }
}
