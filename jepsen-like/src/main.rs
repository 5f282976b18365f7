//! `pontoon-jepsen`: starts real peers, breaks them under load, and checks what Pontoon promises (README.md).

mod authority;
mod checker;
mod client;
mod history;
mod http;
mod interrupt;
mod journal;
mod model;
mod nemesis;
mod network;
mod output;
mod peers;
mod random;
mod report;
mod run;
mod schedule;
mod server;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::{Args, Parser, Subcommand};

use journal::History;
use nemesis::{KINDS, Kind};
use schedule::{Length, Plan};
use workload::{WORKLOADS, Workload};

/// Starts three real peers of Pontoon, puts them under load, breaks them, and checks what they promised.
///
/// The proxy is the program `pontoon` beside this one, or the one that `PONTOON_BIN` names. The exit code is 1 if a promise
/// did not hold.
#[derive(Debug, Parser)]
#[command(name = "pontoon-jepsen", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Lists workloads, faults and checkers, and what this machine lacks for them
    List,
    /// Runs workloads while things break, and judges what was seen
    Run(RunArguments),
    /// Repeats the run of a history: the same workloads, and the same faults in the same order
    ///
    /// How the machine's threads interleave is not repeated: a failure may need some tries.
    Replay {
        /// The file `history.jsonl` of a run
        history: PathBuf,
        /// Where history and report are put
        #[arg(long, value_name = "FOLDER")]
        folder: Option<PathBuf>,
    },
    /// Judges a history again, without any peers, and writes its report anew
    Check {
        /// The file `history.jsonl` of a run
        history: PathBuf,
    },
}

#[derive(Debug, Args)]
struct RunArguments {
    /// Decides on all faults and on what each user does [default: by the clock]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
    /// Ends after so many steps, of one or two faults each
    #[arg(long, value_name = "NUMBER", default_value_t = 20, conflicts_with = "minutes",
          value_parser = clap::value_parser!(u32).range(..=100_000))]
    steps: u32,
    /// Ends after so many minutes instead; 240 at most, since all that happens is kept in memory
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..=240))]
    minutes: Option<u64>,
    /// Faults, with commas between [default: all that this machine allows]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = fault)]
    faults: Vec<Kind>,
    /// Workloads, with commas between [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = workload)]
    workloads: Vec<Workload>,
    /// Where history and report are put [default: pontoon-jepsen-SEED in the folder for temporary files]
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
}

fn fault(name: &str) -> Result<Kind, String> {
    let known = KINDS.iter().find(|(_, known, _)| *known == name).map(|(kind, ..)| *kind);
    known.ok_or_else(|| "there is no such fault; `list` names all".to_owned())
}

fn workload(name: &str) -> Result<Workload, String> {
    let known = WORKLOADS.iter().find(|(_, known, _)| *known == name).map(|(one, ..)| *one);
    known.ok_or_else(|| "there is no such workload; `list` names all".to_owned())
}

/// A seed for a run that is not told one.
#[expect(clippy::disallowed_methods, reason = "any number will do")]
fn new_seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanoseconds = since.map(|since| since.as_nanos()).unwrap_or_default();
    // Short enough to be typed.
    u64::try_from(nanoseconds % 1_000_000_007).unwrap_or_default()
}

impl RunArguments {
    fn plan(self) -> anyhow::Result<(Plan, Option<PathBuf>)> {
        let faults = if self.faults.is_empty() {
            let all = KINDS.iter().map(|(kind, ..)| *kind);
            all.filter(|kind| kind.lacks().is_none()).collect()
        } else {
            self.faults
        };
        let workloads = if self.workloads.is_empty() {
            let all = WORKLOADS.iter().map(|(workload, ..)| *workload);
            all.filter(|workload| workload.lacks().is_none()).collect()
        } else {
            self.workloads
        };
        let steps = usize::try_from(self.steps)?;
        let length = self.minutes.map_or(Length::Steps(steps), Length::Minutes);
        let seed = self.seed.unwrap_or_else(new_seed);
        Ok((Plan { seed, length, faults, workloads }, self.folder))
    }
}

fn list() {
    output::line("workloads");
    for (workload, name, what) in WORKLOADS {
        let lacks = workload.lacks().map(|lacks| format!(" (not here: needs {lacks})"));
        output::line(&format!("  {name:<13} {what}{}", lacks.unwrap_or_default()));
    }
    output::line("faults");
    for (kind, name, what) in KINDS {
        let lacks = kind.lacks().map(|lacks| format!(" (not here: needs {lacks})"));
        output::line(&format!("  {name:<13} {what}{}", lacks.unwrap_or_default()));
    }
    output::line("checkers");
    for (name, what) in checker::CHECKERS {
        output::line(&format!("  {name:<13} {what}"));
    }
}

fn start(plan: Plan, folder: Option<PathBuf>) -> anyhow::Result<bool> {
    for kind in &plan.faults {
        if let Some(lacks) = kind.lacks() {
            bail!("the fault `{}` needs {lacks}", kind.name());
        }
    }
    for workload in &plan.workloads {
        if let Some(lacks) = workload.lacks() {
            bail!("the workload `{}` needs {lacks}", workload.name());
        }
    }
    let folder = folder
        .unwrap_or_else(|| std::env::temp_dir().join(format!("pontoon-jepsen-{}", plan.seed)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run::run(plan, &folder))
}

fn check(path: &Path) -> anyhow::Result<bool> {
    let history = History::read(path)?;
    let wrong = checker::judge(&history);
    run::tell(&history, &wrong);
    let folder = path.parent().context("the history is in no folder")?;
    run::keep(history, &wrong, folder)?;
    Ok(wrong.is_empty())
}

fn main() -> anyhow::Result<ExitCode> {
    let held = match Arguments::parse().command {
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
        Ok(arguments.plan().unwrap().0)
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
    }

    #[test]
    fn mistakes_are_refused() {
        for (text, why) in [
            ("--steps", "value is required"),
            ("--steps x", "invalid"),
            ("--steps 1 --minutes 1", "cannot be used with"),
            ("--minutes 999", "240"),
            ("--faults rain", "`list` names all"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
