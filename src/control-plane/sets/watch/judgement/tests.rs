//! Counts before and after a change, and what they say during a watch and at its end.

use super::Finding::{Errors, FailedBefore, Loss, Outage, Quiet, Working};
use super::*;
use crate::watch::counts::{Counts, Outcome};

fn sample([successes, errors, client_errors, rejections]: [u64; 4]) -> Sample {
    Sample { counts: Counts { successes, errors, client_errors, rejections }, ..Sample::default() }
}

/// Both periods last a minute.
fn compare(before: [u64; 4], after: Sample) -> [Comparison; 2] {
    let (counts, successes_per_second) = (sample(before).counts, before[0] as f64 / 60.0);
    let before = Baseline { counts, successes_per_second, ..Baseline::default() };
    let duration = Duration::from_mins(1);
    [false, true].map(|is_final| Comparison {
        before,
        after,
        period: Period { duration, is_final },
    })
}

fn judge(before: [u64; 4], after: [u64; 4]) -> [Finding; 2] {
    compare(before, sample(after)).map(|it| it.judge_traffic())
}

#[test]
fn a_site_is_judged_against_the_time_before() {
    for (case, before, after, expected) in [
        ("a wrong port", [100, 0, 0, 0], [0, 20, 0, 0], Errors),
        ("a wrong port, sparse traffic", [4, 0, 0, 0], [0, 3, 0, 0], Errors),
        ("a wrong port, a new site", [0, 0, 0, 0], [0, 8, 0, 0], Errors),
        ("a wrong port behind a rate limit", [20, 0, 900, 0], [0, 20, 0, 900], Errors),
        ("a wrong port after a recovery", [10, 90, 0, 0], [0, 20, 0, 0], Errors),
        ("one of two servers", [100, 0, 0, 0], [50, 50, 0, 0], Errors),
        ("a wrong path", [100, 0, 5, 0], [0, 0, 100, 0], Outage),
        ("a foreign server among three", [100, 0, 0, 0], [67, 0, 33, 0], Loss),
        ("as unreliable as before", [70, 30, 0, 0], [620, 380, 0, 0], Working),
        ("a few errors", [1000, 0, 0, 0], [10, 4, 0, 0], Working),
        ("a new guard", [100, 0, 9, 0], [0, 0, 9, 100], Working),
        ("a scanner", [100, 0, 0, 0], [90, 0, 5000, 0], Working),
        ("only a scanner, as before", [0, 0, 50, 0], [0, 0, 500, 0], FailedBefore),
        ("a repair", [0, 50, 0, 0], [50, 0, 0, 0], Working),
        ("an outage that goes on", [0, 2, 0, 0], [0, 500, 0, 0], FailedBefore),
        ("no traffic", [100, 0, 0, 0], [0, 0, 0, 0], Quiet),
    ] {
        assert_eq!(judge(before, after), [expected; 2], "{case}");
    }
}

#[test]
fn hangs_and_redirects_count_if_they_cost_successes() {
    for (pages, outcome, count, expected) in [
        (50, Outcome::Hang, 50, [Errors; 2]),
        (0, Outcome::Hang, 1, [Quiet, Errors]),
        (100, Outcome::Hang, 50, [Working; 2]),
        (0, Outcome::Loop, 500, [Outage; 2]),
        (90, Outcome::Loop, 200, [Loss; 2]),
        (0, Outcome::Redirect, 100, [Loss; 2]),
        (100, Outcome::Redirect, 100, [Working; 2]),
    ] {
        let after = (0..count).fold(sample([pages, 0, 0, 0]), |sum, _| sum.plus(outcome.into()));
        let found = compare([100, 0, 0, 0], after).map(|it| it.judge_traffic());
        assert_eq!(found, expected, "{after:?}");
    }
}

#[test]
fn failed_requests_are_never_too_little_traffic() {
    for before in [[0; 4], [2, 0, 0, 0], [100, 0, 0, 0]] {
        for after in [[0, 1, 0, 0], [0, 0, 1, 0], [1, 2, 0, 0], [0, 0, 500, 0]] {
            assert!(judge(before, after)[1].fails(), "{before:?} {after:?}");
        }
    }
}

#[test]
fn a_small_loss_counts_only_if_it_lasts() {
    assert_eq!(judge([1000, 0, 0, 0], [900, 100, 0, 0]), [Working, Errors]);
    assert_eq!(judge([1000, 0, 0, 0], [980, 20, 0, 0]), [Working, Working]);
}

#[test]
fn growing_traffic_hides_no_clear_loss() {
    assert_eq!(judge([27, 0, 0, 0], [76, 0, 38, 0]), [Working, Loss]);
}

#[test]
fn an_unchanged_share_of_failures_never_fails() {
    for percent in 0..=70 {
        for scale in [1, 10, 100_000] {
            let counts = [(100 - percent) * scale, percent * scale, percent * scale, 0];
            assert_eq!(judge(counts, counts), [Working; 2], "{counts:?}");
        }
    }
}

#[test]
fn a_probe_must_get_what_it_got_before_or_better() {
    for (before, after, expected) in [
        ([1, 0, 0, 0], [0, 3, 0, 0], [Outage; 2]),
        ([1, 0, 0, 0], [20, 10, 0, 0], [Working, Loss]),
        ([1, 0, 0, 0], [0, 2, 0, 0], [Quiet, Loss]),
        ([1, 0, 0, 0], [20, 1, 0, 0], [Working; 2]),
        ([1, 0, 0, 0], [1, 0, 0, 9], [Loss; 2]),
        ([0, 0, 0, 1], [0, 0, 0, 9], [Working; 2]),
        ([0, 0, 1, 0], [0, 0, 9, 0], [FailedBefore; 2]),
    ] {
        let found = compare(before, sample(after)).map(|it| it.judge_probe());
        assert_eq!(found, expected, "{before:?} {after:?}");
    }
}
