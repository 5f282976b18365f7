//! `pontoon tail`: the live requests of all peers.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, escape, warn_of_missing_peers};
use super::output;

const EXAMPLES: &str = "Examples:
  pontoon tail                  the last failures, then all requests as they end
  pontoon tail --status 5xx --host shop.example
  pontoon tail --min-duration 500ms
  pontoon tail --no-follow -n 100 --json

Query strings are redacted. If requests come faster than they can be shown, some are dropped and counted.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Only requests for this host
    #[arg(long)]
    host: Option<String>,
    /// Only requests of this router, with or without `@PROVIDER`
    #[arg(long, value_name = "NAME")]
    router: Option<String>,
    /// Only these statuses, such as `502`, `5xx` or `401,403`
    #[arg(long)]
    status: Option<String>,
    /// Only clients with this address, or in this network
    #[arg(long, value_name = "IP")]
    client: Option<String>,
    /// Only failures with this reason, such as `connection_refused`
    #[arg(long)]
    reason: Option<String>,
    /// Only requests that took at least this long, such as `500ms`
    #[arg(long, visible_alias = "duration", value_name = "DURATION")]
    min_duration: Option<String>,
    /// Show this many recent requests first
    #[arg(short = 'n', long, value_name = "NUMBER", default_value_t = 10)]
    lines: u32,
    /// Exit after the recent requests
    #[arg(long)]
    no_follow: bool,
    /// Print one JSON object for each request
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    api: Api,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (api, query) = (&arguments.api, arguments.query());
    // The watch begins first, so that no request falls between it and the list.
    let watch = || api.call(&Call::new("GET", format!("/api/requests/watch?{query}")));
    let live = (!arguments.no_follow).then(watch).transpose()?;
    let recent = format!("/api/requests?limit={}&{query}", arguments.lines);
    let recent = api.json(&Call::new("GET", recent))?;
    let recent = recent.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_read = recent.iter().rev().all(|request| arguments.print(request));
    let Some(live) = live.filter(|_| is_read) else { return Ok(ExitCode::SUCCESS) };
    let mut event = String::new();
    for line in live.lines() {
        let line = line.context("the connection to the peer was lost")?;
        if let Some(name) = line.strip_prefix("event: ") {
            name.clone_into(&mut event);
        }
        let Some(data) = line.strip_prefix("data: ") else { continue };
        let data: Value = serde_json::from_str(data).context("an event is not JSON")?;
        match (event.as_str(), data) {
            ("request", request) if !recent.contains(&request) && !arguments.print(&request) => {
                return Ok(ExitCode::SUCCESS);
            }
            ("dropped", dropped) => output::error(&format!(
                "dropped {}: requests come faster than they can be shown; add a filter",
                output::plural(dropped.get("count").unwrap_or_default(), "line")
            )),
            ("missingPeers", Value::Array(peers)) => {
                let names: Vec<_> = peers.iter().filter_map(Value::as_str).collect();
                warn_of_missing_peers(&names.join(", "));
            }
            ("peers", Value::Array(peers)) => {
                let names: Vec<_> = peers.iter().filter_map(Value::as_str).collect();
                output::error(&output::one_line(&format!("watching {}", names.join(", "))));
            }
            _ => {}
        }
    }
    anyhow::bail!("the peer ended the watch: it is shutting down, or the token was revoked")
}

impl Arguments {
    fn query(&self) -> String {
        let conditions = [
            ("host", &self.host),
            ("router", &self.router),
            ("status", &self.status),
            ("client", &self.client),
            ("reason", &self.reason),
            ("minDuration", &self.min_duration),
        ];
        let pair = |(name, value): &(&str, &Option<String>)| {
            Some(format!("{name}={}", escape(value.as_ref()?)))
        };
        conditions.iter().filter_map(pair).collect::<Vec<_>>().join("&")
    }

    /// False if nobody reads any more, as after `| head`.
    fn print(&self, request: &Value) -> bool {
        let line =
            if self.json { output::json_line(request) } else { output::one_line(&line(request)) };
        writeln!(std::io::stdout(), "{line}").is_ok()
    }
}

/// `TIME PEER STATUS DURATION CLIENT METHOD URL ROUTE ATTEMPTS REASON`
fn line(request: &Value) -> String {
    let text = |name: &str| request[name].as_str().unwrap_or_default();
    let time = text("time").get(11..19).unwrap_or_default();
    let milliseconds = |name: &str| request[name].as_f64().map(|ms| format!("{ms:.1}ms"));
    let mut parts = vec![
        format!("{time}Z {} {}", text("peer"), request["status"]),
        format!("{:>9}", milliseconds("durationMs").unwrap_or_default()),
        format!("{} {} {}{}", text("client"), text("method"), text("host"), text("path")),
    ];
    let route = ["router", "middleware", "server"].map(text);
    parts.extend(route.iter().filter(|name| !name.is_empty()).map(|name| format!("> {name}")));
    parts.extend(request["via"].is_string().then(|| format!("via {}", text("via"))));
    parts.extend(milliseconds("upstreamMs").map(|time| format!("({time})")));
    if let Some(attempts) = request["attempts"].as_array().filter(|all| !all.is_empty()) {
        let describe = |attempt: &Value| {
            ["address", "outcome"].map(|name| attempt[name].as_str().unwrap_or_default()).join(" ")
        };
        let attempts: Vec<_> = attempts.iter().map(describe).collect();
        parts.push(format!("[attempts: {}]", attempts.join(", ")));
    }
    if !text("reason").is_empty() {
        parts.push(format!(" {}: {}", text("reason"), text("message")));
    }
    parts.join(" ")
}
