//! The tier on disk: a file for each entry, and an index of them in memory. Whatever fails here costs only hits.
//!
//! One task writes and deletes. A file is written aside and renamed, and its checksums are verified when it is read.
//! A large body has a second file (`blocks.rs`), which its fetch writes and its clients read without loading it.

use std::collections::HashSet;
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
use pontoon_settings::Settings;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info};

use crate::blocks::{self, BlockFile};
use crate::codec::{self, Record};
use crate::entry::{Entry, Label, Payload};
use crate::key::Key;
use crate::purge::Purges;
use crate::store::{Store, Table, Variant};

/// Only files with these suffixes are ever deleted.
const SUFFIX: &str = "pontoon-cache";
const UNFINISHED: &str = "pontoon-cache-new";
const ALLOCATION_BYTES: u64 = 4096;
/// A file counts as at least so many times its place in the index, which bounds the memory of that.
const INDEX_SHARE: u64 = 16;
/// Queued entries hold memory of their store: up to this part of it.
const QUEUE_SHARE: u64 = 32;
const QUEUED_HEADS_MAX: usize = 4096;
const READS_MAX: usize = 8;
/// Large bodies that are written at one time. Each holds a few blocks in memory.
const WRITERS_MAX: usize = 32;
/// Longer than [`READ_TIMEOUT`], since the alternative is a large download.
const BLOCK_READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// After a start, a request waits so long for the index before it goes to the upstream.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// A purge waits so long for the index.
const SETTLE_WAIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const ERROR_SHOWN_FOR: Duration = Duration::from_mins(5);

/// What the writing task has to do.
#[derive(Default)]
pub(crate) struct Queue {
    work: Mutex<Work>,
    filled: Notify,
}

impl Queue {
    pub(crate) fn delete(&self, number: u64) {
        self.work.lock().deletions.push(number);
        self.filled.notify_one();
    }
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
    /// The entry, if its body is a file of blocks.
    pub(crate) large: Option<Arc<Entry>>,
    queue: Arc<Queue>,
}

impl Filed {
    fn body_number(&self) -> Option<u64> {
        Some(self.large.as_ref()?.file()?.number)
    }
}

impl Variant for Filed {
    fn label(&self) -> &Label {
        &self.label
    }

    fn weight(&self) -> u64 {
        let (body, memory) = match &self.large {
            Some(entry) => (blocks::file_bytes(entry.size()), entry.weight()),
            None => (0, self.label.weight()),
        };
        let files = [self.bytes, body].map(|bytes| bytes.next_multiple_of(ALLOCATION_BYTES));
        files.iter().sum::<u64>().max(memory * INDEX_SHARE)
    }
}

impl Drop for Filed {
    fn drop(&mut self) {
        self.queue.delete(self.number);
    }
}

/// Room for a body that is being written, which the index gives up meanwhile.
pub(crate) struct Reservation {
    pub(crate) disk: Arc<Disk>,
    bytes: u64,
    _writer: OwnedSemaphorePermit,
}

impl Reservation {
    /// False if other bodies in transit leave too little.
    pub(crate) fn grow_to(&mut self, bytes: u64) -> bool {
        bytes <= self.bytes || self.resize(bytes)
    }

