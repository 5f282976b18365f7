//! `file`: dynamic configuration from a file or a folder.
//!
//! Traefik v3: file provider.
//!
//! Differs: an object with a mistake, such as an option that nobody knows, costs that object, where Traefik refuses all files. It
//! stays as it was when it last had none, and so does what names it and has changed, too. Where there is no such content it is
//! disabled, and so is what names it; their requests are answered 404, and go to no other router. In a folder, a file that
//! cannot be used at all keeps its own last good content and the others go live; where there is no such content, nothing new
//! counts, as there. Contents of certificate files are looked at again every 5 s, not only when the
//! configuration file changes; while they are missing or do not fit, what names them stays as it was. A file that has
//! become empty counts as empty after a second: whoever writes a file in its place empties it first, and may be read
//! just then. A peer that starts in a cluster leaves active what may stand in files that it cannot read.

mod credentials;
pub(super) mod inline;
mod known;
mod last_known_good;
mod model_files;
mod named_files;
pub mod options;
mod read;
mod rule_files;
mod source_positions;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use notify::RecursiveMode;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_state::Document;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::{Entries, Place, Provider, ProviderError, Updates, source_errors};
use known::{EMPTY_SETTLE, Found, Known};

pub use read::{Looked, entries_of, read_as_file, read_file};

/// The file provider.
pub struct FileProvider {
    source: Source,
    watch: bool,
    known: Arc<Mutex<Known>>,
    /// What is known is the same, in other memory.
    moved: Notify,
}

/// What is read.
#[derive(Debug, Clone)]
pub enum Source {
    File(PathBuf),
    Folder(PathBuf),
}

impl FileProvider {
    pub fn new(
        options: &options::File,
        unknown_keys: read::UnknownKeys,
    ) -> Result<Self, ProviderError> {
        let source = match (options.filename.as_str(), options.directory.as_str()) {
            ("", "") => {
                return Err(ProviderError::Source(
                    "providers.file: set `filename` or `directory`".to_owned(),
                ));
            }
            // Traefik prefers the folder where both are set.
            (file, "") => Source::File(file.into()),
            (_, folder) => Source::Folder(folder.into()),
        };
        let known =
            Arc::new(Mutex::new(Known::new(options.debug_log_generated_template, unknown_keys)));
        Ok(Self { source, watch: options.watch, known, moved: Notify::new() })
    }

    /// The files that are read, in the order in which they count, and why folders below are not. Blocks.
    pub fn files(&self) -> Result<(Vec<PathBuf>, Vec<String>), ProviderError> {
        let files = read::files(&self.source).map_err(ProviderError::Source)?;
        Ok((files.paths, files.unread.into_iter().map(|(_, problem)| problem).collect()))
    }

    /// The files that are read, those whose contents they take in, and all objects as JSON. Blocks.
    pub fn dependencies(&self) -> Result<(Vec<PathBuf>, Entries), ProviderError> {
        let mut paths = self.files()?.0;
        for path in paths.clone() {
            let text = read::Text::of_file(&path, |_| pontoon_base::clock::now());
            if let Ok(read) = text.and_then(|text| read::understand(&text)) {
                paths.extend(read.named.paths());
            }
        }
        Ok((paths, self.known.lock().look(&self.source).map_err(ProviderError::Source)?.entries))
    }

    /// What it would publish if it started while `active` is served. `None` if it would leave that as it is.
    pub async fn preview(self, active: &Arc<Document>) -> Option<Entries> {
        self.resume(active).await;
        self.look().await.ok().filter(|found| !found.unknown).map(|found| found.entries)
    }

    fn start_watch(&self) -> watch::Watch {
        watch::Watch::new(&[match &self.source {
            Source::File(file) => (watch::folder_of(file), RecursiveMode::NonRecursive),
            Source::Folder(folder) => (folder.clone(), RecursiveMode::Recursive),
        }])
    }

    async fn look(&self) -> Result<Found, String> {
        let (source, known) = (self.source.clone(), self.known.clone());
        let look = move || known.lock().look(&source);
        tokio::task::spawn_blocking(look).await.map_err(|error| error.to_string())?
    }
}

#[async_methods]
impl Provider for FileProvider {
    fn name(&self) -> &'static str {
        "file"
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let mut watch = self.watch.then(|| self.start_watch());
        let mut told = Vec::new();
        let mut sent: Option<Entries> = None;
        let mut reload = hangup();
        loop {
            let mut again = None;
            match self.look().await {
                Ok(Found { entries, problems, unsettled, unknown }) => {
                    again = unsettled.then_some(EMPTY_SETTLE);
                    for problem in problems.iter().filter(|problem| !told.contains(*problem)) {
                        error!("{problem}");
                    }
                    source_errors::note(self.name(), &problems);
                    told = problems;
                    // Where it is only in other memory, the old one must be let go of everywhere.
                    if !unknown && sent.as_ref().is_none_or(|sent| !sent.is_copy_of(&entries)) {
                        updates.send(entries.clone())?;
                        sent = Some(entries);
                    }
                }
                Err(error) if self.watch => {
                    if !told.contains(&error) {
                        error!(%error, "cannot read the configuration; keeping the last one");
                    }
                    told = vec![error];
                    source_errors::note(self.name(), &told);
                }
                Err(error) => return Err(ProviderError::Source(error)),
            }
            let due = async {
                match &mut watch {
                    Some(watch) => watch.due().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = due => {}
                () = hung_up(&mut reload) => {}
                () = self.moved.notified() => {}
                () = after(again) => {}
            }
        }
    }

    async fn resume(&self, in_force: &Arc<Document>) {
        let (known, in_force) = (self.known.clone(), in_force.clone());
        let resume = move || known.lock().resume(&in_force);
        if let Err(error) = tokio::task::spawn_blocking(resume).await {
            error!(%error, "cannot take over the active configuration");
        }
    }

    async fn digest(&self) -> Option<String> {
        self.look().await.ok()?;
        let known = self.known.clone();
        tokio::task::spawn_blocking(move || known.lock().digest()).await.ok()
    }

    async fn share(&self, document: &Arc<Document>) {
        let (known, document) = (self.known.clone(), document.clone());
        let share = move || known.lock().share(&document.entries);
        if tokio::task::spawn_blocking(share).await.is_ok_and(|moved| moved) {
            self.moved.notify_one();
        }
    }

    fn place(&self, key: &str) -> Option<Place> {
        self.known.lock().place(key)
    }
}

async fn after(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// SIGHUP makes the provider read again.
fn hangup() -> Option<tokio::signal::unix::Signal> {
    tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup()).ok()
}

async fn hung_up(signal: &mut Option<tokio::signal::unix::Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}
