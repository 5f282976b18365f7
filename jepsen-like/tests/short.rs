//! The short runs of the gate: real processes that are broken under load, in some five minutes.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::{Mutex, MutexGuard};

const OWN: &str = env!("CARGO_BIN_EXE_pontoon-jepsen");

/// One after the other: each has the whole machine.
fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

/// Runs `pontoon-jepsen` with what is asked for. Seeds are fixed, so that the gate does the same each time; `pontoon-jepsen run`
/// finds others.
#[track_caller]
fn holds(seed: &str, more: &[&str]) {
    let _turn = turn();
    let own = Path::new(OWN);
    let proxy = own.with_file_name("pontoon");
    assert!(
        std::env::var_os("PONTOON_BIN").is_some() || proxy.is_file(),
        "there is no {}: build the proxy first with `cargo build`",
        proxy.display()
    );
    let folder = tempfile::tempdir().unwrap();
    let mut run = Command::new(own);
    run.args(["run", "--seed", seed, "--folder"]).arg(folder.path()).args(more);
    // These are left to long runs: the faults here are too close together to judge a recovery.
    run.args(["--without", "relays,reloads"]);
    // It mostly waits, and guests leave it little to check, so it has a run of its own.
    if !more.contains(&"slow-limits") {
        run.args(["--without", "slow-limits"]);
    }
    // It has a run of its own too, to spare the others its load.
    if !more.iter().any(|names| names.contains("protocols")) {
        run.args(["--without", "protocols"]);
    }
    let output = run.output().unwrap();
    let told = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{told}\n{errors}");
    assert!(told.contains("all held"), "{told}");
    // What was seen is judged again from its file, and gives the same.
    let mut check = Command::new(own);
    check.arg("check").arg(folder.path().join("history.jsonl"));
    assert!(check.output().unwrap().status.success());
}

#[test]
fn nothing_is_lost_when_peers_are_killed_under_load() {
    holds("20", &["--steps", "8", "--faults", "kill", "--no-liveness"]);
}

#[test]
fn promises_hold_while_links_break_and_peers_stand_still() {
    holds("7", &["--steps", "10", "--faults", "partition,link,pause,restart", "--no-liveness"]);
}

#[test]
fn every_protocol_is_served_and_clients_are_sent_to_living_peers() {
    let faults = ["--faults", "kill,restart,partition", "--no-liveness"];
    holds("4", &[&["--steps", "5", "--workloads", "protocols,records"][..], &faults].concat());
}

#[test]
fn a_majority_stays_live_while_a_minority_has_a_fault() {
    let faults = "flap:follower,bridge:follower,deaf:leader";
    holds(
        "1",
        &[
            "--steps",
            "0",
            "--workloads",
            "traffic,provider",
            "--liveness",
            faults,
            "--liveness-seconds",
            "15",
        ],
    );
}

#[test]
fn five_far_peers_stay_live_when_their_leader_has_no_quorum() {
    let cluster = ["--peers", "5", "--round-trip", "300", "--uneven", "--bandwidth", "2000"];
    let round = ["--liveness", "bridge:leader", "--liveness-seconds", "15"];
    holds("2", &[&["--steps", "0", "--workloads", "limits"][..], &cluster, &round].concat());
}

#[test]
fn an_interrupted_run_is_judged() {
    let _turn = turn();
    let folder = tempfile::tempdir().unwrap();
    let mut run = Command::new(OWN);
    run.args(["run", "--minutes", "9", "--faults", "kill", "--workloads", "traffic", "--folder"]);
    let mut run = run.arg(folder.path()).stdout(Stdio::piped()).spawn().unwrap();
    let mut told = BufReader::new(run.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(told.any(|line| line.contains(" 1: killed")), "no fault has begun");
    let kill = Command::new("sh").args(["-c", &format!("kill -INT {}", run.id())]).status();
    assert!(kill.unwrap().success());
    let told: Vec<String> = told.collect();
    assert!(run.wait().unwrap().success(), "{told:?}");
    assert!(told.iter().any(|line| line.contains("all held")), "{told:?}");
}

/// These tests need root.
mod real_peers {
    #[test]
    fn a_floating_address_never_has_two_holders() {
        let faults = ["--faults", "kill,partition,pause,restart", "--no-liveness"];
        super::holds("5", &[&["--steps", "8", "--workloads", "floating"][..], &faults].concat());
    }

    #[test]
    fn a_spent_limit_stays_spent_when_peers_crash() {
        // With this seed, all peers are killed in one step and lose their power in another.
        let faults = ["--faults", "kill,power,restart", "--no-liveness"];
        super::holds(
            "58",
            &[&["--steps", "4", "--workloads", "slow-limits"][..], &faults].concat(),
        );
    }

    #[test]
    fn nothing_acknowledged_is_lost_when_the_power_fails() {
        super::holds("3", &["--steps", "8", "--faults", "power", "--no-liveness"]);
    }
}
