//! `pontoon token`: API tokens that the cluster keeps, and tokens for `api.tokenFile`.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand, ValueEnum};
use pontoon_api::tokens::{generate, is_name};
use serde_json::{Value, json};

use super::call::Call;
use super::client::{Api, Read, escape};
use super::output;

const EXAMPLES: &str = "Examples:
  pontoon token create deploy --role write    valid on all peers at once
  pontoon token list
  pontoon token revoke deploy
  pontoon token deploy --role write           prints a line for `api.tokenFile`

On a peer's own machine, root and the peer's user need no token for these commands. Elsewhere, they need the role admin.";

#[derive(Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Arguments {
    /// Name recorded in the history for changes made with the token
    #[arg(required = true)]
    name: Option<String>,
    /// Role of the token
    #[arg(long, value_enum, default_value_t = Role::Write)]
    role: Role,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Create a token that all peers accept, and print it
    Create {
        /// Name recorded in the history for changes made with the token
        name: String,
        /// Role of the token
        #[arg(long, value_enum, default_value_t = Role::Write)]
        role: Role,
        #[command(flatten)]
        api: Api,
    },
    /// List the tokens of the cluster, and those in the called peer's file
    List(Read),
    /// Revoke a token; when this returns, every reachable peer rejects it
    Revoke {
        /// Name of the token
        name: String,
        #[command(flatten)]
        api: Api,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Read,
    Write,
    Admin,
}

impl Role {
    fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        None => for_file(arguments.name.as_deref().unwrap_or_default(), arguments.role)?,
        Some(Command::Create { name, role, api }) => {
            let body = json!({ "name": name, "role": role.as_str() });
            let created = &api.json(&Call::json("POST", "/api/tokens", &body))?;
            output::line(created["token"].as_str().unwrap_or_default());
            report_late_peers(created, "accepts");
        }
        Some(Command::List(read)) => read.show("/api/tokens", |tokens| Ok(table(tokens)))?,
        Some(Command::Revoke { name, api }) => {
            let revoked =
                api.json(&Call::new("DELETE", format!("/api/tokens/{}", escape(name))))?;
            output::line(&format!("{name} is revoked"));
            report_late_peers(&revoked, "rejects");
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn for_file(name: &str, role: Role) -> anyhow::Result<()> {
    anyhow::ensure!(
        is_name(name),
        "the name of a token must be one word of at most 128 bytes, without `#`"
    );
    let (token, sha256) = generate().context("no random numbers")?;
    output::line(&format!("token: {token}"));
    output::line(&format!("line for api.tokenFile: {name} {} sha256:{sha256}", role.as_str()));
    Ok(())
}

fn report_late_peers(response: &Value, verb: &str) {
    let peers = response["peers"].as_array().into_iter().flatten();
    for peer in peers.filter(|peer| peer["applied"] != true) {
        let name = output::one_line(peer["name"].as_str().unwrap_or_default());
        output::error(&format!(
            "{name} has not responded: it {verb} the token only once it has caught up"
        ));
    }
}

fn table(tokens: &Value) -> Vec<String> {
    let mut rows = vec![["NAME", "ROLE", "SOURCE", "CREATED", "BY"].map(str::to_owned)];
    rows.extend(tokens.as_array().into_iter().flatten().map(|token| {
        ["name", "role", "source", "created", "by"]
            .map(|field| token[field].as_str().unwrap_or("-").to_owned())
    }));
    output::table(&rows)
}
