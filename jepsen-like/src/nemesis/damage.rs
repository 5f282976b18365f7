//! `damage`: files of a killed peer's store are damaged before it starts again.
//!
//! The peer must not exit. It serves its last known documents if it has them, and otherwise gives 503 or refuses connections.
//! Once the step's other fault has ended, it must serve and vote again without help.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::time::{Instant, sleep};

use super::{ActiveFault, Repair};
use crate::checker::liveness::RECOVERY_MAX;
use crate::client::Client;
use crate::http::{self, Request};
use crate::peers::{Peers, START_TIMEOUT};
use crate::random::Random;
use crate::workload::{RunContext, traffic};
use crate::{calm, output};

/// How one file is corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// One bit is another one.
    Flip,
    /// A page of zeros.
    Zeros,
    /// The end is missing.
    Torn,
    Gone,
}

/// Where and what, as parts of a million of what there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Damage {
    harm: Corruption,
    file: usize,
    place: usize,
}

const MILLION: usize = 1_000_000;
const PAGE_BYTES: usize = 4096;
/// How the folders begin to which a peer moves a damaged store.
const SET_ASIDE_PREFIX: &str = "damaged-";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Damage {
    pub(crate) fn choose(random: &mut Random) -> Self {
        let (kind, file, place) = (random.below(100), random.below(MILLION), random.below(MILLION));
        let harm = match kind {
            0..40 => Corruption::Flip,
            40..60 => Corruption::Zeros,
            60..90 => Corruption::Torn,
            _ => Corruption::Gone,
        };
        Self { harm, file, place }
    }

    /// Damages one of the files below `folder`; says which and how.
    fn apply(self, folder: &Path) -> anyhow::Result<String> {
        let mut files = Vec::new();
        list(folder, &mut files)?;
        files.sort();
        let path =
            files.get(self.file * files.len() / MILLION).context("the store has no files")?;
        let name = path.strip_prefix(folder).unwrap_or(path).display().to_string();
        let mut bytes = std::fs::read(path)?;
        // What follows the last byte that is not zero has never been written.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let place = used * self.place / MILLION;
        match self.harm {
            Corruption::Flip => {
                if let Some(byte) = bytes.get_mut(place) {
                    *byte ^= 1 << (self.place % 8);
                }
            }
            Corruption::Zeros => {
                bytes.iter_mut().skip(place).take(PAGE_BYTES).for_each(|byte| *byte = 0);
            }
            Corruption::Torn => bytes.truncate(place),
            Corruption::Gone => {
                std::fs::remove_file(path)?;
                return Ok(format!("{name} is gone"));
            }
        }
        std::fs::write(path, bytes)?;
        Ok(format!("{name}: {:?} at {place} of {used} bytes", self.harm))
    }
}

/// All files below a folder that are not empty.
fn list(folder: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            list(&path, files)?;
        } else if path.metadata()?.len() > 0 {
            files.push(path);
        }
    }
    Ok(())
}

/// Copies a folder with all that is in it, onto the disk: the next fault may be one of power.
pub(crate) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy(&path, &to)?;
        } else {
            std::fs::copy(&path, &to)?;
            File::open(&to)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()?;
    Ok(())
}

