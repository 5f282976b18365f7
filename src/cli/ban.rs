//! `pontoon ban`: adds, lists and lifts bans of client addresses, on all peers.
//!
//! A *named list* is a file of addresses that the cluster stores under a name, so that it can be replaced or removed as
//! a whole.

mod add;
mod file;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use pontoon_bans::api::files::BanList;
use pontoon_bans::api::{ActiveBan, LiftedBans};

use self::file::ListFile;
use super::call::Call;
use super::client::{Api, ReadFlags, url_escape};
use super::output;
use super::response::decode;

/// The read timeout for adding or lifting bans. A long list takes many Raft commits, and may wait for another list.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(15);
/// The API path of the named lists. Peers of earlier releases lack it.
const NAMED_LISTS_PATH: &str = "/api/ban-lists";
const LISTS_UNSUPPORTED_ERROR: &str =
    "this peer runs an earlier release, which cannot name or remove lists: upgrade it first";

const EXAMPLES: &str = "\
Bans apply to routers with a `ban` middleware; `ban: {}` on an entry point covers all of its routers.
  pontoon ban add 203.0.113.9 198.51.100.0/24 --duration 7d --reason scanning
  pontoon ban list 203.0.113.9
  pontoon ban remove 203.0.113.9
  pontoon ban add --name drop --file drop_v4.json
  pontoon ban remove --name drop";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Ban addresses, networks or a published list; an IPv6 address stands for its /64
    Add(add::Add),
    /// List the bans, of operators and of middlewares
    List {
        /// Only those that cover this address, or contain this text
        search: Option<String>,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Show the named lists, with their sizes and when they expire
    Lists(ReadFlags),
    /// Lift the bans of addresses, networks, a file or a named list
    Remove(Remove),
}

#[derive(Args)]
struct Remove {
    /// Lift the bans within these addresses or networks, and forget their failures
    #[arg(value_name = "ADDRESS", required_unless_present_any = ["file", "name"])]
    addresses: Vec<String>,
    /// Lift what `ban add --file` bans for this file; `-` is standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Remove this named list, or only the given entries of it; named lists stay otherwise
    #[arg(long, visible_alias = "list", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    #[command(flatten)]
    api: Api,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Add(add) => add.run()?,
        Command::List { search, read } => {
            let search = url_escape(search.as_deref().unwrap_or_default());
            read.show(&format!("/api/bans?per_page=1000000&search={search}"), |response| {
                Ok(bans_table(decode(response)?))
            })?;
        }
        Command::Lists(read) => {
            read.show(NAMED_LISTS_PATH, |response| Ok(lists_table(decode(response)?)))?;
        }
        Command::Remove(remove) => remove.run()?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats the bans. The column `LIST` appears only if some ban belongs to a named list.
fn bans_table(bans: Vec<ActiveBan>) -> Vec<String> {
    let has_lists = bans.iter().any(|ban| ban.list.is_some());
    let rows = bans.into_iter().map(|ban| {
        [Some(ban.address), Some(ban.until), ban.middleware, ban.list, Some(ban.reason)]
            .map(output::cell)
    });
    if has_lists {
        return output::table_or_message(
            ["ADDRESS", "UNTIL", "MIDDLEWARE", "LIST", "REASON"],
            rows,
            "no bans",
        );
    }
    let rows =
        rows.map(|[address, until, middleware, _, reason]| [address, until, middleware, reason]);
    output::table_or_message(["ADDRESS", "UNTIL", "MIDDLEWARE", "REASON"], rows, "no bans")
}

fn lists_table(lists: Vec<BanList>) -> Vec<String> {
    let rows = lists
        .into_iter()
        .map(|list| [list.name, list.entries.to_string(), list.until].map(output::cell));
    output::table_or_message(["NAME", "ENTRIES", "UNTIL"], rows, "no named lists")
}

/// Returns `&name=value`, to be appended to a query, or an empty string if there is no value.
fn optional_parameter(name: &str, value: Option<&str>) -> String {
    value.map_or_default(|value| format!("&{name}={}", url_escape(value)))
}

impl Remove {
    fn run(&self) -> anyhow::Result<()> {
        let file = self.file.as_deref().map(ListFile::read).transpose()?;
        if file.is_some() || self.name.is_some() {
            ensure!(self.api.has_endpoint(NAMED_LISTS_PATH)?, LISTS_UNSUPPORTED_ERROR);
        }
        let query = format!("wait=all{}", optional_parameter("list", self.name.as_deref()));
        for address in &self.addresses {
            // The prefix length of a network is a path segment of its own: `/api/bans/198.51.100.0/24`.
            let segments: Vec<_> = address.splitn(2, '/').map(url_escape).collect();
            let path = format!("/api/bans/{}?{query}", segments.join("/"));
            self.lift(address, &Call::new("DELETE", path))?;
        }
        match (file, &self.name) {
            (Some(file), _) => {
                self.lift(&file.name, &file.upload_call("POST", format!("/api/bans/lift?{query}")))
            }

            // `--name` without any entries removes the whole list.
            (None, Some(name)) if self.addresses.is_empty() => {
                let path = format!("{NAMED_LISTS_PATH}/{}?wait=all", url_escape(name));
                self.lift(&format!("list {name}"), &Call::new("DELETE", path))
            }
            (None, _) => Ok(()),
        }
    }

    /// Sends `call`, and prints how many bans it has lifted. `subject` names the address, file or list in that message.
    fn lift(&self, subject: &str, call: &Call<'_>) -> anyhow::Result<()> {
        let response = &self.api.with_read_timeout(CHANGE_TIMEOUT).json(call)?;
        let count = output::plural(decode::<LiftedBans>(response)?.removed, "ban");
        output::line(&format!("{}: {count} lifted", output::one_line(subject)));
        output::print_write_warnings(response);
        Ok(())
    }
}
