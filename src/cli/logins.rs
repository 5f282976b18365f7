//! `pontoon logins`: lists and ends the sessions of `plugin.oidc`.

use std::process::ExitCode;

use clap::{ArgGroup, Args, Subcommand};
use pontoon_login::api::{ActiveLogin, EndedLogins};

use super::call::Call;
use super::client::{Api, ReadFlags, url_escape};
use super::output;
use super::response::decode;

const EXAMPLES: &str = "\
A user who is still logged in at the provider can log in again at once.
  pontoon logins list ann
  pontoon logins end --user ann@example.com";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the logins, newest first
    List {
        /// Only those whose user, subject, middleware or id contains this text
        search: Option<String>,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// End logins, and wait until no reachable peer admits them
    End(End),
}

#[derive(Args)]
#[command(group = ArgGroup::new("which").required(true).multiple(true))]
struct End {
    /// One login, as `list` shows it
    #[arg(group = "which")]
    id: Option<String>,
    /// Those of this user name or subject
    #[arg(long, value_name = "NAME", group = "which")]
    user: Option<String>,
    /// Those of this middleware
    #[arg(long, value_name = "NAME", group = "which")]
    middleware: Option<String>,
    #[command(flatten)]
    api: Api,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::List { search, read } => {
            let search = url_escape(search.as_deref().unwrap_or_default());
            read.show(&format!("/api/logins?per_page=1000000&search={search}"), |response| {
                let rows = decode::<Vec<ActiveLogin>>(response)?.into_iter();
                let rows = rows.map(|login| {
                    [login.id, login.user, login.middleware.to_string(), login.since, login.until]
                        .map(output::cell)
                });
                Ok(output::table_or_message(
                    ["ID", "USER", "MIDDLEWARE", "SINCE", "UNTIL"],
                    rows,
                    "no logins",
                ))
            })?;
        }
        Command::End(End { id, user, middleware, api }) => {
            let filters = [("user", user), ("middleware", middleware)].into_iter();
            let query: Vec<_> = filters
                .filter_map(|(name, value)| Some(format!("{name}={}", url_escape(value.as_ref()?))))
                .collect();
            let id = id.as_ref().map_or_default(|id| format!("/{}", url_escape(id)));
            let EndedLogins { ended, .. } =
                api.fetch(&Call::new("DELETE", format!("/api/logins{id}?{}", query.join("&"))))?;
            output::line(&format!("{} ended", output::plural(ended, "login")));
        }
    }
    Ok(ExitCode::SUCCESS)
}
