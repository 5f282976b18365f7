//! Access log and metrics together, as the data plane sees them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_http::SharedHandler;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use super::access_log::AccessLog;
use super::collector::Connect;
use super::metrics::{Exposition, Layout, Metrics, Pushed, ReaderId, Sinks, Source, push};
use super::records::Records;
use super::trace::{Spans, Tracer};
use super::traffic::Traffic;
use super::{Observer, Summary, log, options, requests};

/// Why nothing can be observed.
#[derive(Debug, Error)]
pub enum Error {
    #[error("accessLog.filePath: cannot open `{path}`")]
    Open { path: String, source: io::Error },
    #[error("accessLog: cannot start its thread")]
    Thread(#[source] io::Error),
    #[error("metrics.prometheus.headerLabels: `{0}` cannot be the name of a label")]
    Label(String),
    #[error("metrics.prometheus: cannot set up the registry")]
    Registry(#[source] prometheus::Error),
}

/// The parts of the startup configuration that say what is observed.
#[derive(Clone, Default)]
pub struct Sections {
    pub access_log: Option<options::AccessLog>,
    pub metrics: Option<options::Metrics>,
    pub tracing: Option<options::Tracing>,
    /// For the API.
    pub counts_traffic: bool,
}

/// Everything that observes requests. A request is reported to what is configured when it ends.
pub struct Observers {
    connect: Connect,
    active: ArcSwap<Active>,
    metrics: Arc<Metrics>,
    exposition: SharedHandler,
    traffic: Arc<Traffic>,
    /// Lines that earlier access logs have dropped.
    dropped_before: AtomicU64,
    /// Includes those of replaced access logs, which may still be writing at shutdown.
    log_threads: Mutex<Vec<JoinHandle<()>>>,
    pushing: Mutex<Option<DropGuard>>,
    summing_traffic: Mutex<Option<DropGuard>>,
}

/// The thread of an access log and the exporters end, after their last items, when their owner is dropped.
#[derive(Clone, Default)]
struct Active {
    sections: Sections,
    access_log: Option<Arc<AccessLog>>,
    tracer: Option<Arc<Tracer>>,
    has_metrics: bool,
    has_header_labels: bool,
}

/// A configuration whose files are open, and that is not in use yet.
#[derive(Default)]
pub struct Prepared {
    /// Changed options that cannot work. As in Traefik, a start goes on without them: a disk may have become read-only.
    pub errors: Vec<String>,
    active: Active,
    metrics: Option<(Layout, Vec<Pushed>)>,
    spans: Option<Spans>,
    records: Option<Records>,
}

impl Prepared {
    /// Begins traces; `None` without `tracing`.
    pub fn tracer(&self) -> Option<Arc<Tracer>> {
        self.active.tracer.clone()
    }

    /// True if nothing is logged or counted: the data plane then needs no observer.
    pub fn is_empty(&self) -> bool {
        let active = &self.active;
        active.access_log.is_none() && !active.has_metrics && !active.sections.counts_traffic
    }

    /// Returns the errors.
    fn open_access_log(&mut self, connect: Connect) -> Vec<String> {
        let (previous, mut errors) = (self.active.access_log.take(), Vec::new());
        let Some(options) = &self.active.sections.access_log else { return errors };
        match AccessLog::start(options, connect, &mut errors) {
            Ok((mut log, records)) => {
                log.count = previous.map_or_default(|it| it.count.clone());
                (self.active.access_log, self.records) = (Some(Arc::new(log)), records);
            }
            Err(error) => errors.push(format!("{:#}", anyhow::Error::from(error))),
        }
        errors
    }

    /// Returns the error.
    fn create_tracer(&mut self, connect: Connect) -> Option<String> {
        self.active.tracer = None;
        let Sections { tracing, metrics, .. } = &self.active.sections;
        match Tracer::new(tracing.as_ref()?, metrics.as_ref(), connect) {
            Ok((tracer, spans)) => {
                (self.active.tracer, self.spans) = (Some(tracer), Some(spans));
                None
            }
            Err(problem) => Some(format!("tracing: cannot be used: {problem}")),
        }
    }

    fn create_sinks(&mut self, connect: Connect) -> Result<(), Error> {
        let options = self.active.sections.metrics.clone().unwrap_or_default();
        let sinks = Sinks::new(&options, connect);
        let layout = Layout::new(&sinks, options.add_internals)?;
        self.active.has_metrics = !sinks.is_empty();
        self.active.has_header_labels = layout.wants_headers();
        self.errors.extend(sinks.errors);
        self.metrics = Some((layout, sinks.pushed));
        Ok(())
    }
}

impl Observers {
    /// Observes nothing yet. Collectors are reached by `connect`.
    pub fn new(connect: Connect) -> Result<Self, Error> {
        let metrics = Arc::new(Metrics::new());
        let exposition = Exposition::new(metrics.clone(), ReaderId::PROMETHEUS);
        Ok(Self {
            connect,
            active: ArcSwap::default(),
            metrics,
            exposition: Arc::new(exposition.map_err(Error::Registry)?),
            traffic: Arc::default(),
            dropped_before: AtomicU64::new(0),
            log_threads: Mutex::default(),
            pushing: Mutex::default(),
            summing_traffic: Mutex::default(),
        })
    }

    /// Builds what differs from the active configuration. Blocks.
    pub fn prepare(&self, sections: &Sections) -> Result<Prepared, Error> {
        let old = self.active.load_full();
        let active = Active { sections: sections.clone(), ..Active::clone(&old) };
        let mut prepared = Prepared { active, ..Prepared::default() };
        if sections.metrics != old.sections.metrics {
            prepared.create_sinks(self.connect)?;
        }
        if sections.access_log != old.sections.access_log {
            let errors = prepared.open_access_log(self.connect);
            prepared.errors.extend(errors);
        } else if old.access_log.is_none() {
            // Another attempt, whose failure must not block unrelated changes.
            prepared.open_access_log(self.connect);
        }
        if sections.tracing != old.sections.tracing {
            let error = prepared.create_tracer(self.connect);
            prepared.errors.extend(error);
        } else if prepared.metrics.is_some() {
            // Detailed traces have a span for each scope of the metrics.
            prepared.create_tracer(self.connect);
        }
        Ok(prepared)
    }

    /// Activates `prepared`. Its exporters end with the group.
    pub fn commit(&self, prepared: Prepared, tasks: &Group) {
        let Prepared { active, metrics, spans, records, .. } = prepared;
        if let Some((layout, sinks)) = metrics {
            self.metrics.configure(layout);
            let stop = tasks.stop_token().child_token();
            for pushed in sinks {
                tasks.spawn(push(self.metrics.clone(), pushed, stop.clone()));
            }
            *self.pushing.lock() = Some(stop.drop_guard());
        }
        if let Some(spans) = spans {
            tasks.spawn(spans.run(tasks.stop_token()));
        }
        if let Some(records) = records {
            tasks.spawn(records.run(tasks.stop_token()));
        }
        if let Some(thread) = active.access_log.as_ref().and_then(|log| log.take_thread()) {
            let mut threads = self.log_threads.lock();
            threads.retain(|thread| !thread.is_finished());
            threads.push(thread);
        }
        let active = Arc::new(active);
        let old = self.active.swap(active.clone());
        if active.sections.counts_traffic != old.sections.counts_traffic {
            *self.summing_traffic.lock() = active.sections.counts_traffic.then(|| {
                let stop = tasks.stop_token().child_token();
                tasks.spawn(self.traffic.clone().run(stop.clone()));
                stop.drop_guard()
            });
        }
        if active.sections.access_log != old.sections.access_log {
            self.dropped_before.fetch_add(old.dropped_lines().unwrap_or(0), Relaxed);
        }
    }

    /// What has passed while [`Sections::counts_traffic`] was set.
    pub fn traffic(&self) -> Arc<Traffic> {
        self.traffic.clone()
    }

    /// The handler of `prometheus@internal`.
    pub fn exposition(&self) -> SharedHandler {
        self.exposition.clone()
    }

    /// Names the TCP entry points, which have a series even without connections.
    pub fn set_entry_points<'a>(&self, names: impl Iterator<Item = &'a str>) {
        self.metrics.set_entry_points(names);
    }

    /// Counts a plan that has become active.
    pub fn plan_applied(&self) {
        self.metrics.plan_applied();
    }

    /// Where certificates, servers and the cluster's numbers are read for each export. Only the first counts.
    pub fn connect(&self, source: Arc<dyn Source>) {
        self.metrics.connect(source);
    }

    /// Lines of the access log that were dropped because the disk was too slow; `None` without an access log.
    pub fn dropped_lines(&self) -> Option<u64> {
        Some(self.active.load().dropped_lines()? + self.dropped_before.load(Relaxed))
    }

    /// Starts the tasks that do not depend on the configuration.
    pub fn start(self: &Arc<Self>, log: &log::Handle, tasks: &Group) {
        log.start(tasks);
        tasks.spawn(requests::run(tasks.stop_token()));
        tasks.spawn(self.clone().reopen_on_signal(log.clone(), tasks.stop_token()));
    }

    async fn reopen_on_signal(self: Arc<Self>, log: log::Handle, stop: CancellationToken) {
        let mut signals = match signal(SignalKind::user_defined1()) {
            Ok(signals) => signals,
            Err(error) => {
                warn!(%error, "cannot wait for SIGUSR1: log files will not be reopened");
                return;
            }
        };
        while let Some(Some(())) = stop.run_until_cancelled(signals.recv()).await {
            self.reopen(&log);
        }
    }

    /// Opens both log files again, after they were moved away.
    pub fn reopen(&self, log: &log::Handle) {
        log.reopen();
        if let Some(access_log) = &self.active.load().access_log {
            access_log.reopen();
        }
    }

    /// Writes what is left of the access log. Blocks; nothing is written after it.
    pub fn shutdown(&self) {
        if let Some(access_log) = &self.active.load().access_log {
            access_log.end();
        }
        crate::access_log::join(self.log_threads.lock().drain(..));
    }
}

impl Active {
    fn dropped_lines(&self) -> Option<u64> {
        Some(self.access_log.as_ref()?.dropped()?.load(Relaxed))
    }
}

impl Observer for Observers {
    // Also without metrics, which may be enabled before the connection closes.
    fn connection_opened(&self, entry_point: &Arc<str>) {
        self.metrics.connections(entry_point, 1);
    }

