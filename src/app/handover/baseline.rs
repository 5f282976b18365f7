//! Passes what works in the old process from `pontoon upgrade` to the new one, which refuses to lose it.
//!
//! The old process may run 0.3.0, which passes on neither its routers nor `--force`. So the command reads them from its API, and
//! offers them on an abstract socket. With `--force`, it offers nothing.

use std::os::unix::process::parent_id;

use anyhow::Result;
use pontoon_base::task::Group;
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};

use super::protocol::Channel;
use crate::app::liveness;
use crate::app::trial::Baseline;

/// Offers `baseline` to the children of the process `old`, until the runtime is dropped.
pub(crate) fn offer(old: u32, baseline: &Baseline) -> Result<Runtime> {
    let bytes = serde_json::to_vec(baseline)?;
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
    // Another user could occupy a predictable name.
    let name = format!("{:016x}", rand::random::<u64>());
    let listener = runtime.block_on(async { liveness::listen(&purpose(old), &name) })?;
    Group::new(runtime.handle().clone()).spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if stream.peer_cred().ok().and_then(|it| parent_of(it.pid()?)) == Some(old) {
                drop(Channel(stream).send_frame(&bytes).await);
            }
        }
    });
    Ok(runtime)
}

/// What a command of root or of this user offers. The old process bounds the wait.
pub(super) async fn receive() -> Result<Option<Baseline>> {
    let trusted = [0, rustix::process::geteuid().as_raw()];
    for name in liveness::sockets(&purpose(parent_id())) {
        let Ok(stream) = UnixStream::connect(format!("\0{name}")).await else { continue };
        if trusted.contains(&stream.peer_cred()?.uid()) {
            return Ok(Some(serde_json::from_slice(&Channel(stream).receive_frame().await?)?));
        }
    }
    Ok(None)
}

fn purpose(old: u32) -> String {
    format!("upgrade-{old}")
}

fn parent_of(pid: i32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
