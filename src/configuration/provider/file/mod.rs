//! `file`: dynamic configuration from a file or a directory.
//!
//! Traefik v3: file provider.
//!
//! Differs: an error, such as an unknown option, affects only its object, whereas Traefik rejects all files. The object keeps its
//! last valid version, and so do changed objects that reference it. Without a valid version, it and its dependents are disabled:
//! their requests get 404, and reach no other router. In a directory, an unusable file keeps its last valid content, and the
//! other files are applied. If it has none, no change is applied, as in Traefik.
//!
//! The metadata of certificate files is polled every 5 s, not only when the configuration file changes. While they are missing or
//! do not match, the objects that reference them stay unchanged. A file counts as empty only after a second, because writing in
//! place truncates it first. A peer that starts in a cluster keeps the active objects that its unreadable files may
//! define.

mod credentials;
mod fingerprint;
pub(super) mod inline;
mod known;
mod last_known_good;
mod model_files;
pub(super) mod named_files;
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
use known::{EMPTY_SETTLE, FileCache, Scan};

pub use read::{ParsedFile, entries_of, read_as_file, read_file};

/// The file provider.
pub struct FileProvider {
    source: Source,
    watch: bool,
    known: Arc<Mutex<FileCache>>,
    /// Signals that the cached entries are unchanged, but now share memory with the active ones.
    moved: Notify,
}

/// The path to read.
#[derive(Debug, Clone)]
pub enum Source {
    File(PathBuf),
    Directory(PathBuf),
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
            // Traefik prefers the directory if both are set.
            (file, "") => Source::File(file.into()),
            (_, directory) => Source::Directory(directory.into()),
        };
        let known = Arc::new(Mutex::new(FileCache::new(
            options.debug_log_generated_template,
            unknown_keys,
        )));
        Ok(Self { source, watch: options.watch, known, moved: Notify::new() })
    }

    /// The files in order of precedence, and the errors of unreadable subdirectories. Blocks.
    pub fn files(&self) -> Result<(Vec<PathBuf>, Vec<String>), ProviderError> {
        let files = read::files(&self.source).map_err(ProviderError::Source)?;
        Ok((files.paths, files.unread.into_iter().map(|(_, problem)| problem).collect()))
    }

    /// The configuration files and the files that they reference, and all objects as JSON. Blocks.
    pub fn dependencies(&self) -> Result<(Vec<PathBuf>, Entries), ProviderError> {
        let mut paths = self.files()?.0;
        for path in paths.clone() {
            let text = read::Text::of_file(&path, |_| pontoon_base::clock::now());
            if let Ok(read) = text.and_then(|text| read::parse(&text)) {
                paths.extend(read.named.paths());
            }
        }
        Ok((paths, self.known.lock().scan(&self.source).map_err(ProviderError::Source)?.entries))
    }

    /// What it would publish if it started while `active` is served. `None` if it would leave that as it is.
    pub async fn preview(self, active: &Arc<Document>) -> Option<Entries> {
        self.resume(active).await;
        self.scan().await.ok().filter(|found| !found.unknown).map(|found| found.entries)
    }

    fn start_watch(&self) -> watch::Watch {
        watch::Watch::new(&[match &self.source {
            Source::File(file) => (watch::directory_of(file), RecursiveMode::NonRecursive),
            Source::Directory(directory) => (directory.clone(), RecursiveMode::Recursive),
        }])
    }

    async fn scan(&self) -> Result<Scan, String> {
        let (source, known) = (self.source.clone(), self.known.clone());
        let scan = move || known.lock().scan(&source);
        tokio::task::spawn_blocking(scan).await.map_err(|error| error.to_string())?
    }
}

#[async_methods]
impl Provider for FileProvider {
    fn name(&self) -> &'static str {
        "file"
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let mut watch = self.watch.then(|| self.start_watch());
        let mut logged = Vec::new();
        let mut sent: Option<Entries> = None;
        let mut reload = hangup();
        loop {
            let mut again = None;
            match self.scan().await {
                Ok(Scan { entries, problems, unsettled, unknown }) => {
                    again = unsettled.then_some(EMPTY_SETTLE);
                    for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
                        error!("{problem}");
                    }
                    source_errors::note(self.name(), &problems);
                    logged = problems;
                    // Equal entries in a new allocation are sent too, so that the old allocation is freed.
                    if !unknown && sent.as_ref().is_none_or(|sent| !sent.is_copy_of(&entries)) {
                        updates.send(entries.clone())?;
                        sent = Some(entries);
                    }
                }
                Err(error) if self.watch => {
                    if !logged.contains(&error) {
                        error!(%error, "cannot read the configuration; keeping the last one");
                    }
                    logged = vec![error];
                    source_errors::note(self.name(), &logged);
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

    async fn resume(&self, active: &Arc<Document>) {
        let (known, active) = (self.known.clone(), active.clone());
        let resume = move || known.lock().resume(&active);
        if let Err(error) = tokio::task::spawn_blocking(resume).await {
            error!(%error, "cannot take over the active configuration");
        }
    }

    async fn digest(&self) -> Option<String> {
        self.scan().await.ok()?;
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
