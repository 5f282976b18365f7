//! Reads the startup configuration, and reports a file that differs from what runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use parking_lot::Mutex;
use pontoon_api::ControlPlane;
use pontoon_base::task::Group;
use pontoon_config::value::read_text;
use pontoon_control::tls::stamp::Stamp;
use pontoon_feature::{Diagnostic, Severity, Subject};
use pontoon_startup::{Current, Inputs, LoadError, Loaded, Origin, Startup};
use tokio::task::spawn_blocking;
use tracing::error;

use super::services::own_name;

/// Largest configuration file that is read.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
const INTERVAL: Duration = Duration::from_secs(2);

/// Where the start has found its configuration.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) arguments: Vec<String>,
    pub(super) origin: Origin,
}

impl Source {
    /// Loads what a restart would load. Blocks.
    pub(super) fn load(&self) -> Result<Loaded> {
        let loaded = load(&self.arguments).map_err(|error| anyhow!(error.summary()))?;
        // A file that has vanished must not turn into the defaults.
        ensure!(
            loaded.origin == self.origin,
            "the configuration came from {}, but a start would now use {}",
            self.origin,
            loaded.origin
        );
        Ok(loaded)
    }

    /// From now on, differences between the file and the running configuration are problems.
    pub(super) fn watch(&self, plane: &ControlPlane, tasks: &Group) {
        let Origin::File(path) = &self.origin else { return };
        let watcher = Arc::new(Watcher {
            source: self.clone(),
            path: path.clone(),
            peer: own_name(&plane.store),
            running: plane.features.startup.clone(),
            last: Mutex::default(),
        });
        tasks.spawn_until_stopped(plane.store.replica().until_released(watcher.clone().log()));
        plane.diagnosis.add_source(move || watcher.problems());
    }
}

/// Variables that are text.
pub(crate) fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// The startup configuration of `arguments`, files and environment.
pub(crate) fn load(arguments: &[String]) -> Result<Loaded, LoadError> {
    pontoon_startup::load(&Inputs { arguments, environment: &environment(), read: &read_bounded })
}

/// The text of a configuration file.
pub(crate) fn read_bounded(path: &Path) -> std::io::Result<String> {
    let size = std::fs::metadata(pontoon_config::machine::path(path))?.len();
    if size > FILE_BYTES_MAX {
        return Err(std::io::Error::other(format!("{size} bytes, {FILE_BYTES_MAX} at most")));
    }
    read_text(path)
}

type Content = Result<Arc<Startup>, String>;
type LastRead = (Option<Stamp>, Arc<Startup>, Content);

struct Watcher {
    source: Source,
    path: PathBuf,
    peer: String,
    running: Current,
    /// The last read, with what was running then: the result also depends on files that the options name.
    last: Mutex<Option<LastRead>>,
}

impl Watcher {
    /// Logs each problem once.
    async fn log(self: Arc<Self>) {
        let mut logged = Vec::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let watcher = self.clone();
            let Ok(problems) = spawn_blocking(move || watcher.problems()).await else { return };
            let lines: Vec<String> = problems.into_iter().map(|it| it.detail).collect();
            for line in lines.iter().filter(|line| !logged.contains(*line)) {
                error!("{line}");
            }
            logged = lines;
        }
    }

    /// Blocks.
    fn read(&self, running: &Arc<Startup>) -> Content {
        let mut last = self.last.lock();
        let now = Stamp::of(&self.path);
        last.take_if(|(known, then, _)| *known != now || !Arc::ptr_eq(then, running));
        let load =
            || self.source.load().map(|it| Arc::new(it.startup)).map_err(|it| it.to_string());
        last.get_or_insert_with(|| (now, running.clone(), load())).2.clone()
    }

    /// Blocks.
    fn problems(&self) -> Vec<Diagnostic> {
        let (running, peer, path) =
            (self.running.borrow().clone(), &self.peer, self.path.display());
        let problem = |kind, title, detail, hint| Diagnostic {
            severity: Severity::Warn,
            kind,
            subject: Subject::ThisPeer,
            title,
            detail,
            hint,
            grace: Duration::ZERO,
        };
        let changes = match self.read(&running) {
            Ok(wanted) if wanted == running => return Vec::new(),
            Ok(wanted) => running.reloaded(&wanted).1,
            Err(error) => {
                return vec![problem(
                    "startup_invalid",
                    format!("The startup file of {peer} is invalid"),
                    format!("the startup file cannot be used: {error}"),
                    "Correct it before the next restart: `pontoon check FILE` shows the errors. The running configuration is not affected.",
                )];
            }
        };
        let changed = |options: &[String], remedy| {
            (!options.is_empty()).then(|| {
                format!("`{}` has changed in {path}: {remedy} to apply it", options.join("`, `"))
            })
        };
        let live = changed(&changes.live, "run `pontoon reload`").map(|detail| {
            let hint = "`pontoon reload` or `systemctl reload pontoon` applies it without dropping a connection.";
            problem("startup_changed", format!("{peer} needs a reload"), detail, hint)
        });
        let restart = changed(&changes.need_restart, "restart this peer").map(|detail| {
            let hint = "A reload cannot apply these options. Restart one peer at a time.";
            problem("restart_needed", format!("{peer} needs a restart"), detail, hint)
        });
        live.into_iter().chain(restart).collect()
    }
}