    fn connection_closed(&self, entry_point: &Arc<str>) {
        self.metrics.connections(entry_point, -1);
    }

    fn finished(&self, summary: &Summary<'_>) {
        let active = self.active.load();
        if active.has_metrics {
            self.metrics.finished(summary);
        }
        if active.sections.counts_traffic {
            self.traffic.finished(summary);
        }
        if let Some(access_log) = &active.access_log {
            access_log.finished(summary);
        }
    }

    fn wants_origin_size(&self) -> bool {
        self.active.load().access_log.as_deref().is_some_and(AccessLog::wants_origin_size)
    }

    fn wants_headers(&self) -> bool {
        let active = self.active.load();
        active.has_header_labels
            || active.access_log.as_deref().is_some_and(AccessLog::wants_headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Sample, nowhere};

    #[test]
    fn without_options_nothing_is_observed() {
        let sections = Sections { metrics: Some(Default::default()), ..Sections::default() };
        assert!(Observers::new(nowhere).unwrap().prepare(&sections).unwrap().is_empty());
    }

    #[tokio::test]
    async fn headers_are_asked_for_only_where_a_line_has_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log").to_str().unwrap().to_owned();
        let mut log = options::AccessLog { file_path: path.clone(), ..Default::default() };
        let observers = Observers::new(nowhere).unwrap();
        let apply = |log: &options::AccessLog| {
            let sections = Sections { access_log: Some(log.clone()), ..Sections::default() };
            let tasks = Group::new(tokio::runtime::Handle::current());
            observers.commit(observers.prepare(&sections).unwrap(), &tasks);
        };
        apply(&log);
        assert!(!observers.wants_headers());
        Sample::default().summary(|summary| observers.finished(summary));
        observers.shutdown();
        assert!(std::fs::read_to_string(path).unwrap().contains("\"web@file\""));
        let mut headers = options::AccessLogHeaders::default();
        headers.names.insert("User-Agent".to_owned(), "keep".to_owned());
        log.fields =
            Some(options::AccessLogFields { headers: Some(headers), ..Default::default() });
        apply(&log);
        assert!(observers.wants_headers());
        observers.shutdown();
    }
}
