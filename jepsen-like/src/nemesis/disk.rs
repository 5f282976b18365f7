//! `sync` and `full`: a disk with slow syncs, and a full disk.
//!
//! strace delays the sync calls, and adds only microseconds to others. The full disk is a small loop-mounted file system per
//! peer.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::{Child, Command};

use super::{ActiveFault, Repair};
use crate::peers::Peers;
use crate::random::Random;

/// The room that a peer's store has on a disk of its own.
const DISK_BYTES: u64 = 192 << 20;
/// What fills it.
const FILLER: &str = "filler";

/// Each sync takes so much longer.
pub(crate) fn delay(random: &mut Random) -> Duration {
    Duration::from_millis(20) + random.up_to(Duration::from_millis(600))
}

/// Whether strace runs here and may trace.
pub(crate) fn can_trace() -> bool {
    let mut trace = std::process::Command::new("strace");
    trace.args(["-o", "/dev/null", "true"]).stdout(Stdio::null()).stderr(Stdio::null());
    trace.status().is_ok_and(|status| status.success())
}

/// Whether this process may make and mount a file system.
pub(crate) fn can_mount() -> bool {
    let Ok(folder) = tempfile::tempdir() else { return false };
    let path = folder.path().join("data");
    make(&path).is_ok_and(|()| {
        unmount(&path);
        true
    })
}

fn run(program: &str, arguments: &[&str], path: &Path) -> anyhow::Result<()> {
    let mut command = std::process::Command::new(program);
    let output = command.args(arguments).arg(path).output();
    let output = output.with_context(|| format!("running {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", path.display(), errors.trim());
    Ok(())
}

/// The file that is the disk at `path`.
fn image(path: &Path) -> PathBuf {
    path.with_extension("disk")
}

/// Makes the folder `path` with a small ext4 of its own.
pub(crate) fn make(path: &Path) -> anyhow::Result<()> {
    std::fs::create_dir(path)?;
    std::fs::File::create(image(path))?.set_len(DISK_BYTES)?;
    // All of it is for everybody: a peer that runs as root finds it full, too.
    run("mkfs.ext4", &["-q", "-F", "-m", "0"], &image(path))?;
    mount(path)?;
    // A folder that programs do not expect in their own.
    std::fs::remove_dir(path.join("lost+found")).context("emptying a new disk")
}

/// Mounts the disk at `path`, with what is on it.
pub(crate) fn mount(path: &Path) -> anyhow::Result<()> {
    let image = image(path).display().to_string();
    run("mount", &["-o", "loop", &image], path)
}

/// Mounts what has reached the disk at `path`, so that what was only in memory is gone.
pub(super) fn remount(path: &Path) -> anyhow::Result<()> {
    unmount(path);
    // Another process may have a copy of all mounts (`unshare`), and would keep the old file system alive in the same file.
    let (image, copy) = (image(path), path.with_extension("copy"));
    run("cp", &["--sparse=always", &image.display().to_string()], &copy)?;
    std::fs::rename(&copy, &image)?;
    mount(path)
}

/// Takes it away, also while files are open.
pub(crate) fn unmount(path: &Path) {
    // What stays mounted goes with the machine: no reason to fail a run.
    drop(run("umount", &["-l"], path));
}

pub(super) fn slow(peer: usize, delay: Duration, peers: &Peers) -> anyhow::Result<ActiveFault> {
    let process = peers.process(peer).context("cannot trace a peer that is not running")?;
    let calls = "fsync,fdatasync,sync_file_range,msync";
    let tracer = Command::new("strace")
        .args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")])
        .args(["-e", &format!("inject={calls}:delay_enter={}", delay.as_micros())])
        .args(["-p", &process.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .context("starting strace")?;
    let text = format!("each sync of {} takes {} ms more", peers.name(peer), delay.as_millis());
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Sync(tracer) })
}

/// Ends a tracer; its process goes on.
pub(super) async fn untrace(mut tracer: Child) -> anyhow::Result<()> {
    if let Some(id) = tracer.id() {
        crate::peers::signal(id, "TERM").await?;
    }
    tracer.wait().await.context("waiting for strace to exit")?;
    Ok(())
}

/// Takes all room with a file, without writing it: that would keep the other peers' disks busy.
fn fill_up(path: &Path) -> anyhow::Result<()> {
    let mut offset = 0;
    let mut piece = DISK_BYTES / 2;
    while piece >= 4096 {
        let (from, length) = (offset.to_string(), piece.to_string());
        match run("fallocate", &["-o", &from, "-l", &length], path) {
            Ok(()) => offset += piece,
            Err(_) => piece /= 2,
        }
    }
    ensure!(offset > 0, "no disk space was allocated by {}", path.display());
    Ok(())
}

pub(super) async fn fill(peer: usize, peers: &mut Peers) -> anyhow::Result<ActiveFault> {
    // One that starts for the first time ends, and says that it has no room.
    peers.wait_up().await?;
    let path = peers.data(peer).join(FILLER);
    let filled = tokio::task::spawn_blocking(move || fill_up(&path));
    filled.await?.context("filling a disk")?;
    let text = format!("the disk of {} is full", peers.name(peer));
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Room(peer) })
}

/// Frees the disk's space. The peer has to catch up without a restart.
pub(super) fn free_space(peer: usize, peers: &Peers) -> anyhow::Result<()> {
    let data = peers.data(peer);
    std::fs::remove_file(data.join(FILLER)).context("freeing disk space")?;
    // The next fault may be one of power, which would bring the file back for good.
    std::fs::File::open(data)?.sync_all().context("syncing the freed disk space")
}
