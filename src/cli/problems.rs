//! `pontoon problems`: the problems of all peers, with an exit status for scripts and monitoring systems.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use pontoon_feature::api::MISSING_PEERS;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, parsed};
use super::output::{self, member, one_line};
use super::status;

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
    pub(super) listed: Vec<Value>,
    total: usize,
    /// All peers have responded.
    is_complete: bool,
}

impl Problems {
    pub(super) fn read(api: &Api) -> anyhow::Result<Self> {
        let response = api.call(&Call::new("GET", "/api/problems"))?;
        let is_complete = !response.headers.contains_key(MISSING_PEERS);
        let total =
            response.headers.get("x-total-count").and_then(|it| it.to_str().ok()?.parse().ok());
        let listed =
            parsed(response)?.as_array().context("the response is not a list of problems")?.clone();
        Ok(Self { total: total.unwrap_or(listed.len()), listed, is_complete })
    }

    pub(super) fn headline(&self) -> String {
        match self.total {
            0 if self.is_complete => "no problems".to_owned(),
            0 => "no problems on the peers that have responded".to_owned(),
            total if total > self.listed.len() => {
                format!("{total} problems; the first {} follow", self.listed.len())
            }
            total => output::plural(total, "problem"),
        }
    }

    pub(super) fn status(&self) -> u8 {
        if self.listed.iter().any(|problem| problem["severity"] == "bad") {
            CRITICAL
        } else if self.listed.is_empty() && self.is_complete {
            0
        } else {
            WARNING
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    exit_code(show(arguments))
}

pub(super) fn exit_code(status: anyhow::Result<u8>) -> ExitCode {
    ExitCode::from(status.unwrap_or_else(|error| {
        output::error(&output::plain(&output::with_causes(&error)));
        UNKNOWN
    }))
}

fn show(arguments: &Arguments) -> anyhow::Result<u8> {
    let problems = Problems::read(&arguments.api)?;
    let code = problems.status();
    if arguments.json {
        output::line(&output::json_line(&problems.listed.into()));
    } else {
        output::line(&problems.headline());
        problems.listed.iter().for_each(print);
        // Notes never change the exit status, and 0.3.0 has none.
        if let Ok(sites) = arguments.api.json(&Call::new("GET", "/api/sites?state=note")) {
            status::print_notes(status::list(&sites));
        }
    }
    Ok(if code == WARNING && arguments.ignore_warnings { 0 } else { code })
}

pub(super) fn print(problem: &Value) {
    let text = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
    let list = |name: &str| {
        let items = problem[name].as_array().into_iter().flatten();
        items.filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
    };
    let file = problem.pointer("/source/file").and_then(Value::as_str).unwrap_or_default();
    let line = problem.pointer("/source/line").map(|line| format!(":{line}")).unwrap_or_default();
    output::line(&format!(
        "\n{}: {}",
        member(problem, "severity").to_uppercase(),
        member(problem, "title")
    ));
    for (label, value) in [
        ("detail", text("detail")),
        ("remedy", text("hint")),
        ("sites", list("sites")),
        ("source", format!("{file}{line}")),
        ("peers", list("peers")),
        ("since", text("since")),
        ("kind", text("kind")),
    ] {
        if !value.is_empty() {
            output::line(&format!("  {label:<6}  {}", one_line(&value)));
        }
    }
}
