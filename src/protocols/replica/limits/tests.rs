//! Buckets and places of one peer.

mod storage;

use std::time::Duration;

use tokio::time::Instant;

use super::message::{Grant, Outlook};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn timing() -> Timing {
    Timing::new(Duration::from_millis(50), Duration::from_millis(500))
}

fn limits(members: u32) -> Arc<Limits> {
    Limits::shared(timing(), &[7; 32], 1, members, Instant::now())
}

fn rates(limits: &Arc<Limits>, interval: f64, burst: f64) -> Arc<Rates> {
    let who = Identity { kind: "rate", name: "a@file", user: "r@file", options: b"{}" };
    limits.rates(&who, Rate { interval, burst, wait_max: interval / 2.0 })
}

fn admitted(rates: &Rates, source: &[u8], now: Instant) -> usize {
    (0..1000).take_while(|_| rates.take(source, now) == Ok(Duration::ZERO)).count()
}

fn answer(grants: Vec<Grant>) -> Grants {
    Grants { mark: 1, grants, outlook: Some(Outlook::default()) }
}

/// As if the leader had nothing to say.
fn heard(limits: &Limits, at: Instant) {
    limits.follow(1, &answer(Vec::new()), at, at);
}

#[test]
fn a_peer_that_has_no_others_counts_as_traefik_does() {
    let limits = limits(1);
    let (rates, start) = (rates(&limits, 60.0, 3.0), limits.started);
    assert_eq!(admitted(&rates, b"ann", start), 3);
    let wait = rates.take(b"ann", start + Duration::from_millis(1500)).unwrap_err();
    assert!(wait.abs_diff(Duration::from_millis(58500)) < Duration::from_micros(1), "{wait:?}");
    assert_eq!(admitted(&rates, b"bob", start), 3);
    assert_eq!(admitted(&rates, b"ann", start + 60 * SECOND), 1);
    assert!(limits.has_quorum(start + 1000 * SECOND));
}

#[test]
fn short_waits_are_waited() {
    let limits = limits(1);
    let who = Identity { kind: "rate", name: "a@file", user: "r@file", options: b"{}" };
    let rates = limits.rates(&who, Rate { interval: 0.4, burst: 1.0, wait_max: 0.5 });
    let start = limits.started;
    assert_eq!(rates.take(b"ann", start), Ok(Duration::ZERO));
    assert_eq!(rates.take(b"ann", start), Ok(Duration::from_millis(400)));
    assert!(rates.take(b"ann", start).is_err());
}

#[test]
fn a_token_that_needs_a_wait_is_not_taken_at_once() {
    let limits = limits(1);
    let (rates, start) = (rates(&limits, 4.0, 2.0), limits.started);
    assert_eq!([(); 3].map(|()| rates.take_at_once(b"ann", start)), [true, true, false]);
    assert!(!rates.take_at_once(b"ann", start + 3 * SECOND));
    assert_eq!(rates.take(b"ann", start + 3 * SECOND), Ok(SECOND));
    assert!(rates.take_at_once(b"ann", start + 8 * SECOND));
}

#[test]
fn a_new_process_has_little_until_the_leader_has_answered() {
    let limits = limits(3);
    let (rates, start) = (rates(&limits, 1.0, 30.0), limits.started);
    assert_eq!(admitted(&rates, b"ann", start), 1);
    let outlook = Some(Outlook { is_provisional: true, ..Outlook::default() });
    limits.follow(1, &Grants { outlook, ..Grants::default() }, start, start);
    assert_eq!(admitted(&rates, b"cy", start), 1, "a provisional answer grants nothing");
    heard(&limits, start);
    assert_eq!(admitted(&rates, b"bob", start), 10);
    assert_eq!(admitted(&rates, b"ann", start), 9, "the rest of it");
    let alone = limits_after_a_while();
    assert_eq!(alone, 10, "without a leader its share is its own after a while");
}

fn limits_after_a_while() -> usize {
    let limits = limits(3);
    admitted(&rates(&limits, 1.0, 30.0), b"ann", limits.started + 2 * SECOND)
}

#[test]
fn a_peer_that_joins_long_after_its_start_waits_for_its_share_again() {
    let limits = limits(2);
    let (rates, joined) = (rates(&limits, 1.0, 32.0), limits.started + 60 * SECOND);
    assert_eq!(admitted(&rates, b"ann", joined), 16, "it serves while it waits to be added");
    limits.record_join(joined);
    assert_eq!(admitted(&rates, b"bob", joined + SECOND), 1);
    assert_eq!(admitted(&rates, b"cy", joined + 2 * SECOND), 16, "no leader has responded");
}

#[test]
fn a_new_member_takes_its_part_only_from_shared_buckets_that_refill_quickly() {
    let limits = limits(1);
    let quick = Rate { interval: 1.0 / 32.0, burst: 32.0, wait_max: 0.0 };
    let shared = |name, rate| {
        limits.rates(&Identity { kind: "rate", name, user: "r@file", options: b"{}" }, rate)
    };
    let slower = shared("slower", Rate { interval: 1.0 / 16.0, ..quick });
    let (own, quick) = (limits.own_rates(quick), shared("quick", quick));
    let (start, joined) = (limits.started, limits.started + 3 * SECOND / 4);
    for rates in [&quick, &slower, &own] {
        assert_eq!(admitted(rates, b"ann", start), 32);
    }
    heard(&limits, start);
    limits.set_members(2, joined);
    assert_eq!(admitted(&quick, b"ann", joined), 8, "the new member has 16 of the 24 tokens");
    assert_eq!(admitted(&slower, b"ann", joined), 6, "it has refilled at the new share");
    assert_eq!(admitted(&own, b"ann", joined), 24);
}

