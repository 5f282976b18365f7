//! Paces every wait for a condition. The tests in `cluster/tests` include this file too.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The deadline of a wait, and the length of its next pause.
pub(crate) struct Wait {
    deadline: Instant,
    pause: Duration,
    pause_max: Duration,
}

impl Wait {
    /// Its pauses grow, so that a long wait leaves the CPU to the peers.
    pub(crate) fn new(limit: Duration) -> Self {
        Self { deadline: Instant::now() + limit, pause: PAUSE_MIN, pause_max: PAUSE_MAX }
    }

    /// Its pauses stay short: for a state that passes quickly, or one that the probes themselves bring about.
    pub(crate) fn frequent(limit: Duration) -> Self {
        Self { pause_max: PAUSE_MIN, ..Self::new(limit) }
    }

    /// Pauses after a failed probe, or returns `false` if the deadline has passed.
    #[must_use]
    pub(crate) async fn pause(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        sleep(self.pause).await;
        self.pause = self.pause_max.min(self.pause * 3 / 2);
        true
    }
}
