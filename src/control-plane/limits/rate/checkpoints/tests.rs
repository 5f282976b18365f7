//! What a peer writes to the document of checkpoints.

use std::ops::Range;

use pontoon_cluster::{Entry, Revision};
use pontoon_replica::limits::Checkpoint;
use proptest::prelude::*;

use super::*;

const DAY: u64 = 86_400;
const MEMBERS: u32 = 32;
const SHARE: usize = ENTRIES_MAX / MEMBERS as usize;

fn writer(owner: u32, seconds: u64) -> Writer {
    let time = TimeBounds::from_reading(Duration::from_secs(seconds), Instant::now());
    Writer { owner, boot: 1, members: (0..MEMBERS).collect(), time }
}

/// Saves buckets of 30 requests a day; without any, it cleans. Returns how many entries are written, and how many
/// deleted.
fn write(document: &mut Document, writer: &Writer, sources: Range<u64>, tokens: f64) -> [usize; 2] {
    let bytes = [2880.0, 30.0, 1.0, tokens, tokens].map(f64::to_le_bytes).concat();
    let (checkpoint, cleans) = (Checkpoint::decode(&bytes).unwrap(), sources.is_empty());
    let changes = sources.map(|source| (LeaseOf { limiter: 1, source }, checkpoint)).collect();
    let (patch, _) = writer.patch(document, changes, cleans);
    for (key, bytes, _) in &patch.set {
        assert!((key.len() + bytes.len() + 32) * ENTRIES_MAX <= 4 << 20);
        let entry = Entry { revision: Revision(1), bytes: bytes.clone() };
        document.entries.insert(key.as_str().into(), entry);
    }
    for (key, _) in &patch.delete {
        assert!(document.entries.remove(key.as_str()).is_some());
    }
    [patch.set.len(), patch.delete.len()]
}

#[test]
fn a_flood_fills_only_its_peers_share_and_then_causes_no_writes() {
    let document = &mut Document::default();
    assert_eq!(write(document, &writer(0, 0), 0..10, 0.0), [10, 0]);
    assert_eq!(write(document, &writer(0, 5), 100..3000, 29.0), [SHARE - 10, 0]);
    assert_eq!(write(document, &writer(0, 10), 3000..6000, 29.0), [0, 0]);
    assert_eq!(write(document, &writer(0, 15), 10..20, 5.0), [10, 10], "emptier ones displace it");
    let sources = document.entries.keys().map(|key| Key::parse(key).unwrap().of.source);
    assert!(sources.take(20).eq(0..20));
    assert_eq!(write(document, &writer(1, 20), 100..3000, 29.0), [SHARE, 0]);
}

#[test]
fn cleaning_deletes_what_has_refilled_is_dated_ahead_or_has_no_owner() {
    let document = &mut Document::default();
    assert_eq!(write(document, &writer(0, 0), 0..1, 29.999), [0, 0], "it is about to be full");
    write(document, &writer(0, 0), 0..1, 0.0);
    write(document, &writer(0, 0), 1..3, 29.0);
    write(document, &writer(0, 100 * DAY), 3..7, 0.0);
    write(document, &writer(1, 0), 0..8, 0.0);
    assert_eq!(write(document, &writer(0, 60), 0..0, 0.0), [0, 4]);
    assert_eq!(write(document, &writer(0, DAY / 2), 0..0, 0.0), [0, 2]);
    for (members, deleted) in [(vec![], 0), (vec![0], 8)] {
        let writer = Writer { members, ..writer(0, DAY / 2) };
        assert_eq!(write(document, &writer, 0..0, 0.0), [0, deleted]);
    }
}

proptest! {
    #[test]
    fn damaged_entries_cause_no_panic(key: String, bytes: Vec<u8>) {
        let of = Key::parse(&key).map_or_default(|key| key.of);
        if let Some(record) = Record::decode(&bytes) {
            let (limits, now) = (Limits::alone(), Instant::now());
            limits.restore(of, &record.at(Duration::MAX), Origin::ThisPeer, now);
            limits.restore(of, &record.at(Duration::ZERO), Origin::FormerMember, now);
            limits.sweep(now);
            prop_assert!(limits.take_changes(BATCH, 0, now).len() <= 1);
        }
    }
}
