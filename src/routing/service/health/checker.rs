//! Active health checks: probes each endpoint of a service on its own schedule.
//!
//! Differs: the first probe is sent at once, where Traefik waits for one interval.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all, pending};
use pontoon_async_methods::async_methods;
use pontoon_base::log_throttle;
use pontoon_config::value;
use pontoon_upstream::resolver::Target;
use pontoon_upstream::{self as upstream, descriptors};
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::field::display;
use tracing::{debug, error, info, warn};

use super::Health;
use crate::options::HealthCheck;

/// Probes of one service that run at the same time.
const PROBES_MAX: usize = 32;
/// The interval while an endpoint may still be starting, or a verdict is needed soon.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// An endpoint whose first probe takes longer gets no more requests until it has passed.
const FIRST_PROBE_GRACE: Duration = Duration::from_millis(500);

/// Checks the health of one server.
#[async_methods]
pub trait Probe: Send + Sync {
    /// Probes once, at `target` if the server has a name. The error is the reason why it is unhealthy.
    async fn check(&self, target: Option<&Target>) -> Result<(), ProbeError>;

    /// The port that it connects to, if that may differ from the server's.
    fn port(&self) -> Option<u16> {
        None
    }
}

/// Why a probe has found its server unhealthy.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error(transparent)]
    Fetch(#[from] upstream::FetchError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("received status {0}")]
    Status(u16),
    #[error("received status {status}, gRPC status {code:?}")]
    Grpc { status: u16, code: Option<http::HeaderValue> },
    #[error("not serving")]
    NotServing,
    #[error("unexpected response")]
    UnexpectedResponse,
}

impl ProbeError {
    /// Whether this machine has run out of something, which says nothing about the server.
    fn is_local(&self) -> bool {
        matches!(self, Self::Fetch(upstream::FetchError::Local { .. }))
            || matches!(self, Self::Io(error) if descriptors::is_local(error))
    }
}

/// An endpoint to probe.
pub(crate) struct Probed {
    pub(crate) server: Arc<str>,
    pub(crate) target: Option<Target>,
    pub(crate) probe: Arc<dyn Probe>,
    pub(crate) health: Arc<Health>,
}

/// Provides the endpoints of a service.
pub(crate) trait Source: Send + Sync {
    /// The current endpoints, and a future that completes when they are outdated.
    fn watch(&self) -> (Vec<Probed>, BoxFuture<'static, ()>);
}

/// The probing of one endpoint. The checker of the next configuration resumes it, even in the middle of a probe.
#[derive(Default)]
pub(super) struct Progress {
    state: Mutex<ProbeState>,
    is_expedited: AtomicBool,
    expedited: Notify,
    /// When the path to the endpoint last changed.
    restarted: crate::timestamp::Timestamp,
}

impl Progress {
    pub(super) fn restart(&self) {
        self.restarted.set(Instant::now());
        self.expedited.notify_one();
    }

    /// Requests the next probe early.
    pub(super) fn expedite(&self) {
        self.is_expedited.store(true, Relaxed);
        self.expedited.notify_one();
    }
}

#[derive(Default)]
struct ProbeState {
    running: Option<BoxFuture<'static, Result<(), ProbeError>>>,
    /// The starts of the first and the latest probe.
    started: Option<(Instant, Instant)>,
    has_passed: bool,
}

/// The configured intervals and timeout of an HTTP or TCP health check.
pub struct Timing {
    pub interval: value::Duration,
    pub unhealthy_interval: Option<value::Duration>,
    pub timeout: value::Duration,
    pub rise: u32,
    pub fall: u32,
}

impl From<&HealthCheck> for Timing {
    fn from(check: &HealthCheck) -> Self {
        let &HealthCheck { interval, unhealthy_interval, timeout, rise, fall, .. } = check;
        Self { interval, unhealthy_interval, timeout, rise, fall }
    }
}

/// The intervals and timeout of a health check, with defaults applied.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    pub(super) interval: Duration,
    unhealthy_interval: Duration,
    pub timeout: Duration,
    rise: u32,
    fall: u32,
}

