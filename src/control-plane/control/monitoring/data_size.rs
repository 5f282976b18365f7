//! Measures the data directory in the background, so that a scrape never waits for the disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_mins(1);
/// Deep enough for the log and the installed files.
const DEPTH_MAX: u32 = 3;

static BYTES: AtomicU64 = AtomicU64::new(0);

pub(crate) fn last_measured() -> u64 {
    BYTES.load(Ordering::Relaxed)
}

pub(crate) async fn measure(directory: &Path) {
    loop {
        let directory = directory.to_owned();
        let update = move || BYTES.store(size(&directory, DEPTH_MAX), Ordering::Relaxed);
        drop(tokio::task::spawn_blocking(update).await);
        tokio::time::sleep(INTERVAL).await;
    }
}

fn size(directory: &Path, depth: u32) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() && depth > 1 => size(&entry.path(), depth - 1),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_deleted) => 0,
    });
    sizes.sum()
}
