//! `pontoon healthcheck`: asks the proxy that runs here or, with flags, `/ping` of the proxy that they configure.
//!
//! Traefik: CLI.
//!
//! Differs: without flags the running process is asked, however it is configured, and `ping` need not be on: an image's
//! health check sees no flags of the container's command.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;

use super::call::{Call, Client};
use super::output;
use crate::app::liveness;

/// Longest wait for the answer, once connected.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest answer of the running process.
const ANSWER_BYTES_MAX: u64 = 256;

#[derive(Args)]
pub(super) struct Arguments {
    /// The proxy's startup flags; without any, the local process is queried
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    if arguments.flags.is_empty()
        && let Some(name) = only_one(&liveness::sockets(liveness::HEALTH))
    {
        return Ok(match ask(&name) {
            Ok(state) if state == liveness::HEALTHY => {
                told(true, "OK: the running proxy is healthy")
            }
            Ok(state) => told(false, &format!("Bad healthcheck: {state}")),
            Err(error) => told(false, &format!("Error calling healthcheck: {error:#}")),
        });
    }
    ping(&arguments.flags)
}

fn told(well: bool, line: &str) -> ExitCode {
    output::line(line);
    if well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Of several proxies on a machine nobody can say which is meant: their flags tell.
fn only_one(names: &BTreeSet<String>) -> Option<String> {
    names.first().filter(|_| names.len() == 1).cloned()
}

fn ask(name: &str) -> anyhow::Result<String> {
    let stream = UnixStream::connect_addr(&liveness::address(name)?)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut state = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut state).context("no response")?;
    Ok(state)
}

fn ping(flags: &[String]) -> anyhow::Result<ExitCode> {
    let startup = super::load(flags)?.startup;
    let Some(ping) = &startup.ping else {
        bail!("please enable `ping` to use health check");
    };
    let name = &ping.entry_point;
    let options =
        startup.entry_points.get(name).with_context(|| format!("missing `{name}` entry point"))?;
    let address = options.address.split('/').next().unwrap_or_default();
    let (host, port) = address.rsplit_once(':').context("the entry point has no port")?;
    let host = match host {
        "" | "0.0.0.0" | "[::]" => "127.0.0.1",
        host => host,
    };
    let base = format!("{host}:{port}");
    let url = format!("http://{base}/ping");
    Ok(match head(&base) {
        Ok(200) => told(true, &format!("OK: {url}")),
        Ok(status) => told(false, &format!("Bad healthcheck status: {status}")),
        Err(error) => told(false, &format!("Error calling healthcheck: {error:#}")),
    })
}

fn head(address: &str) -> anyhow::Result<u16> {
    Ok(Client::plain(address, TIMEOUT)?.send(&Call::new("HEAD", "/ping"))?.status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::liveness::named;

    #[test]
    fn one_running_proxy_is_found_and_of_several_none() {
        let own = "pontoon/alive/pid:[4026531836]/";
        let mut listed = format!(
            "Num       RefCount Protocol Flags    Type St Inode Path
0000000000000000: 00000002 00000000 00010000 0001 01 20041 /run/dbus/socket
0000000000000000: 00000002 00000000 00010000 0001 01 20042 @{own}17
0000000000000000: 00000003 00000000 00000000 0001 03 20043 @{own}17
0000000000000000: 00000002 00000000 00010000 0001 01 20044 @pontoon/alive/pid:[4026532281]/1
"
        );
        assert_eq!(only_one(&named(&listed, own)), Some(format!("{own}17")));
        listed.push_str("0000000000000000: 00000002 00000000 00010000 0001 01 2 @");
        listed.push_str(own);
        listed.push_str("18\n");
        assert_eq!(only_one(&named(&listed, own)), None);
    }
}
