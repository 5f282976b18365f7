//! Which peer sends the messages of a webhook.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// After this many failures it is another peer's turn: its way to the receiver may work.
pub(crate) const ATTEMPTS_PER_TURN: u32 = 3;
/// How long a peer waits for missing ones before it takes over. It outlasts a binary upgrade.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);

/// What peers compare.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Standing {
    pub(crate) is_sender: bool,
    /// Failed deliveries in a row.
    pub(crate) failures: u32,
}

impl Standing {
    /// The lowest sends. A sender stays one, so a peer that returns disturbs no delivery.
    fn rank(self, peer: &str) -> (u32, bool, &str) {
        (self.failures / ATTEMPTS_PER_TURN, !self.is_sender, peer)
    }
}

/// The responses of the other peers that have the webhook.
#[derive(Default)]
pub(crate) struct Rivals {
    pub(crate) standings: Vec<(String, Standing)>,
    pub(crate) some_are_missing: bool,
}

#[derive(Default)]
pub(crate) struct Candidacy {
    best_since: Option<Instant>,
}

impl Candidacy {
    /// Whether the peer `name` is the sender from now on.
    pub(crate) fn decide(
        &mut self,
        name: &str,
        own: Standing,
        rivals: &Rivals,
        now: Instant,
    ) -> bool {
        if rivals.standings.iter().any(|(peer, it)| it.rank(peer) < own.rank(name)) {
            self.best_since = None;
            return false;
        }
        let has_waited = now - *self.best_since.get_or_insert(now) >= TAKEOVER_DELAY;
        let is_vacant = !rivals.standings.iter().any(|(_, it)| it.is_sender);
        own.is_sender || (is_vacant && (has_waited || !rivals.some_are_missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sender_stays_until_it_fails() {
        let decide = |name: &str, own, other| {
            Candidacy::default().decide(
                name,
                own,
                &Rivals { standings: vec![("b".to_owned(), other)], some_are_missing: false },
                Instant::now(),
            )
        };
        let [idle, sender, failing, resigned] = [(false, 0), (true, 2), (true, 3), (false, 3)]
            .map(|(is_sender, failures)| Standing { is_sender, failures });
        assert!(decide("a", idle, idle) && !decide("c", idle, idle));
        assert!(!decide("a", idle, sender) && decide("c", sender, idle));
        assert!(decide("a", sender, sender) && !decide("c", sender, sender));
        assert!(
            !decide("a", failing, idle)
                && !decide("c", idle, failing)
                && decide("c", idle, resigned)
        );
    }

    #[test]
    fn a_missing_peer_is_waited_for() {
        let (mut candidacy, now) = (Candidacy::default(), Instant::now());
        let rivals = Rivals { some_are_missing: true, ..Rivals::default() };
        assert!(!candidacy.decide("a", Standing::default(), &rivals, now));
        assert!(candidacy.decide("a", Standing::default(), &rivals, now + TAKEOVER_DELAY));
    }
}
