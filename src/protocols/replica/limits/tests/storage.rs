//! Which buckets stay in memory, and what their checkpoints restore.

use super::*;
use crate::limits::table::{SHARD_SOURCES_MAX, SHARDS};

fn named(limits: &Arc<Limits>, user: &str, interval: f64, burst: f64) -> Arc<Rates> {
    let who = Identity { kind: "rate", name: "a@file", user, options: b"{}" };
    limits.rates(&who, Rate { interval, burst, wait_max: 0.0 })
}

fn capacity(limits: &Limits) -> usize {
    limits.buckets.shards().map(|shard| shard.sources.capacity()).sum()
}

fn stored(limits: &Limits) -> usize {
    limits.buckets.shards().map(|shard| shard.sources.len()).sum()
}

#[test]
fn a_flood_stays_within_the_bound_and_refills_no_exhausted_bucket() {
    let limits = limits(2);
    let start = limits.started;
    heard(&limits, start);
    let own = limits.own_rates(Rate { interval: 3600.0, burst: 1.0, wait_max: 0.0 });
    let (daily, quiet) = (named(&limits, "a", 3600.0, 10.0), named(&limits, "b", 3600.0, 100.0));
    assert_eq!(admitted(&daily, b"busy", start), 5);
    assert!(own.take_at_once(b"once", start) && quiet.take_at_once(b"once", start));
    let now = start + 60 * SECOND;
    for number in 0..150_000_u32 {
        for rates in [&own, &daily] {
            rates.take(&number.to_le_bytes(), now).unwrap();
        }
    }
    assert_eq!(capacity(&limits), SHARDS * SHARD_SOURCES_MAX);
    assert_eq!(admitted(&daily, b"busy", now), 0);
    assert_eq!(admitted(&own, b"once", now), 0, "as empty as those of the flood, but older");
    assert_eq!(admitted(&quiet, b"once", now), 49, "fuller, but of another limiter");
}

#[test]
fn buckets_leave_memory_once_they_are_full() {
    let limits = limits(1);
    let (fast, slow) = (named(&limits, "a", 0.01, 200.0), named(&limits, "b", 100.0, 1.0));
    let start = limits.started;
    for number in 0..10_000_u32 {
        assert!(fast.take_at_once(&number.to_le_bytes(), start + number * SECOND / 1000));
    }
    let small = capacity(&limits);
    assert!(small < 1000, "{small} without any timer");
    for number in 0..10_000_u32 {
        assert!(slow.take_at_once(&number.to_le_bytes(), start + 20 * SECOND));
    }
    limits.sweep(start + 119 * SECOND);
    assert_eq!(stored(&limits), 10_000);
    limits.sweep(start + 121 * SECOND);
    assert_eq!((stored(&limits), capacity(&limits)), (0, small));
}

#[test]
fn only_slow_shared_buckets_that_have_changed_need_a_checkpoint() {
    let limits = limits(1);
    let own = limits.own_rates(Rate { interval: 3600.0, burst: 5.0, wait_max: 0.0 });
    let all = [own, named(&limits, "a", 60.0 / 11.0, 11.0), named(&limits, "b", 1.0, 61.0)];
    for expected in [1, 0] {
        for rates in &all {
            admitted(rates, b"ann", limits.started);
        }
        assert_eq!(limits.take_changes(1024, 0, limits.started).len(), expected);
    }
}

/// A new process of one of three peers, `age` after the one that has spent `spent` of its 100 tokens.
fn restarted(spent: usize, age: Duration) -> Arc<Limits> {
    let (old, new) = (limits(3), limits(3));
    heard(&old, old.started);
    let rates = named(&old, "a", 100.0, 300.0);
    assert!((0..spent).all(|_| rates.take_at_once(b"ann", old.started)));
    for (of, checkpoint) in old.take_changes(1024, 0, old.started) {
        let checkpoint = Checkpoint::decode(&checkpoint.encode()).unwrap();
        new.restore(of, &checkpoint.aged(age), Origin::ThisPeer, new.started);
    }
    new
}

#[test]
fn a_restored_bucket_has_its_remainder_and_the_refill_of_the_downtime() {
    for (spent, age, left) in [(100, 1, 0), (40, 1, 60), (100, 901, 3), (100, 100_000, 100)] {
        let limits = restarted(spent, age * SECOND);
        heard(&limits, limits.started);
        assert_eq!(admitted(&named(&limits, "a", 100.0, 300.0), b"ann", limits.started), left);
    }
}

#[test]
fn a_restored_bucket_has_no_more_than_a_new_one_until_the_leader_has_answered() {
    for (yields, seconds) in [(false, 1), (true, 10)] {
        let limits = restarted(2, SECOND);
        let (rates, now) = (named(&limits, "a", 100.0, 300.0), limits.started + seconds * SECOND);
        if yields {
            rates.yield_without_quorum();
        }
        assert_eq!(admitted(&rates, b"ann", now), 4);
        heard(&limits, now);
        assert_eq!(admitted(&rates, b"ann", now), 94);
    }
}
