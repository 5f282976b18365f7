//! Bounds the heartbeats in flight to each peer. A vote counts only within [`RENEWAL_WINDOW`], so if heartbeats queued up at
//! a peer that is short of CPU, all of its votes would be late.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::time::Instant;

use super::RENEWAL_WINDOW;

const IN_FLIGHT_MAX: usize = 2;

/// When the calls in flight began, by peer.
#[derive(Default)]
pub(crate) struct Pacing(BTreeMap<String, Vec<Weak<Instant>>>);

impl Pacing {
    /// A permit to keep during the call; `None` if this heartbeat is to be skipped.
    pub(crate) fn admit(&mut self, peer: &str, now: Instant) -> Option<Arc<Instant>> {
        self.0.retain(|_, calls| {
            // A lost call must not hold back others until this peer counts as silent.
            calls.retain(|call| call.upgrade().is_some_and(|at| now < *at + 2 * RENEWAL_WINDOW));
            !calls.is_empty()
        });
        let calls = self.0.entry(peer.to_owned()).or_default();
        let permit = (calls.len() < IN_FLIGHT_MAX).then(|| Arc::new(now))?;
        calls.push(Arc::downgrade(&permit));
        Some(permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_peer_is_skipped_until_a_call_ends_or_is_lost() {
        let (mut pacing, now) = (Pacing::default(), Instant::now());
        let [first, _second] = ["a"; 2].map(|peer| pacing.admit(peer, now).unwrap());
        assert!(pacing.admit("a", now).is_none() && pacing.admit("b", now).is_some());
        drop(first);
        let _third = pacing.admit("a", now).unwrap();
        assert!(pacing.admit("a", now + RENEWAL_WINDOW).is_none());
        assert!(pacing.admit("a", now + 2 * RENEWAL_WINDOW).is_some());
    }
}