/// Empties a folder that may be the root of a file system.
pub(super) fn clear(folder: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        } else {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// A peer that was started with a damaged store.
pub(crate) struct DamagedPeer {
    peer: usize,
    /// It served as soon as it listened, so none of its later failures is excused.
    has_served: bool,
}

pub(super) async fn begin(
    peer: usize,
    how: &Damage,
    peers: &mut Peers,
    client: &Client,
) -> anyhow::Result<ActiveFault> {
    peers.kill(&[peer]).await?;
    let name = peers.name(peer).to_owned();
    let damage = how.apply(&peers.data(peer)).context("damaging a store")?;
    peers.spawn(peer).await?;
    if let Some(refusal) = peers.startup_error(peer, START_TIMEOUT).await? {
        bail!("{name} exited because of its damaged store ({damage}): {refusal}");
    }
    peers.poll()?;
    let has_served = serves(peer, client).await.with_context(|| damage.clone())?;
    let state = if has_served { "serves" } else { "does not serve yet" };
    let text = format!("damaged the store of {name} ({damage}), which {state}");
    let repair = Repair::Rejoin(DamagedPeer { peer, has_served });
    Ok(ActiveFault { peers: vec![peer], text, repair })
}

impl DamagedPeer {
    pub(super) async fn await_rejoin(
        self,
        peers: &mut Peers,
        setting: &RunContext,
    ) -> anyhow::Result<()> {
        let Self { peer, has_served } = self;
        let client = &setting.client;
        let name = peers.name(peer).to_owned();
        let deadline = Instant::now() + RECOVERY_MAX;
        while !(serves(peer, client).await? && client.sample(peer).await.0 == Some(200)) {
            ensure!(
                Instant::now() < deadline,
                "the damaged {name} is not ready after {RECOVERY_MAX:?}"
            );
            peers.pause(POLL_INTERVAL).await?;
        }
        if !has_served {
            peers.extend_outage(peer);
        }
        calm::require_recovery(peers, setting).await.context("after a store was damaged")?;
        let deadline = Instant::now() + RECOVERY_MAX;
        while !votes(&name, client).await {
            ensure!(
                Instant::now() < deadline,
                "the damaged {name} is no voter after {RECOVERY_MAX:?}"
            );
            sleep(POLL_INTERVAL).await;
        }
        // An operator deletes these. Otherwise the peer would take the next damage for a loop, and back off.
        let data = peers.data(peer);
        for folder in set_aside(&data)? {
            std::fs::remove_dir_all(folder).context("deleting a damaged store")?;
            output::progress(setting.clock.now(), &format!("{name} has repaired itself"));
        }
        // The next fault may be one of power, which would bring them back.
        Ok(File::open(data)?.sync_all()?)
    }
}

/// Whether a peer serves the router that never changes. Any response but that or 503 is an error.
async fn serves(peer: usize, client: &Client) -> anyhow::Result<bool> {
    let address = client.peers.get(peer).context("there is no such peer")?;
    let request = Request { method: "GET", target: "/", host: traffic::HOST, ..Request::default() };
    let Ok(response) = http::once(&address.web, &request, traffic::RESPONSE_TIMEOUT).await else {
        return Ok(false);
    };
    let status = response.status;
    ensure!(matches!(status, 200 | 503), "the damaged {} gave a visitor {status}", address.name);
    Ok(status == 200)
}

/// Whether every peer knows exactly one member with this name, as a voter.
async fn votes(name: &str, client: &Client) -> bool {
    for peer in 0..client.peers.len() {
        let members = client.members(peer).await.unwrap_or_default();
        let roles = members.iter().filter(|(one, _)| one == name).map(|(_, role)| role.as_str());
        if !roles.eq(["voter"]) {
            return false;
        }
    }
    true
}

/// The damaged stores that a peer has moved out of its way.
fn set_aside(data: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut folders = Vec::new();
    for entry in std::fs::read_dir(data)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(SET_ASIDE_PREFIX) {
            folders.push(entry.path());
        }
    }
    Ok(folders)
}

/// Fails if a peer has repaired a store that this fault has not damaged. The repair would hide that the peer has lost data.
pub(crate) fn ensure_none_found(peers: &Peers) -> anyhow::Result<()> {
    for peer in 0..peers.count() {
        if let Some(folder) = set_aside(&peers.data(peer))?.first() {
            bail!(
                "{} has found damage that no fault has done: {}",
                peers.name(peer),
                folder.display()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damaged(harm: Corruption) -> Option<Vec<u8>> {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("log");
        std::fs::create_dir(&inner).unwrap();
        std::fs::write(inner.join("db"), [vec![7; 100], vec![0; 50]].concat()).unwrap();
        let how = Damage { harm, file: 0, place: MILLION / 2 };
        how.apply(folder.path()).unwrap();
        std::fs::read(inner.join("db")).ok()
    }

    #[test]
    fn damage_is_done_where_something_is() {
        let flipped = damaged(Corruption::Flip).unwrap();
        assert_eq!((flipped[50], flipped.len()), (6, 150));
        assert_eq!(damaged(Corruption::Zeros).unwrap()[50..], [0; 100]);
        assert_eq!(damaged(Corruption::Torn).unwrap(), [7; 50]);
        assert_eq!(damaged(Corruption::Gone), None);
    }

    #[test]
    fn a_store_is_put_back_as_it_was() {
        let (folder, kept) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::create_dir(folder.path().join("log")).unwrap();
        std::fs::write(folder.path().join("log/db"), "a").unwrap();
        copy(folder.path(), kept.path()).unwrap();
        std::fs::write(folder.path().join("log/new"), "b").unwrap();
        clear(folder.path()).unwrap();
        copy(kept.path(), folder.path()).unwrap();
        assert_eq!(std::fs::read(folder.path().join("log/db")).unwrap(), b"a");
        assert!(!folder.path().join("log/new").exists());
    }
}
