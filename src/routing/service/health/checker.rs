//! Active health checks: probes each server of a service on its own schedule.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use pontoon_config::value;
use pontoon_upstream as upstream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::super::BuildError;
use super::super::options::HealthCheck;
use super::Health;
use super::probe::HttpProbe;

/// Probes of one service that run at the same time.
const PROBES_MAX: usize = 32;

/// Checks the health of one server.
#[async_trait]
pub trait Probe: Send + Sync {
    /// The server as configured.
    fn server(&self) -> &Arc<str>;

    /// Probes once. The error is the reason why the server is unhealthy.
    async fn check(&self) -> Result<(), ProbeError>;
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

/// A server's probe, and the health state that it updates.
pub type Target = (Box<dyn Probe>, Arc<Health>);

/// The configured intervals and timeout of an HTTP or TCP health check.
pub struct Timing {
    pub interval: value::Duration,
    pub unhealthy_interval: Option<value::Duration>,
    pub timeout: value::Duration,
    pub rise: u32,
    pub fall: u32,
}

/// The intervals and timeout of a health check, with defaults applied.
pub struct Schedule {
    interval: Duration,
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
}

/// Probes the servers of one service.
pub struct Checker {
    service: Arc<str>,
    targets: Box<[Target]>,
    interval: Duration,
    unhealthy_interval: Duration,
    rise: u32,
    fall: u32,
    permits: Semaphore,
}

impl Checker {
    /// A checker of `servers`: URL and health of each.
    pub fn new(
        options: &HealthCheck,
        service: &Arc<str>,
        servers: impl Iterator<Item = (Arc<str>, Arc<Health>)>,
        transport: &Arc<upstream::Transport>,
    ) -> Result<Self, BuildError> {
        let times = |check: &HealthCheck| Timing {
            interval: check.interval,
            unhealthy_interval: check.unhealthy_interval,
            timeout: check.timeout,
            rise: check.rise,
            fall: check.fall,
        };
        let schedule = Schedule::new(service, &times(options), &times(&HealthCheck::default()));
        let mut targets: Vec<Target> = Vec::new();
        for (url, health) in servers {
            let probe = HttpProbe::new(options, &url, schedule.timeout, transport)?;
            targets.push((Box::new(probe), health));
        }
        Ok(Self::with_probes(service, targets, &schedule))
    }

    /// A checker with probes of any protocol.
    pub fn with_probes(service: &str, targets: Vec<Target>, schedule: &Schedule) -> Self {
        Self {
            service: service.into(),
            targets: targets.into(),
            interval: schedule.interval,
            unhealthy_interval: schedule.unhealthy_interval,
            rise: schedule.rise,
            fall: schedule.fall,
            permits: Semaphore::new(PROBES_MAX),
        }
    }

    /// Probes until `stop`. The first probe of a server comes one interval after it was first seen.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let all = join_all(self.targets.iter().map(|(probe, health)| self.watch(&**probe, health)));
        stop.run_until_cancelled(all).await;
    }

    async fn watch(&self, probe: &dyn Probe, health: &Health) {
        let mut due = health.due_within(self.interval_for(health), Instant::now());
        loop {
            sleep_until(due).await;
            // Closed never: the semaphore lives as long as this.
            let Ok(permit) = self.permits.acquire().await else { return };
            let asked = Instant::now();
            let result = probe.check().await.map_err(|error| error.to_string());
            drop(permit);
            self.record(probe, health, result, asked.elapsed());
            // Counted from when it was due, so that slow answers do not stretch the rhythm.
            due = (due + self.interval_for(health)).max(Instant::now());
            health.set_due(due);
        }
    }

    fn interval_for(&self, health: &Health) -> Duration {
        if health.is_up() { self.interval } else { self.unhealthy_interval }
    }

    fn record(
        &self,
        probe: &dyn Probe,
        health: &Health,
        result: Result<(), String>,
        took: Duration,
    ) {
        let (service, url) = (&self.service, probe.server());
        if !health.is_confirmed(result.is_ok(), if result.is_ok() { self.rise } else { self.fall })
        {
            debug!(%service, %url, reason = result.err(), "a probe disagrees with the server's state");
            return;
        }
        let news = health.set_up(result.is_ok());
        match &result {
            Ok(()) => health.record_probe(&format!("healthy, in {} ms", took.as_millis()), news),
            Err(reason) => health.record_probe(reason, news),
        }
        match result {
            Ok(()) if news => info!(%service, %url, "server is up"),
            Ok(()) => {}
            Err(reason) if news => warn!(%service, %url, reason, "server is down"),
            Err(reason) => debug!(%service, %url, reason, "server is still down"),
        }
    }
}

impl std::fmt::Debug for Checker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checker").field("service", &self.service).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::testing::transport;
    use super::*;

    fn checker(options: &HealthCheck, url: &str) -> Result<Checker, BuildError> {
        let servers = [(Arc::from(url), Arc::default())];
        Checker::new(options, &"x@p".into(), servers.into_iter(), &transport())
    }

    #[test]
    fn intervals_have_defaults_and_depend_on_health() {
        let zero = value::Duration::default();
        let options = HealthCheck { interval: zero, timeout: zero, ..HealthCheck::default() };
        let built = checker(&options, "http://a").unwrap();
        assert_eq!(built.interval, Duration::from_secs(30));
        assert_eq!(built.unhealthy_interval, built.interval);
        let unhealthy_interval = Some(value::Duration::from_secs(2));
        let options = HealthCheck { unhealthy_interval, ..HealthCheck::default() };
        let built = checker(&options, "http://a").unwrap();
        let health = &built.targets[0].1;
        assert_eq!(built.interval_for(health), Duration::from_secs(30));
        let took = Duration::from_millis(3);
        built.record(&*built.targets[0].0, health, Err("refused".into()), took);
        assert_eq!(&*health.checked().unwrap().said, "refused");
        assert_eq!(built.interval_for(health), Duration::from_secs(2));
        built.record(&*built.targets[0].0, health, Ok(()), took);
        assert_eq!(&*health.checked().unwrap().said, "healthy, in 3 ms");
        assert!(health.is_up());
    }

    #[test]
    fn mistakes_are_found_at_once() {
        for options in [
            HealthCheck { path: "http://b/".into(), ..HealthCheck::default() },
            HealthCheck { method: "G T".into(), ..HealthCheck::default() },
            HealthCheck { scheme: "ftp".into(), ..HealthCheck::default() },
        ] {
            assert!(checker(&options, "http://a").is_err(), "{options:?}");
        }
    }

    #[tokio::test]
    async fn a_checker_ends_when_it_is_told_to() {
        let stop = CancellationToken::new();
        stop.cancel();
        Arc::new(checker(&HealthCheck::default(), "http://a").unwrap()).run(stop).await;
    }
}
