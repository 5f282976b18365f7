//! `pontoon server`: lists upstream servers, adds and removes them, and sets their state to `drain`, `down` or `ready`.
//!
//! A server's *state* is what an operator has chosen: `ready` gets all requests, `drain` only those of its existing
//! sessions, and `down` none. Its *health* is independent of that, and is what a peer observes. A service's full name
//! is `name@provider`.

mod registration;
mod wait;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use pontoon_api::responses::{ServerChange, ServerInfo};
use pontoon_config::value::Duration;
use serde_json::Value;

use super::call::Call;
use super::client::{Api, print_json, url_escape};
use super::output;
use super::response::decode;

const EXAMPLES: &str = "\
A drained server keeps its existing sessions (sticky cookies, learned sessions) and gets no new ones; a server that \
is down gets no requests. Both states apply on every peer until `ready`, across restarts and configuration changes. A server \
that is removed through the API loses its state.

To take a server out of rotation gracefully:
  pontoon server drain shop@file http://10.0.0.5:8080
  pontoon server list shop@file          how many learned sessions it still has
  pontoon server down shop@file http://10.0.0.5:8080 --wait
  pontoon server ready shop@file http://10.0.0.5:8080

To replace a server of a service that was written through the API:
  pontoon server add shop http://10.0.0.6:8080 --wait-all
  pontoon server drain shop http://10.0.0.5:8080 --wait
  pontoon server remove shop http://10.0.0.5:8080

Except for root on a peer, changes require `api.writable` and a token with the role write.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List servers with their state, and their health as seen by one peer
    List {
        /// Only servers of this service; `@provider` can be left out if it is unique
        service: Option<String>,
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        api: Api,
    },
    /// Add a server to a service of the API or of a set, or replace its options
    Add(registration::Add),
    /// Remove a server from such a service; its open requests finish
    Remove(registration::Target),
    /// Send a server no new sessions; existing sessions stay
    #[command(after_help = wait::EXIT_STATUS)]
    Drain(Withdrawal),
    /// Take a server out of rotation
    #[command(after_help = wait::EXIT_STATUS)]
    Down(Withdrawal),
    /// Put a server back into rotation
    Ready(Change),
}

#[derive(Args)]
struct Change {
    /// Name of the service; `@provider` can be left out if it is unique
    service: String,
    /// URL or address as configured; `http://` can be omitted
    server: String,
    /// Wait until every reachable peer has applied the change
    #[arg(long)]
    wait_all: bool,
    #[command(flatten)]
    api: Api,
}

// The arguments of `drain` and `down`.
#[derive(Args)]
struct Withdrawal {
    #[command(flatten)]
    change: Change,
    /// Wait until no peer has a request or connection open at the server
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "wait")]
    timeout: Duration,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Command::List { service, json, api } => {
            let service = service.as_deref().map(|name| qualify_service(api, name)).transpose()?;
            let servers = fetch_servers(api, service.as_deref())?;
            if *json {
                print_json(&servers);
            } else {
                for line in table(&decode::<Vec<_>>(&servers)?) {
                    output::line(&output::one_line(&line));
                }
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Add(arguments) => arguments.run().map(|()| ExitCode::SUCCESS),
        Command::Remove(target) => target.remove().map(|()| ExitCode::SUCCESS),
        Command::Drain(withdrawal) => withdraw(withdrawal, "drain"),
        Command::Down(withdrawal) => withdraw(withdrawal, "down"),
        Command::Ready(change) => set_state(change, "ready").map(|_| ExitCode::SUCCESS),
    }
}

/// Sets a server's state to `drain` or `down`. With `--wait`, it then waits until the server is idle.
fn withdraw(withdrawal: &Withdrawal, state: &str) -> anyhow::Result<ExitCode> {
    let path = set_state(&withdrawal.change, state)?;
    if !withdrawal.wait {
        return Ok(ExitCode::SUCCESS);
    }
    wait::until_idle(&withdrawal.change.api, &path, withdrawal.timeout)
}

/// Fetches the servers of all services.
pub(super) fn fetch_all(api: &Api) -> anyhow::Result<Vec<ServerInfo>> {
    decode(&fetch_servers(api, None)?)
}

