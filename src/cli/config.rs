//! `pontoon config`: reads and changes the routes that are written through the API, on any peer.
//!
//! These routes form one *document*, which is the configuration of the provider named `cluster`. An *object* is one
//! router, service or the like in it. A *set* is a named group of objects that `pontoon apply` has written. A
//! *revision* is the version number that a write gets.

pub(super) mod diff;

use std::num::ParseIntError;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pontoon_api::OBJECT_KINDS;
use pontoon_api::responses::{HistoryEntry, ObjectAction, WriteResult};
use pontoon_config::decode::{self, Root, nearest};
use pontoon_config::encoding::read_text;
use pontoon_config::node::{Document, Format};
use serde_json::Value;

use super::call::{Call, Response};
use super::client::{Api, parse_json_body, print_json, url_escape};
use super::output;
use super::response::decode;

const EXAMPLES: &str = "Examples:
  pontoon config get                              the whole document
  pontoon config get http/routers/shop            one object
  pontoon config put routes.yaml                  replace all, sets included
  pontoon config put shop.yaml http/routers/shop  write one object
  pontoon config diff routes.yaml                 what `put` would change
  pontoon config patch change.yaml                merge patch: null deletes
  pontoon config history                          who changed what, and when
  pontoon config rollback 42                      go back to revision 42

To add a site, or to use templates and several files, see `pontoon apply`.
Root on a peer needs no token. Others pass one with --token, --token-file or PONTOON_TOKEN.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// Converts the value of `--if-match` to that of the header.
fn entity_tag(text: &str) -> Result<String, ParseIntError> {
    if text == "*" {
        return Ok(text.to_owned());
    }
    text.parse::<u64>().map(|revision| format!("\"{revision}\""))
}

