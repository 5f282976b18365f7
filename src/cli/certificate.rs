//! `pontoon certificate`: what is served, what is on order, and Traefik's `acme.json` in and out.

mod on_demand;
mod root;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pontoon_acme::storage;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, escape, print};
use super::output;

const REASONS: [&str; 4] = ["unspecified", "keyCompromise", "superseded", "cessationOfOperation"];
/// A larger file is imported in parts.
const IMPORT_BYTES_MAX: usize = 16 << 20;
/// Certificates in one part.
const IMPORT_PART: usize = 2000;

const EXAMPLES: &str = "Examples:
  pontoon certificate list                   served and ordered certificates
  pontoon certificate show www.example.com   details, with the last error
  pontoon certificate renew www.example.com  renew now
  pontoon certificate root > root.crt        the root of the local CA
  pontoon certificate import acme.json       import from Traefik
  pontoon certificate export acme.json       export in Traefik's format
  pontoon certificate revoke a.example.com   revoke it and order a new one
  pontoon certificate allow le shop.example  allow an on-demand certificate
  pontoon certificate allow le shop.example --order
  pontoon certificate status le shop.example

Root on a peer needs no token. For others, \
`export`, `revoke`, `rollover` and `root --replace` require a token with the role admin, other changes one with the role write. Pass it with --token, \
--token-file or PONTOON_TOKEN; `pontoon token create NAME --role write` creates one. Changes also require `api.writable`.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List certificates by expiry date
    List {
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Show a certificate, by host name, id or fingerprint
    Show {
        name: String,
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Renew a certificate now, or order the first one of an allowed on-demand name
    Renew {
        /// Host name, id or fingerprint
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Revoke a certificate at its CA, and replace it with one that has a new key
    Revoke {
        /// Host name, id or fingerprint
        name: String,
        #[arg(long, default_value = "unspecified", value_parser = REASONS)]
        reason: String,
        #[command(flatten)]
        api: Api,
    },
    /// Delete a certificate without revoking it; it is ordered again if it is still needed
    Delete {
        /// Host name, id or fingerprint
        name: String,
        #[command(flatten)]
        api: Api,
    },
    /// Print the root certificate of a local CA in PEM, for clients to trust
    Root(root::Root),
    /// Replace the keys of a resolver's ACME accounts
    Rollover {
        resolver: String,
        #[command(flatten)]
        api: Api,
    },
    /// Add names to a resolver's allow list for on-demand certificates
    Allow {
        /// Order their certificates now instead of at the first handshake
        #[arg(long)]
        order: bool,
        #[command(flatten)]
        names: on_demand::Names,
    },
    /// Remove names from the allow list; their certificates are no longer renewed
    Disallow(on_demand::Names),
    /// Show the state of an on-demand name, or of all names on the allow list
    Status(on_demand::Status),
    /// Import Traefik's accounts and certificates; existing certificates that expire later are kept
    Import {
        /// Traefik's `acme.json`
        file: PathBuf,
        /// Print the API response as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Export all accounts, certificates and private keys to FILE, readable only by its owner
    Export {
        /// File to write
        file: PathBuf,
        #[command(flatten)]
        api: Api,
    },
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::List { json, api } => {
            let path = "/api/certificates?sortBy=validUntil&per_page=1000000";
            let all = api.json(&Call::new("GET", path))?;
            show(*json, &all, table);
        }
        Command::Show { name, json, api } => {
            let one = api.json(&Call::new("GET", format!("/api/certificates/{}", escape(name))))?;
            show(*json, &one, details);
        }
        Command::Renew { name, api } => {
            let path = format!("/api/certificates/{}/renew", escape(name));
            let answer = api.json(&Call::new("POST", path))?;
            let (id, resolver) = (text(&answer, "id"), text(&answer, "resolver"));
            output::line(&format!(
                "requested a certificate for {id} from `{resolver}`; `pontoon certificate show {name}` shows the progress"
            ));
        }
        Command::Revoke { name, reason, api } => {
            let path = format!("/api/certificates/{}/revoke?reason={reason}", escape(name));
            let answer = api.json(&Call::new("POST", path))?;
            let next = if answer.get("deleted").is_some_and(|deleted| deleted == true) {
                "is no longer served: nothing wants or allows its names"
            } else {
                "is being replaced"
            };
            return Ok(done(&answer, &format!("{} is revoked, and {next}", text(&answer, "id"))));
        }
        Command::Delete { name, api } => {
            let answer =
                api.json(&Call::new("DELETE", format!("/api/certificates/{}", escape(name))))?;
            let (id, resolver) = (text(&answer, "id"), text(&answer, "resolver"));
            output::line(&format!("{id} is deleted from the resolver `{resolver}`"));
            output::caveats(&answer);
        }
        Command::Rollover { resolver, api } => {
            let answer = api.json(&Call::new(
                "POST",
                format!("/api/resolvers/{}/rollover", escape(resolver)),
            ))?;
            return Ok(done(&answer, &format!("the accounts of `{resolver}` have new keys")));
        }
        Command::Allow { order, names } => names.change("add", "allowed", *order)?,
        Command::Disallow(names) => names.change("remove", "no longer allowed", false)?,
        Command::Root(root) => root.run()?,
        Command::Status(status) => status.show()?,
        Command::Import { file, json, api } => show(*json, &import(file, api)?, imported),
        Command::Export { file, api } => {
            let export = api.call(&Call::new("GET", "/api/certificates/export"))?.reader();
            let bytes = pontoon_base::state_file::replace_from(file, export)
                .with_context(|| format!("writing {}", file.display()))?;
            output::line(&format!("{bytes} bytes in {}", file.display()));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn done(answer: &Value, message: &str) -> ExitCode {
    if answer["done"] == true {
        output::line(message);
        return ExitCode::SUCCESS;
    }
    output::line("not finished yet: the leader continues, and logs the result");
    ExitCode::FAILURE
}

/// Returns the responses to all parts as one.
fn import(file: &Path, api: &Api) -> anyhow::Result<Value> {
    let reading = || format!("reading {}", file.display());
    let bytes = std::fs::read(file).with_context(reading)?;
    let is_large = bytes.len() > IMPORT_BYTES_MAX;
    let parts = if is_large {
        storage::split(&bytes, IMPORT_PART).with_context(reading)?
    } else {
        vec![bytes]
    };
    let (count, mut all) = (parts.len(), serde_json::Map::new());
    for (number, body) in (1..).zip(parts) {
        if is_large {
            output::note(&format!("importing part {number} of {count}"));
        }
        let mut call = Call { body, ..Call::new("POST", "/api/certificates/import") };
        call.headers.push(("Content-Type", "application/json".to_owned()));
        let Value::Object(answer) = api.json(&call)? else { continue };
        for (field, value) in answer {
            match (all.entry(&field).or_insert(Value::Null), value) {
                (Value::Array(known), Value::Array(more)) if field == "warnings" => {
                    known.extend(more);
                    known.dedup();
                }
                (Value::Array(known), Value::Array(more)) => known.extend(more),
                (known, value) => *known = value,
            }
        }
    }
    Ok(all.into())
}

fn show(json: bool, value: &Value, lines: fn(&Value) -> Vec<String>) {
    if json {
        print(value);
    } else {
        for line in lines(value) {
            output::line(&output::one_line(&line));
        }
    }
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

const COLUMNS: [&str; 5] = ["NAMES", "RESOLVER", "STATE", "EXPIRES", "NEXT"];

fn table(all: &Value) -> Vec<String> {
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    rows.extend(all.as_array().into_iter().flatten().map(row));
    let width = |at: usize| rows.iter().map(|row| row.get(at).map_or(0, String::len)).max();
    let widths: Vec<usize> = (0..COLUMNS.len()).filter_map(width).collect();
    let line = |row: &[String; COLUMNS.len()]| {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// What comes next is a try after a failure, or else the renewal.
fn row(one: &Value) -> [String; COLUMNS.len()] {
    let names = one["sans"].as_array().map_or(&[][..], Vec::as_slice);
    let first = names.first().and_then(Value::as_str).unwrap_or(text(one, "commonName"));
    let more = if names.len() > 1 { format!(" +{}", names.len() - 1) } else { String::new() };
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let state =
        if text(one, "state").is_empty() { text(one, "status") } else { text(one, "state") };
    let next = match (text(one, "nextTry"), text(one, "renewAt")) {
        _ if one["departed"] == true => "no longer allowed".to_owned(),
        ("", "") => String::new(),
        ("", renewal) => format!("renewal {renewal}"),
        (again, _) => format!("retry {again}"),
    };
    [
        format!("{first}{more}"),
        or_dash(text(one, "resolver")),
        state.to_owned(),
        or_dash(text(one, "notAfter")),
        or_dash(&next),
    ]
}

fn details(one: &Value) -> Vec<String> {
    let names = one["sans"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut lines = vec![format!("{:<12} {}", "names", names.collect::<Vec<_>>().join(", "))];
    let shown = [
        ("resolver", "resolver"),
        ("id", "id"),
        ("state", "state"),
        ("valid from", "notBefore"),
        ("expires", "notAfter"),
        ("issuer", "issuerCN"),
        ("serial", "serialNumber"),
        ("key", "keyType"),
        ("fingerprint", "certFingerprint"),
        ("renewal", "renewAt"),
        ("explanation", "explanationURL"),
        ("next retry", "nextTry"),
        ("last error", "lastError"),
    ];
    for (title, field) in shown {
        if field == "renewAt" && one["departed"] == true {
            lines.push(format!("{title:<12} no longer allowed"));
        } else if !text(one, field).is_empty() {
            lines.push(format!("{title:<12} {}", text(one, field)));
        }
    }
    lines
}

fn imported(answer: &Value) -> Vec<String> {
    let list = |name: &str| answer[name].as_array().cloned().unwrap_or_default();
    let taken = list("taken");
    let mut lines: Vec<String> = taken
        .iter()
        .map(|name| format!("imported {}", name.as_str().unwrap_or_default()))
        .collect();
    for left in list("left") {
        let (id, resolver) = (text(&left, "id"), text(&left, "resolver"));
        lines.push(format!("skipped  {id}@{resolver}: {}", text(&left, "reason")));
    }
    for warning in list("warnings") {
        lines.push(format!("warning: {}", warning.as_str().unwrap_or_default()));
    }
    lines.push(format!("{} imported", output::plural(taken.len(), "certificate")));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_shows_what_comes_next() {
        let all = json!([
            { "sans": ["a.test", "b.test"], "status": "enabled", "notAfter": "2027-01-01T00:00:00Z" },
            { "sans": ["c.test"], "status": "warning", "state": "failing", "resolver": "le",
              "nextTry": "2026-12-01T00:00:00Z" },
        ]);
        let lines = table(&all);
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&lines[1]), ["a.test", "+1", "-", "enabled", "2027-01-01T00:00:00Z", "-"]);
        assert_eq!(
            words(&lines[2]),
            ["c.test", "le", "failing", "-", "retry", "2026-12-01T00:00:00Z"]
        );
    }
}
