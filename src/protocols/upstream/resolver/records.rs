//! The addresses of one name, as they follow from a series of answers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Listing, Target};

/// How long an address is kept while lookups fail.
pub(super) const STALE_MAX: Duration = Duration::from_hours(1);
/// Further addresses of a name are ignored.
pub(super) const RECORDS_MAX: usize = 512;
/// A name rotates through subsets of its addresses if this many of its last eight answers brought back a missing one,
/// and one address has returned twice. Rolling maintenance returns each only once.
const RETURNS_FOR_ROTATION: u32 = 3;
/// For how many answers a missing address is remembered and, if the name rotates, keeps its sessions.
const MISSES_MAX: u8 = 12;

/// The result of a successful lookup.
#[derive(Debug)]
pub(super) struct Answer {
    /// With its search domain.
    pub(super) full_name: Arc<str>,
    pub(super) records: Vec<Record>,
    /// Hosts for which a query failed, and which therefore keep their earlier addresses.
    pub(super) incomplete: Vec<Arc<str>>,
    pub(super) ttl: Duration,
    pub(super) stale_max: Duration,
}

#[derive(Debug, Clone)]
pub(super) struct Record {
    /// The name itself, or the target of an SRV record.
    pub(super) host: Arc<str>,
    /// The port is 0 without SRV.
    pub(super) address: SocketAddr,
    pub(super) priority: u16,
    pub(super) weight: u16,
    /// The host also has addresses of a preferred family.
    pub(super) is_fallback: bool,
}

impl Answer {
    /// The family of the first address is preferred.
    pub(super) fn of_host(host: &str, addresses: &[SocketAddr], ttl: Duration) -> Self {
        let full_name: Arc<str> = host.into();
        let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
        let record = |&address: &SocketAddr| Record {
            host: Arc::clone(&full_name),
            address,
            priority: 0,
            weight: 1,
            is_fallback: address.is_ipv4() != prefers_ipv4,
        };
        let records = addresses.iter().map(record).collect();
        Self { full_name, records, incomplete: Vec::new(), ttl, stale_max: STALE_MAX }
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    full_name: Option<Arc<str>>,
    /// Those of the last answer in its order, then those that it lacked.
    known: Vec<Known>,
    /// One bit for each recent answer: whether it brought back a missing address.
    returns: u8,
    preferred: Option<SocketAddr>,
}

#[derive(Debug)]
struct Known {
    record: Record,
    listing: Listing,
    expires: Instant,
    /// Consecutive answers without it.
    misses: u8,
    /// How often it has come back since the name was last stable.
    returns: u8,
}

impl Records {
    pub(super) fn update(&mut self, answer: Answer, now: Instant) {
        let mut missing = std::mem::take(&mut self.known);
        self.returns <<= 1;
        for record in answer.records.into_iter().take(RECORDS_MAX) {
            let is_same = |known: &Known| known.record.address == record.address;
            if self.known.iter().any(is_same) {
                continue;
            }
            let earlier = missing.iter().position(is_same).map(|index| missing.remove(index));
            let has_returned = earlier.as_ref().is_some_and(|known| known.misses > 0);
            self.returns |= u8::from(has_returned && !record.is_fallback);
            let returns = earlier
                .as_ref()
                .filter(|_| self.returns != 0)
                .map_or(0, |it| it.returns.saturating_add(has_returned.into()));
            let listing = earlier.map_or_default(|known| known.listing);
            listing.set_removed(false);
            self.known.push(Known {
                record,
                listing,
                expires: now + answer.stale_max,
                misses: 0,
                returns,
            });
        }
        let rotates = self.returns.count_ones() >= RETURNS_FOR_ROTATION
            && self.known.iter().chain(&missing).any(|known| known.returns > 1);
        for mut known in missing {
            let is_in_doubt = answer.incomplete.contains(&known.record.host) && now < known.expires;
            known.misses += u8::from(!is_in_doubt);
            let is_forgotten = known.misses > MISSES_MAX || self.known.len() >= RECORDS_MAX;
            if is_forgotten || !(rotates || is_in_doubt) {
                known.listing.set_removed(true);
            }
            if !is_forgotten {
                self.known.push(known);
            }
        }
        self.full_name = Some(answer.full_name);
    }

    pub(super) fn remove_all(&mut self) {
        for known in &self.known {
            known.listing.set_removed(true);
        }
        self.returns = 0;
    }

    /// Removes the addresses that no answer has confirmed for too long. Returns whether there were any.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let before = self.listed().count();
        for known in self.known.iter().filter(|known| known.expires <= now) {
            known.listing.set_removed(true);
        }
        self.listed().count() != before
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed().next().is_none()
    }

    /// The name under which the current addresses were found.
    pub(super) fn full_name(&self) -> Option<Arc<str>> {
        self.full_name.clone().filter(|_| !self.is_empty())
    }

    /// A `port` other than 0 replaces those of the records.
    pub(super) fn targets(&self, port: u16) -> Vec<Target> {
        let target = |Known { record, misses, .. }: &Known| Target {
            is_withdrawn: *misses > 0,
            address: with_port(record.address, port),
            priority: record.priority,
            weight: record.weight,
            fallback: self.fallback_of(record).map(|address| with_port(address, port)),
        };
        let kept =
            self.known.iter().filter(|it| !it.listing.is_removed() && !it.record.is_fallback);
        let mut targets: Vec<_> = kept.map(target).collect();
        targets.sort_by_key(|target| (target.address, target.priority));
        targets.dedup_by_key(|target| target.address);
        targets.sort_by_key(|target| target.priority);
        targets
    }

