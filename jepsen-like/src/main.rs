//! `pontoon-jepsen`: starts real peers, breaks them under load, and checks what Pontoon promises (README.md).

mod authority;
mod calm;
mod checker;
mod client;
mod figures;
mod history;
mod http;
mod identity_provider;
mod interrupt;
mod journal;
mod live;
mod liveness;
mod model;
mod nemesis;
mod network;
mod output;
mod page;
mod peers;
mod random;
mod report;
mod roles;
mod run;
mod schedule;
mod server;
mod stalls;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Parser, Subcommand};

use journal::History;
use nemesis::lasting::{IMPAIRMENTS, LastingFault};
use nemesis::{KINDS, Kind};
use random::Random;
use schedule::{BaselineNetwork, Length, Plan};
use workload::{WORKLOADS, Workload};

/// Injects faults into a cluster of Pontoon under load, and checks its guarantees.
///
/// `live` tests your running cluster. `run` starts peers of its own, from the `pontoon` binary in the same directory or the
/// one in `PONTOON_BIN`. The exit code is 1 if a guarantee was violated.
#[derive(Debug, Parser)]
#[command(name = "pontoon-jepsen", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Injects faults into your running cluster, one at a time, and reports what its visitors lose
    ///
    /// It checks the cluster, prints its plan and asks before the first fault. Each machine undoes its fault by itself.
    Live(Box<live::Options>),
    /// Lists workloads, faults and checkers, and what this machine lacks for them
    List,
    /// Runs workloads while injecting faults, and checks the history
    Run(RunArguments),
    /// Repeats the run of a history: the same workloads, and the same faults in the same order
    ///
    /// Thread scheduling is not reproduced: a failure may take several attempts.
    Replay {
        /// The file `history.jsonl` of a run
        history: PathBuf,
        /// Output directory for the history and the report
        #[arg(long, value_name = "DIR")]
        folder: Option<PathBuf>,
    },
    /// Checks a history again, without starting peers, and rewrites its report
    Check {
        /// The file `history.jsonl` of a run
        history: PathBuf,
    },
}

#[derive(Debug, Args)]
struct RunArguments {
    /// Random seed for all faults and client operations [default: from the clock]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Stops after this many steps, of one or two faults each
    #[arg(long, value_name = "NUMBER", default_value_t = 20, conflicts_with = "minutes",
          value_parser = clap::value_parser!(u32).range(..=100_000))]
    steps: u32,
    /// Stops after this many minutes instead; 240 at most, since the history is kept in memory
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=240))]
    minutes: Option<u64>,
    /// Faults, comma-separated [default: all that this machine allows]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = fault)]
    faults: Vec<Kind>,
    /// Workloads, comma-separated [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = workload)]
    workloads: Vec<Workload>,
    /// Workloads to leave out, comma-separated
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = workload)]
    without: Vec<Workload>,
    /// Lasting faults on a minority at the end, one round each, as comma-separated NAME:leader or NAME:follower
    /// [default: one that the seed chooses]
    #[arg(long, value_name = "FAULTS", value_delimiter = ',')]
    liveness: Vec<LastingFault>,
    /// How long each of them lasts
    #[arg(long, value_name = "NUMBER", default_value_t = 60, value_parser = clap::value_parser!(u64).range(15..=600))]
    liveness_seconds: u64,
    /// Skips the liveness rounds
    #[arg(long, conflicts_with_all = ["liveness", "liveness_seconds"])]
    no_liveness: bool,
    /// Every workload, fault and liveness round; fails if this machine lacks anything for them
    #[arg(long, conflicts_with_all = ["faults", "workloads", "liveness", "no_liveness"])]
    all: bool,
    /// Peers of the cluster: 3 or 5
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = peers)]
    peers: usize,
    /// Round trip between any two peers, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=300))]
    round_trip: u32,
    /// Only two peers are that far apart; the seed gives each other pair a quarter of it or more
    #[arg(long, requires = "round_trip")]
    uneven: bool,
    /// Bandwidth of each direction of each link, in kbit/s [default: no limit]
    #[arg(long, value_name = "KBITS", value_parser = clap::value_parser!(u32).range(64..=1_000_000))]
    bandwidth: Option<u32>,
    /// Output directory for the history and the report [default: pontoon-jepsen-SEED in the temporary directory]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

