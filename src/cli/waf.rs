//! `pontoon waf`: installs the rule set of the web application firewall, and shows what the firewall has found.
//!
//! An *incident* is a request that has matched rules. A *proposal* is an exclusion that would let such requests pass.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use pontoon_base::date;
use pontoon_firewall::RuleSetInfo;
use pontoon_firewall::api::{FirewallStatus, InstalledRuleSet};
use pontoon_firewall::incidents::{Incident, Proposal};
use serde::Deserialize as _;
use serde_json::Value;

use super::client::{Api, ReadFlags, url_escape};
use super::response::decode;
use super::{output, upload};

const EXAMPLES: &str = "\
To set up a firewall:
  pontoon waf install coreruleset-4.28.0-minimal.tar.gz
  give routers a middleware with `plugin: {coraza: {mode: detect}}`
  pontoon waf proposals      exclusions for what it would have blocked
  set `mode: block`
  pontoon waf explain ID     why a request was blocked; its response has the id";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Install a Core Rule Set release on all peers; requires the role admin
    Install {
        /// URL or file of a `.tar.gz` or `.zip`
        archive: String,
        /// SHA-256 of the archive; required for a URL
        #[arg(long, value_name = "DIGEST")]
        sha256: Option<String>,
        #[command(flatten)]
        api: Api,
    },
    /// Show the rule set, each firewall's rule count, and recent incidents
    Status(ReadFlags),
    /// Show why a request was blocked, and the exclusions that would allow it
    Explain {
        /// Incident id, from the response body, the `Pontoon-Id` header or the log
        id: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// List exclusions for requests that `mode: detect` would have blocked
    Proposals(ReadFlags),
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::Install { archive, sha256, api } => install(archive, sha256.as_deref(), api),
        Command::Status(read) => read.show("/api/waf", format_status),
        Command::Explain { id, read } => {
            read.show(&format!("/api/waf/incidents/{}", url_escape(id)), format_incident)
        }
        Command::Proposals(read) => read.show("/api/waf", format_proposals),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn install(archive: &str, sha256: Option<&str>, api: &Api) -> anyhow::Result<()> {
    let call = upload::call("/api/waf/rules", archive, sha256)?;
    output::line("checking the archive and compiling its rules");
    let installed: InstalledRuleSet = api.fetch(&call)?;
    output::line(&output::escape_controls(&describe_rule_set(&installed.rule_set)));
    output::line(if installed.applied {
        "active"
    } else {
        "stored; the peers are still loading it"
    });
    Ok(())
}

/// Describes a rule set: its version, its origin, and its number of rules at paranoia level 1.
fn describe_rule_set(set: &RuleSetInfo) -> String {
    let version = set.version.as_deref().unwrap_or("of an unknown release");
    format!(
        "rule set {version} from {}: {} at level 1",
        set.origin,
        output::plural(set.rules, "rule")
    )
}

fn describe_outcome(incident: &Incident) -> String {
    match incident.status {
        Some(status) if incident.refused => format!("blocked with {status}"),
        Some(status) => format!("would be blocked with {status}"),
        None => "passed".to_owned(),
    }
}

/// Formats the rule set, each firewall middleware, and a table of the recent incidents.
fn format_status(response: &Value) -> anyhow::Result<Vec<String>> {
    let status: FirewallStatus = decode(response)?;
    let mut lines = vec![match &status.rule_set.loaded {
        Some(loaded) => describe_rule_set(loaded),
        None => format!("no rule set: {}", output::cell(&status.rule_set.missing)),
    }];
    for (name, firewall) in &status.middlewares {
        lines.push(format!(
            "{name}: {}, {}",
            firewall.mode,
            output::plural(firewall.rules, "rule")
        ));
    }

    let mut rows = vec![["ID", "OUTCOME", "CLIENT", "REQUEST", "FOUND"].map(str::to_owned)];
    for incident in status.incidents {
        let found = incident.findings.first().map_or_default(|first| first.message.clone());
        let request = format!("{} {}{}", incident.method, incident.host, incident.path);
        rows.push([
            incident.id.clone(),
            describe_outcome(&incident),
            incident.client.to_string(),
            request,
            found,
        ]);
    }
    if rows.len() > 1 {
        lines.push(String::new());
        lines.extend(output::table(&rows));
    }
    Ok(lines)
}

/// Explains one incident: the request, the rules that matched, and the exclusions that would allow it.
fn format_incident(incident: &Value) -> anyhow::Result<Vec<String>> {
    let incident = Incident::deserialize(incident)?;
    let Incident { method, host, path, client, score, router, middleware, findings, .. } =
        &incident;
    let time = date::rfc3339(incident.time_ms / 1000);
    let by = incident.rule.map_or_default(|rule| format!(" by rule {rule}"));
    let mut lines = vec![
        format!("{method} {host}{path} from {client} at {time}, router {router}"),
        format!("{}{by}, score {score}", describe_outcome(&incident)),
        String::new(),
    ];
    for finding in findings {
        lines.push(format!("rule {} (+{}): {}", finding.rule, finding.score, finding.message));
        if !finding.variable.is_empty() {
            lines.push(format!("  in {}: {}", finding.variable, finding.text));
        }
    }

    let findings: Vec<_> =
        findings.iter().filter(|finding| !finding.exclusion.is_empty()).collect();
    if !findings.is_empty() {
        lines.push(String::new());
        lines
            .push(format!("If it is harmless, add to `plugin.coraza.exclusions` of {middleware}:"));
        lines.extend(findings.iter().map(|finding| format!("- {}", finding.exclusion)));
    }
    Ok(lines)
}

/// Formats the proposals as a YAML list with comments, which can be pasted into the configuration.
fn format_proposals(response: &Value) -> anyhow::Result<Vec<String>> {
    let FirewallStatus { proposals, .. } = decode(response)?;
    if proposals.is_empty() {
        return Ok(vec![
            "# No firewall in `mode: detect` would have blocked a request.".to_owned(),
        ]);
    }
    let mut lines = vec![
        "# These may include attacks: adopt only those that you know to be harmless.".to_owned(),
    ];
    for Proposal { middleware, message, requests, clients, example, exclusion, .. } in proposals {
        lines.push(format!(
            "# {middleware}: {} of {}, such as {example}",
            output::plural(requests, "request"),
            output::plural(clients.len(), "client")
        ));
        // Remove braces, because a configuration file is a template, in which `{{` is special even in a comment.
        lines.push(format!("- {exclusion}  # {}", message.replace(['{', '}'], "")));
    }
    Ok(lines)
}
