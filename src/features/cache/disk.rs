//! The tier on disk: a file for each entry, and an index of them in memory. Whatever fails here costs only hits.
//!
//! One task writes and deletes. A file is written aside and renamed, and its checksums are verified when it is read.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use parking_lot::Mutex;
use pontoon_base::task::run_blocking;
use pontoon_base::{clock, log_throttle};
use pontoon_cluster::Replica;
use pontoon_peers::lag::Monitored;
use pontoon_startup::Startup;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::codec::{self, Record};
use crate::entry::{Entry, Label};
use crate::key::Key;
use crate::purge::Purges;
use crate::store::{Store, Table, Variant};

/// Only files with these suffixes are ever deleted.
const SUFFIX: &str = "pontoon-cache";
const UNFINISHED: &str = "pontoon-cache-new";
const BLOCK_BYTES: u64 = 4096;
/// A file counts as at least so many times its place in the index, which bounds the memory of that.
const INDEX_SHARE: u64 = 16;
/// Queued entries hold memory of their store: up to this part of it.
const QUEUE_SHARE: u64 = 32;
const READS_MAX: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// After a start, a request waits so long for the index before it goes to the upstream.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// A purge waits so long for the index.
const SETTLE_WAIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const ERROR_SHOWN_FOR: Duration = Duration::from_mins(5);

/// What the writing task has to do.
#[derive(Default)]
struct Queue {
    work: Mutex<Work>,
    filled: Notify,
}

#[derive(Default)]
struct Work {
    writes: Vec<(Arc<Entry>, u64)>,
    write_bytes: u64,
    deletions: Vec<u64>,
}

/// A file in the index. It is deleted when the index drops it.
pub(crate) struct Filed {
    label: Arc<Label>,
    number: u64,
    bytes: u64,
    queue: Arc<Queue>,
}

impl Variant for Filed {
    fn label(&self) -> &Label {
        &self.label
    }

    fn weight(&self) -> u64 {
        self.bytes.next_multiple_of(BLOCK_BYTES).max(self.label.weight() * INDEX_SHARE)
    }
}

impl Drop for Filed {
    fn drop(&mut self) {
        self.queue.work.lock().deletions.push(self.number);
        self.queue.filled.notify_one();
    }
}

pub(crate) struct Disk {
    directory: PathBuf,
    pub(crate) bytes_max: u64,
    pub(crate) index: Table<Filed>,
    queue: Arc<Queue>,
    /// The history that revisions belong to, once the index is complete.
    history: watch::Sender<Option<String>>,
    /// URLs that were invalidated before that.
    missed: Mutex<Option<Vec<Arc<str>>>>,
    created: Instant,
    reads: Arc<Semaphore>,
    /// Held while files are written or deleted.
    working: Mutex<()>,
    error: Mutex<Option<(String, Instant)>>,
}

/// What is wrong with the startup option `httpCache`.
pub(crate) fn problem(startup: &Startup) -> Option<String> {
    let options = startup.http_cache.as_ref()?;
    let real =
        |path: &str| fs::canonicalize(path).or_else(|_missing| std::path::absolute(path)).ok();
    if options.directory.is_empty() {
        return Some("httpCache.directory is missing".to_owned());
    }
    if options.disk_limit.0 < 1 << 20 {
        return Some(format!(
            "httpCache.diskLimit: {} is less than 1Mi: add a unit, as in `20Gi`",
            options.disk_limit
        ));
    }
    real(&options.directory)?.starts_with(real(&startup.cluster.as_ref()?.data_dir)?).then(|| {
        "httpCache.directory is within cluster.dataDir, where a full cache would stop the cluster: choose another directory".to_owned()
    })
}

