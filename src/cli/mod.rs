//! The command line: parses the arguments and dispatches to the commands, each of which has its own module. Without a
//! command, the proxy runs, with Traefik's flags.
//!
//! Most commands call the API of a running peer. They share `client` (which peer, which token), `call` (HTTP),
//! `response` (decoding) and `output` (printing).

#[cfg(feature = "ai")]
mod ai;
#[cfg(feature = "ai")]
mod ai_shadow;
mod apply;
mod backup;
mod ban;
#[cfg(feature = "cache")]
mod cache;
mod call;
mod certificate;
mod check;
mod client;
mod cluster;
mod cluster_status;
mod completion;
mod config;
mod demo;
mod explain;
#[cfg(feature = "geoip")]
mod geoip;
mod healthcheck;
mod help;
mod list_file;
mod local;
#[cfg(feature = "login")]
mod logins;
mod maintenance;
mod man;
mod members;
mod output;
#[cfg(feature = "wasm")]
mod plugin;
mod problems;
mod proxy;
mod recover;
mod reload;
mod response;
mod run;
mod secret;
mod server;
mod sets;
mod setup;
mod status;
mod steering;
mod tail;
mod token;
mod upgrade;
#[cfg(any(feature = "firewall", feature = "geoip"))]
mod upload;
#[cfg(feature = "firewall")]
mod waf;
mod webhook;

use std::io::Read;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use pontoon_config::value::text_of;
use pontoon_presence::helper;
use pontoon_startup::{Inputs, LoadError, Loaded, Selected};

use crate::app::omitted;
use crate::app::startup_file::{FILE_BYTES_MAX, environment, read_bounded};
use output::with_causes;

const WITHOUT_COMMAND: &str = "\
Without a command, Pontoon runs the proxy. It reads Traefik's files, flags or environment variables \
(`TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80`): only the first of the three that is present.

Common flags (`man pontoon` or `pontoon man | man -l -` lists all):
  --configFile=FILE                  startup configuration file
  --entryPoints.web.address=:80      address to listen on
  --providers.file.directory=DIR     routes from files
  --providers.docker                 routes from container labels
  --api.insecure                     API and dashboard on port 8080
  --accessLog                        enable the access log
  --log.level=INFO                   log verbosity";

/// Groups of equivalent flag names. A command that has one flag of a group also accepts the others.
const FLAG_ALIASES: [&[&str]; 3] = [
    &["configFile", "config-file", "config"],
    &["dataDir", "data-dir"],
    &["secretFile", "secret-file"],
];

#[derive(Parser)]
#[command(
    name = "pontoon",
    version,
    about = "A highly available reverse proxy and load balancer for Traefik's configuration",
    override_usage = "pontoon [--configFile=FILE | FLAGS]\n       pontoon COMMAND",
    after_help = WITHOUT_COMMAND
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Reverse proxy a host without a configuration file: `pontoon proxy shop.localhost localhost:3000`
    Proxy(proxy::Arguments),
    /// Run a local demo with three peers and two sample servers
    Demo(demo::Arguments),
    /// List, renew, import and export certificates
    Certificate(certificate::Arguments),
    /// Validate files, flags or a Compose project without starting the proxy
    #[command(alias = "validate")]
    Check(check::Arguments),
    /// Apply the startup file to the running proxy, without dropping a connection
    Reload(reload::Arguments),
    /// Manage the cluster: setup, status, membership, backups
    Cluster(cluster::Arguments),
    /// Set this machine up as a further peer, with a token from `pontoon cluster init`
    Join(setup::join::Arguments),
    /// Write files to the cluster as a named set, and optionally roll back if sites begin to fail
    Apply(apply::Arguments),
    /// List, show and delete the sets that `pontoon apply` has written
    Sets(sets::Arguments),
    /// Read and change the routes that were written through the API
    Config(config::Arguments),
    /// Show which router matches a request, and why the others do not
    Explain(explain::Arguments),
    /// Validate WebAssembly plugins
    #[cfg(feature = "wasm")]
    Plugin(plugin::Arguments),
    /// Manage the firewall: install rules, explain a blocked request, propose exclusions
    #[cfg(feature = "firewall")]
    Waf(waf::Arguments),
    /// Ban addresses and networks on all peers, list bans, and lift them
    Ban(ban::Arguments),
    /// Show the HTTP cache's hit ratio and size, and purge it on all peers
    #[cfg(feature = "cache")]
    Cache(cache::Arguments),
    /// List the users who have logged in through OIDC, and end their logins
    #[cfg(feature = "login")]
    Logins(logins::Arguments),
    /// Install and query the databases of countries and autonomous systems
    #[cfg(feature = "geoip")]
    Geoip(geoip::Arguments),
    /// Take a router out of service on all peers, and put it back
    Maintenance(maintenance::Arguments),
    /// Manage the AI gateway: client keys, usage and budgets
    #[cfg(feature = "ai")]
    Ai(ai::Arguments),
    /// List upstream servers, drain them, and put them back into rotation
    Server(server::Arguments),
    /// Show the live requests of all peers, with the reason of each failure
    Tail(tail::Arguments),
    /// Show the cluster and each site: its router, certificate and servers
    Status(status::Arguments),
    /// List the problems of all peers with their remedies; exit 0 if there are none
    Problems(problems::Arguments),
    /// Test the webhooks that announce problems
    Webhook(webhook::Arguments),
    /// Create, list and revoke API tokens
    Token(token::Arguments),
    /// Switch the running proxy to the installed binary, without dropping a connection
    Upgrade(upgrade::Arguments),
    /// Check the local proxy, or `/ping` of the one with the given flags; exit 0 if healthy
    Healthcheck(healthcheck::Arguments),
    /// Print the version
    Version,
    /// Print the manual page, with all commands and flags
    Man,
    /// Print a shell completion script
    Completion {
        /// bash, elvish, fish, powershell or zsh
        shell: clap_complete::Shell,
    },
}

