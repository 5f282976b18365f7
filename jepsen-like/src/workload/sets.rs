//! `sets`: a grow-only set in the document. Each element has two parts, which are written atomically.

use std::time::Duration;

use tokio::time::sleep;

use super::RunContext;
use crate::journal::{Add, SetRead};
use crate::random::Random;

/// Users at once.
pub(crate) const CLIENTS: usize = 2;
/// Elements of one user: each makes every later read longer.
const ELEMENTS_MAX: u64 = 400;
/// Longest pause between two operations of a user.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// The share of operations that are reads.
const READ_PERCENT: usize = 20;

/// Adds and reads until told to stop.
pub(crate) async fn run(number: usize, setting: RunContext) {
    let user = u64::try_from(number).unwrap_or(0);
    let mut random = Random::for_client(setting.seed, 3000 + user);
    let mut count = 0;
    while !setting.stop.is_cancelled() {
        let peer = random.below(setting.peers());
        if random.percent(READ_PERCENT) || count == ELEMENTS_MAX {
            read(peer, &setting).await;
        } else {
            count += 1;
            let element = count * 10 + user;
            let start = setting.clock.now();
            let outcome = setting.client.add(peer, element).await;
            let end = setting.clock.now();
            setting.journal.open().adds.push(Add { peer, element, start, end, outcome });
        }
        let pause = random.up_to(PAUSE_MAX);
        let _stopped = setting.stop.run_until_cancelled(sleep(pause)).await;
    }
}

/// Reads the whole set through a peer; true if that was possible.
pub(crate) async fn read(peer: usize, setting: &RunContext) -> bool {
    let start = setting.clock.now();
    let Some((elements, halves)) = setting.client.elements(peer).await else { return false };
    let end = setting.clock.now();
    setting.journal.open().lists.push(SetRead { peer, start, end, elements, halves });
    true
}
