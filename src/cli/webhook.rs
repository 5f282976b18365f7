//! `pontoon webhook test`: has a running peer send a test message.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};

use super::call::Call;
use super::client::{Api, escape};
use super::output;

#[derive(Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Have the running peer send a test message; exit 1 if a receiver does not accept it
    Test {
        /// One of `notifications.webhooks`; by default all
        name: Option<String>,
        #[command(flatten)]
        api: Api,
    },
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Command::Test { name, api } = &arguments.command;
    let name = escape(name.as_deref().unwrap_or_default());
    let results = api.json(&Call::new("POST", format!("/api/webhooks/test?name={name}")))?;
    let mut status = ExitCode::SUCCESS;
    for result in results.as_array().context("the response is not a list of results")? {
        let name = output::member(result, "name");
        if result["error"].is_null() {
            output::line(&format!("{name}: delivered"));
        } else {
            output::error(&format!("{name}: {}", output::member(result, "error")));
            status = ExitCode::FAILURE;
        }
    }
    Ok(status)
}
