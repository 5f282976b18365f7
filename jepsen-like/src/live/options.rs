//! The command line of `live`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::fault::Kind;
use super::machine::Word;

const EXAMPLES: &str = "Examples:
  pontoon-jepsen live --host 10.0.0.1 --site https://shop.example/
  pontoon-jepsen live --api http://10.0.0.1:8080 --token-file admin.token \\
      --exec 'ssh admin@{address} sudo' --site https://shop.example/ --faults kill,freeze

The exit status is 0 if the cluster has passed, 1 if it has failed, and 2 if there is no verdict.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// A URL to visit with GET requests; can be repeated
    #[arg(long = "site", value_name = "URL", required_unless_present = "cleanup")]
    pub(super) sites: Vec<String>,
    /// The machine of any peer, which is asked for the others
    #[arg(long, value_name = "ADDRESS", required_unless_present = "api", conflicts_with = "api")]
    pub(super) host: Option<Word>,
    /// Instead of --host: the API of any peer, including `api.basePath`
    #[arg(long, value_name = "URL")]
    pub(super) api: Option<String>,
    /// File whose first line is the token for --api [default: the variable `PONTOON_TOKEN`]
    #[arg(long, value_name = "FILE", conflicts_with = "host")]
    pub(super) token_file: Option<PathBuf>,
    /// Runs a command as root on a peer's machine, without a prompt; {address} and {name} stand for the peer's
    #[arg(long, value_name = "TEMPLATE", default_value = "ssh -o BatchMode=yes root@{address}")]
    pub(super) exec: String,
    /// Reaches a peer at this address, for commands and visits; can be repeated [default: as the cluster knows it]
    #[arg(long = "address", value_name = "NAME=ADDRESS", value_parser = address)]
    pub(super) addresses: Vec<(Word, Word)>,
    /// The name of Pontoon's systemd unit or Docker container
    #[arg(long, value_name = "NAME", default_value = "pontoon")]
    pub(super) service: Word,
    /// PEM file with CA certificates to trust in addition to the system's
    #[arg(long, value_name = "FILE")]
    pub(super) cacert: Option<PathBuf>,
    /// Faults, comma-separated
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[arg(default_value = "drain,restart,kill,freeze,network")]
    pub(super) faults: Vec<Kind>,
    /// Injects faults only at these peers, comma-separated [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) only: Vec<Word>,
    /// How long a freeze and a loss of the network last, and how long a killed peer has to restart by itself
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = seconds)]
    pub(super) fault_seconds: Duration,
    /// The run stops if the cluster and the sites have not recovered this long after a fault
    #[arg(long, value_name = "SECONDS", default_value = "180", value_parser = seconds)]
    pub(super) recovery_seconds: Duration,
    /// Budget: the longest time for which requests to a site may fail
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = budget)]
    pub(super) max_gap: Duration,
    /// Budget: the requests that a site may lose in one fault [default: no limit]
    #[arg(long, value_name = "NUMBER")]
    pub(super) max_failed: Option<usize>,
    /// Requests per second to each site by its name; each peer gets half as many in addition
    #[arg(long, value_name = "NUMBER", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=20))]
    pub(super) rate: u32,
    /// A request that takes longer has failed
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    pub(super) timeout: Duration,
    /// Writes nothing to the cluster's configuration
    #[arg(long)]
    pub(super) no_writes: bool,
    /// Checks the cluster and prints the plan, but injects no fault
    #[arg(long, conflicts_with = "yes")]
    pub(super) dry_run: bool,
    /// Does not ask before it begins
    #[arg(long)]
    pub(super) yes: bool,
    /// Only removes the objects that an aborted run has left
    #[arg(long, conflicts_with_all = ["no_writes", "dry_run"])]
    pub(super) cleanup: bool,
    /// Output directory for report.html and report.json
    #[arg(long, value_name = "DIR", default_value = "pontoon-report")]
    pub(super) folder: PathBuf,
}

fn address(text: &str) -> Result<(Word, Word), &'static str> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=ADDRESS")?;
    Ok((name.parse()?, address.parse()?))
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    budget(text).ok().filter(|it| !it.is_zero()).ok_or("expected whole seconds from 1 to 600")
}

fn budget(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.strip_suffix('s').unwrap_or(text).parse().ok().filter(|it| *it <= 600);
    seconds.map(Duration::from_secs).ok_or("expected whole seconds from 0 to 600")
}
