//! Decides which orders may start. Renewals and new certificates are limited apart, because CAs exempt renewals from their
//! limit on new orders.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::pacer::Pacer;
use super::state::Place;

/// Orders at the same time.
const JOBS_MAX: usize = 25;
/// Of these, renewals or new certificates: neither keeps the other waiting.
const KIND_MAX: usize = 20;
/// `onDemand.maxOrders` is for this time, as Let's Encrypt's limit on new orders.
const ON_DEMAND_PERIOD: Duration = Duration::from_hours(3);

/// Why a certificate is ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Renewal,
    Configured,
    OnDemand,
}

impl Cause {
    fn is_renewal(self) -> bool {
        self == Self::Renewal
    }
}

/// Why an order cannot start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Until another ends.
    Busy,
    /// The CA has limited the account.
    Paused(Duration),
    /// `onDemand.maxOrders` is used up.
    Quota(Duration),
}

/// A slow start after the CA has limited the account.
struct Limit {
    until: Instant,
    /// Orders at the same time; each success doubles it.
    room: usize,
}

#[derive(Default)]
pub(crate) struct Lanes {
    /// The orders that are being carried out, with their names.
    pub running: BTreeMap<Place, Vec<String>>,
    is_renewal: BTreeMap<Place, bool>,
    /// By resolver and whether it is for renewals.
    limits: BTreeMap<(String, bool), Limit>,
    quotas: BTreeMap<String, Pacer>,
}

impl Lanes {
    pub(crate) fn set_quota(&mut self, resolver: &str, orders: u32) {
        let orders = orders.max(1);
        self.quotas.insert(resolver.to_owned(), Pacer::new(ON_DEMAND_PERIOD / orders, orders));
    }

    pub(crate) fn start(
        &mut self,
        place: &Place,
        names: &[String],
        cause: Cause,
    ) -> Result<(), Wait> {
        let now = Instant::now();
        let limit = self.limits.get(&(place.0.clone(), cause.is_renewal()));
        if let Some(limit) = limit.filter(|limit| limit.until > now) {
            return Err(Wait::Paused(limit.until - now));
        }
        let alike = || self.is_renewal.iter().filter(|(_, it)| **it == cause.is_renewal());
        let own = alike().filter(|(other, _)| other.0 == place.0).count();
        if self.running.len() >= JOBS_MAX
            || alike().count() >= KIND_MAX
            || limit.is_some_and(|it| own >= it.room)
        {
            return Err(Wait::Busy);
        }
        if let Some(quota) = self.quotas.get_mut(&place.0).filter(|_| cause == Cause::OnDemand) {
            match quota.delay(now) {
                Duration::ZERO => drop(quota.reserve(now)),
                delay => return Err(Wait::Quota(delay)),
            }
        }
        self.running.insert(place.clone(), names.to_vec());
        self.is_renewal.insert(place.clone(), cause.is_renewal());
        Ok(())
    }

    pub(crate) fn end(&mut self, place: &Place) {
        self.running.remove(place);
        self.is_renewal.remove(place);
    }

    /// The CA has limited the account. A limit that even renewals run into is one for new certificates, too.
    pub(crate) fn pause(&mut self, resolver: &str, cause: Cause, wait: Duration) {
        for is_renewal in [false, cause.is_renewal()] {
            let limit = Limit { until: Instant::now() + wait, room: 1 };
            self.limits.insert((resolver.to_owned(), is_renewal), limit);
        }
    }

    /// After a success: the CA has room again.
    pub(crate) fn widen(&mut self, resolver: &str, cause: Cause) {
        if let Some(limit) = self.limits.get_mut(&(resolver.to_owned(), cause.is_renewal())) {
            limit.room = limit.room.saturating_mul(2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 30 orders start.
    fn started(lanes: &mut Lanes, cause: Cause) -> usize {
        let places = (0..30).map(|number| ("le".to_owned(), format!("{cause:?}{number}")));
        places.filter(|place| lanes.start(place, &[], cause).is_ok()).count()
    }

    #[test]
    fn neither_kind_takes_all_places() {
        for causes in [[Cause::Configured, Cause::Renewal], [Cause::Renewal, Cause::OnDemand]] {
            let mut lanes = Lanes::default();
            assert_eq!(causes.map(|cause| started(&mut lanes, cause)), [20, 5]);
        }
    }

    #[test]
    fn a_limit_on_new_orders_does_not_delay_renewals() {
        let after = |cause, wait| {
            let mut lanes = Lanes::default();
            lanes.pause("le", cause, wait);
            [Cause::Configured, Cause::Renewal].map(|cause| started(&mut lanes, cause))
        };
        assert_eq!(after(Cause::Configured, Duration::from_hours(1)), [0, 20]);
        assert_eq!(after(Cause::Renewal, Duration::from_hours(1)), [0, 0]);
        assert_eq!(after(Cause::Renewal, Duration::ZERO), [1, 1], "a slow start");
    }

    #[test]
    fn the_quota_limits_only_on_demand_orders() {
        let mut lanes = Lanes::default();
        lanes.set_quota("le", 3);
        assert_eq!([Cause::OnDemand, Cause::Configured].map(|it| started(&mut lanes, it)), [3, 17]);
    }
}