    fn resize(&mut self, bytes: u64) -> bool {
        let mut reserved = self.disk.reserved.lock();
        let total = (*reserved - self.bytes).saturating_add(bytes);
        if total > self.disk.bytes_max / 8 * 7 {
            return false;
        }
        (*reserved, self.bytes) = (total, bytes);
        self.disk.index.set_capacity(self.disk.bytes_max - total);
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Keeps a second process out of the directory. Once it is released, this process begins no more bodies.
struct DirectoryLock {
    _file: File,
    writers: Arc<Semaphore>,
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        self.writers.close();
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
    writers: Arc<Semaphore>,
    /// The sum of all reservations.
    reserved: Mutex<u64>,
    write_failed: Mutex<Option<Instant>>,
    /// Held while files are written or deleted.
    working: Mutex<()>,
    error: Mutex<Option<(String, Instant)>>,
}

/// What is wrong with the startup option `httpCache`.
pub(crate) fn problem(settings: &Settings) -> Option<String> {
    let options = settings.http_cache.as_ref()?;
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
    real(&options.directory)?.starts_with(real(&settings.cluster.as_ref()?.data_dir)?).then(|| {
        "httpCache.directory is within cluster.dataDir, where a full cache would stop the cluster: choose another directory".to_owned()
    })
}

impl Disk {
    pub(crate) fn new(settings: &Settings) -> Option<Arc<Self>> {
        let options = settings.http_cache.as_ref().filter(|_| problem(settings).is_none())?;
        Some(Arc::new(Self {
            directory: options.directory.clone().into(),
            bytes_max: options.disk_limit.0,
            // One shard, since an entry has to fit into one.
            index: Table::new(options.disk_limit.0, 1),
            queue: Arc::default(),
            history: watch::Sender::default(),
            missed: Mutex::new(Some(Vec::new())),
            created: Instant::now(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            writers: Arc::new(Semaphore::new(WRITERS_MAX)),
            reserved: Mutex::new(0),
            write_failed: Mutex::default(),
            working: Mutex::new(()),
            error: Mutex::default(),
        }))
    }

    fn path(&self, number: u64, suffix: &str) -> PathBuf {
        self.directory.join(format!("{:02x}/{number:016x}.{suffix}", number >> 56))
    }

    fn filed(
        &self,
        label: Arc<Label>,
        number: u64,
        bytes: u64,
        large: Option<Arc<Entry>>,
    ) -> Arc<Filed> {
        Arc::new(Filed { label, number, bytes, large, queue: self.queue.clone() })
    }

    pub(crate) fn block_file(&self, number: u64) -> Arc<BlockFile> {
        BlockFile::new(number, self.path(number, SUFFIX), self.queue.clone())
    }

    pub(crate) fn body_bytes_max(&self) -> u64 {
        self.bytes_max / 4 * 3
    }

    /// Whether it is open, and no write has failed within `period`.
    fn is_writable(&self, period: Duration) -> bool {
        let failed = *self.write_failed.lock();
        self.history.borrow().is_some() && failed.is_none_or(|at| at.elapsed() >= period)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.is_writable(ERROR_SHOWN_FOR)
    }

    pub(crate) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        let writer = self.writers.clone().try_acquire_owned().ok()?;
        let mut reservation = Reservation { disk: self.clone(), bytes: 0, _writer: writer };
        (self.is_writable(RETRY_PAUSE) && reservation.grow_to(bytes)).then_some(reservation)
    }

    /// The variant for a request, if its body is a file of blocks.
    pub(crate) fn find_large(&self, key: &Key, headers: &HeaderMap) -> Option<Arc<Entry>> {
        let entry = self.index.select(key, headers).ok()?.large.clone()?;
        (!entry.file()?.is_damaged()).then_some(entry)
    }

    /// Runs `read` on another thread. If it fails, the entry of the file is dropped.
    pub(crate) async fn access<T: Send + 'static>(
        &self,
        label: &Label,
        file: &Arc<BlockFile>,
        read: impl FnOnce(&BlockFile) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let (runtime, own) = (Handle::current(), file.clone());
        let reading = run_blocking(&runtime, &self.reads, move || read(&own));
        let error = match timeout(BLOCK_READ_TIMEOUT, reading).await {
            Ok(result) => match result.ok()? {
                Ok(value) => return Some(value),
                Err(error) => error,
            },
            Err(elapsed) => {
                self.fail("reading", &elapsed.into());
                return None;
            }
        };
        if error.kind() != io::ErrorKind::NotFound {
            self.fail("reading", &error);
        }
        file.mark_damaged();
        self.index.remove(&label.url, |filed| filed.body_number() == Some(file.number));
        None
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
            error!(directory = %self.directory.display(), action, %error, "the cache's disk tier has failed: check its free space and permissions");
        }
        *self.error.lock() =
            Some((format!("{action} {}: {error}", self.directory.display()), Instant::now()));
    }

    pub(crate) fn fail_writing(&self, error: &io::Error) {
        *self.write_failed.lock() = Some(Instant::now());
        self.fail("writing to", error);
    }

