//! Notices edits of the startup configuration file, which take effect only after a restart.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pontoon_startup::Startup;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::cli;

const INTERVAL: Duration = Duration::from_secs(2);

/// Publishes a sentence about the difference between the file and `running`, while there is one, until `stop`.
pub(super) async fn follow(
    path: PathBuf,
    running: Startup,
    pending: watch::Sender<Option<String>>,
    stop: CancellationToken,
) {
    let mut known = stamp(&path);
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        let file = path.clone();
        let look = move || {
            let now = stamp(&file);
            let arguments = [format!("--configFile={}", file.display())];
            (now, (now != known && now.is_some()).then(|| cli::load(&arguments).ok()).flatten())
        };
        let Ok((now, loaded)) = tokio::task::spawn_blocking(look).await else { return };
        known = now;
        let Some(loaded) = loaded else { continue };
        let sentence = (loaded.startup != running).then(|| {
            format!(
                "{} has changed in {}: restart this peer to apply it",
                changed(&running, &loaded.startup),
                path.display()
            )
        });
        if pending.send_replace(sentence.clone()) != sentence
            && let Some(sentence) = sentence
        {
            error!("{sentence}");
        }
    }
}

fn stamp(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = std::fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

/// The sections that differ.
fn changed(before: &Startup, after: &Startup) -> String {
    let [before, after] = [before, after].map(|it| serde_json::to_value(it).unwrap_or_default());
    let sections =
        [&before, &after].into_iter().filter_map(|it| it.as_object()).flat_map(|it| it.keys());
    let differing: std::collections::BTreeSet<_> = sections
        .filter(|name| before.get(name) != after.get(name))
        .map(|name| format!("`{name}`"))
        .collect();
    // Secrets are not serialized.
    differing
        .into_iter()
        .reduce(|one, other| format!("{one}, {other}"))
        .unwrap_or_else(|| "a secret".to_owned())
}
