//! Finds the binary, and starts the new process.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;
use std::{env, io};

use tokio::time::{Instant, sleep};

use super::protocol::{Channel, VARIABLE};

/// The binary of this process, even after its file was replaced.
pub(super) const OWN_EXECUTABLE: &str = "/proc/self/exe";
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The path by which this process was started. Symbolic links stay unresolved, because a deployment may switch one.
pub(super) fn installed_path() -> PathBuf {
    let actual = env::current_exe().unwrap_or_default();
    let invoked = PathBuf::from(env::args_os().next().unwrap_or_default());
    let search_path = env::var_os("PATH").unwrap_or_default();
    let searched = env::split_paths(&search_path).map(|directory| directory.join(&invoked));
    let mut candidates = std::path::absolute(&invoked).into_iter().chain(searched);
    candidates
        .find(|path| path.canonicalize().is_ok_and(|target| target == actual))
        .unwrap_or(actual)
}

/// Why the service would end with this process, if that is so.
pub(super) fn why_irreplaceable() -> Option<&'static str> {
    let pid = std::process::id();
    if pid == 1 {
        return Some("this is the first process of a container: replace the container");
    }
    let is_unit = env::var("SYSTEMD_EXEC_PID").is_ok_and(|main| main == pid.to_string());
    (is_unit && env::var_os("NOTIFY_SOCKET").is_none())
        .then_some("the systemd unit needs `Type=notify`: restart the service")
}

/// A new process. Dropping it kills the process, unless it was detached.
pub(super) struct Process {
    child: Child,
    is_detached: bool,
}

impl Process {
    /// Runs `executable` with the arguments and the environment of this process.
    pub(super) fn spawn(executable: &Path) -> io::Result<(Self, Channel)> {
        let (near, far) = UnixStream::pair()?;
        let (channel, mut arguments) = (Channel::new(near.into())?, env::args_os());
        let child = Command::new(executable)
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .env(VARIABLE, std::process::id().to_string())
            .env_remove("WATCHDOG_PID")
            .env_remove("LISTEN_PID")
            .stdin(OwnedFd::from(far))
            .spawn()?;
        Ok((Self { child, is_detached: false }, channel))
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// It is never reaped here, so that systemd gets its exit status once this process has exited.
    pub(super) fn detach(mut self) {
        self.is_detached = true;
    }

    /// Waits until its locks are free.
    pub(super) async fn kill(mut self) -> Option<ExitStatus> {
        drop(self.child.kill());
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let status = self.child.try_wait().ok()?;
            if status.is_some() || Instant::now() >= deadline {
                return status;
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.is_detached {
            drop(self.child.kill());
        }
    }
}
