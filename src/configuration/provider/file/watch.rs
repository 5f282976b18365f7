//! Signals that something below a set of paths may have changed.
//!
//! Events are debounced, because editors write in several steps. It also polls, because symlinks and network file systems may
//! send no events.

use std::path::{Path, PathBuf};
use std::time::Duration;

use notify::{RecommendedWatcher, RecursiveMode, Watcher as _};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::warn;

/// Files are read after this long without an event.
const SETTLE: Duration = Duration::from_millis(50);
/// The maximum delay after the first event.
const SETTLE_MAX: Duration = Duration::from_millis(500);
/// The interval of scans without an event.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Watches the directory of a file (so that a rename in its place is seen), or a directory and all below it.
pub(super) struct Watch {
    events: mpsc::Receiver<()>,
    _watcher: Option<RecommendedWatcher>,
}

impl Watch {
    /// Falls back to polling if the system provides no watch.
    pub(super) fn new(paths: &[(PathBuf, RecursiveMode)]) -> Self {
        let (sender, events) = mpsc::channel(1);
        let watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
            let access = event.is_ok_and(|event| event.kind.is_access());
            if !access && sender.try_send(()).is_err() {
                // If the channel is full, a scan is already due; if it is closed, the provider has stopped.
            }
        });
        let watcher = match watcher {
            Ok(mut watcher) => {
                for (path, mode) in paths {
                    if let Err(error) = watcher.watch(path, *mode) {
                        warn!(%error, path = %path.display(), "cannot watch; polling every 5 s instead");
                    }
                }
                Some(watcher)
            }
            Err(error) => {
                warn!(%error, "cannot watch files; polling every 5 s instead");
                None
            }
        };
        Self { events, _watcher: watcher }
    }

    /// Waits until a scan is due.
    pub(super) async fn due(&mut self) {
        match tokio::time::timeout(POLL_INTERVAL, self.events.recv()).await {
            Ok(Some(())) => {
                // A log in the same directory causes thousands of events per second, which must not trigger a scan each.
                let latest = Instant::now() + SETTLE_MAX;
                loop {
                    tokio::time::sleep(SETTLE).await;
                    if self.events.try_recv().is_err() || Instant::now() >= latest {
                        return;
                    }
                }
            }
            Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(_elapsed) => {}
        }
    }
}

/// A file's parent directory; the working directory for a bare name.
pub(super) fn directory_of(file: &Path) -> PathBuf {
    match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}
