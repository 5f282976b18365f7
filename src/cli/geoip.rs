//! `pontoon geoip`: installs and queries the databases of countries and autonomous systems.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use pontoon_base::date;
use serde_json::Value;

use super::client::{Api, Read, escape};
use super::{output, upload};

#[derive(Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Install a database of countries, autonomous systems or both on all peers; requires the role admin
    Install {
        /// URL or file of a `.mmdb` or `.mmdb.gz`, or of a `.tar.gz` or `.zip` with one; up to 64 MiB
        database: String,
        /// SHA-256 of the file; required for a URL
        #[arg(long, value_name = "DIGEST")]
        sha256: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// Show the databases that a peer uses
    Status(Read),
    /// Show the country and the autonomous system of an address
    Lookup {
        /// IP address
        #[arg(value_name = "ADDRESS")]
        client: String,
        #[command(flatten)]
        read: Read,
    },
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Install { database, sha256, api } => {
            let answer =
                &api.json(&upload::call("/api/geoip/database", database, sha256.as_deref())?)?;
            output::line(&status(answer).join("\n"));
            output::line(if answer["applied"] == true {
                "active"
            } else {
                "stored; the peers are still loading it"
            });
        }
        Command::Status(read) => read.show("/api/geoip", |answer| Ok(status(answer)))?,
        Command::Lookup { client, read } => {
            read.show(&format!("/api/geoip?address={}", escape(client)), |answer| {
                Ok(found(answer))
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn nested<'a>(answer: &'a Value, name: &str, part: &str) -> &'a Value {
    answer[name].get(part).unwrap_or(&Value::Null)
}

fn found(answer: &Value) -> Vec<String> {
    let text = |part: &str| match nested(answer, "found", part) {
        _ if nested(answer, "databases", part).is_null() => "no database".to_owned(),
        Value::Null => "unknown".to_owned(),
        value => value.as_str().map_or_else(|| value.to_string(), output::one_line),
    };
    ["country", "asn"].map(|part| format!("{part}: {}", text(part))).into()
}

fn status(answer: &Value) -> Vec<String> {
    let line = |part: &str| {
        let database = nested(answer, "databases", part);
        let built = database["built"].as_i64().map(date::rfc3339).filter(|it| !it.is_empty());
        let Some(built) = built else { return format!("{part}: no database") };
        format!(
            "{part}: {}, built {built}, from {}",
            output::member(database, "type"),
            output::member(database, "origin")
        )
    };
    let errors = answer["errors"].as_object().into_iter().flatten();
    let errors = errors.map(|(name, error)| {
        output::one_line(&format!("error: {name}: {}", error.as_str().unwrap_or_default()))
    });
    ["country", "asn"].map(line).into_iter().chain(errors).collect()
}
