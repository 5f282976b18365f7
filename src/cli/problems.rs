//! `pontoon problems`: lists the problems of all peers, with an exit status for scripts and monitoring systems.
//! `pontoon status` prints the same list.
//!
//! A *problem* is something wrong that the cluster has detected, with a remedy. A problem can be `part_of` another one,
//! its root cause, and is then printed within the block of that cause.

use std::process::ExitCode;

use clap::Args;
use pontoon_api::health::Site;
use pontoon_feature::Severity;
use pontoon_feature::api::MISSING_PEERS;
use pontoon_feature::problems::ReportedProblem;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, parse_json_body};
use super::output::{self, one_line};
use super::response::decode;
use super::status;

// The exit statuses, as Nagios defines them for its plugins.
pub(super) const WARNING: u8 = 1;
pub(super) const CRITICAL: u8 = 2;
const UNKNOWN: u8 = 3;

pub(super) const EXIT_STATUS: &str = "\
The exit status is that of a Nagios plugin:
  0  no problem
  1  only warnings, or a peer has not responded
  2  requests fail, or nothing can be changed
  3  the problems could not be read";

#[derive(Args)]
#[command(after_help = EXIT_STATUS)]
pub(super) struct Arguments {
    /// Print the API response as JSON
    #[arg(long)]
    json: bool,
    /// Exit with 0 instead of 1
    #[arg(long)]
    ignore_warnings: bool,
    #[command(flatten)]
    api: Api,
}

/// The response of `GET /api/problems`.
pub(super) struct Problems {
    /// The JSON as the peer has sent it, for `--json`.
    pub(super) response: Value,
    listed: Vec<ReportedProblem>,
    /// How many problems did not fit into the response.
    omitted: usize,
    /// Whether all peers have responded.
    is_complete: bool,
}

impl Problems {
    pub(super) fn read(api: &Api) -> anyhow::Result<Self> {
        let response = api.call(&Call::new("GET", "/api/problems"))?;
        let is_complete = !response.headers.contains_key(MISSING_PEERS);
        let total: Option<usize> = response
            .headers
            .get("x-total-count")
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let response = parse_json_body(response)?;
        let listed: Vec<ReportedProblem> = decode(&response)?;
        let omitted = total.unwrap_or_default().saturating_sub(listed.len());
        Ok(Self { response, listed, omitted, is_complete })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// A one-line summary with the number of problems. Those that are part of another one are not counted.
    pub(super) fn headline(&self) -> String {
        match self.root_causes().count() {
            0 if self.is_complete => "no problems".to_owned(),
            0 => "no problems on the peers that have responded".to_owned(),
            count if self.omitted > 0 => {
                format!("{} problems; the first {count} follow", count + self.omitted)
            }
            count => output::plural(count, "problem"),
        }
    }

    /// The exit status for these problems.
    pub(super) fn exit_status(&self) -> u8 {
        if self.listed.iter().any(|problem| problem.severity == Severity::Bad) {
            CRITICAL
        } else if self.listed.is_empty() && self.is_complete {
            0
        } else {
            WARNING
        }
    }

    /// Prints one block for each root cause, with the problems that are part of it.
    pub(super) fn print(&self) {
        for cause in self.root_causes() {
            let parts =
                self.listed.iter().filter(|problem| problem.part_of.as_ref() == Some(&cause.id));
            print_block(cause, parts);
        }
    }

    /// The problems that are not part of another listed one.
    fn root_causes(&self) -> impl Iterator<Item = &ReportedProblem> {
        self.listed.iter().filter(|problem| {
            !self.listed.iter().any(|other| problem.part_of.as_ref() == Some(&other.id))
        })
    }
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    exit_code(show(arguments))
}

/// Converts a status to an exit code. An error is printed, and becomes [`UNKNOWN`].
pub(super) fn exit_code(status: anyhow::Result<u8>) -> ExitCode {
    ExitCode::from(status.unwrap_or_else(|error| {
        output::error(&output::escape_controls(&output::with_causes(&error)));
        UNKNOWN
    }))
}

/// Prints the problems, and returns the exit status.
fn show(arguments: &Arguments) -> anyhow::Result<u8> {
    let problems = Problems::read(&arguments.api)?;
    let code = problems.exit_status();
    if arguments.json {
        output::line(&output::json_line(&problems.response));
    } else {
        output::line(&problems.headline());
        problems.print();

        // Also print the notes about sites, which are faults too minor to be problems, such as a certificate from a
        // staging CA. They never change the exit status. The request may fail, because a peer of release 0.3.0 has no
        // notes, so an error is ignored.
        if let Ok(sites) =
            arguments.api.fetch::<Vec<Site>>(&Call::new("GET", "/api/sites?state=note"))
        {
            status::print_unlisted_faults(&sites);
        }
    }
    Ok(if code == WARNING && arguments.ignore_warnings { 0 } else { code })
}

/// Prints one problem with its fields, and a line for each of its `parts`.
fn print_block<'a>(problem: &ReportedProblem, parts: impl Iterator<Item = &'a ReportedProblem>) {
    let severity = problem.severity.as_str().to_uppercase();
    output::line(&format!("\n{severity}: {}", one_line(&problem.title)));
    let file = problem.source.file.as_deref().unwrap_or_default();
    let line = problem.source.line.map_or_default(|line| format!(":{line}"));
    let peers: Vec<_> = problem.peers.iter().map(String::as_str).collect();
    let mut fields = vec![
        ("detail", problem.detail.clone()),
        ("remedy", problem.hint.clone()),
        ("sites", problem.sites.join(", ")),
        ("source", format!("{file}{line}")),
        ("peers", peers.join(", ")),
        ("since", problem.since.clone()),
        ("kind", problem.kind.clone()),
    ];
    fields.extend(
        parts.map(|part| ("also", format!("{} ({}): {}", part.title, part.kind, part.detail))),
    );
    for (label, value) in fields {
        if !value.is_empty() {
            output::line(&format!("  {label:<6}  {}", one_line(&value)));
        }
    }
}