fn fault(name: &str) -> Result<Kind, String> {
    let known = KINDS.iter().find(|(_, known, _)| *known == name).map(|(kind, ..)| *kind);
    known.ok_or_else(|| "unknown fault; `list` shows all".to_owned())
}

fn workload(name: &str) -> Result<Workload, String> {
    let known = WORKLOADS.iter().find(|(_, known, _)| *known == name).map(|(one, ..)| *one);
    known.ok_or_else(|| "unknown workload; `list` shows all".to_owned())
}

fn peers(number: &str) -> Result<usize, &'static str> {
    number
        .parse()
        .ok()
        .filter(|peers| [3, peers::PEERS_MAX].contains(peers))
        .ok_or("expected 3 or 5")
}

/// A seed for a run that is not told one.
#[expect(clippy::disallowed_methods, reason = "any number will do")]
fn new_seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanoseconds = since.map_or_default(|since| since.as_nanos());
    // Short enough to be typed.
    u64::try_from(nanoseconds % 1_000_000_007).unwrap_or_default()
}

impl RunArguments {
    fn plan(self) -> anyhow::Result<(Plan, Option<PathBuf>)> {
        let faults = if self.faults.is_empty() {
            let all = KINDS.iter().map(|(kind, ..)| *kind);
            all.filter(|kind| self.all || available(kind.name(), kind.missing_requirement()))
                .collect()
        } else {
            self.faults
        };
        let mut workloads = if self.workloads.is_empty() {
            let all = WORKLOADS.iter().map(|(workload, ..)| *workload);
            let is_default = |workload: &Workload| {
                workload.is_default() && available(workload.name(), workload.missing_requirement())
            };
            all.filter(|workload| self.all || is_default(workload)).collect()
        } else {
            self.workloads
        };
        workloads.retain(|workload| !self.without.contains(workload));
        let steps = usize::try_from(self.steps)?;
        let length = self.minutes.map_or(Length::Steps(steps), Length::Minutes);
        let seed = self.seed.unwrap_or_else(new_seed);
        let (peers, liveness_seconds) = (self.peers, self.liveness_seconds);
        let liveness = if self.all {
            LastingFault::all(peers)
        } else if self.liveness.is_empty() && !self.no_liveness {
            let mut possible = LastingFault::all(peers);
            possible.retain(|fault| fault.harm.kind().missing_requirement().is_none());
            possible
                .get(Random::for_client(seed, 5200).below(possible.len()))
                .copied()
                .into_iter()
                .collect()
        } else {
            self.liveness
        };
        for fault in &liveness {
            ensure!(fault.fits(peers), "the liveness fault `{fault}` needs `--peers 5`");
        }
        let distance = BaselineNetwork {
            round_trip_ms: self.round_trip,
            uneven: self.uneven,
            kilobits_per_second: self.bandwidth.unwrap_or(0),
        };
        let plan =
            Plan { seed, peers, distance, length, faults, workloads, liveness, liveness_seconds };
        Ok((plan, self.folder))
    }
}

/// Whether the machine lacks nothing for a default; says so if it is left out.
fn available(name: &str, lacks: Option<&str>) -> bool {
    if let Some(lacks) = lacks {
        output::line(&format!("`{name}` is skipped: it needs {lacks}"));
    }
    lacks.is_none()
}

fn list() {
    output::line("workloads");
    for (workload, name, what) in WORKLOADS {
        let lacks =
            workload.missing_requirement().map(|lacks| format!(" (unavailable: needs {lacks})"));
        output::line(&format!("  {name:<13} {what}{}", lacks.unwrap_or_default()));
    }
    output::line("faults");
    for (kind, name, what) in KINDS {
        let lacks =
            kind.missing_requirement().map(|lacks| format!(" (unavailable: needs {lacks})"));
        output::line(&format!("  {name:<13} {what}{}", lacks.unwrap_or_default()));
    }
    output::line("liveness faults");
    for (harm, name, what) in IMPAIRMENTS {
        let lacks =
            harm.kind().missing_requirement().map(|lacks| format!(" (unavailable: needs {lacks})"));
        output::line(&format!("  {name:<13} {what}{}", lacks.unwrap_or_default()));
    }
    output::line("checkers");
    for (name, what) in checker::CHECKERS {
        output::line(&format!("  {name:<13} {what}"));
    }
}

