//! Keeps the routers that have lost their rule to another application in `dataDir`. Without that, a peer that restarts while its
//! production database is down would send the clients to the staging database of another host.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_base::state_file;
use pontoon_base::task::Group;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

const NAME: &str = "docker-displaced.json";

pub(super) type Displaced = BTreeMap<String, bool>;

/// Starts with what the last process has left. Changes are written in the background, because no plan waits for the disk.
pub(super) async fn open(directory: &Path, tasks: &Group) -> watch::Sender<Displaced> {
    let (path, source) = (directory.join(NAME), directory.join(NAME));
    let read = spawn_blocking(move || serde_json::from_slice(&std::fs::read(source).ok()?).ok());
    let (sender, mut changes) = watch::channel(read.await.ok().flatten().unwrap_or_default());
    tasks.spawn_until_stopped(async move {
        while changes.changed().await.is_ok() {
            let (path, bytes) = (path.clone(), serde_json::to_vec(&*changes.borrow_and_update()));
            if let Ok(Err(error)) =
                spawn_blocking(move || state_file::replace(&path, &bytes?)).await
            {
                warn!(%error, "cannot write `{NAME}` in `dataDir`");
            }
        }
    });
    sender
}
