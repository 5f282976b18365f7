//! A circuit breaker for each CA of each resolver.
//!
//! An outage ends when a probe succeeds, so that no visitor's order has to find out. A limit ends by time, with a slow start.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use pontoon_base::waits::capped;
use pontoon_http::url::without_secrets;
use tokio::time::Instant;
use tracing::{info, warn};

use super::order::{Failure, Job};
use super::scheduler::Now;
use super::state::Place;
use super::status::{Fault, INDEFINITE, Incident};

/// From a failed order to the first probe. It grows for a CA that passes probes but fails orders.
const OUTAGE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(2));
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(30));
/// How soon delayed orders check the result of a probe.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// The length of a limit without `Retry-After`.
const LIMIT: Duration = Duration::from_mins(1);
/// While a fallback works, there is no hurry to return.
const OPEN_MIN_WITH_FALLBACK: Duration = Duration::from_secs(30);
/// One attempt per hour is harmless, regardless of `Retry-After`.
const OPEN_MAX: Duration = Duration::from_hours(1);

/// By resolver and directory URL.
#[derive(Default)]
pub(crate) struct Circuits(BTreeMap<Place, Circuit>);

#[derive(Default)]
struct Circuit {
    trips: BTreeMap<Fault, Trip>,
    /// Outages since the last certificate.
    outages: u32,
    /// When the last certificate was issued, in seconds since 1970.
    issued_at: u64,
}

struct Trip {
    incident: Incident,
    /// The end of a limit, or the next probe of an outage; `None` while that runs.
    retry_at: Option<Instant>,
    failed_probes: u32,
    /// Concurrent orders after a limit; each accepted one doubles it.
    concurrency: usize,
}

impl Trip {
    fn new(incident: Incident, retry_at: Instant) -> Self {
        Self { incident, retry_at: Some(retry_at), failed_probes: 0, concurrency: 1 }
    }

    /// `None` once it has expired.
    fn remaining(&self, now: Now) -> Option<Duration> {
        let left = self.retry_at.unwrap_or(now.instant).saturating_duration_since(now.instant);
        if self.incident.fault == Fault::Outage {
            return Some(left + PROBE_WAIT);
        }
        (!left.is_zero()).then_some(left)
    }
}

impl Circuits {
    /// Takes over an incident of the previous leader. An outage is probed at once, because it may have been that peer's.
    pub(crate) fn inherit(&mut self, ca: Place, incident: &Incident, now: Now) {
        let left = Duration::from_secs(incident.until.unwrap_or(0).saturating_sub(now.seconds));
        let trip = Trip::new(incident.clone(), now.instant + left.min(OPEN_MAX));
        self.0.entry(ca).or_default().trips.insert(incident.fault, trip);
    }

    /// Opens the circuit of the job's CA. Orders that fail together count once.
    pub(crate) fn open(&mut self, job: &Job, fault: Fault, failure: &Failure, now: Now) {
        let circuit = self.0.entry(job.ca()).or_default();
        if circuit.trips.get(&fault).is_some_and(|trip| trip.remaining(now).is_some()) {
            return;
        }
        let is_outage = fault == Fault::Outage;
        let wait = if is_outage {
            capped(OUTAGE_BACKOFF.base_delay(circuit.outages))
                .max(failure.after().unwrap_or_default())
        } else {
            failure.after().unwrap_or(LIMIT)
        };
        let shortest =
            if job.has_fallback { capped(OPEN_MIN_WITH_FALLBACK) } else { Duration::from_secs(1) };
        let wait = wait.clamp(shortest, OPEN_MAX);
        circuit.outages = circuit.outages.saturating_add(u32::from(is_outage));
        let incident = Incident {
            directory: without_secrets(&job.directory),
            fault,
            error: failure.to_string(),
            since: now.seconds,
            until: (!is_outage).then_some(now.seconds + wait.as_secs()),
        };
        let message = match fault {
            Fault::Outage => "the CA is unavailable; it gets no orders until it responds again",
            Fault::NewNamesLimited => {
                "the CA is rate limiting the account; it gets no orders for new names"
            }
            Fault::AllLimited => "the CA is rate limiting the account; it gets no orders",
        };
        let (resolver, next_try_seconds) = (&job.resolver.name, wait.as_secs());
        warn!(error = %failure, resolver, directory = incident.directory, next_try_seconds, "{message}");
        circuit.trips.insert(fault, Trip::new(incident, now.instant + wait));
    }

