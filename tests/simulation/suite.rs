//! Runs seeds in child processes: a range of them, or the checks of `tests/run`.

use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::process::Command;

use parking_lot::Mutex;

use crate::scenarios::{SCENARIOS, scenario_of};

/// About two minutes of one core.
const FIXED_SEEDS: Range<u64> = 0..138;

/// Each planted fault, a scenario among whose fixed seeds it is caught, and by which check.
const KNOWN_FAULTS: &[(&str, &str, &str)] = &[
    ("no-pre-vote", "flapping-follower", "stable-term"),
    ("no-check-quorum", "leader-with-one-follower", "writes"),
    ("trusted-clock", "wrong-clock", "clock"),
    ("forgetful-quota", "quota-deny", "quota-exceeded"),
    ("stale-read", "bridge", "stale-read"),
    ("ack-before-sync", "power-cut", "lost-write"),
    ("double-lease", "limits", "limit-exceeded"),
];

/// Returns whether a seed has passed, and its output.
fn run_child(seed: u64, known_fault: Option<&str>) -> io::Result<(bool, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--seed", &seed.to_string()]);
    let output = command.envs(known_fault.map(|fault| ("PONTOON_KNOWN_FAULT", fault))).output()?;
    let mut text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.code().is_none() {
        text =
            format!("{text}seed {seed}: FAILED [busy-loop] or out of memory: {}\n", output.status);
    }
    Ok((output.status.success(), text))
}

/// Runs seeds on all cores. Returns whether each has passed.
pub(crate) fn seeds(seeds: Range<u64>) -> io::Result<bool> {
    let total = seeds.end - seeds.start;
    let (seeds, counts) = (Mutex::new(seeds), Mutex::new((0, 0)));
    let next = || seeds.lock().next();
    let work = || -> io::Result<()> {
        while let Some(seed) = next() {
            let (has_passed, output) = run_child(seed, None)?;
            let (passed, failed) = &mut *counts.lock();
            if has_passed {
                *passed += 1;
            } else {
                *failed += 1;
                println!(
                    "{output}    replay in tests/simulation: cargo test -- --seed {seed} --log"
                );
            }
            if (*passed + *failed) % 50 == 0 || *passed + *failed == total {
                println!("{passed} of {total} seeds passed, {failed} failed");
            }
        }
        Ok(())
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().unwrap_or(Ok(())))
    })?;
    Ok(counts.lock().0 == total)
}

/// The output ends with a digest of every byte that the peers sent, and of when they did.
fn seeds_replay_exactly() -> io::Result<bool> {
    let mut replays = true;
    for seed in FIXED_SEEDS.take(SCENARIOS.len()).step_by(2) {
        let (first, second) = (run_child(seed, None)?.1, run_child(seed, None)?.1);
        if first != second || !first.contains(", trace ") {
            print!("{first}{second}");
            replays = false;
        }
    }
    Ok(replays)
}

fn is_caught(fault: &str, scenario: &str, check: &str) -> io::Result<bool> {
    for seed in FIXED_SEEDS.filter(|seed| scenario_of(*seed).name == scenario) {
        let (_, output) = run_child(seed, Some(fault))?;
        if output.contains(&format!("FAILED [{check}]")) {
            println!("{fault}: {:.160}", output.trim_end());
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs all checks, and reports them as Rust's test harness does.
pub(crate) fn checks() -> io::Result<bool> {
    let mut results = Vec::new();
    let mut report = |name: String, passed: bool| {
        println!("test {name} ... {}", if passed { "ok" } else { "FAILED" });
        results.push((name, passed));
    };
    report("fixed_seeds_pass".to_owned(), seeds(FIXED_SEEDS)?);
    report("seeds_replay_exactly".to_owned(), seeds_replay_exactly()?);
    for (fault, scenario, check) in KNOWN_FAULTS {
        report(format!("{fault}_is_caught_by_{check}"), is_caught(fault, scenario, check)?);
    }
    let (passed, failed): (Vec<_>, Vec<_>) = results.into_iter().partition(|(_, passed)| *passed);
    if !failed.is_empty() {
        println!("\nfailures:");
    }
    for (name, _) in &failed {
        println!("    {name}");
    }
    let result = if failed.is_empty() { "ok" } else { "FAILED" };
    println!("\ntest result: {result}. {} passed; {} failed", passed.len(), failed.len());
    Ok(failed.is_empty())
}
