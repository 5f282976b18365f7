//! The failures of clients at all peers, and the bans that follow from them until they are records.
//!
//! Every table is bounded. A flood of addresses displaces those that have been quiet for longest.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_base::recent::Recent;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const CLIENTS_MAX: usize = 100_000;
const BANS_MAX: usize = 100_000;
/// Clients in one message to the other peers.
const UNSENT_MAX: usize = 2000;
const UNSTORED_MAX: usize = 10_000;
/// Parts of a window. A failure counts for at least all but one of them.
const SLOTS: u32 = 16;

/// When a client is banned, and for how long. Messages carry it, so peers need not have the same plan yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rule {
    /// The qualified name of the middleware.
    pub scope: Arc<str>,
    pub max_failures: u16,
    pub window: Duration,
    pub duration: Duration,
    pub reason: String,
}

pub(crate) type Client = (Arc<Rule>, IpNet);
type Banned = (Arc<str>, IpNet);

/// A sliding window, newest slot first.
struct Failures {
    slots: [u16; SLOTS as usize],
    /// When the first slot began.
    start: Instant,
}

impl Failures {
    /// The sum with `count` more.
    fn add(&mut self, count: u16, window: Duration, now: Instant) -> u32 {
        let slot = window / SLOTS;
        if now >= self.start + window {
            *self = Self { slots: Default::default(), start: now };
        }
        for _ in 0..SLOTS {
            if now >= self.start + slot {
                self.slots.rotate_right(1);
                (self.slots[0], self.start) = (0, self.start + slot);
            }
        }
        self.slots[0] = self.slots[0].saturating_add(count);
        self.slots.iter().copied().map(u32::from).sum()
    }
}

#[derive(Clone)]
pub(crate) struct Provisional {
    pub(crate) rule: Arc<Rule>,
    pub(crate) network: IpNet,
    pub(crate) until: Instant,
}

pub(crate) struct Tally {
    failures: Recent<Client, Failures>,
    bans: Recent<Banned, Provisional>,
    /// This peer's own failures that the others do not have yet.
    unsent: HashMap<Client, u16>,
    /// Bans that may need a record, with the time at which they began.
    unstored: VecDeque<(Banned, Instant)>,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            failures: Recent::new(CLIENTS_MAX),
            bans: Recent::new(BANS_MAX),
            unsent: HashMap::new(),
            unstored: VecDeque::new(),
        }
    }
}

impl Tally {
    /// Counts a failure at this peer. True if the client is banned now.
    pub(crate) fn fail(&mut self, client: Client, now: Instant) -> bool {
        if self.is_banned(&client.0.scope, client.1, now) {
            return true;
        }
        if self.unsent.len() < UNSENT_MAX || self.unsent.contains_key(&client) {
            let unsent = self.unsent.entry(client.clone()).or_default();
            *unsent = unsent.saturating_add(1);
        }
        self.count(client, 1, now)
    }

    /// Counts failures, wherever they were. True if the client is banned now.
    pub(crate) fn count(&mut self, client: Client, count: u16, now: Instant) -> bool {
        let (rule, network) = client;
        let client = (rule.clone(), network);
        if self.is_banned(&rule.scope, network, now) {
            return true;
        }
        let sum = match self.failures.get(&client) {
            Some(failures) => failures.add(count, rule.window, now),
            None => self
                .failures
                .insert(client.clone(), Failures { slots: Default::default(), start: now }, 1)
                .add(count, rule.window, now),
        };
        if sum < rule.max_failures.into() {
            return false;
        }
        self.failures.remove(&client);
        let banned = (rule.scope.clone(), network);
        if self.unstored.len() < UNSTORED_MAX {
            self.unstored.push_back((banned.clone(), now));
        }
        self.bans.insert(banned, Provisional { until: now + rule.duration, rule, network }, 1);
        true
    }

    pub(crate) fn is_banned(&mut self, scope: &Arc<str>, network: IpNet, now: Instant) -> bool {
        self.has_bans()
            && self.bans.get(&(scope.clone(), network)).is_some_and(|ban| now < ban.until)
    }

    pub(crate) fn has_bans(&self) -> bool {
        !self.bans.is_empty()
    }

    pub(crate) fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    pub(crate) fn bans(&self) -> Vec<Provisional> {
        self.bans.iter().map(|(_, ban)| ban.clone()).collect()
    }

