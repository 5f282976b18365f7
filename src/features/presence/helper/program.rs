//! Runs an operator's program so that a cancelled call leaves nothing behind: a script's `curl` must end with the script.

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("cannot be started: {0}")]
    Start(std::io::Error),
    #[error("failed with {0}")]
    Status(ExitStatus),
    #[error("did not finish within {0:?}")]
    Timeout(Duration),
}

/// Kills the program's process group after `limit`, or when the future is dropped.
pub(crate) async fn run(mut command: Command, limit: Duration) -> Result<(), Failure> {
    let child = command.stdin(Stdio::null()).process_group(0).spawn();
    let mut leader = GroupLeader(child.map_err(Failure::Start)?);
    match timeout(limit, leader.0.wait()).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(Failure::Status(status)),
        Ok(Err(error)) => Err(Failure::Start(error)),
        Err(_) => Err(Failure::Timeout(limit)),
    }
}

struct GroupLeader(Child);

impl Drop for GroupLeader {
    fn drop(&mut self) {
        // A child has an id until it is reaped, so no other group can have this one.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?))
            && let Err(error) = kill_process_group(group, Signal::KILL)
        {
            tracing::debug!(%error, "cannot kill the program");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use tokio::io::AsyncReadExt as _;
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_call_takes_its_children_along() {
        let (mut output, theirs) = UnixStream::pair().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 100 & echo; wait"]);
        command.stdout(OwnedFd::from(theirs.into_std().unwrap()));
        tokio::select! {
            result = run(command, Duration::from_secs(100)) => panic!("{result:?}"),
            started = output.read_u8() => assert_eq!(started.unwrap(), b'\n'),
        }
        let end = timeout(Duration::from_secs(30), output.read_u8()).await;
        assert!(end.expect("`sleep` has closed its output").is_err());
    }
}
