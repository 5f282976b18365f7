//! `power`: simulated power loss, which discards all writes that were not synced.
//!
//! Each peer has its own ext4 file system, which `FS_IOC_SHUTDOWN` stops without flushing. After a remount, it has only what
//! had reached the underlying device. Torn writes within a sector are not simulated.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use anyhow::Context as _;

use super::kill::Victims;
use super::{ActiveFault, Repair, disk, names};
use crate::peers::Peers;

/// `FS_IOC_SHUTDOWN` of linux/fs.h: `_IOR('X', 125, __u32)`.
const SHUTDOWN: u32 = 0x8004_587d;
/// `FS_SHUTDOWN_FLAGS_NOLOGFLUSH`: what waits for the journal is lost.
static WITHOUT_FLUSH: u32 = 2;

/// Ends a file system, with all that was not synced.
#[expect(unsafe_code, reason = "the standard library has no call for file systems")]
fn cut(path: &Path) -> io::Result<()> {
    let folder = File::open(path)?;
    // SAFETY: the descriptor is open, and the call reads four bytes from the pointer.
    let ended =
        unsafe { libc::ioctl(folder.as_raw_fd(), SHUTDOWN.into(), &raw const WITHOUT_FLUSH) };
    if ended == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub(super) async fn begin(
    victims: Victims,
    peers: &mut Peers,
    leader: Option<usize>,
) -> anyhow::Result<ActiveFault> {
    let victims = victims.chosen(leader, peers.count());
    peers.poll()?;
    // They must not say what they think of a disk that is gone.
    for &peer in &victims {
        peers.signal(peer, "STOP").await?;
    }
    for &peer in &victims {
        let data = peers.data(peer);
        cut(&data).with_context(|| format!("cutting the power of {}", data.display()))?;
    }
    peers.kill(&victims).await?;
    for &peer in &victims {
        disk::remount(&peers.data(peer))?;
    }
    let text = format!("cut the power of {}", names(peers, &victims));
    Ok(ActiveFault { peers: victims.clone(), text, repair: Repair::Start(victims) })
}

#[cfg(test)]
mod tests {
    /// These tests need root.
    mod real_peers {
        use std::fs::File;

        use std::io::Write as _;

        use super::super::{cut, disk};

        #[test]
        fn what_was_not_synced_is_gone() {
            assert!(
                disk::can_mount(),
                "small disks need root and mkfs.ext4: run these tests as root"
            );
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("data");
            disk::make(&path, disk::Provisioning::Plain).unwrap();
            let mut synced = File::create(path.join("synced")).unwrap();
            synced.write_all(b"one").unwrap();
            synced.sync_all().unwrap();
            File::open(&path).unwrap().sync_all().unwrap();
            synced.write_all(b" two").unwrap();
            File::create(path.join("new")).unwrap().write_all(b"three").unwrap();
            cut(&path).unwrap();
            drop(synced);
            disk::remount(&path).unwrap();
            let kept = std::fs::read(path.join("synced")).unwrap();
            let new = path.join("new").exists();
            disk::remove(&path);
            assert_eq!((kept.as_slice(), new), (b"one".as_slice(), false));
        }
    }
}