// The flags of every command that changes the document.
#[derive(Args)]
pub(super) struct WriteFlags {
    #[command(flatten)]
    api: Api,
    /// Write only if the target is still at this revision; `*`: if it exists
    #[arg(long, value_name = "REVISION", value_parser = entity_tag)]
    if_match: Option<String>,
    /// Validate and show the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Wait until every reachable peer has applied the change
    #[arg(long)]
    wait_all: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Print the document, or the object at PATH (`http/routers/NAME`)
    Get {
        /// One object, such as `http/routers/NAME`
        #[arg(value_parser = parse_object_path)]
        path: Option<String>,
        /// Read this peer's copy, which may be stale; works without a quorum
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Replace the document, or write the object at PATH; FILE is YAML, JSON or TOML, `-` is YAML from standard input
    Put {
        /// File to read
        file: PathBuf,
        /// One object, such as `http/routers/NAME`
        #[arg(value_parser = parse_object_path)]
        path: Option<String>,
        #[command(flatten)]
        write: WriteFlags,
    },
    /// Apply a merge patch (RFC 7396) to the document
    Patch {
        /// File with the patch, in YAML, JSON or TOML
        file: PathBuf,
        #[command(flatten)]
        write: WriteFlags,
    },
    /// Delete the object at PATH
    Delete {
        /// Path of the object, such as `http/routers/NAME`
        #[arg(value_parser = parse_object_path)]
        path: String,
        #[command(flatten)]
        write: WriteFlags,
    },
    /// Show what `put` would change; exit code 1 if there are changes, 2 on errors
    Diff {
        /// File to compare
        file: PathBuf,
        /// One object, such as `http/routers/NAME`
        #[arg(value_parser = parse_object_path)]
        path: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// List changes, newest first
    History {
        /// Maximum number of changes
        #[arg(long, default_value_t = 20)]
        limit: usize,
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Restore the set that a revision belongs to, or the objects outside sets; refuses revisions of providers
    Rollback {
        /// Revision to restore
        revision: u64,
        /// Restore this set as it was at that revision, whatever the revision belongs to
        #[arg(long, value_name = "NAME", value_parser = super::sets::parse_name)]
        set: Option<String>,
        /// Restore the whole document as it was at that revision; deletes all objects and sets that were added since
        #[arg(long, conflicts_with = "set")]
        all: bool,
        #[command(flatten)]
        write: WriteFlags,
    },
    /// Print each change as it happens, one JSON object per line
    Watch {
        /// Start after this revision; default: the current one
        #[arg(long)]
        from: Option<u64>,
        #[command(flatten)]
        api: Api,
    },
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Get { path, local, api } => {
            let query = if *local { "?consistency=local" } else { "" };
            print_json(
                &api.json(&Call::new("GET", format!("{}{query}", api_path(path.as_deref()))))?,
            );
            if path.is_none() {
                output::note_if_terminal(
                    "routes from files and other providers are not included: `pontoon status` lists all sites",
                );
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Put { file, path, write } => {
            let mut call = Call::new("PUT", api_path(path.as_deref()));
            call.body = read_as_utf8(file)?;
            call.headers.push(("Content-Type", media_type(file).to_owned()));
            warn_of_deletions(&print_write_response(write.call(call)?)?);
            Ok(ExitCode::SUCCESS)
        }
        Command::Patch { file, write } => {
            let mut call = Call::new("PATCH", "/api/config");
            call.body = read_as_json(file)?;
            call.headers.push(("Content-Type", "application/merge-patch+json".to_owned()));
            write.send_and_print(call)
        }
        Command::Delete { path, write } => {
            let response = write.call(Call::new("DELETE", api_path(Some(path))))?;

            // A response without a body has its warning in a header.
            if response.status == 204 {
                if let Some(Ok(text)) =
                    response.headers.get("pontoon-warning").map(|value| value.to_str())
                {
                    output::note(&format!("warning: {text}"));
                }
                output::line(&format!("- {}", split_object_path(path).join(".")));
                return Ok(ExitCode::SUCCESS);
            }
            print_write_response(response).map(|_| ExitCode::SUCCESS)
        }
        Command::Diff { file, path, api } => {
            Ok(diff(file, path.as_deref(), api).unwrap_or_else(|error| {
                output::error(&output::with_causes(&error));
                ExitCode::from(2)
            }))
        }
        Command::History { limit, json, api } => {
            let changes =
                api.json(&Call::new("GET", format!("/api/config/history?limit={limit}")))?;
            if *json {
                print_json(&changes);
            } else {
                for entry in decode::<Vec<HistoryEntry>>(&changes)? {
                    output::line(&output::one_line(&history_line(&entry)));
                }
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Rollback { revision, set, all, write } => {
            rollback(*revision, set.as_deref(), *all, write)
        }
        Command::Watch { from, api } => watch(*from, api),
    }
}

/// Restores objects to their state at `revision`: those of `set`, or with `all` the whole document. With neither, the
/// peer restores the set that the write at `revision` has changed. If that write was not to a set, it restores the
/// objects outside all sets.
fn rollback(
    revision: u64,
    set: Option<&str>,
    all: bool,
    write: &WriteFlags,
) -> anyhow::Result<ExitCode> {
    let scope = match set {
        Some(set) => format!("&set={set}"),
        // `source=cluster` selects the whole document of the provider `cluster`.
        None if all => "&source=cluster".to_owned(),
        None => String::new(),
    };
    let call = Call::new("POST", format!("/api/config/rollback?revision={revision}{scope}"));
    let result = print_write_response(write.call(call)?)?;
    if result.changes.is_empty() {
        let remedy = if all {
            ""
        } else {
            "; to undo a later `pontoon apply`, pass `--set NAME` with its set, or `--all`"
        };
        output::note(&format!("note: this rollback changes nothing{remedy}"));
    }
    Ok(ExitCode::SUCCESS)
}

impl WriteFlags {
    /// Makes the write, and prints its result.
    pub(super) fn send_and_print(&self, call: Call<'_>) -> anyhow::Result<ExitCode> {
        print_write_response(self.call(call)?).map(|_| ExitCode::SUCCESS)
    }

    /// Adds the flags to `call`, as query parameters and `If-Match`, and makes it.
    fn call(&self, mut call: Call<'_>) -> anyhow::Result<Response> {
        let mut parameters = Vec::new();
        if self.dry_run {
            parameters.push("dryRun=true");
        }
        if self.wait_all {
            parameters.push("wait=all");
        }
        for parameter in parameters {
            let separator = if call.path.contains('?') { '&' } else { '?' };
            call.path.push(separator);
            call.path.push_str(parameter);
        }
        if let Some(tag) = &self.if_match {
            call.headers.push(("If-Match", tag.clone()));
        }
        self.api.call(&call)
    }
}

/// Prints the response to a write, and returns its body.
fn print_write_response(response: Response) -> anyhow::Result<WriteResult> {
    // Print the revision in the `ETag`, because that is the one that a later `--if-match` needs. Only without an
    // `ETag`, print the revision in `progress`. That is the write's position in the Raft log, which is higher than the
    // `ETag` if the write has changed nothing.
    let etag_revision = response.revision;
    let result: WriteResult = decode(&parse_json_body(response)?)?;
    print_changes(&result);
    let progress = result.progress.as_ref();
    if let Some(revision) = etag_revision.or(progress.map(|progress| progress.revision.0)) {
        output::line(&format!("revision {revision}, term {}", output::cell(result.term)));
    }
    output::print_peer_progress(
        progress.and_then(|progress| progress.peers.as_deref()).unwrap_or_default(),
    );
    Ok(result)
}

/// Lists the objects that a `put` has deleted, and how to undo that. Replacing the document also deletes what other
/// users have added. The list goes to standard error, so that it is seen even if a script discards standard output.
fn warn_of_deletions(result: &WriteResult) {
    let changes = result.changes.iter();
    let deleted: Vec<_> =
        changes.filter(|change| matches!(change.change, ObjectAction::Deleted)).collect();
    let verb = if result.dry_run == Some(true) { "would delete" } else { "deleted" };
    for change in &deleted {
        output::note(&format!("{verb} {}", output::one_line(&change.path)));
    }
    if let Some(progress) = &result.progress
        && !deleted.is_empty()
    {
        output::note(&format!(
            "`config put` replaces the whole document; `pontoon apply` adds a site. To undo: pontoon config rollback {} --all",
            progress.revision.0.saturating_sub(1)
        ));
    }
}

/// Prints what a `put` would change, using a dry run. The exit code is 1 if there are changes.
fn diff(file: &Path, path: Option<&str>, api: &Api) -> anyhow::Result<ExitCode> {
    let mut call = Call::new("PUT", format!("{}?dryRun=true", api_path(path)));
    call.body = read_as_utf8(file)?;
    call.headers.push(("Content-Type", media_type(file).to_owned()));
    let result: WriteResult = api.fetch(&call)?;
    print_changes(&result);
    Ok(if result.has_changes() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Prints the data of each server-sent event of the peer's change stream. It returns only with an error.
fn watch(from: Option<u64>, api: &Api) -> anyhow::Result<ExitCode> {
    let query = from.map_or_default(|from| format!("?from={from}"));
    let response = api.call(&Call::new("GET", format!("/api/config/watch{query}")))?;
    for line in response.lines() {
        let line = line.context("the peer ended the watch")?;
        if line == "event: compacted" {
            anyhow::bail!("changes were missed: they have already been compacted");
        }
        if line == "event: isolated" {
            anyhow::bail!(
                "the peer receives no updates: continue at another one, with --api and --from"
            );
        }
        if let Some(data) = line.strip_prefix("data: ") {
            output::line(data);
        }
    }
    anyhow::bail!("the peer ended the watch")
}

fn print_changes(result: &WriteResult) {
    diff::print(&result.changes);
    for warning in result.warnings.iter().flatten() {
        output::line(&format!("warning: {}", output::one_line(warning)));
    }
}

/// Formats one change: its revision, time, author, set and objects.
fn history_line(HistoryEntry { summary, source, .. }: &HistoryEntry) -> String {
    let objects = summary
        .objects
        .iter()
        .map(|object| format!("{} {}", output::cell(object.change), object.path));
    let objects: Vec<_> = objects.collect();
    // `source` is the provider that the change belongs to, or `members` for a change of the cluster's membership. It is
    // shown in place of the author for a membership change, and if the author is unknown.
    let has_author = source != "members" && !summary.author.is_empty();
    let author = if has_author { &summary.author } else { source };
    let set = match (&summary.set, summary.rolled_back) {
        (Some(set), Some(revision)) => format!("set {set}, rollback of {revision}: "),
        (Some(set), None) => format!("set {set}: "),
        (None, _) => String::new(),
    };
    let revision = summary.revision.0;
    let time = output::cell(&summary.time);
    format!("{revision:>8}  {time:<24}  {author:<16}  {set}{}", objects.join(", "))
}

/// The API path of the object at `path`, or of the whole document for `None`.
fn api_path(path: Option<&str>) -> String {
    let Some(path) = path else { return "/api/config".to_owned() };
    let parts: Vec<String> = split_object_path(path).into_iter().map(url_escape).collect();
    format!("/api/config/{}", parts.join("/"))
}

/// Splits `http/routers/NAME` or `http.routers.NAME` into three parts. The name may itself contain slashes and dots.
fn split_object_path(path: &str) -> Vec<&str> {
    path.trim_matches('/').splitn(3, ['/', '.']).collect()
}

/// Validates the path of an object for clap. This is done here to give a helpful error: for an unknown kind, the peer
/// would only say that there is no such endpoint.
fn parse_object_path(path: &str) -> Result<String, String> {
    let kind = split_object_path(path).into_iter().take(2).collect::<Vec<_>>().join("/");
    // `nearest` returns the known kind that is spelled most like `kind`, if any is close.
    match nearest(&kind, OBJECT_KINDS) {
        Some(known) if known == kind && split_object_path(path).len() == 3 => Ok(path.to_owned()),
        Some(known) if known == kind => Err(format!("a name is missing: write `{kind}/NAME`")),
        Some(known) => Err(format!("there is no `{kind}`; did you mean `{known}`?")),
        None => Err(format!("write KIND/NAME; kinds are {}", OBJECT_KINDS.join(", "))),
    }
}

fn media_type(file: &Path) -> &'static str {
    match file.extension().and_then(|extension| extension.to_str()) {
        Some("json") => "application/json",
        Some("toml") => "application/toml",
        _ => "application/yaml",
    }
}

/// Reads `file`, or standard input for `-`, and converts it to what the API takes: UTF-8 without a byte order mark.
fn read_as_utf8(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file == Path::new("-") {
        let text = super::read_piped(std::io::stdin()).context("reading standard input")?;
        return Ok(text.into_bytes());
    }
    read_text(file).map(String::into_bytes).with_context(|| format!("reading {}", file.display()))
}

/// Reads `file` and converts it to JSON, the only format in which the API takes a merge patch.
fn read_as_json(file: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = read_as_utf8(file)?;
    let format = Format::of(file).unwrap_or(Format::Yaml);
    if matches!(format, Format::Json) || serde_json::from_slice::<Value>(&bytes).is_ok() {
        return Ok(bytes);
    }
    let patch = Document::parse(&file.display().to_string(), str::from_utf8(&bytes)?, format)
        .and_then(|document| decode::document::<Value>(&document, Root::Strict))
        .map_err(|error| anyhow::anyhow!(error.line()))?;
    Ok(patch.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_slashes_or_dots() {
        assert_eq!(api_path(None), "/api/config");
        assert_eq!(api_path(Some("http/routers/api")), "/api/config/http/routers/api");
        assert_eq!(api_path(Some("http.routers.a.b/c")), "/api/config/http/routers/a%2Eb%2Fc");
    }

    #[test]
    fn a_file_is_sent_in_utf_8_without_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"\xef\xbb\xbf{}"[..], b"\xff\xfe{\0}\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_as_utf8(file.path()).unwrap(), b"{}");
        }
    }
}
