//! Limits for each client network: the rate of UDP responses, whose destination may be forged, and TCP connections.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Networks share the buckets by a keyed hash, so that forged sources cost no memory and cannot evict a bucket.
const BUCKETS: usize = 1 << 14;
const CONNECTIONS_MAX: usize = 512;
const CONNECTIONS_PER_NETWORK_MAX: usize = 32;

/// The /24 or /56 of a client.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & !0xff).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 72)).into(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Respond,
    /// A real resolver then uses TCP; the victim of a forged query receives no more bytes than were sent.
    Truncate,
    Drop,
}

/// The generic cell rate algorithm, with a burst of one second.
pub(super) struct RateLimit {
    /// `None` turns the limit off.
    cost: Option<Duration>,
    hasher: RandomState,
    buckets: Vec<Bucket>,
}

#[derive(Clone)]
struct Bucket {
    full_at: Instant,
    truncated_last: bool,
}

impl RateLimit {
    pub(super) fn new(per_second: u32, now: Instant) -> Self {
        Self {
            cost: Duration::from_secs(1).checked_div(per_second),
            hasher: RandomState::new(),
            buckets: vec![Bucket { full_at: now, truncated_last: false }; BUCKETS],
        }
    }

    pub(super) fn check(&mut self, client: IpAddr, now: Instant) -> Verdict {
        let index = usize::try_from(self.hasher.hash_one(network(client)) % BUCKETS as u64);
        let bucket = index.ok().and_then(|index| self.buckets.get_mut(index));
        let (Some(cost), Some(bucket)) = (self.cost, bucket) else { return Verdict::Respond };
        let full_at = bucket.full_at.max(now) + cost;
        if full_at <= now + Duration::from_secs(1) {
            bucket.full_at = full_at;
            return Verdict::Respond;
        }
        bucket.truncated_last = !bucket.truncated_last;
        if bucket.truncated_last { Verdict::Truncate } else { Verdict::Drop }
    }
}

/// Open TCP connections by network.
#[derive(Default, Clone)]
pub(super) struct Connections(Arc<Mutex<HashMap<IpAddr, usize>>>);

pub(super) struct Permit {
    connections: Connections,
    network: IpAddr,
}

impl Connections {
    pub(super) fn admit(&self, client: IpAddr) -> Option<Permit> {
        let (network, mut open) = (network(client), self.0.lock());
        if open.values().sum::<usize>() >= CONNECTIONS_MAX
            || open.get(&network).is_some_and(|count| *count >= CONNECTIONS_PER_NETWORK_MAX)
        {
            return None;
        }
        *open.entry(network).or_default() += 1;
        Some(Permit { connections: self.clone(), network })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.connections.0.lock();
        if let Some(count) = open.remove(&self.network).filter(|count| *count > 1) {
            open.insert(self.network, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Drop, Respond, Truncate};
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_network_over_its_rate_is_truncated_and_dropped_in_turn() {
        let now = Instant::now();
        let mut limit = RateLimit::new(2, now);
        let clients = ["192.0.2.1", "192.0.2.2", "::ffff:192.0.2.3", "192.0.2.4", "192.0.2.5"];
        let verdicts = clients.map(|client| limit.check(ip(client), now));
        assert_eq!(verdicts, [Respond, Respond, Truncate, Drop, Truncate]);
        // One of them may share the bucket.
        assert!(["192.0.3.1", "192.0.4.1"].iter().any(|it| limit.check(ip(it), now) == Respond));
        let later = now + Duration::from_millis(500);
        assert_eq!([0; 2].map(|_| limit.check(ip("192.0.2.1"), later)), [Respond, Drop]);
        let mut off = RateLimit::new(0, now);
        assert!((0..1000).all(|_| off.check(ip("192.0.2.1"), now) == Respond));
        assert_eq!(network(ip("2001:db8:0:12ff::1")), ip("2001:db8:0:1200::"));
    }

    #[test]
    fn connections_are_limited_for_each_network_and_in_total() {
        let connections = Connections::default();
        let from = |network: u8| connections.admit(IpAddr::from([10, 0, network, 1]));
        let first: Vec<_> = (0..100).filter_map(|_| from(0)).collect();
        assert_eq!(first.len(), CONNECTIONS_PER_NETWORK_MAX);
        let rest: Vec<_> = (1..=255).flat_map(|it| [it; 3]).filter_map(from).collect();
        assert_eq!(first.len() + rest.len(), CONNECTIONS_MAX);
        drop((first, rest));
        assert!(connections.0.lock().is_empty());
    }
}
