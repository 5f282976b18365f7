//! Runs the hook of a floating address, one call at a time, until its last successful call matches the state.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use pontoon_base::task::Group;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Address;

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot be started: {0}")]
    Start(std::io::Error),
    #[error("failed with {0}")]
    Status(ExitStatus),
    #[error("did not finish within {} s", TIMEOUT.as_secs())]
    Timeout,
}

/// Dropping it ends the calls, after a last one if the state has changed.
pub(super) struct Hook {
    is_held: watch::Sender<bool>,
    error: watch::Receiver<Option<String>>,
}

impl Hook {
    pub(super) fn start(address: &Address, tasks: &Group) -> Self {
        let (is_held, changes) = watch::channel(false);
        let (errors, error) = watch::channel(None);
        if !address.hook.is_empty() {
            tasks.spawn(follow(address.clone(), changes, errors));
        }
        Self { is_held, error }
    }

    pub(super) fn set(&self, is_held: bool) {
        self.is_held.send_if_modified(|state| std::mem::replace(state, is_held) != is_held);
    }

    pub(super) fn error(&self) -> Option<String> {
        self.error.borrow().clone()
    }
}

async fn follow(
    address: Address,
    mut changes: watch::Receiver<bool>,
    errors: watch::Sender<Option<String>>,
) {
    while changes.changed().await.is_ok() {
        loop {
            let action = if *changes.borrow_and_update() { "up" } else { "down" };
            let Err(failure) = call(&address, action).await else { break };
            errors.send_replace(Some(format!("the hook `{} {action}` {failure}", address.hook)));
            if matches!(timeout(RETRY_PAUSE, changes.changed()).await, Ok(Err(_))) {
                return;
            }
        }
        errors.send_replace(None);
    }
}

async fn call(address: &Address, action: &str) -> Result<(), Failure> {
    let mut command = Command::new(&address.hook);
    command.args([action, &address.ip.to_string(), &address.interface]);
    match timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).status()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(Failure::Status(status)),
        Ok(Err(error)) => Err(Failure::Start(error)),
        Err(_) => Err(Failure::Timeout),
    }
}
