//! Deterministic simulation of a cluster: the real crates on simulated time, network and disks. See README.md.
#![expect(clippy::indexing_slicing, reason = "peers are indices, and a panic fails the seed")]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a command")]

mod chaos;
mod clients;
mod connection;
mod damage;
mod environment;
mod histories;
mod interpose;
mod ledger;
mod limits;
mod liveness;
mod machine;
mod network;
mod quotas;
mod records;
mod scenarios;
mod suite;
mod time;
mod world;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use self::environment::Environment;
use self::ledger::Verdict;
use self::scenarios::{Scenario, scenario_of};
use self::time::{Dice, now};
use self::world::World;

const USAGE: &str = "usage: cargo test -- [--list | --exact NAME | --seeds FIRST..END | --seed SEED [--log [FILTER]]]";
const LOG_FILTER: &str = "simulation=info,pontoon=info,turmoil::sim=info,warn,openraft=off";

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let range = |text: &str| {
        let (first, end) = text.split_once("..")?;
        Some(first.parse().ok()?..end.parse().ok()?).filter(|seeds: &Range<u64>| !seeds.is_empty())
    };
    let passed = match arguments[..] {
        ["--seeds", seeds] => range(seeds).map(suite::seeds),
        [] => Some(suite::run_checks(None)),
        ["--exact", name] => Some(suite::run_checks(Some(name))),
        ["--list"] => {
            for (name, _) in suite::checks() {
                println!("{name}: test");
            }
            Some(Ok(true))
        }
        ["--seed", seed] => seed.parse().ok().map(|seed| run_one(seed, None)),
        ["--seed", seed, "--log"] => seed.parse().ok().map(|seed| run_one(seed, Some(LOG_FILTER))),
        ["--seed", seed, "--log", filter] => {
            seed.parse().ok().map(|seed| run_one(seed, Some(filter)))
        }
        _ => None,
    };
    let Some(passed) = passed.transpose()? else {
        eprintln!("{USAGE}");
        return Ok(ExitCode::from(2));
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_one(seed: u64, log_filter: Option<&str>) -> io::Result<bool> {
    // The identity files are synced, which costs nothing in memory.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    interpose::limit_cpu_time()?;
    interpose::set_elapsed(Duration::ZERO);
    // A new thread, because the standard library draws the keys of its hash maps once for each.
    let run = || simulate(seed, log_filter, directory.path());
    Ok(std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|_panic| {
        println!("seed {seed}: FAILED [panic]");
        false
    }))
}

fn simulate(seed: u64, log_filter: Option<&str>, directory: &Path) -> bool {
    // The first reading sets the origin.
    now();
    if let Some(filter) = log_filter {
        let timer: fn(&mut Writer<'_>) -> std::fmt::Result =
            |writer| write!(writer, "{:8.3}", now().as_secs_f64());
        let filter = EnvFilter::new(filter);
        tracing_subscriber::fmt().with_env_filter(filter).with_timer(timer).with_ansi(false).init();
    }
    let dice = Dice::new(seed);
    let scenario = scenario_of(seed);
    let mut environment = Environment::choose(&dice);
    (scenario.prepare)(&mut environment);
    tracing::info!(scenario.name, ?environment, "seed");
    let mut world = World::new(environment, dice, directory);
    let verdict = play(&mut world, scenario);
    match &verdict {
        Ok(()) => println!(
            "seed {seed} ({}): passed, {} s, {} operations, trace {:016x}",
            scenario.name,
            now().as_secs(),
            world.ledger.lock().operations.len(),
            world.network.lock().digest()
        ),
        Err(failure) => println!("seed {seed} ({}): FAILED {failure}", scenario.name),
    }
    verdict.is_ok()
}

fn play(world: &mut World, scenario: &Scenario) -> Verdict {
    liveness::repair(world);
    if scenario.after_chaos {
        liveness::converge(world)?;
        chaos::run(world, chaos::Operators::All)?;
    }
    tracing::info!(scenario.name, "scenario");
    (scenario.run)(world)?;
    liveness::repair(world);
    liveness::converge(world)
}
