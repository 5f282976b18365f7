//! Flap damping: a peer that keeps losing addresses must be stable for ever longer before it gets one back for balance.
//!
//! The giving peer keeps the count, so it covers every cause, including crashes and peers of older releases.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use tokio::time::Instant;

use super::placement::Placement;

/// By the penalty, which counts the losses. Only a first planned stop is free.
const SETTLING: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(10));
/// A penalty is forgotten after this long without a change.
const MEMORY: Duration = Duration::from_mins(30);

#[derive(Default)]
pub(super) struct Damping(BTreeMap<String, History>);

struct History {
    /// The addresses for which the peer is a candidate, and whether it holds each.
    offers: BTreeMap<IpAddr, bool>,
    changed: Instant,
    penalty: u32,
}

impl Damping {
    pub(super) fn observe(
        &mut self,
        placement: &Placement<'_>,
        addresses: &[IpAddr],
        now: Instant,
    ) {
        let mut current: BTreeMap<&str, BTreeMap<IpAddr, bool>> = BTreeMap::new();
        for address in addresses {
            let holder = placement.holder(*address).map(|(name, _)| name);
            for name in placement.candidates(*address) {
                current.entry(name).or_default().insert(*address, holder == Some(name));
            }
        }
        self.0.retain(|name, history| {
            let offers = current.remove(name.as_str()).unwrap_or_default();
            let has_lost =
                history.offers.iter().any(|(ip, is_held)| *is_held && !offers.contains_key(ip));
            // A peer that is cut off sees all others fail.
            if has_lost && placement.has_quorum {
                let least = if placement.is_unready(name) { 1 } else { 2 };
                history.penalty = history.penalty.saturating_add(1).max(least);
            }
            if !history.offers.keys().eq(offers.keys()) {
                history.changed = now;
            }
            history.offers = offers;
            now < history.changed + MEMORY
        });
        for (name, offers) in current {
            self.0.insert(name.to_owned(), History { offers, changed: now, penalty: 0 });
        }
    }

    pub(super) fn is_settled(&self, name: &str, now: Instant) -> bool {
        self.0.get(name).is_some_and(|history| {
            now >= history.changed + SETTLING.base_delay(history.penalty.saturating_sub(1))
        })
    }
}