impl Disk {
    pub(crate) fn new(startup: &Startup) -> Option<Arc<Self>> {
        let options = startup.http_cache.as_ref().filter(|_| problem(startup).is_none())?;
        Some(Arc::new(Self {
            directory: options.directory.clone().into(),
            bytes_max: options.disk_limit.0,
            index: Table::new(options.disk_limit.0),
            queue: Arc::default(),
            history: watch::Sender::default(),
            missed: Mutex::new(Some(Vec::new())),
            created: Instant::now(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            working: Mutex::new(()),
            error: Mutex::default(),
        }))
    }

    fn path(&self, number: u64, suffix: &str) -> PathBuf {
        self.directory.join(format!("{:02x}/{number:016x}.{suffix}", number >> 56))
    }

    fn filed(&self, label: Arc<Label>, number: u64, bytes: u64) -> Arc<Filed> {
        Arc::new(Filed { label, number, bytes, queue: self.queue.clone() })
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.error
            .lock()
            .as_ref()
            .filter(|(_, at)| at.elapsed() < ERROR_SHOWN_FOR)
            .map(|(error, _)| error.clone())
    }

    fn fail(&self, action: &str, error: &io::Error) {
        if log_throttle::due("httpCache", action).is_some() {
            warn!(directory = %self.directory.display(), action, %error, "the cache's disk tier has failed");
        }
        *self.error.lock() =
            Some((format!("{action} {}: {error}", self.directory.display()), Instant::now()));
    }

    /// Queues an entry. It is in the index at once, so that an invalidation finds it; a full queue drops it.
    pub(crate) fn write(&self, store: &Store, entry: &Arc<Entry>) {
        let (number, label) = (rand::random(), &entry.head.label);
        if self.queue.work.lock().write_bytes > store.settings.bytes_max / QUEUE_SHARE
            || self.history.borrow().is_none()
        {
            return self.remove(&label.url, |other| other.id == label.id);
        }
        self.index.insert(&self.filed(label.clone(), number, entry.weight()));
        let mut work = self.queue.work.lock();
        work.write_bytes += entry.weight();
        work.writes.push((entry.clone(), number));
        self.queue.filled.notify_one();
    }

    pub(crate) fn remove(&self, url: &Arc<str>, is_meant: impl Fn(&Label) -> bool) {
        /// With more, the files of the last run are dropped.
        const MISSED_MAX: usize = 100_000;
        if self.history.borrow().is_none() {
            let mut missed = self.missed.lock();
            missed.take_if(|all| all.len() >= MISSED_MAX);
            missed.iter_mut().for_each(|all| all.push(url.clone()));
        }
        self.index.remove(url, |filed| is_meant(&filed.label));
    }

    /// Blocks.
    pub(crate) fn sweep(&self, purges: &Purges) {
        self.index.remove_all(|filed| purges.cover(&filed.label));
    }

    /// Returns when the files that purges cover are deleted.
    pub(crate) async fn settle(self: &Arc<Self>, replica: &Replica) {
        if self.error().is_none() {
            drop(timeout(SETTLE_WAIT, self.history.subscribe().wait_for(Option::is_some)).await);
        }
        let (disk, purges) = (self.clone(), Purges::of(replica));
        let work = move || {
            disk.sweep(&purges);
            disk.work();
        };
        drop(spawn_blocking(work).await);
    }

    /// Brings the variant for a request into memory, if there is a file.
    pub(crate) async fn load(self: &Arc<Self>, store: &Arc<Store>, key: &Key, headers: &HeaderMap) {
        if self.history.borrow().is_none() {
            let mut history = self.history.subscribe();
            let wait =
                if self.created.elapsed() < 10 * OPEN_WAIT { OPEN_WAIT } else { Duration::ZERO };
            if timeout(wait, history.wait_for(Option::is_some)).await.is_err() {
                return;
            }
        }
        let variants = self.index.variants(&key.url).unwrap_or_default();
        let Some(filed) = variants
            .iter()
            .find(|filed| filed.label.fits(key, headers) && !store.purges().cover(&filed.label))
        else {
            return;
        };
        let (disk, store, filed) = (self.clone(), store.clone(), filed.clone());
        drop(
            timeout(
                READ_TIMEOUT,
                run_blocking(&Handle::current(), &self.reads, move || disk.promote(&store, &filed)),
            )
            .await,
        );
    }

    fn promote(&self, store: &Store, filed: &Arc<Filed>) {
        let label = &filed.label;
        let is_in_memory = || {
            store
                .entries
                .variants(&label.url)
                .is_some_and(|all| all.iter().any(|one| Arc::ptr_eq(&one.head.label, label)))
        };
        let Some(lease) = store.budget.lease(filed.bytes).filter(|_| !is_in_memory()) else {
            return;
        };
        let read = || {
            let mut file = File::open(self.path(filed.number, SUFFIX))?;
            let damaged = || io::Error::other("a file is damaged");
            let record = Record::read(&mut file)
                .filter(|record| record.body_bytes <= filed.bytes)
                .ok_or_else(damaged)?;
            let mut body = vec![0; usize::try_from(record.body_bytes).map_err(io::Error::other)?];
            file.read_exact(&mut body)?;
            let is_intact =
                record.has_body(&body) && record.label().is_some_and(|own| own.id == label.id);
            let head =
                record.time_on_disk().and_then(|elapsed| record.head(label.clone(), elapsed));
            if is_intact {
                Ok(head.map(|head| Entry { head, content: lease.hold(&[&body]) }))
            } else {
                Err(damaged())
            }
        };
        let entry = read().inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                self.fail("reading", error);
            }
        });
        let Ok(Some(entry)) = entry else {
            return self.index.remove(&label.url, |other| other.number == filed.number);
        };
        // Under the lock of invalidations and of new entries: either has removed the file from the index.
        let _flights = store.flights.lock();
        if self.is_indexed(&label.url, filed.number) {
            store.entries.insert(&Arc::new(entry));
        }
    }

    fn is_indexed(&self, url: &str, number: u64) -> bool {
        self.index.peek(url).is_some_and(|all| all.iter().any(|filed| filed.number == number))
    }

    pub(crate) async fn run(self: Arc<Self>, node: Arc<Monitored>) {
        // Files are served only once this peer knows the purges that it has missed.
        while node.replica.linearizable().await.is_err() {
            sleep(Duration::from_millis(200)).await;
        }
        let history = node
            .replica
            .cluster()
            .map(|cluster| cluster.status().id.unwrap_or_default())
            .unwrap_or_default();
        let _lock = loop {
            let (disk, history, replica) = (self.clone(), history.clone(), node.replica.clone());
            match spawn_blocking(move || disk.open(history, &replica)).await {
                Ok(Ok(lock)) => break lock,
                Ok(Err(error)) => self.fail("opening", &error),
                Err(_cancelled) => return,
            }
            sleep(RETRY_PAUSE).await;
        };
        loop {
            self.queue.filled.notified().await;
            let disk = self.clone();
            drop(spawn_blocking(move || disk.work()).await);
        }
    }

    /// Builds the index. Returns the lock that keeps a second process out of the directory.
    fn open(&self, history: String, replica: &Replica) -> io::Result<File> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let lock = File::create(self.directory.join("lock"))?;
        lock.try_lock().map_err(|_taken| io::Error::other("another process uses it"))?;
        let (purges, started) = (Purges::of(replica), clock::now());
        let directories = (0..=u8::MAX)
            .filter_map(|first| fs::read_dir(self.directory.join(format!("{first:02x}"))).ok());
        for path in directories.flatten().flatten().map(|file| file.path()) {
            if path.extension().is_some_and(|suffix| suffix == SUFFIX || suffix == UNFINISHED) {
                match self.recover(&path, &history, &purges) {
                    Some(filed) => self.index.insert(&filed),
                    None => drop(fs::remove_file(path)),
                }
            }
        }
        let mut missed = self.missed.lock();
        match missed.take() {
            Some(urls) => urls.iter().for_each(|url| self.index.remove(url, |_| true)),
            None => self.index.remove_all(|_| true),
        }
        self.history.send_replace(Some(history));
        drop(missed);
        self.sweep(&Purges::of(replica));
        info!(
            urls = self.index.size().0,
            took_ms = clock::milliseconds(clock::now().saturating_sub(started)),
            "the cache's disk tier is open"
        );
        Ok(lock)
    }

    fn recover(&self, path: &Path, history: &str, purges: &Purges) -> Option<Arc<Filed>> {
        let number = u64::from_str_radix(path.file_stem()?.to_str()?, 16)
            .ok()
            .filter(|number| self.path(*number, SUFFIX) == path)?;
        let file = File::open(path).ok()?;
        let mut record = Record::read(&file)
            .filter(|record| record.history == history && record.time_on_disk().is_some())?;
        // Without a cluster, revisions begin at 0 with each start, and a purge has deleted its files.
        if history.is_empty() {
            record.unpurged = 0;
        }
        let label = record
            .label()
            .filter(|label| record.unpurged <= purges.last() && !purges.cover(label))?;
        Some(self.filed(label, number, file.metadata().ok()?.len()))
    }

    /// Does what is queued. Deletions come first, since they make room.
    fn work(&self) {
        let _working = self.working.lock();
        let Work { writes, deletions, .. } = std::mem::take(&mut *self.queue.work.lock());
        for number in deletions {
            if let Err(error) = fs::remove_file(self.path(number, SUFFIX))
                && error.kind() != io::ErrorKind::NotFound
            {
                self.fail("deleting in", &error);
            }
        }
        let history = self.history.borrow().clone().unwrap_or_default();
        for (entry, number) in writes {
            let url = &entry.head.label.url;
            if self.is_indexed(url, number)
                && let Err(error) = self.write_file(&entry, number, &history)
            {
                self.fail("writing to", &error);
                drop(fs::remove_file(self.path(number, UNFINISHED)));
                self.index.remove(url, |filed| filed.number == number);
            }
        }
    }

    fn write_file(&self, entry: &Entry, number: u64, history: &str) -> io::Result<()> {
        let aside = self.path(number, UNFINISHED);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(aside.parent().unwrap_or(&self.directory))?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&aside)?;
        file.write_all(&codec::encode(entry, history))?;
        file.write_all(entry.content.bytes())?;
        fs::rename(aside, self.path(number, SUFFIX))
    }
}
