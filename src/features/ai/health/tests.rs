//! Who is moved by which sequence of outcomes.

use super::*;

const COOLDOWN: Duration = Duration::from_secs(30);

fn client(key: char) -> Client {
    Client { model: None, key: Some(key.to_ascii_lowercase().to_string().into()) }
}

fn failed() -> Failed {
    Failed { reason: Reason::Status(500), cooldown: COOLDOWN, is_pause: false, is_isolated: false }
}

/// A capital letter is a failure of that key, and a small one a success. Returns the keys that are moved.
fn play(health: &Health, outcomes: &str, now: Instant) -> String {
    for key in outcomes.chars() {
        if key.is_lowercase() {
            health.record_success(&client(key));
        } else {
            health.record_failure(&client(key), &failed(), now);
        }
    }
    "abcd".chars().filter(|key| health.is_skipped(&client(*key), now)).collect()
}

#[test]
fn only_several_keys_without_a_success_move_everybody() {
    for (outcomes, moved) in [
        ("AA", ""),
        ("AAaAA", ""),
        ("AbAbAb", "a"),
        ("AAAAAAAABB", "a"),
        ("AAAcBBB", "ab"),
        ("AAABBB", "abcd"),
        ("ABC", "abcd"),
        ("ABdC", ""),
        ("AAABBBc", ""),
    ] {
        assert_eq!(play(&Health::default(), outcomes, Instant::now()), moved, "{outcomes}");
    }
}

#[test]
fn a_trial_runs_alone_and_its_failure_moves_only_its_key() {
    let (health, start) = (Health::default(), Instant::now());
    assert!(!health.admit(&client('a'), start, start + COOLDOWN));
    play(&health, "ABC", start);
    let (now, until) = (start + COOLDOWN, start + 2 * COOLDOWN);
    assert_eq!(play(&health, "", now), "");
    assert!(health.admit(&client('a'), now, until));
    assert_eq!(play(&health, "", now), "abcd");
    health.end_trial(&client('a'), until);
    assert_eq!(play(&health, "A", now), "a");
    assert_eq!(play(&health, "D", now), "abcd");
}

#[test]
fn requests_that_wait_while_others_are_served_move_nobody_else() {
    let (health, isolated) = (Health::default(), Failed { is_isolated: true, ..failed() });
    for key in "abcabcabc".chars() {
        health.record_failure(&client(key), &isolated, Instant::now());
    }
    assert_eq!(play(&health, "", Instant::now()), "abc");
}

#[test]
fn failures_are_a_problem_while_a_fallback_hides_them() {
    for (outcomes, is_problem) in [("AA", false), ("AAA", true), ("AAaAAa", true), ("AAAa", false)]
    {
        let (health, now) = (Health::default(), Instant::now());
        play(&health, outcomes, now);
        assert_eq!(health.hidden_failure(now), None);
        health.record_fallback(&client('a'), now);
        assert_eq!(health.hidden_failure(now).is_some(), is_problem, "{outcomes}");
        assert_eq!(health.hidden_failure(now + FAILURE_TTL), None);
    }
}

#[test]
fn records_are_bounded_in_number_and_age() {
    let (health, now) = (Health::default(), Instant::now());
    for model in 0..RECORDS_MAX {
        let client = Client { model: Some(model.to_string().into()), key: None };
        health.record_failure(&client, &failed(), now);
    }
    health.expire(now + FAILURE_TTL);
    assert_eq!(health.records.lock().0.len(), RECORDS_MAX);
    health.expire(now + STREAK_TTL);
    assert!(!health.has_records.load(Relaxed));
}
