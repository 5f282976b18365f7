//! `pontoon certificate`: what is served, what is on order, and Traefik's `acme.json` in and out.

mod on_demand;
mod root;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pontoon_acme::storage;
use pontoon_api::responses::{AcmeOperation, CertificateChange, CertificateInfo, ImportResult};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, escape, print};
use super::output;
use super::response::decode;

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
            show(*json, &all, table)?;
        }
        Command::Show { name, json, api } => {
            let one = api.json(&Call::new("GET", format!("/api/certificates/{}", escape(name))))?;
            show(*json, &one, details)?;
        }
        Command::Renew { name, api } => {
            let path = format!("/api/certificates/{}/renew", escape(name));
            let CertificateChange { id, resolver, .. } = api.fetch(&Call::new("POST", path))?;
            output::line(&format!(
                "requested a certificate for {id} from `{resolver}`; `pontoon certificate show {name}` shows the progress"
            ));
        }
        Command::Revoke { name, reason, api } => {
            let path = format!("/api/certificates/{}/revoke?reason={reason}", escape(name));
            let operation: AcmeOperation = api.fetch(&Call::new("POST", path))?;
            let next = if operation.deleted == Some(true) {
                "is no longer served: nothing wants or allows its names"
            } else {
                "is being replaced"
            };
            return Ok(done(
                &operation,
                &format!("{} is revoked, and {next}", output::cell(&operation.id)),
            ));
        }
        Command::Delete { name, api } => {
            let answer =
                api.json(&Call::new("DELETE", format!("/api/certificates/{}", escape(name))))?;
            let CertificateChange { id, resolver, .. } = decode(&answer)?;
            output::line(&format!("{id} is deleted from the resolver `{resolver}`"));
            output::caveats(&answer);
        }
        Command::Rollover { resolver, api } => {
            let operation = api.fetch(&Call::new(
                "POST",
                format!("/api/resolvers/{}/rollover", escape(resolver)),
            ))?;
            return Ok(done(&operation, &format!("the accounts of `{resolver}` have new keys")));
        }
        Command::Allow { order, names } => names.change("add", "allowed", *order)?,
        Command::Disallow(names) => names.change("remove", "no longer allowed", false)?,
        Command::Root(root) => root.run()?,
        Command::Status(status) => status.show()?,
        Command::Import { file, json, api } => show(*json, &import(file, api)?, imported)?,
        Command::Export { file, api } => {
            let export = api.call(&Call::new("GET", "/api/certificates/export"))?.reader();
            let bytes = pontoon_base::state_file::replace_from(file, export)
                .with_context(|| format!("writing {}", file.display()))?;
            output::line(&format!("{bytes} bytes in {}", file.display()));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn done(operation: &AcmeOperation, message: &str) -> ExitCode {
    if operation.done {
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

fn show<T: DeserializeOwned>(
    json: bool,
    response: &Value,
    lines: fn(T) -> Vec<String>,
) -> anyhow::Result<()> {
    if json {
        print(response);
    } else {
        for line in lines(decode(response)?) {
            output::line(&output::one_line(&line));
        }
    }
    Ok(())
}

const COLUMNS: [&str; 5] = ["NAMES", "RESOLVER", "STATE", "EXPIRES", "NEXT"];

fn table(all: Vec<CertificateInfo>) -> Vec<String> {
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    rows.extend(all.into_iter().map(row));
    output::table(&rows)
}

fn row(certificate: CertificateInfo) -> [String; COLUMNS.len()] {
    let names = &certificate.sans;
    let first = names.first().unwrap_or(&certificate.common_name);
    let more = if names.len() > 1 { format!(" +{}", names.len() - 1) } else { String::new() };
    let order = certificate.order.unwrap_or_default();
    let next = match (order.next_try, order.renew_at) {
        _ if order.departed == Some(true) => "no longer allowed".to_owned(),
        (Some(retry), _) => format!("retry {retry}"),
        (None, Some(renewal)) => format!("renewal {renewal}"),
        (None, None) => "-".to_owned(),
    };
    [
        format!("{first}{more}"),
        output::cell(certificate.resolver),
        if order.state.is_empty() { certificate.status } else { order.state },
        output::cell(certificate.issued.map(|issued| issued.not_after)),
        next,
    ]
}

fn details(certificate: CertificateInfo) -> Vec<String> {
    let issued = certificate.issued.unwrap_or_default();
    let order = certificate.order.unwrap_or_default();
    let renewal = if order.departed == Some(true) {
        Some("no longer allowed".to_owned())
    } else {
        order.renew_at
    };
    let fields = [
        ("resolver", certificate.resolver.unwrap_or_default()),
        ("id", certificate.id.unwrap_or_default()),
        ("state", order.state),
        ("valid from", issued.not_before),
        ("expires", issued.not_after),
        ("issuer", issued.issuer_cn),
        ("serial", issued.serial_number),
        ("key", issued.key_type),
        ("fingerprint", issued.cert_fingerprint),
        ("renewal", renewal.unwrap_or_default()),
        ("explanation", order.explanation_url),
        ("next retry", order.next_try.unwrap_or_default()),
        ("last error", order.last_error),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
    let all = std::iter::once(("names", certificate.sans.join(", "))).chain(fields);
    all.map(|(title, value)| format!("{title:<12} {value}")).collect()
}

fn imported(ImportResult { taken, left, warnings, .. }: ImportResult) -> Vec<String> {
    let mut lines: Vec<_> = taken.iter().map(|name| format!("imported {name}")).collect();
    lines
        .extend(left.iter().map(|it| format!("skipped  {}@{}: {}", it.id, it.resolver, it.reason)));
    lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.push(format!("{} imported", output::plural(taken.len(), "certificate")));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_shows_what_comes_next() {
        let issued = json!(pontoon_api::responses::IssuedCertificate {
            not_after: "2027-01-01T00:00:00Z".to_owned(),
            ..Default::default()
        });
        let mut served = json!({ "name": "a", "commonName": "", "sans": ["a.test", "b.test"], "status": "enabled" });
        served.as_object_mut().unwrap().extend(issued.as_object().unwrap().clone());
        let failing = json!({ "name": "c", "commonName": "", "sans": ["c.test"], "status": "warning", "state": "failing",
            "resolver": "le", "nextTry": "2026-12-01T00:00:00Z" });
        let lines = table(decode(&json!([served, failing])).unwrap());
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(words(&lines[1]), ["a.test", "+1", "-", "enabled", "2027-01-01T00:00:00Z", "-"]);
        assert_eq!(
            words(&lines[2]),
            ["c.test", "le", "failing", "-", "retry", "2026-12-01T00:00:00Z"]
        );
    }
}
