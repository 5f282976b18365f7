//! Ctrl-C during a run.

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::output;

/// What a user wants who interrupts a run. The first time, that no more faults begin: what was seen is judged.
/// The second time, that it breaks off.
#[derive(Clone, Default)]
pub(crate) struct Interrupt {
    pub(crate) enough: CancellationToken,
    pub(crate) at_once: CancellationToken,
}

impl Interrupt {
    /// Watches for it in a task of `tasks`.
    pub(crate) fn watch(tasks: &mut JoinSet<()>) -> Self {
        let interrupt = Self::default();
        let told = interrupt.clone();
        tasks.spawn(async move {
            for (token, text) in [
                (
                    told.enough,
                    "interrupted: no more faults; the verdict follows. Interrupt again to abort \
                     the run",
                ),
                (told.at_once, "interrupted again"),
            ] {
                if tokio::signal::ctrl_c().await.is_err() {
                    return;
                }
                output::line(text);
                token.cancel();
            }
        });
        interrupt
    }
}
