//! The socket for `pontoon healthcheck`, which works with any configuration. It is in the abstract namespace, so it needs no
//! writable directory and disappears with the process.

use std::collections::BTreeSet;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

use pontoon_base::task::Group;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::systemd::all_respond;

/// The purpose of the socket that health checks ask.
pub(crate) const HEALTH: &str = "alive";
/// What a process that is well answers.
pub(crate) const HEALTHY: &str = "OK";
/// A core that has run nothing for so long hangs.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait until the answer is taken.
const WRITE_MAX: Duration = Duration::from_secs(1);

/// What the names of sockets for `purpose` begin with, among processes that see each other: containers may share a network.
pub(crate) fn prefix(purpose: &str) -> io::Result<String> {
    let space = std::fs::read_link("/proc/self/ns/pid")?;
    Ok(format!("pontoon/{purpose}/{}/", space.display()))
}

/// The sockets for `purpose`. There are none if `/proc` is unreadable.
pub(crate) fn sockets(purpose: &str) -> BTreeSet<String> {
    // The kernel resumes each page by position, so one reading can miss a socket while others close. Their names need not be UTF-8.
    let listed =
        [(); 2].map(|()| std::fs::read("/proc/self/net/unix").unwrap_or_default()).concat();
    let listed = String::from_utf8_lossy(&listed);
    prefix(purpose).map_or_default(|prefix| named(&listed, &prefix))
}

/// The sockets in `listed` whose names begin with `prefix`. Each connection has a line with the same name.
pub(crate) fn named(listed: &str, prefix: &str) -> BTreeSet<String> {
    let names = listed.lines().filter_map(|line| line.split_once(" @").map(|(_, name)| name));
    names.filter(|name| name.starts_with(prefix)).map(ToOwned::to_owned).collect()
}

/// The socket `name`, which stands behind `@` in `/proc/net/unix`.
pub(crate) fn address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Responds to liveness checks until shutdown: either all cores make progress, or the response names the fault.
pub(crate) async fn serve(
    cores: Vec<Handle>,
    draining: impl Fn() -> bool + Send + Sync,
    stop: CancellationToken,
) {
    let listener = match listen(HEALTH, &std::process::id().to_string()) {
        Ok(listener) => listener,
        Err(error) => {
            debug!(%error, "`pontoon healthcheck` needs the flags of this process: there is no socket for it");
            return;
        }
    };
    let cores: Vec<Group> = cores.into_iter().map(Group::new).collect();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((mut asks, _)) = accepted else {
            // Out of open files: those that come next are asked to wait, too.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let state = if draining() {
            "shutting down"
        } else if tokio::time::timeout(STALL_TIMEOUT, all_respond(&cores)).await.is_err() {
            "a worker thread is unresponsive"
        } else {
            HEALTHY
        };
        respond(&mut asks, state).await;
    }
}

/// Makes the socket `name` for `purpose`.
pub(crate) fn listen(purpose: &str, name: &str) -> io::Result<tokio::net::UnixListener> {
    let name = format!("{}{name}", prefix(purpose)?);
    let listener = UnixListener::bind_addr(&address(&name)?)?;
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}

/// Whoever asks and goes away before the answer needs none.
async fn respond(asks: &mut UnixStream, state: &str) {
    drop(tokio::time::timeout(WRITE_MAX, asks.write_all(state.as_bytes())).await);
}