/// Runs the command that the process's arguments name, or else the proxy.
pub(crate) fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args_os()
        .skip(1)
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();

    // The proxy starts this binary again as the privileged helper that manages floating addresses.
    if let [first, addresses] = arguments.as_slice()
        && first == helper::COMMAND
    {
        return helper::main(addresses)
            .map_or_else(|error| fail(&error.into()), |()| ExitCode::SUCCESS);
    }

    // Traefik accepts its own name as a command, so Compose files may have `command: traefik --api`.
    if arguments.first().is_some_and(|first| first == "traefik") {
        arguments.remove(0);
    }

    // Accept `pontoon COMMAND help`, which clap supports only for commands that have subcommands.
    if let [_, second] = arguments.as_mut_slice()
        && second == "help"
    {
        "--help".clone_into(second);
    }
    if arguments.first().is_some_and(|first| first == "check" || first == "validate") {
        arguments = check::separate_flags(arguments);
    }
    // If the command needs a cargo feature that this binary was built without, say so.
    if let Some(message) = arguments.first().and_then(|first| omitted::command_rejection(first)) {
        return fail(&anyhow::Error::msg(message));
    }

    // Decide between a command and the proxy. The proxy runs if there are no arguments, or if the first one is a flag
    // other than those for help and version. The arguments are then startup flags, which clap does not parse.
    let is_command = match arguments.first().map(String::as_str) {
        Some("-h" | "--help" | "-help" | "help" | "--version" | "-V") => true,
        Some(first) => !first.starts_with('-'),
        None => false,
    };
    let result = if is_command {
        let command_line = std::iter::once("pontoon").chain(arguments.iter().map(String::as_str));
        let matches = with_flag_aliases(help::grouped(Arguments::command()))
            .try_get_matches_from(command_line);
        match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
            Ok(parsed) => dispatch(parsed.command),
            Err(error) => {
                let code = if error.use_stderr() { 2 } else { 0 };

                // If the terminal is closed, there is nowhere to report that.
                drop(error.print());
                return ExitCode::from(code);
            }
        }
    } else {
        run::run(&arguments)
    };
    result.unwrap_or_else(|error| fail(&error))
}

/// Adds the [`FLAG_ALIASES`] to the flags of `command` and all of its subcommands.
fn with_flag_aliases(command: clap::Command) -> clap::Command {
    command.mut_subcommands(with_flag_aliases).mut_args(|flag| {
        let long = flag.get_long().unwrap_or_default().to_owned();
        let group = FLAG_ALIASES.into_iter().filter(|group| group.contains(&long.as_str()));
        flag.aliases(group.flatten().copied().filter(|alias| *alias != long))
    })
}

