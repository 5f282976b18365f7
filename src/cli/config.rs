//! `pontoon config`: reads and changes the document of the provider `cluster` through any peer.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pontoon_api::OBJECT_KINDS;
use pontoon_config::decode::nearest;
use pontoon_config::encoding::read_text;
use serde_json::Value;

use super::call::{Answer, Call};
use super::client::{Api, escape, parsed, print};
use super::output;

const EXAMPLES: &str = "Examples:
  pontoon config get                              the whole document
  pontoon config get http/routers/shop            one object
  pontoon config put routes.yaml                  replace the whole document
  pontoon config put shop.yaml http/routers/shop  write one object
  pontoon config diff routes.yaml                 what `put` would change
  pontoon config patch change.json                JSON merge patch: null deletes
  pontoon config history                          who changed what, and when
  pontoon config rollback 42                      restore revision 42

Pass a token with --token, --token-file or PONTOON_TOKEN; `pontoon token NAME` generates one.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Args)]
struct Write {
    #[command(flatten)]
    api: Api,
    /// Write only if the document or object is still at this revision
    #[arg(long, value_name = "REVISION")]
    if_match: Option<u64>,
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
        #[arg(value_parser = object)]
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
        #[arg(value_parser = object)]
        path: Option<String>,
        #[command(flatten)]
        write: Write,
    },
    /// Apply a JSON merge patch (RFC 7396) to the document
    Patch {
        /// File with the patch
        file: PathBuf,
        #[command(flatten)]
        write: Write,
    },
    /// Delete the object at PATH
    Delete {
        /// Path of the object, such as `http/routers/NAME`
        #[arg(value_parser = object)]
        path: String,
        #[command(flatten)]
        write: Write,
    },
    /// Show what `put` would change; exit code 1 if there are changes, 2 on errors
    Diff {
        /// File to compare
        file: PathBuf,
        /// One object, such as `http/routers/NAME`
        #[arg(value_parser = object)]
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
    /// Roll back to an earlier revision
    Rollback {
        /// Revision to restore
        revision: u64,
        #[command(flatten)]
        write: Write,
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
            print(&api.json(&Call::new("GET", format!("{}{query}", place(path.as_deref()))))?);
            Ok(ExitCode::SUCCESS)
        }
        Command::Put { file, path, write } => {
            let mut call = Call::new("PUT", place(path.as_deref()));
            call.body = read(file)?;
            call.headers.push(("Content-Type", media_type(file).to_owned()));
            write.send(call)
        }
        Command::Patch { file, write } => {
            let mut call = Call::new("PATCH", "/api/config");
            call.body = read(file)?;
            call.headers.push(("Content-Type", "application/merge-patch+json".to_owned()));
            write.send(call)
        }
        Command::Delete { path, write } => {
            let answer = write.call(Call::new("DELETE", place(Some(path))))?;
            if answer.status == 204 {
                output::line(&format!("- {}", segments(path).join(".")));
                return Ok(ExitCode::SUCCESS);
            }
            show_written(answer)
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
                print(&changes);
            } else {
                changes
                    .as_array()
                    .into_iter()
                    .flatten()
                    .for_each(|change| output::line(&told(change)));
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Rollback { revision, write } => {
            write.send(Call::new("POST", format!("/api/config/rollback?revision={revision}")))
        }
        Command::Watch { from, api } => watch(*from, api),
    }
}

impl Write {
    fn send(&self, call: Call<'_>) -> anyhow::Result<ExitCode> {
        show_written(self.call(call)?)
    }

    fn call(&self, mut call: Call<'_>) -> anyhow::Result<Answer> {
        let mut parameters = Vec::new();
        if self.dry_run {
            parameters.push("dryRun=true");
        }
        if self.wait_all {
            parameters.push("wait=all");
        }
        for parameter in parameters {
            let mark = if call.path.contains('?') { '&' } else { '?' };
            call.path.push(mark);
            call.path.push_str(parameter);
        }
        if let Some(revision) = self.if_match {
            call.headers.push(("If-Match", format!("\"{revision}\"")));
        }
        self.api.call(&call)
    }
}

