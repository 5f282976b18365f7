//! Limits the rate of full UDP responses to each client network, because their destination may be forged.
//!
//! Above the limit, every query still gets a truncated response: resolvers shun a server that drops queries, and the victim of
//! a forged query receives no more bytes than were sent.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::time::Instant;

/// Networks share the buckets by a keyed hash, so that forged sources cost no memory and cannot evict a bucket.
const BUCKETS: usize = 1 << 14;

/// The /24 or /56 of a client.
fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & !0xff).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 72)).into(),
    }
}

/// The generic cell rate algorithm, with a burst of one second.
pub(super) struct RateLimit {
    /// `None` turns the limit off.
    cost: Option<Duration>,
    hasher: RandomState,
    /// When each is full again.
    buckets: Vec<Instant>,
}

impl RateLimit {
    pub(super) fn new(per_second: u32, now: Instant) -> Self {
        Self {
            cost: Duration::from_secs(1).checked_div(per_second),
            hasher: RandomState::new(),
            buckets: vec![now; BUCKETS],
        }
    }

    pub(super) fn admit(&mut self, client: IpAddr, now: Instant) -> bool {
        let index = usize::try_from(self.hasher.hash_one(network(client)) % BUCKETS as u64);
        let bucket = index.ok().and_then(|index| self.buckets.get_mut(index));
        let (Some(cost), Some(bucket)) = (self.cost, bucket) else { return true };
        let full_at = now.max(*bucket) + cost;
        let is_admitted = full_at <= now + Duration::from_secs(1);
        if is_admitted {
            *bucket = full_at;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn each_network_has_its_own_rate() {
        let now = Instant::now();
        let mut limit = RateLimit::new(2, now);
        let clients = ["192.0.2.1", "192.0.2.2", "::ffff:192.0.2.3", "192.0.2.4"];
        assert_eq!(clients.map(|client| limit.admit(ip(client), now)), [true, true, false, false]);
        // One of them may share the bucket.
        assert!(["192.0.3.1", "192.0.4.1"].iter().any(|it| limit.admit(ip(it), now)));
        let later = now + Duration::from_millis(500);
        assert_eq!([0; 2].map(|_| limit.admit(ip("192.0.2.1"), later)), [true, false]);
        let mut off = RateLimit::new(0, now);
        assert!((0..1000).all(|_| off.admit(ip("192.0.2.1"), now)));
        assert_eq!(network(ip("2001:db8:0:12ff::1")), ip("2001:db8:0:1200::"));
    }
}
