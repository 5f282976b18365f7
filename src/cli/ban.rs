//! `pontoon ban`: adds, lists and lifts bans.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pontoon_http::networks;
use serde_json::json;

use super::call::Call;
use super::client::{Api, Read, escape};
use super::{list_file, output};

/// Addresses in one request.
const PART: usize = 10_000;

const EXAMPLES: &str = "\
Bans apply to routers with a `ban` middleware; `ban: {}` on an entry point covers all of its routers.
  pontoon ban add 203.0.113.9 198.51.100.0/24 --duration 7d --reason scanning
  pontoon ban list 203.0.113.9
  pontoon ban remove 203.0.113.9";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Ban addresses and networks; an IPv6 address stands for its /64
    Add(Add),
    /// List the bans, of operators and of middlewares
    List {
        /// Only those that cover this address, or contain this text
        search: Option<String>,
        #[command(flatten)]
        read: Read,
    },
    /// Lift all bans within an address or network, and forget its failures
    Remove {
        /// Addresses or networks
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        api: Api,
    },
}

#[derive(Args)]
struct Add {
    /// Addresses or networks
    #[arg(value_name = "ADDRESS", required_unless_present = "file")]
    addresses: Vec<String>,
    /// File with one address or network on each line; `#` starts a comment
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How long, such as 30m, 12h or 7d
    #[arg(long, visible_alias = "for", default_value = "24h")]
    duration: String,
    /// Shown in the list; clients do not see it
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    api: Api,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Add(add) => add.run()?,
        Command::List { search, read } => {
            let search = escape(search.as_deref().unwrap_or_default());
            read.show(&format!("/api/bans?per_page=1000000&search={search}"), |all| {
                Ok(output::listing(all, ["address", "until", "middleware", "reason"], "no bans"))
            })?;
        }
        Command::Remove { addresses, api } => {
            for address in addresses {
                let path: Vec<_> = address.splitn(2, '/').map(escape).collect();
                let answer = &api
                    .json(&Call::new("DELETE", format!("/api/bans/{}?wait=all", path.join("/"))))?;
                output::line(&format!(
                    "{}: {} lifted",
                    output::one_line(address),
                    output::plural(&answer["removed"], "ban")
                ));
                output::caveats(answer);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl Add {
    fn run(&self) -> anyhow::Result<()> {
        let mut addresses = list_file::items(&self.addresses, self.file.as_deref())?;
        addresses
            .iter()
            .try_for_each(|text| networks::network(text).map(drop))
            .context("nothing was changed")?;
        anyhow::ensure!(!addresses.is_empty(), "the file lists no address");
        // Parts of neighboring addresses take less room in the log, and change fewer chunks of the table.
        addresses.sort_by_cached_key(|text| networks::network(text).ok());
        for (number, part) in addresses.chunks(PART).enumerate() {
            let body = json!({"addresses": part, "duration": self.duration, "reason": self.reason.as_deref().unwrap_or_default()});
            let stored = self.api.json(&Call::json("POST", "/api/bans?wait=all", &body));
            let answer = &if number == 0 {
                stored
            } else {
                stored.context(format!("only the lowest {} addresses were banned", number * PART))
            }?;
            let banned = match answer["addresses"].as_array().map(Vec::as_slice).unwrap_or_default()
            {
                [one] => output::one_line(one.as_str().unwrap_or_default()),
                many => format!("{} addresses", many.len()),
            };
            output::line(&format!("{banned} banned until {}", output::member(answer, "until")));
            output::caveats(answer);
        }
        Ok(())
    }
}
