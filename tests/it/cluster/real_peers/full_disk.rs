//! A peer that is started while its disk is full, or can only be read. Its disk is a file system in memory, which needs root.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::news::{wait_ready, wait_trouble};
use crate::cluster::peers::Peers;

/// A mounted file system, which goes with this.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

fn mount(options: &str, path: &Path) {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(path);
    assert!(mount.status().unwrap().success(), "this test needs root, to mount a file system");
}

fn fill(path: &Path) {
    let mut filler = std::fs::File::create(path).unwrap();
    while filler.write_all(&[0; 4096]).is_ok() {}
}

/// It ended at once, and so stopped proxying, where one that ran already went on.
#[tokio::test]
async fn a_peer_starts_on_a_disk_that_takes_nothing() {
    let mut peers = Peers::serving("").await;
    peers.kill(&[2]).await;
    let (data, old) = (peers.home(2).join("data"), peers.home(2).join("old"));
    std::fs::rename(&data, &old).unwrap();
    std::fs::create_dir(&data).unwrap();
    mount("size=24m,mode=700", &data);
    let _mounted = Mounted(data.clone());
    let copied = Command::new("cp").arg("-a").arg(old.join(".")).arg(&data).status();
    assert!(copied.unwrap().success());
    let filler = data.join("filler");
    for kind in ["full", "read-only"] {
        match kind {
            "full" => fill(&filler),
            _ => mount("remount,ro", &data),
        }
        peers.write_until_accepted(0, kind).await;
        peers.spawn(&[2]).await;
        assert_eq!(peers.proxied(2, "/all").await, 200, "{}", peers.log(2));
        wait_trouble(&peers, 2, "no updates until there is free space on its disk").await;
        assert_eq!(peers.proxied(2, &format!("/{kind}")).await, 404);
        match kind {
            "full" => std::fs::remove_file(&filler).unwrap(),
            _ => mount("remount,rw", &data),
        }
        peers.wait_proxied(2, &format!("/{kind}")).await;
        wait_ready(&peers, 2).await;
        peers.keep(0, "all").await;
        peers.kill(&[2]).await;
    }
}
