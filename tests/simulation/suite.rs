//! Runs seeds in child processes: a range of them, or the checks of `tests/run`.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::process::Command;

use parking_lot::Mutex;

use crate::scenarios::{SCENARIOS, scenario_of};

/// About two minutes of one core.
const FIXED_SEEDS: Range<u64> = 0..144;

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
pub(crate) fn seeds(seeds: impl Iterator<Item = u64> + Clone + Send) -> io::Result<bool> {
    let total = seeds.clone().count();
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

fn fixed_seeds(scenario: &str) -> impl Iterator<Item = u64> + Clone {
    FIXED_SEEDS.filter(move |seed| scenario_of(*seed).name == scenario)
}

fn is_caught(fault: &str, scenario: &str, check: &str) -> io::Result<bool> {
    for seed in fixed_seeds(scenario) {
        let (_, output) = run_child(seed, Some(fault))?;
        if output.contains(&format!("FAILED [{check}]")) {
            println!("{fault}: {:.160}", output.trim_end());
            return Ok(true);
        }
    }
    Ok(false)
}

type Check = Box<dyn Fn() -> io::Result<bool>>;

/// The checks of `tests/run`, with their names.
pub(crate) fn checks() -> Vec<(String, Check)> {
    let mut checks: Vec<(String, Check)> = Vec::new();
    for scenario in FIXED_SEEDS.map(|seed| scenario_of(seed).name).collect::<BTreeSet<_>>() {
        let check = move || seeds(fixed_seeds(scenario));
        checks.push((format!("fixed_seeds_of_{scenario}_pass"), Box::new(check)));
    }
    checks.push(("seeds_replay_exactly".to_owned(), Box::new(seeds_replay_exactly)));
    for (fault, scenario, check) in KNOWN_FAULTS {
        let name = format!("{fault}_is_caught_by_{check}");
        checks.push((name, Box::new(|| is_caught(fault, scenario, check))));
    }
    checks
}

/// Runs one check or all of them, and reports as Rust's test harness does.
pub(crate) fn run_checks(only: Option<&str>) -> io::Result<bool> {
    let verdict = |has_passed| if has_passed { "ok" } else { "FAILED" };
    let (mut passed, mut failed) = (0, 0);
    for (name, check) in checks().iter().filter(|(name, _)| only.is_none_or(|only| only == name)) {
        let has_passed = check()?;
        println!("test {name} ... {}", verdict(has_passed));
        *(if has_passed { &mut passed } else { &mut failed }) += 1;
    }
    let is_success = failed == 0 && passed > 0;
    println!("\ntest result: {}. {passed} passed; {failed} failed", verdict(is_success));
    Ok(is_success)
}