fn start(plan: Plan, folder: Option<PathBuf>) -> anyhow::Result<bool> {
    for kind in plan.kinds() {
        if let Some(lacks) = kind.missing_requirement() {
            bail!("the fault `{}` needs {lacks}", kind.name());
        }
    }
    for workload in &plan.workloads {
        if let Some(lacks) = workload.missing_requirement() {
            bail!("the workload `{}` needs {lacks}", workload.name());
        }
    }
    if plan.has(Workload::Floating) {
        workload::floating::isolate()?;
    }
    let folder = folder
        .unwrap_or_else(|| std::env::temp_dir().join(format!("pontoon-jepsen-{}", plan.seed)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run::run(plan, &folder))
}

fn check(path: &Path) -> anyhow::Result<bool> {
    let history = History::read(path)?;
    let wrong = checker::check_all(&history);
    run::print_verdict(&history, &wrong);
    let folder = path.parent().context("the history file has no parent directory")?;
    run::save(history, &wrong, folder)?;
    Ok(wrong.is_empty())
}

fn main() -> anyhow::Result<ExitCode> {
    let held = match Arguments::parse().command {
        Command::Live(options) => return live::main(*options, new_seed()),
        Command::List => {
            list();
            true
        }
        Command::Run(arguments) => {
            let (plan, folder) = arguments.plan()?;
            start(plan, folder)?
        }
        Command::Replay { history, folder } => start(History::read(&history)?.plan, folder)?,
        Command::Check { history } => check(&history)?,
    };
    Ok(if held { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Plan, String> {
        let words = ["pontoon-jepsen", "run"].into_iter().chain(text.split_whitespace());
        let parsed = Arguments::try_parse_from(words).map_err(|error| error.to_string())?;
        let Command::Run(arguments) = parsed.command else { panic!("another command") };
        Ok(arguments.plan().map_err(|error| error.to_string())?.0)
    }

    #[test]
    fn arguments_make_a_plan() {
        let plan = parse("--seed 7 --steps=200 --faults kill,pause --workloads sets").unwrap();
        assert_eq!((plan.seed, plan.length), (7, Length::Steps(200)));
        assert_eq!(
            (plan.faults, plan.workloads),
            (vec![Kind::Kill, Kind::Pause], vec![Workload::Sets])
        );
        let plan = parse("--minutes 2").unwrap();
        assert_eq!((plan.length, plan.workloads.len() > 8), (Length::Minutes(2), true));
        assert!(plan.faults.contains(&Kind::Partition));
        assert_eq!((plan.peers, plan.liveness.len(), plan.liveness_seconds), (3, 1, 60));
        let plan = parse("--all --peers 5 --round-trip 300 --uneven --bandwidth 2000").unwrap();
        let counts = (plan.faults.len(), plan.workloads.len(), plan.liveness.len());
        assert_eq!(counts, (KINDS.len(), WORKLOADS.len(), 2 * IMPAIRMENTS.len()));
        assert_eq!(
            plan.distance,
            BaselineNetwork { round_trip_ms: 300, uneven: true, kilobits_per_second: 2000 }
        );
    }

    #[test]
    fn mistakes_are_refused() {
        for (text, why) in [
            ("--steps", "value is required"),
            ("--steps x", "invalid"),
            ("--steps 1 --minutes 1", "cannot be used with"),
            ("--minutes 999", "240"),
            ("--faults rain", "`list` shows all"),
            ("--peers 4", "3 or 5"),
            ("--liveness kill", "NAME:leader"),
            ("--liveness bridge:leader", "--peers 5"),
            ("--liveness-seconds 5", "15"),
            ("--all --faults kill", "cannot be used with"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
