//! Records stalls of the harness itself. Its relays and upstream servers stall with it, and these records are the only
//! grounds on which a checker exempts a delay.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::history::{Clock, Span};
use crate::journal::Journal;

const TICK: Duration = Duration::from_millis(50);
/// A tick that is later than this is a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(250);

/// Runs until it is dropped.
pub(crate) async fn record(clock: Clock, journal: Arc<Journal>) {
    loop {
        let from = clock.now().after(TICK);
        sleep(TICK).await;
        let late = Span { from, to: clock.now() };
        if late.length() > STALL_THRESHOLD {
            journal.open().stalls.push(late);
        }
    }
}
