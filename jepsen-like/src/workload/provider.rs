//! `provider`: a configuration with an increasing version, which the leader polls and publishes. A deposed leader must not
//! overwrite what its successor has published.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::RunContext;
use crate::client;
use crate::history::Clock;
use crate::journal::VersionChange;

/// How often a peer's version is read.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// A new version comes so often, in microseconds.
const VERSION_EVERY: u64 = 100_000;

/// The configuration that is polled.
pub(crate) struct Source {
    clock: Clock,
    /// From then on the version stays as it is, so that peers can agree.
    stop: CancellationToken,
    newest: AtomicU64,
    /// Its answers break off.
    half: Arc<AtomicBool>,
}

impl Source {
    pub(crate) fn new(clock: Clock, stop: CancellationToken, half: Arc<AtomicBool>) -> Self {
        Self { clock, stop, newest: AtomicU64::new(0), half }
    }

    /// The endpoint's response, whose version is the current time.
    pub(crate) fn respond(&self) -> Vec<u8> {
        if !self.stop.is_cancelled() {
            self.newest.store(self.clock.now().0 / VERSION_EVERY + 1, Ordering::Relaxed);
        }
        let mut router = client::router("version.test", self.newest.load(Ordering::Relaxed));
        if let Some(router) = router.as_object_mut() {
            router.insert("service".to_owned(), json!(format!("{}@cluster", client::SERVICE)));
        }
        let mut answer = json!({ "http": { "routers": { "version": router } } }).to_string();
        if self.half.load(Ordering::Relaxed) {
            answer.truncate(answer.len() / 2);
        }
        answer.into_bytes()
    }
}

/// The lines of a startup configuration that let the leader ask the source at `address`.
pub(crate) fn startup(address: &str) -> String {
    format!(
        "providers:\n  providersThrottleDuration: 100ms\n  http:\n    endpoint: http://{address}/\n    \
         pollInterval: 100ms\n"
    )
}

/// Looks at the version that one peer follows, until told to stop.
pub(crate) async fn run(peer: usize, setting: RunContext) {
    let mut last = None;
    while !setting.stop.is_cancelled() {
        let start = setting.clock.now();
        let shown = setting.client.json(peer, "/api/http/routers/version@http").await.ok();
        let version = shown.and_then(|router| router.get("priority")?.as_u64());
        if let Some(version) = version.filter(|version| last != Some(*version)) {
            last = Some(version);
            let end = setting.clock.now();
            setting.journal.open().seen.push(VersionChange { peer, start, end, version });
        }
        let _stopped = setting.stop.run_until_cancelled(sleep(POLL_INTERVAL)).await;
    }
}
