//! Keeps the public addresses of the other members on disk, so that a peer that restarts while it is cut off can name them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use pontoon_base::state_file;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::Shared;
use crate::peers::{Peers, Report};

const FILE: &str = "public-addresses.json";
/// The shortest time between two writes.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_mins(5);

pub(super) struct Members {
    path: PathBuf,
    saved: BTreeMap<String, Report>,
}

impl Members {
    /// A damaged file counts as empty, and is replaced once another peer is heard.
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let saved = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { path, saved: saved.unwrap_or_default() }
    }

    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let updated = shared.state.lock().peers.updated.clone();
        loop {
            let known = self.known(&mut shared.state.lock().peers, Instant::now());
            if !known.is_empty() && known != self.saved {
                match self.write(&known).await {
                    Ok(()) => self.saved = known,
                    Err(error) => {
                        let path = self.path.display().to_string();
                        warn!(%error, path, "cannot save the other peers' addresses; retrying");
                        sleep(RETRY_PAUSE).await;
                        continue;
                    }
                }
            }
            sleep(INTERVAL).await;
            updated.notified().await;
        }
    }

    /// Fills in the members that have not been heard.
    pub(super) fn recall(&self, peers: &mut Peers, now: Instant) {
        for (name, report) in self.saved.clone() {
            peers.remember(&name, report, now);
        }
    }

    fn known(&self, peers: &mut Peers, now: Instant) -> BTreeMap<String, Report> {
        self.recall(peers, now);
        let others = peers.last_reports(now).filter(|(name, _)| *name != peers.name);
        let lasting = |report: &Report| Report {
            addresses: report.addresses.clone(),
            ttl_seconds: report.ttl_seconds,
            fitness: report.fitness.targets_of(&report.addresses),
            ..Report::default()
        };
        others.map(|(name, report)| (name.to_owned(), lasting(report))).collect()
    }

    async fn write(&self, members: &BTreeMap<String, Report>) -> io::Result<()> {
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(members)?);
        tokio::task::spawn_blocking(move || state_file::replace(&path, &bytes)).await?
    }
}
