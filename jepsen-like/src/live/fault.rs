//! The faults of a live run. `machine.sh` injects and undoes them.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::cluster::{Peer, QUERY_TIMEOUT};

/// A drained peer keeps serving, so a longer drain would show nothing more.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// For a graceful stop, and for undoing. `fault` in `machine.sh` waits as long.
const UNDO_TIMEOUT: Duration = Duration::from_mins(7);
const STOP_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Drain,
    Restart,
    Kill,
    Freeze,
    Network,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Drain, Self::Restart, Self::Kill, Self::Freeze, Self::Network];

    pub(super) fn length(self, configured: Duration) -> Duration {
        if self == Self::Drain { configured.min(DRAIN_MAX) } else { configured }
    }

    pub(super) fn describe(self, configured: Duration) -> String {
        let seconds = self.length(configured).as_secs();
        match self {
            Self::Drain => format!("takes the peer out of traffic for {seconds} s"),
            Self::Restart => "restarts Pontoon gracefully".to_owned(),
            Self::Kill => {
                format!("kills Pontoon, and starts it if it is not back within {seconds} s")
            }
            Self::Freeze => format!("stops Pontoon's process for {seconds} s"),
            Self::Network => {
                format!("drops all packets of the WHOLE MACHINE, except SSH, for {seconds} s")
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Drain => "drain",
            Self::Restart => "restart",
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Network => "network",
        })
    }
}

impl FromStr for Kind {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let known = Self::ALL.into_iter().find(|kind| kind.to_string() == name);
        known.ok_or("expected drain, restart, kill, freeze or network")
    }
}

/// What the service manager has done during a fault.
#[derive(Default)]
pub(super) struct Reaction {
    /// The restart policy, if the peer has stayed down after a kill.
    pub(super) stayed_down: Option<String>,
    /// The watchdog has replaced a frozen process, and thereby ended the fault early.
    pub(super) was_replaced: bool,
}

/// Returns once the fault is undone, which `interrupt` brings forward.
pub(super) async fn inject(
    kind: Kind,
    peer: &Peer,
    configured: Duration,
    interrupt: &CancellationToken,
) -> anyhow::Result<Reaction> {
    let length = kind.length(configured);
    let script = format!("fault {kind} {} {}", length.as_secs(), peer.name);
    // Repeated, because it may arrive before the fault has begun.
    let stop = async {
        interrupt.cancelled().await;
        loop {
            drop(peer.machine.run("stop_fault", QUERY_TIMEOUT).await);
            sleep(STOP_INTERVAL).await;
        }
    };
    let log = tokio::select! {
        log = peer.machine.run(&script, length + UNDO_TIMEOUT) => log,
        never = stop => never,
    };
    let log = log.context("its result is unknown; if it has begun, the machine undoes it")?;
    let event =
        |name: &str| log.lines().find_map(|it| it.strip_prefix("fault: ")?.strip_prefix(name));
    let said: Vec<&str> = log.lines().filter(|line| !line.starts_with("fault: ")).collect();
    let said = said.join(" ");
    ensure!(event("injected").is_some(), "it could not be injected: {}", said.trim());
    ensure!(event("undone").is_some(), "it could NOT BE UNDONE: {}", said.trim());
    Ok(Reaction {
        stayed_down: event("stayed down ").map(ToOwned::to_owned),
        was_replaced: event("replaced").is_some(),
    })
}