    /// By priority; within one, the address that last worked, and then both families in turn (RFC 8305, section 4).
    pub(super) fn dial_order(&self, port: u16) -> Vec<SocketAddr> {
        let mut ranked = Vec::new();
        for is_fallback in [false, true] {
            let family = self.listed().filter(|record| record.is_fallback == is_fallback);
            for (index, record) in family.enumerate() {
                let address = with_port(record.address, port);
                ranked.push(((record.priority, self.preferred != Some(address), index), address));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, address)| address).collect()
    }

    pub(super) fn prefer(&mut self, address: SocketAddr) {
        self.preferred = Some(address);
    }

    pub(super) fn listing(&self, address: SocketAddr, port: u16) -> Option<Listing> {
        let known = self.known.iter().find(|it| with_port(it.record.address, port) == address)?;
        Some(known.listing.clone())
    }

    pub(super) fn fallback(&self, address: SocketAddr) -> Option<SocketAddr> {
        let record = self.listed().find(|it| !it.is_fallback && it.address.ip() == address.ip())?;
        Some(with_port(self.fallback_of(record)?, address.port()))
    }

    /// Pairs the addresses of both families by rank, so that the load stays spread if only the fallbacks work.
    fn fallback_of(&self, record: &Record) -> Option<SocketAddr> {
        let family = |is_fallback: bool| {
            self.listed()
                .filter(move |it| it.is_fallback == is_fallback && it.host == record.host)
                .map(|it| it.address)
                .filter(|address| address.port() == record.address.port())
        };
        let mut fallbacks: Vec<_> = family(true).collect();
        if fallbacks.is_empty() {
            return None;
        }
        fallbacks.sort_unstable();
        let rank = family(false).filter(|address| *address < record.address).count();
        fallbacks.get(rank % fallbacks.len()).copied()
    }

    fn listed(&self) -> impl Iterator<Item = &Record> {
        self.known
            .iter()
            .filter(|known| known.misses == 0 && !known.listing.is_removed())
            .map(|known| &known.record)
    }
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    if port != 0 {
        address.set_port(port);
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 80).into()
    }

    fn answer(numbers: &[u8]) -> Answer {
        let addresses: Vec<_> = numbers.iter().copied().map(address).collect();
        Answer::of_host("app.test", &addresses, Duration::ZERO)
    }

    fn after(records: &mut Records, answer: Answer) -> Vec<SocketAddr> {
        records.update(answer, Instant::now());
        records.targets(80).iter().map(|target| target.address).collect()
    }

    #[test]
    fn a_move_and_its_rollback_are_followed_at_once() {
        let mut records = Records::default();
        assert_eq!(after(&mut records, answer(&[2, 1, 2])), [1, 2].map(address));
        let listing = records.listing(address(1), 80).unwrap();
        assert_eq!(after(&mut records, answer(&[3])), [address(3)]);
        assert!(listing.is_removed());
        assert_eq!(after(&mut records, answer(&[1, 2])), [1, 2].map(address));
    }

    #[test]
    fn rotating_subsets_keep_their_sessions_until_the_rotation_ends() {
        let mut records = Records::default();
        for round in 0..30 {
            let targets = after(&mut records, answer(&[round % 3]));
            assert!(round < 7 || targets.len() == 3, "{round}: {targets:?}");
            let listed = records.targets(80).into_iter().filter(|it| !it.is_withdrawn);
            assert_eq!(listed.map(|it| it.address).collect::<Vec<_>>(), [address(round % 3)]);
        }
        for _ in 0..5 {
            after(&mut records, answer(&[9]));
        }
        assert_eq!(after(&mut records, answer(&[9])), [address(9)]);
    }

    #[test]
    fn rolling_maintenance_is_no_rotation() {
        let mut records = Records::default();
        for absent in 0..9 {
            let present: Vec<_> = (1..9).filter(|number| *number != absent).collect();
            assert!(!after(&mut records, answer(&present)).contains(&address(absent)));
        }
    }

    #[test]
    fn a_host_whose_query_failed_keeps_its_addresses() {
        let mut records = Records::default();
        after(&mut records, answer(&[1]));
        let without = |host: &str| Answer { incomplete: vec![host.into()], ..answer(&[2]) };
        assert_eq!(after(&mut records, without("app.test")), [1, 2].map(address));
        assert_eq!(after(&mut records, without("other.test")), [address(2)]);
    }

    #[test]
    fn the_second_family_is_a_fallback() {
        let all: [SocketAddr; 4] =
            ["10.0.0.2:80", "10.0.0.1:80", "[::1]:80", "[::2]:80"].map(|it| it.parse().unwrap());
        let mut records = Records::default();
        let targets = after(&mut records, Answer::of_host("app.test", &all, Duration::ZERO));
        assert_eq!(targets, [all[1], all[0]]);
        assert_eq!(records.fallback(all[0]), Some(all[3]));
        assert_eq!(records.fallback(all[1]), Some(all[2]));
        assert_eq!(records.dial_order(80), [all[0], all[2], all[1], all[3]]);
        records.prefer(all[3]);
        assert_eq!(records.dial_order(80)[0], all[3]);
    }
}
