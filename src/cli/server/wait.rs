//! `--wait`: polls until nothing is open at a drained server.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pontoon_api::server_usage::{Open, ServerUsage};
use pontoon_config::value;
use pontoon_service::State;
use tokio::time::Instant;

use crate::cli::call::Call;
use crate::cli::client::{Api, POLL_TIMEOUT, Unauthorized};
use crate::cli::output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A request that has just chosen the server may not have its connection yet, so one poll does not suffice.
const IDLE_POLLS: u32 = 2;
/// A peer that is only slow gets about three seconds.
const POLLS_WITHOUT_PEERS: u32 = 12;
const PEERS_MISSING: u8 = 3;

pub(super) const EXIT_STATUS: &str = "Exit status with --wait:
  0  nothing is open on any peer: the server can be stopped
  1  something is still open at the timeout, or an error
  3  nothing is open on the peers that respond, but others are missing,
     and may still send requests to the server";

/// `path` is that of the server in the API.
pub(super) fn until_idle(
    api: &Api,
    path: &str,
    timeout: value::Duration,
) -> anyhow::Result<ExitCode> {
    let api = api.with_read_timeout(POLL_TIMEOUT);
    let started = Instant::now();
    let mut next_progress = started;
    let mut idle_polls = 0;
    loop {
        let result = api.fetch::<ServerUsage>(&Call::new("GET", path));
        let is_late = started.elapsed() >= Duration::from(timeout);
        let is_zero = result.as_ref().is_ok_and(|usage| usage.open.is_zero());
        idle_polls = if is_zero { idle_polls + 1 } else { 0 };
        let progress = match result {
            Ok(usage) => {
                let name = output::one_line(&format!("{} of {}", usage.server, usage.service));
                ensure!(usage.state != State::Ready, "somebody has set {name} to ready meanwhile");
                if usage.idle && idle_polls >= IDLE_POLLS {
                    output::line(&format!("{name}: nothing is open"));
                    return Ok(ExitCode::SUCCESS);
                }
                if is_zero && !usage.idle && (is_late || idle_polls >= POLLS_WITHOUT_PEERS) {
                    output::error(&describe_missing(&name, &usage));
                    return Ok(ExitCode::from(PEERS_MISSING));
                }
                ensure!(
                    is_zero || !is_late,
                    "{name} still has {} after {timeout}, and stays out of rotation\n  Sticky sessions keep sending \
                     requests until `pontoon server down`. Those of other services to the same address count too.",
                    describe_open(&usage)
                );
                (!is_zero).then(|| format!("waiting for {}", describe_open(&usage)))
            }
            Err(error) if is_late || error.is::<Unauthorized>() => {
                return Err(error).context("it is unknown what is open at the server");
            }
            Err(error) => {
                api.move_on();
                Some(format!("waiting for a response: {}", output::with_causes(&error)))
            }
        };
        if let Some(progress) = progress.filter(|_| Instant::now() >= next_progress) {
            output::note(&output::plain(&progress));
            next_progress = Instant::now() + PROGRESS_INTERVAL;
        }
        #[expect(clippy::disallowed_methods, reason = "a command has no runtime to block")]
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Such as `3 requests and 2 connections (on edge-1, edge-3)`.
fn describe_open(usage: &ServerUsage) -> String {
    let Open { requests, connections } = usage.open;
    let busy = usage.peers.iter().filter(|(_, open)| !open.is_zero());
    let peers: Vec<_> = busy.map(|(peer, _)| output::one_line(peer)).collect();
    let mut counts = Vec::from_iter((requests > 0).then(|| output::plural(requests, "request")));
    counts.push(output::plural(connections, "connection"));
    format!("{} (on {})", counts.join(" and "), peers.join(", "))
}

fn describe_missing(name: &str, usage: &ServerUsage) -> String {
    let peers: Vec<_> = usage.missing_peers.iter().map(|peer| output::one_line(peer)).collect();
    format!(
        "{name} has nothing open on the peers that respond, but may still get requests from {}: keep it running until \
         `pontoon cluster status` shows all peers, unless you know that they serve no visitors",
        peers.join(", ")
    )
}