#[test]
fn leases_end_by_themselves_and_overtaken_answers_do_not_count() {
    let limits = limits(2);
    let (rates, start) = (rates(&limits, 1e-3, 128.0), limits.started);
    heard(&limits, start);
    assert_eq!(admitted(&rates, b"ann", start), 64);
    let claims = limits.question(start + SECOND).unwrap().claims;
    let [claim] = claims.as_slice() else { panic!("{claims:?}") };
    let grant = |part, gift| answer(vec![Grant { of: claim.of, part, gift }]);
    let (sent, now) = (start + 2 * SECOND, start + 5 * SECOND / 2);
    heard(&limits, sent);
    limits.follow(1, &grant(0.875, 0.375), sent - SECOND / 10, now);
    assert_eq!(admitted(&rates, b"ann", now), 64, "overtaken");
    limits.follow(1, &grant(0.875, 0.375), sent, now);
    assert_eq!(admitted(&rates, b"ann", now), 48, "the gift of a late answer");
    assert_eq!(admitted(&rates, b"ann", now + SECOND / 4), 112);
    let later = sent + 10 * SECOND;
    assert_eq!(admitted(&rates, b"ann", later), 64, "the lease has ended");
    limits.follow(0, &grant(0.875, 0.375), later, later);
    assert_eq!(admitted(&rates, b"ann", later), 0, "a leader of the past");
}

#[test]
fn a_limiter_that_yields_has_its_share_only_with_a_leader() {
    let limits = limits(2);
    let (rates, start) = (rates(&limits, 1.0, 64.0), limits.started);
    rates.yield_without_quorum();
    let later = start + 100 * SECOND;
    assert_eq!(admitted(&rates, b"ann", later), 2);
    heard(&limits, later);
    assert_eq!(admitted(&rates, b"bob", later + 4 * SECOND), 32);
    assert_eq!(admitted(&rates, b"cy", later + YIELD_AFTER), 2);
}

#[test]
fn what_a_smaller_share_takes_away_is_given_back_once() {
    let limits = limits(2);
    let (rates, start) = (rates(&limits, 1.0, 100.0), limits.started);
    heard(&limits, start);
    let of = {
        assert_eq!(admitted(&rates, b"ann", start), 50);
        limits.question(start).unwrap().claims[0].of
    };
    let full = start + 1000 * SECOND;
    let grants = answer(vec![Grant { of, part: 0.1, gift: 0.0 }]);
    limits.follow(1, &grants, full, full);
    let claim = limits.question(full).unwrap().claims[0];
    assert!((claim.returned - 0.4).abs() < 1e-6 && claim.fresh, "{claim:?}");
    assert!(limits.question(full).unwrap().claims[0].returned.abs() < 1e-6);
    assert_eq!(admitted(&rates, b"ann", full), 10);
}

#[test]
fn limiters_of_the_same_identity_share_their_buckets() {
    let limits = limits(1);
    let (first, second) = (rates(&limits, 1.0, 3.0), rates(&limits, 1.0, 3.0));
    assert_eq!(admitted(&first, b"ann", limits.started), 3);
    assert_eq!(admitted(&second, b"ann", limits.started), 0);
    drop((first, second));
    assert!(!limits.in_use());
}

#[test]
fn peers_agree_on_names_and_nobody_else_can_make_them() {
    let source = |key: [u8; 32]| {
        let limits = Limits::shared(timing(), &key, 1, 2, Instant::now());
        heard(&limits, limits.started);
        let rates = rates(&limits, 1.0, 4.0);
        admitted(&rates, b"192.0.2.1", limits.started);
        limits.question(limits.started).unwrap().claims[0].of
    };
    assert_eq!(source([1; 32]), source([1; 32]));
    assert_ne!(source([1; 32]), source([2; 32]));
}

#[test]
fn places_of_all_peers_follow_their_share() {
    let limits = limits(2);
    let who = Identity { kind: "flight", name: "a@file", user: "r@file", options: b"{}" };
    let (flights, start) = (limits.flights(&who, 10), limits.started);
    heard(&limits, start);
    let turn = || match flights.acquire(b"ann", start) {
        Decision::Ready(turn) => turn,
        Decision::Pending(_) => panic!("no lender is known"),
    };
    let mut turns: Vec<Turn> = (0..10).filter_map(|_| turn()).collect();
    assert_eq!(turns.len(), 5);
    let claim = limits.question(start).unwrap().claims[0];
    assert!((claim.part - 0.5).abs() < 1e-6 && claim.demand > 9.0, "{claim:?}");
    let grants = |part| answer(vec![Grant { of: claim.of, part, gift: 0.0 }]);
    limits.follow(1, &grants(0.8), start, start);
    turns.extend((0..10).filter_map(|_| turn()));
    assert_eq!(turns.len(), 8);
    limits.follow(1, &grants(0.1), start, start);
    let claim = limits.question(start).unwrap().claims[0];
    assert!((claim.part - 0.8).abs() < 1e-6, "what is under way is still held: {claim:?}");
    turns.clear();
    assert!(turn().is_some());
}
