//! Finds the proxy that a command on this machine means.
//!
//! Any user can start a proxy, and root can reach all of them. That must not draw root's tokens and changes to it, so only `--pid`
//! selects the socket of another user.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context as _, ensure};
use tokio::net::UnixStream;

use crate::app::socket::Socket;

pub(super) const SERVICE_USER: &str = "pontoon";
/// Only root can put a process there, whichever user the unit names.
const SERVICE_CGROUP: &str = "/system.slice/pontoon.service";

/// The proxies that the caller can reach.
#[derive(Default)]
pub(super) struct Proxies {
    /// Of root, the caller and the service.
    pub(super) trusted: Vec<Socket>,
    pub(super) foreign: Vec<Socket>,
}

impl Proxies {
    pub(super) fn find() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let caller = rustix::process::geteuid().as_raw();
        let users = [Some(0), Some(caller), service_user().map(|(user, _)| user)];
        let mut found = Self::default();
        for socket in Socket::all() {
            let Some(user) = runtime.block_on(listening_user(&socket)) else { continue };
            if users.contains(&Some(user)) || is_service(socket.pid) {
                found.trusted.push(socket);
            } else {
                found.foreign.push(socket);
            }
        }
        Ok(found)
    }

    /// Says how to reach the foreign ones, if there are any.
    pub(super) fn passed_over(&self) -> Option<String> {
        (!self.foreign.is_empty()).then(|| {
            format!(
                "passed over the proxies of other users: choose one with {}",
                flags(&self.foreign)
            )
        })
    }
}

/// The socket that `--pid` names, whoever owns it.
pub(super) fn of_process(pid: u32) -> anyhow::Result<Socket> {
    ensure!(
        Path::new("/proc").join(pid.to_string()).exists(),
        "found no process {pid}: check that the proxy is running, and correct or omit --pid"
    );
    Socket::all().into_iter().find(|socket| socket.pid == pid).with_context(|| {
        format!("process {pid} is not a peer that you can access: run this as root")
    })
}

/// The flags that select each of `sockets`.
pub(super) fn flags(sockets: &[Socket]) -> String {
    sockets.iter().map(|it| format!("--pid {}", it.pid)).collect::<Vec<_>>().join(", ")
}

/// User and group id.
pub(super) fn service_user() -> Option<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let line = users.lines().find(|line| line.split(':').next() == Some(SERVICE_USER))?;
    let mut ids = line.split(':').skip(2).map(str::parse);
    Some((ids.next()?.ok()?, ids.next()?.ok()?))
}

/// Asks the kernel, since the name of a socket proves nothing. A full backlog fails at once.
async fn listening_user(socket: &Socket) -> Option<u32> {
    let listener =
        UnixStream::connect(format!("\0{}", socket.name)).await.ok()?.peer_cred().ok()?;
    (listener.pid() == Some(socket.pid.cast_signed())).then(|| listener.uid())
}

/// The main process of a container, or the systemd unit.
fn is_service(pid: u32) -> bool {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    pid == 1 || groups.lines().any(|line| line.splitn(3, ':').nth(2) == Some(SERVICE_CGROUP))
}