    /// The CA has accepted the job's order, even if it could not validate the names.
    pub(crate) fn accepted(&mut self, job: &Job, now: Now) {
        let Some(circuit) = self.0.get_mut(&job.ca()) else { return };
        for (fault, trip) in &mut circuit.trips {
            if affects(*fault, job.cause.is_renewal()) && trip.remaining(now).is_none() {
                trip.concurrency = trip.concurrency.saturating_mul(2);
            }
        }
        // Other orders may have started before the outage.
        if job.is_forced {
            self.probed(&job.ca(), true, now);
        }
    }

    pub(crate) fn issued(&mut self, job: &Job, now: Now) {
        self.accepted(job, now);
        let circuit = self.0.entry(job.ca()).or_default();
        (circuit.outages, circuit.issued_at) = (0, now.seconds);
    }

    pub(crate) fn has_issued_after(&self, ca: &Place, time: u64) -> bool {
        self.0.get(ca).is_some_and(|circuit| circuit.issued_at > time)
    }

    /// The CAs whose probe is due. Each needs a call of [`Self::probed`].
    pub(crate) fn start_probes(&mut self, now: Now) -> Vec<Place> {
        let due = self.0.iter_mut().filter_map(|(ca, circuit)| {
            circuit.trips.get_mut(&Fault::Outage)?.retry_at.take_if(|at| *at <= now.instant)?;
            Some(ca.clone())
        });
        due.collect()
    }

    pub(crate) fn probed(&mut self, ca: &Place, is_up: bool, now: Now) {
        let Some(circuit) = self.0.get_mut(ca) else { return };
        let Some(trip) = circuit.trips.get_mut(&Fault::Outage) else { return };
        if is_up {
            info!(resolver = ca.0, directory = trip.incident.directory, "the CA responds again");
            circuit.trips.remove(&Fault::Outage);
        } else {
            trip.retry_at =
                Some(now.instant + capped(PROBE_BACKOFF.base_delay(trip.failed_probes)));
            trip.failed_probes = trip.failed_probes.saturating_add(1);
        }
    }

    fn trips(&self, ca: &Place, is_renewal: bool) -> impl Iterator<Item = &Trip> + use<'_> {
        let all = self.0.get(ca).into_iter().flat_map(|circuit| circuit.trips.values());
        all.filter(move |trip| affects(trip.incident.fault, is_renewal))
    }

    /// How long an order has to wait at least; `None` if the CA takes it.
    pub(crate) fn remaining(&self, ca: &Place, is_renewal: bool, now: Now) -> Option<Duration> {
        self.trips(ca, is_renewal).filter_map(|trip| trip.remaining(now)).max()
    }

    /// From when the CA takes orders, in seconds since 1970; 0 if it does now.
    pub(crate) fn available_from(&self, ca: &Place, is_renewal: bool, now: Now) -> u64 {
        let incidents = self.incidents(ca, is_renewal, now);
        incidents.map(|incident| incident.until.unwrap_or(INDEFINITE)).max().unwrap_or(0)
    }

    /// The incidents that keep such an order from the CA.
    pub(crate) fn incidents(
        &self,
        ca: &Place,
        is_renewal: bool,
        now: Now,
    ) -> impl Iterator<Item = &Incident> + use<'_> {
        self.trips(ca, is_renewal)
            .filter_map(move |trip| trip.remaining(now).and(Some(&trip.incident)))
    }

    /// How many such orders the CA may have at a time.
    pub(crate) fn concurrency(&self, ca: &Place, is_renewal: bool) -> usize {
        self.trips(ca, is_renewal).map(|trip| trip.concurrency).min().unwrap_or(usize::MAX)
    }

    pub(crate) fn is_down(&self, ca: &Place) -> bool {
        self.0.get(ca).is_some_and(|circuit| circuit.trips.contains_key(&Fault::Outage))
    }

    /// The time until the next probe or the end of a limit.
    pub(crate) fn next_event(&self, now: Now) -> Option<Duration> {
        let trips = self.0.values().flat_map(|circuit| circuit.trips.values());
        let next = trips.filter_map(|trip| trip.remaining(now).and(trip.retry_at)).min()?;
        Some(next.saturating_duration_since(now.instant))
    }
}

fn affects(fault: Fault, is_renewal: bool) -> bool {
    !is_renewal || fault != Fault::NewNamesLimited
}