    /// Queues an entry. It is in the index at once, so that an invalidation finds it; a full queue drops it.
    pub(crate) fn write(&self, store: &Store, entry: &Arc<Entry>) {
        let (number, label) = (rand::random(), &entry.head.label);
        let large = entry.file().map(|_| entry.clone());
        let is_full = self.queue.work.lock().write_bytes > store.settings.bytes_max / QUEUE_SHARE;
        if is_full && large.is_none() || self.history.borrow().is_none() {
            return self.remove(&label.url, |other| other.id == label.id);
        }
        self.index.insert(&self.filed(label.clone(), number, entry.weight(), large));
        // The index has all that a hit on a large entry needs. Its head is small, and worth a longer queue.
        let mut work = self.queue.work.lock();
        if is_full && work.writes.len() >= QUEUED_HEADS_MAX {
            return;
        }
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

    /// Deletes the files that `purges` cover; all of the last run if the index is not complete yet. Blocks.
    pub(crate) fn purge_now(&self, purges: &Purges) {
        *self.missed.lock() = None;
        self.sweep(purges);
        self.work();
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

    /// Brings the variant for a request into memory, if there is a file. A large body is only checked.
    pub(crate) async fn load(self: &Arc<Self>, store: &Arc<Store>, key: &Key, headers: &HeaderMap) {
        if self.history.borrow().is_none() {
            let mut history = self.history.subscribe();
            let wait =
                if self.created.elapsed() < 10 * OPEN_WAIT { OPEN_WAIT } else { Duration::ZERO };
            if timeout(wait, history.wait_for(Option::is_some)).await.is_err() {
                return;
            }
        }
        let found = self.index.select(key, headers).ok();
        let Some(filed) = found.filter(|filed| !store.purges().cover(&filed.label)) else { return };
        if let Some(Payload::Disk(file, size)) =
            filed.large.as_ref().map(|entry| entry.payload.clone())
        {
            self.access(&filed.label, &file, move |file| file.check(size)).await;
            return;
        }
        let (disk, store) = (self.clone(), store.clone());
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
                Ok(head.map(|head| Entry::new(head, Payload::Memory(lease.hold(&[&body])))))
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
            .map_or_default(|cluster| cluster.status().id.unwrap_or_default());
        let _lock = loop {
            let (disk, history, replica) = (self.clone(), history.clone(), node.replica.clone());
            match spawn_blocking(move || disk.open(history, &replica)).await {
                Ok(Ok(file)) => break DirectoryLock { _file: file, writers: self.writers.clone() },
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

    /// Builds the index. Returns the directory's lock file.
    fn open(&self, history: String, replica: &Replica) -> io::Result<File> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let lock = File::create(self.directory.join("lock"))?;
        lock.try_lock().map_err(|_taken| io::Error::other("another process uses it"))?;
        let (purges, started) = (Purges::of(replica), clock::now());
        let directories = (0..=u8::MAX)
            .filter_map(|first| fs::read_dir(self.directory.join(format!("{first:02x}"))).ok());
        let (mut bodies, mut others) = (HashSet::new(), Vec::new());
        for path in directories.flatten().flatten().map(|file| file.path()) {
            if path.extension().is_some_and(|suffix| suffix == SUFFIX || suffix == UNFINISHED) {
                match self.recover(&path, &history, &purges, &mut bodies) {
                    Some(filed) => self.index.insert(&filed),
                    None => others.push(path),
                }
            }
        }
        for path in others.iter().filter(|path| !bodies.contains(*path)) {
            drop(fs::remove_file(path));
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

    /// Adds the path of a large body to `bodies`. A body has one owner, also if a crash has left two heads.
    fn recover(
        &self,
        path: &Path,
        history: &str,
        purges: &Purges,
        bodies: &mut HashSet<PathBuf>,
    ) -> Option<Arc<Filed>> {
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
        let large = match record.body_file {
            Some(body) => {
                let head = record.head(label.clone(), record.time_on_disk()?)?;
                let body = bodies.insert(self.path(body, SUFFIX)).then(|| self.block_file(body))?;
                body.check(record.body_bytes).ok()?;
                Some(Arc::new(Entry::new(head, Payload::Disk(body, record.body_bytes))))
            }
            None => None,
        };
        Some(self.filed(label, number, file.metadata().ok()?.len(), large))
    }

    /// Does what is queued. Deletions come first, since they make room.
    pub(crate) fn work(&self) {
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
                self.fail_writing(&error);
                drop(fs::remove_file(self.path(number, UNFINISHED)));
                self.index.remove(url, |filed| filed.number == number);
            }
        }
    }

    fn write_file(&self, entry: &Entry, number: u64, history: &str) -> io::Result<()> {
        let aside = self.path(number, UNFINISHED);
        let mut file = create(&aside)?;
        file.write_all(&codec::encode(entry, history))?;
        file.write_all(&codec::inline_body(entry))?;
        fs::rename(aside, self.path(number, SUFFIX))
    }
}

/// Creates a file and its directory, which only this user can read.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub(crate) fn damaged() -> io::Error {
    io::Error::other("a file is damaged")
}