/// Fetches the servers of one `service` or of all, as a JSON array. They come in one page, so the list is consistent.
fn fetch_servers(api: &Api, service: Option<&str>) -> anyhow::Result<Value> {
    let service = service.map_or_default(|name| format!("&service={}", url_escape(name)));
    let path = format!("/api/servers?per_page=1000000000{service}");
    let response = api.json(&Call::new("GET", path))?;
    Ok(if response.is_array() { response } else { Value::Array(Vec::new()) })
}

/// Appends `@provider` to the name of a service, unless it already has it. An unknown name stays as it is, for the peer
/// to report.
fn qualify_service(api: &Api, name: &str) -> anyhow::Result<String> {
    let servers = if name.contains('@') { Vec::new() } else { fetch_all(api)? };
    let mut services: Vec<_> = servers.iter().map(|server| &*server.service).collect();
    services.retain(|service| service.rsplit_once('@').is_some_and(|(short, _)| short == name));
    services.dedup();

    // If each peer watches its own Docker engine, `NAME@docker-PEER` has the containers of one peer, and `NAME@docker`
    // merges them all. The user means the merged service, so the per-peer services do not make the name ambiguous.
    if services.iter().any(|service| service.ends_with("@docker")) {
        services.retain(|service| !service.contains("@docker-"));
    }
    anyhow::ensure!(
        services.len() < 2,
        "`{name}` is ambiguous: write `{}`",
        services.join("` or `")
    );
    Ok(services.pop().unwrap_or(name).to_owned())
}

/// Sets the state of a server, and prints the result. Returns the server's path in the API.
fn set_state(change: &Change, state: &str) -> anyhow::Result<String> {
    let wait = if change.wait_all { "?wait=all" } else { "" };
    let service = url_escape(&qualify_service(&change.api, &change.service)?);
    let name = url_escape(&change.server);
    let path = format!("/api/servers/{service}/{name}");
    let mut call = Call::new("PUT", format!("{path}/state{wait}"));
    call.body = state.as_bytes().to_vec();
    call.headers.push(("Content-Type", "text/plain".to_owned()));

    let ServerChange { server, warnings, peers, .. } = change.api.fetch(&call)?;
    output::line(&format!(
        "{} of {}: {}",
        server.server,
        server.service,
        output::cell(server.state)
    ));
    for warning in &warnings {
        output::line(&format!("warning: {}", output::one_line(warning)));
    }
    output::print_peer_progress(peers.as_deref().unwrap_or_default());
    Ok(path)
}

fn table(servers: &[ServerInfo]) -> Vec<String> {
    let mut rows =
        vec![["SERVICE", "SERVER", "STATE", "HEALTH", "SESSIONS", "SINCE"].map(str::to_owned)];
    for server in servers {
        let health = match (server.configured, server.healthy) {
            // The server still has a stored state, but the configuration no longer lists it.
            (false, _) => "not configured",
            // The server counts as healthy, but real requests to it fail.
            (true, Some(true)) if server.requests_fail.is_some() => "failing",
            // The server counts as healthy only because nothing checks it.
            (true, Some(true)) if server.check.is_none() => "not checked",
            (true, Some(true)) => "up",
            (true, Some(false)) => "down",
            (true, None) => "-",
        };
        let by = server.by.as_ref().map_or_default(|by| format!(" by {by}"));
        rows.push([
            server.service.to_string(),
            server.server.to_string(),
            output::cell(server.state),
            health.to_owned(),
            output::cell(server.sessions),
            format!("{}{by}", server.since.as_deref().unwrap_or_default()),
        ]);
    }
    output::table(&rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_says_who_drained_what() {
        let servers = [
            json!({"service": "a@file", "server": "http://10.0.0.1", "state": "ready", "configured": true,
                "healthy": false, "sessions": 3}),
            json!({"service": "b@file", "server": "10.0.0.2:53", "state": "drain", "configured": false,
                "by": "ann", "since": "2026-01-01T00:00:00Z"}),
        ];
        assert_eq!(
            table(&servers.map(|server| decode(&server).unwrap())),
            [
                "SERVICE  SERVER           STATE  HEALTH          SESSIONS  SINCE",
                "a@file   http://10.0.0.1  ready  down            3",
                "b@file   10.0.0.2:53      drain  not configured  -         2026-01-01T00:00:00Z by ann",
            ]
        );
    }
}