fn show_written(answer: Answer) -> anyhow::Result<ExitCode> {
    let tagged = answer.revision;
    let answer = &parsed(answer)?;
    show_changes(answer);
    // Where nothing was changed the log has moved on, and the revision that `--if-match` takes has not.
    if let Some(revision) = tagged.or(answer["revision"].as_u64()) {
        output::line(&format!("revision {revision}, term {}", answer["term"]));
    }
    for peer in answer["peers"].as_array().into_iter().flatten() {
        let state = if peer["applied"] == true { "applied" } else { "not applied yet" };
        output::line(&format!("{}: {state}", peer["name"].as_str().unwrap_or_default()));
    }
    Ok(ExitCode::SUCCESS)
}

fn diff(file: &Path, path: Option<&str>, api: &Api) -> anyhow::Result<ExitCode> {
    let mut call = Call::new("PUT", format!("{}?dryRun=true", place(path)));
    call.body = read(file)?;
    call.headers.push(("Content-Type", media_type(file).to_owned()));
    let answer = &api.json(&call)?;
    show_changes(answer);
    let none = answer["changes"].as_array().is_none_or(Vec::is_empty);
    Ok(if none { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn watch(from: Option<u64>, api: &Api) -> anyhow::Result<ExitCode> {
    let query = from.map(|from| format!("?from={from}")).unwrap_or_default();
    let answer = api.call(&Call::new("GET", format!("/api/config/watch{query}")))?;
    for line in answer.lines() {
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

/// One line for each object.
fn show_changes(answer: &Value) {
    for change in answer["changes"].as_array().into_iter().flatten() {
        let sign = match change["change"].as_str() {
            Some("created") => '+',
            Some("deleted") => '-',
            _ => '~',
        };
        output::line(&format!("{sign} {}", change["path"].as_str().unwrap_or_default()));
    }
    for warning in answer["warnings"].as_array().into_iter().flatten() {
        output::line(&format!("warning: {}", warning.as_str().unwrap_or_default()));
    }
}

/// A change of the history as one line.
fn told(change: &Value) -> String {
    let text = |value: &Value, name: &str| value[name].as_str().unwrap_or("-").to_owned();
    let objects = change["objects"].as_array().into_iter().flatten();
    let objects: Vec<String> = objects
        .map(|object| format!("{} {}", text(object, "change"), text(object, "path")))
        .collect();
    let is_written = change["source"].as_str().is_none_or(|source| source == "cluster");
    let (time, author) =
        (text(change, "time"), text(change, if is_written { "author" } else { "source" }));
    format!("{:>8}  {time}  {author:<16}  {}", change["revision"].to_string(), objects.join(", "))
}

/// The call's path: `http/routers/NAME`, or with dots between; what follows the kind is the name.
fn place(path: Option<&str>) -> String {
    let Some(path) = path else { return "/api/config".to_owned() };
    let parts: Vec<String> = segments(path).into_iter().map(escape).collect();
    format!("/api/config/{}", parts.join("/"))
}

fn segments(path: &str) -> Vec<&str> {
    path.trim_matches('/').splitn(3, ['/', '.']).collect()
}

/// Refuses a path whose kind does not exist: a peer would only say that there is no such call.
fn object(path: &str) -> Result<String, String> {
    let kind = segments(path).into_iter().take(2).collect::<Vec<_>>().join("/");
    match nearest(&kind, OBJECT_KINDS) {
        Some(known) if known == kind && segments(path).len() == 3 => Ok(path.to_owned()),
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

/// The text in UTF-8 without a byte order mark, as the API takes it.
fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    if file == Path::new("-") {
        let text = super::read_piped(std::io::stdin()).context("reading standard input")?;
        return Ok(text.into_bytes());
    }
    read_text(file).map(String::into_bytes).with_context(|| format!("reading {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_slashes_or_dots() {
        assert_eq!(place(None), "/api/config");
        assert_eq!(place(Some("http/routers/api")), "/api/config/http/routers/api");
        assert_eq!(place(Some("http.routers.a.b/c")), "/api/config/http/routers/a%2Eb%2Fc");
    }

    #[test]
    fn a_file_is_sent_in_utf_8_without_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [&b"\xef\xbb\xbf{}"[..], b"\xff\xfe{\0}\0"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read(file.path()).unwrap(), b"{}");
        }
    }
}