/// Prints `error`. If `pontoon upgrade` has started this process to replace a running one, the error is also reported
/// to that process.
fn fail(error: &anyhow::Error) -> ExitCode {
    output::error(&with_causes(error));
    crate::app::handover::report_failure(with_causes(error));
    ExitCode::FAILURE
}

fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Proxy(arguments) => proxy::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Certificate(arguments) => certificate::run(&arguments),
        Command::Check(arguments) => Ok(check::run(&arguments)),
        Command::Reload(arguments) => reload::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Join(arguments) => setup::join::run(&arguments),
        Command::Apply(arguments) => Ok(apply::run(&arguments)),
        Command::Sets(arguments) => sets::run(&arguments),
        Command::Config(arguments) => config::run(&arguments),
        Command::Explain(arguments) => explain::run(&arguments),
        #[cfg(feature = "wasm")]
        Command::Plugin(arguments) => plugin::run(&arguments),
        #[cfg(feature = "ai")]
        Command::Ai(arguments) => ai::run(arguments),
        #[cfg(feature = "firewall")]
        Command::Waf(arguments) => waf::run(&arguments),
        Command::Ban(arguments) => ban::run(&arguments),
        #[cfg(feature = "cache")]
        Command::Cache(arguments) => cache::run(&arguments),
        #[cfg(feature = "login")]
        Command::Logins(arguments) => logins::run(&arguments),
        #[cfg(feature = "geoip")]
        Command::Geoip(arguments) => geoip::run(&arguments),
        Command::Maintenance(arguments) => maintenance::run(&arguments),
        Command::Server(arguments) => server::run(&arguments),
        Command::Status(arguments) => Ok(status::run(&arguments)),
        Command::Problems(arguments) => Ok(problems::run(&arguments)),
        Command::Webhook(arguments) => webhook::run(&arguments),
        Command::Tail(arguments) => tail::run(&arguments),
        Command::Token(arguments) => token::run(&arguments),
        Command::Upgrade(arguments) => upgrade::run(&arguments),
        Command::Healthcheck(arguments) => healthcheck::run(&arguments),
        Command::Version => {
            output::line(&version());
            Ok(ExitCode::SUCCESS)
        }
        Command::Man => {
            output::line(&man::page(Arguments::command()));
            Ok(ExitCode::SUCCESS)
        }
        Command::Completion { shell } => {
            output::line(&completion::script(Arguments::command(), shell));
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn version() -> String {
    format!(
        "Version:      {}\nCodename:     pontoon\nOS/Arch:      {}/{}",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}

/// Loads the startup configuration from `arguments`, files and the environment, with a note on any source that was
/// skipped.
fn load(arguments: &[String]) -> Result<Loaded, LoadError> {
    let inputs = Inputs { arguments, environment: &environment(), read: &read_bounded };
    let selected = Selected::find(&inputs)?;
    if let Some(text) = selected.passed_over() {
        output::note(&format!("note: {}", output::one_line(&text)));
    }
    selected.load(&inputs)
}

/// Reads a configuration from a stream, whose size is not known in advance. Fails if it exceeds [`FILE_BYTES_MAX`].
fn read_piped(input: impl Read) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(std::io::Error::other(format!("too large: {FILE_BYTES_MAX} bytes at most")));
    }
    text_of(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piped_input_over_the_limit_is_rejected() {
        let error = read_piped(std::io::repeat(b' ')).map(drop).unwrap_err();
        assert_eq!(error.to_string(), "too large: 67108864 bytes at most");
    }

    /// Otherwise clap finds a name that is used twice only when its command is run.
    #[test]
    fn all_commands_are_well_formed() {
        with_flag_aliases(Arguments::command()).debug_assert();
    }

    /// Prose is wrapped; an example that is wrapped goes on in the first column, and cannot be copied.
    #[test]
    fn examples_fit_a_terminal_of_80_columns() {
        let root = Arguments::command();
        for command in root.get_subcommands().chain([&root]) {
            let text = command.get_after_help().map_or_default(ToString::to_string);
            for line in text.lines().filter(|line| line.starts_with(' ')) {
                assert!(line.len() <= 80, "{line}");
            }
        }
    }
}