impl Schedule {
    /// From the options of `service`; `defaults` stand in for what is not above zero.
    pub fn new(service: &str, times: &Timing, defaults: &Timing) -> Self {
        let positive = |value: value::Duration, default: value::Duration, option: &str| {
            value.positive().unwrap_or_else(|| {
                error!(service, option, "health check: not above zero, default used");
                default.into()
            })
        };
        let interval = positive(times.interval, defaults.interval, "interval");
        let unhealthy_interval = match times.unhealthy_interval {
            Some(interval) => positive(interval, defaults.interval, "unhealthyInterval"),
            None => interval,
        };
        Self {
            interval,
            unhealthy_interval,
            timeout: positive(times.timeout, defaults.timeout, "timeout"),
            rise: times.rise,
            fall: times.fall,
        }
    }

    /// When the next probe is due; `None` for the first.
    fn due(&self, state: &ProbeState, health: &Health) -> Option<Instant> {
        let (first, latest) = state.started?;
        let interval = if health.is_up() { self.interval } else { self.unhealthy_interval };
        // A server that starts together with the proxy must not stay down for a whole interval.
        let is_starting = !state.has_passed && latest - first < self.interval;
        let has_new_path = !health.is_up()
            && health.progress.restarted.get().is_some_and(|at| latest < at + self.interval);
        let is_urgent = is_starting || has_new_path || health.progress.is_expedited.load(Relaxed);
        Some(latest + if is_urgent { interval.min(SHORT_INTERVAL) } else { interval })
    }
}

/// Probes the endpoints of one service.
pub struct Checker {
    service: Arc<str>,
    schedule: Schedule,
    source: Arc<dyn Source>,
    permits: Semaphore,
}

impl Checker {
    pub(crate) fn new(service: Arc<str>, schedule: Schedule, source: Arc<dyn Source>) -> Self {
        Self { service, schedule, source, permits: Semaphore::new(PROBES_MAX) }
    }

    /// Whether each endpoint has had its first probe, or is avoided until it passes one.
    pub fn has_first_results(&self) -> bool {
        let (endpoints, _outdated) = self.source.watch();
        endpoints.iter().all(|it| it.health.is_unverified() || it.health.checked().is_some())
    }

    /// Probes until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let (endpoints, outdated) = self.source.watch();
            let probes = join_all(endpoints.iter().map(|endpoint| self.watch(endpoint)));
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = outdated => {}
                // Without endpoints, `probes` is complete at once.
                _ = join(probes, pending::<()>()) => {}
            }
        }
    }

    async fn watch(&self, endpoint: &Probed) {
        let health = &*endpoint.health;
        let mut state = health.progress.state.lock().await;
        loop {
            self.complete(endpoint, &mut state).await;
            while let Some(due) = self.schedule.due(&state, health)
                && Instant::now() < due
            {
                timeout_at(due, health.progress.expedited.notified()).await.unwrap_or(());
            }
            let Ok(_permit) = self.permits.acquire().await else { return };
            let (probe, target, now) = (endpoint.probe.clone(), endpoint.target, Instant::now());
            health.progress.is_expedited.store(false, Relaxed);
            state.started.get_or_insert((now, now)).1 = now;
            state.running = Some(Box::pin(async move { probe.check(target.as_ref()).await }));
            self.complete(endpoint, &mut state).await;
        }
    }

    /// Waits for the running probe, if there is one.
    async fn complete(&self, endpoint: &Probed, state: &mut ProbeState) {
        let (Some(running), Some((_, started))) = (&mut state.running, state.started) else {
            return;
        };
        let early = timeout_at(started + FIRST_PROBE_GRACE, &mut *running).await.ok();
        let is_doubtful = early
            .as_ref()
            .is_none_or(|result| result.as_ref().is_err_and(|error| !error.is_local()));
        if is_doubtful && !state.has_passed {
            endpoint.health.is_unverified.store(true, Relaxed);
        }
        let result = match early {
            Some(result) => result,
            None => running.await,
        };
        state.running = None;
        self.record(endpoint, &result, started.elapsed());
        state.has_passed |= result.is_ok() && endpoint.health.is_up();
    }

    fn record(&self, endpoint: &Probed, result: &Result<(), ProbeError>, took: Duration) {
        let (service, url, health) = (&self.service, &endpoint.server, &endpoint.health);
        let address = endpoint.target.map(|target| display(target.address));
        let reason = result.as_ref().err().map(ToString::to_string);
        if result.as_ref().is_err_and(ProbeError::is_local) {
            if let Some(left_out) = log_throttle::due(service, "probe") {
                warn!(%service, %url, reason, left_out, "cannot send a probe: the server keeps its state");
            }
            return health.progress.expedite();
        }
        let needed = if result.is_ok() { self.schedule.rise } else { self.schedule.fall };
        if !health.is_confirmed(result.is_ok(), needed) {
            debug!(%service, %url, address, reason, "a probe disagrees with the server's state");
            return;
        }
        let has_changed = health.set_up(result.is_ok());
        match (result, has_changed) {
            (Ok(()), true) => info!(%service, %url, address, "server is up"),
            (Ok(()), false) => {}
            (Err(_), true) => warn!(%service, %url, address, reason, "server is down"),
            (Err(_), false) => debug!(%service, %url, address, reason, "server is still down"),
        }
        let message = reason.unwrap_or_else(|| format!("healthy, in {} ms", took.as_millis()));
        health.record_probe(&message, has_changed);
    }
}

