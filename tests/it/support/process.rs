//! The program under test as a process.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::Instant;

/// Longest wait for the program to accept connections.
const START_MAX: Duration = Duration::from_secs(20);
const IDLE_WAIT_MAX: Duration = Duration::from_mins(1);
const IDLE_SAMPLES: u32 = 5;

/// The program that the tests are about.
pub(crate) fn pontoon() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_pontoon"))
}

/// A running program; it is killed when this is dropped.
pub(crate) struct Process {
    child: Child,
    log: std::path::PathBuf,
}

impl Process {
    /// Starts `program` in `folder` and waits until every one of `addresses` accepts.
    pub(crate) async fn start(
        program: &Path,
        folder: &Path,
        arguments: &[String],
        environment: &[(String, String)],
        addresses: &[String],
    ) -> Result<Self, String> {
        let log = folder.join("pontoon.out");
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .map_err(|error| error.to_string())?;
        let errors = file.try_clone().map_err(|error| error.to_string())?;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .env("PATH", std::env::var("PATH").unwrap_or_default())
            .envs(environment.iter().cloned())
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(errors)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot start the program: {error}"))?;
        let mut process = Self { child, log };
        let deadline = Instant::now() + START_MAX;
        for address in addresses {
            process.wait_for(address, deadline).await?;
        }
        Ok(process)
    }

    async fn wait_for(&mut self, address: &str, deadline: Instant) -> Result<(), String> {
        let mut tick = tokio::time::interval(Duration::from_millis(10));
        loop {
            if TcpStream::connect(address).await.is_ok() {
                return Ok(());
            }
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!("the program ended with {status}: {}", self.output()));
            }
            if Instant::now() > deadline {
                return Err(format!("nothing accepts at {address}: {}", self.output()));
            }
            tick.tick().await;
        }
    }

    /// Waits until all of its threads sleep, several times in a row. A thread that waits for a busy CPU or disk does not sleep.
    pub(crate) async fn wait_until_idle(&self) -> Result<(), String> {
        let threads = format!("/proc/{}/task", self.child.id().ok_or("the program has exited")?);
        let is_working = |thread: std::fs::DirEntry| {
            let status = std::fs::read_to_string(thread.path().join("status"));
            status.is_ok_and(|status| !status.contains("State:\tS"))
        };
        let (deadline, mut idle_samples) = (Instant::now() + IDLE_WAIT_MAX, 0);
        while idle_samples < IDLE_SAMPLES {
            if Instant::now() > deadline {
                return Err(format!("the program does not become idle: {}", self.output()));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            let threads = std::fs::read_dir(&threads).map_err(|error| error.to_string())?;
            idle_samples = if threads.flatten().any(is_working) { 0 } else { idle_samples + 1 };
        }
        Ok(())
    }

    /// What it has printed.
    pub(crate) fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Kills it and waits until it is gone.
    pub(crate) async fn kill(mut self) {
        drop(self.child.kill().await);
    }
}