    pub(crate) fn take_unsent(&mut self) -> HashMap<Client, u16> {
        std::mem::take(&mut self.unsent)
    }

    /// Up to `most` bans that began before `time`, and are still provisional.
    pub(crate) fn take_unstored(&mut self, time: Instant, most: usize) -> Vec<Provisional> {
        let mut taken = Vec::new();
        while taken.len() < most
            && let Some((banned, _)) = self.unstored.pop_front_if(|(_, began)| *began <= time)
        {
            taken.extend(self.bans.get(&banned).cloned());
        }
        taken
    }

    pub(crate) fn store_later(&mut self, bans: Vec<Provisional>, now: Instant) {
        let room = UNSTORED_MAX.saturating_sub(self.unstored.len());
        self.unstored.extend(
            bans.into_iter().take(room).map(|ban| ((ban.rule.scope.clone(), ban.network), now)),
        );
    }

    /// This only frees memory: failures outside their window do not count anyway.
    pub(crate) fn sweep_failures(&mut self, now: Instant) {
        self.failures.retain(|(rule, _), failures| now < failures.start + rule.window);
    }

    /// Forgets the bans that have ended, and those that `is_stored`.
    pub(crate) fn sweep(&mut self, now: Instant, is_stored: impl Fn(&Provisional) -> bool) {
        self.bans.retain(|_, ban| now < ban.until && !is_stored(ban));
        if !self.has_bans() {
            self.unstored.clear();
        }
    }

    /// Gives the clients within `lifted` a clean start. Returns how many were banned.
    pub(crate) fn forget(&mut self, lifted: IpNet) -> usize {
        let before = self.bans.iter().count();
        self.failures.retain(|(_, network), _| !lifted.contains(network));
        self.unsent.retain(|(_, network), _| !lifted.contains(network));
        self.bans.retain(|(_, network), _| !lifted.contains(network));
        before - self.bans.iter().count()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn client(address: u32) -> Client {
        let rule = Rule {
            scope: "m@file".into(),
            max_failures: 3,
            window: 16 * SECOND,
            duration: 60 * SECOND,
            reason: String::new(),
        };
        (Arc::new(rule), IpAddr::from(Ipv4Addr::from_bits(address)).into())
    }

    #[test]
    fn the_window_slides_and_the_ban_ends() {
        let (mut tally, start) = (Tally::default(), Instant::now());
        let fails =
            [0, 10, 17, 30, 31].map(|second| tally.fail(client(1), start + second * SECOND));
        assert_eq!(fails, [false, false, false, false, true]);
        let (rule, network) = client(1);
        assert!(tally.is_banned(&rule.scope, network, start + 90 * SECOND));
        assert!(!tally.is_banned(&"other@file".into(), network, start + 90 * SECOND));
        assert!(!tally.fail(client(1), start + 91 * SECOND), "it starts again from none");
    }

    #[test]
    fn failures_of_other_peers_add_up_and_are_not_sent_on() {
        let (mut tally, now) = (Tally::default(), Instant::now());
        assert!(!tally.count(client(1), 2, now));
        assert!(tally.fail(client(1), now));
        assert_eq!(tally.take_unsent(), HashMap::from([(client(1), 1)]));
        assert_eq!(tally.forget(client(1).1), 1);
        assert!(tally.take_unstored(now, 10).is_empty(), "a lifted ban is not stored");
    }

    #[test]
    fn a_flood_is_bounded_and_hides_no_steady_attacker() {
        let (mut tally, now, (rule, steady)) = (Tally::default(), Instant::now(), client(0));
        for address in 1..=250_000_u32 {
            let flooding = (rule.clone(), IpAddr::from(Ipv4Addr::from_bits(address)).into());
            tally.fail(flooding.clone(), now);
            if address % 2 == 0 {
                tally.count(flooding, 2, now);
            }
            if address % 20_000 == 0 {
                assert_eq!(tally.fail((rule.clone(), steady), now), address >= 60_000);
            }
        }
        assert!(
            tally.failures.iter().count() <= CLIENTS_MAX && tally.bans.iter().count() <= BANS_MAX
        );
        assert_eq!((tally.unsent.len(), tally.unstored.len()), (UNSENT_MAX, UNSTORED_MAX));
    }
}