impl std::fmt::Debug for Checker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checker").field("service", &self.service).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use rustix::io::Errno;
    use tokio::sync::oneshot;

    use super::*;

    type Outcome = Result<(), ProbeError>;

    /// Allows one probe, whose outcome the test sends.
    struct Scripted(parking_lot::Mutex<Option<oneshot::Receiver<Outcome>>>);

    #[async_methods]
    impl Probe for Scripted {
        async fn check(&self, _: Option<&Target>) -> Outcome {
            let outcome = self.0.lock().take().expect("only one probe is due");
            outcome.await.unwrap()
        }
    }

    impl Source for (Arc<Scripted>, Arc<Health>) {
        fn watch(&self) -> (Vec<Probed>, BoxFuture<'static, ()>) {
            let (probe, health) = self.clone();
            (vec![Probed { server: "a".into(), target: None, probe, health }], Box::pin(pending()))
        }
    }

    fn schedule(options: &HealthCheck) -> Schedule {
        Schedule::new("x@p", &options.into(), &Timing::from(&HealthCheck::default()))
    }

    /// The health after a probe that one checker has started and its successor has completed.
    fn health_after(outcome: Outcome) -> Arc<Health> {
        let (sender, receiver) = oneshot::channel();
        let source =
            Arc::new((Arc::new(Scripted(Some(receiver).into())), Arc::<Health>::default()));
        let poll_new_checker = || {
            let checker =
                Checker::new("x@p".into(), schedule(&HealthCheck::default()), source.clone());
            assert!(Arc::new(checker).run(CancellationToken::new()).now_or_never().is_none());
        };
        poll_new_checker();
        sender.send(outcome).unwrap();
        poll_new_checker();
        source.1.clone()
    }

    #[tokio::test]
    async fn the_first_probe_starts_at_once_and_survives_its_checker() {
        let health = health_after(Err(ProbeError::Status(500)));
        assert!(health.is_down());
        assert_eq!(&*health.checked().unwrap().said, "received status 500");
    }

    #[tokio::test]
    async fn a_local_error_is_no_verdict() {
        let fetch = upstream::FetchError::Local { server: "a".into(), reason: "no files".into() };
        for error in [ProbeError::Io(Errno::MFILE.into()), fetch.into()] {
            let health = health_after(Err(error));
            assert!(health.is_up() && health.checked().is_none());
        }
    }

    #[test]
    fn intervals_have_defaults_and_depend_on_health() {
        let (interval, unhealthy_interval) =
            (value::Duration::default(), Some(value::Duration::from_secs(7)));
        let schedule =
            schedule(&HealthCheck { interval, unhealthy_interval, ..HealthCheck::default() });
        let (health, first) = (Health::default(), Instant::now());
        let interval = |age: u64, has_passed: bool| {
            let latest = first + Duration::from_secs(age);
            let state = ProbeState { running: None, started: Some((first, latest)), has_passed };
            (schedule.due(&state, &health).unwrap() - latest).as_secs()
        };
        assert_eq!(interval(0, true), 30);
        health.set_up(false);
        assert_eq!([interval(0, true), interval(29, false), interval(30, false)], [7, 1, 7]);
        health.progress.expedite();
        assert_eq!(interval(0, true), 1);
    }
}
