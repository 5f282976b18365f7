//! Logs what `pontoon check` would say of the active configuration, each finding once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_compile::{Advice, Settings, Severity};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::follow::View;

/// It looks at all objects, so it rests this many times as long as that took.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Follows the plans until `stop`.
pub async fn log(view: View, settings: watch::Receiver<Arc<Settings>>, stop: CancellationToken) {
    stop.run_until_cancelled(follow(view, settings)).await;
}

async fn follow(view: View, settings: watch::Receiver<Arc<Settings>>) {
    let (mut changed, mut plans, mut logged) = (view.changed(), 0, BTreeSet::new());
    loop {
        changed.borrow_and_update();
        let now = view.load();
        if now.plans != plans {
            plans = now.plans;
            let (started, settings) = (Instant::now(), settings.borrow().clone());
            let advise = move || now.compiled.cached_advice(&settings).clone();
            let Ok(found) = tokio::task::spawn_blocking(advise).await else { return };
            found.difference(&logged).for_each(write);
            logged = found;
            sleep(PAUSE_MIN.max(PAUSE_FACTOR * started.elapsed())).await;
        } else {
            // It would keep a replaced plan in memory.
            drop(now);
        }
        if changed.changed().await.is_err() {
            return;
        }
    }
}

fn write(Advice { severity, kind, name, reason }: &Advice) {
    match severity {
        Severity::Error | Severity::Weak => error!("{kind} {name}: {reason}"),
        Severity::Warning => warn!("{kind} {name}: {reason}"),
    }
}
