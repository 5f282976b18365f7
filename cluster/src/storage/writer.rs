//! The one task that writes: joins what waits into one batch and one sync (group commit), and notices a disk that fails.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pontoon_state::known_fault::{self, KnownFault};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Backend, Error, Step};
use crate::common::host::{Host, Work};
use crate::common::metrics::Counters;
use crate::common::timing::Timing;

/// Jobs that may wait; more make the proposer wait.
const JOBS_MAX: usize = 1024;
/// A batch is closed when it holds this much.
const BATCH_BYTES: usize = 16 << 20;
const BATCH_STEPS: usize = 8192;
/// Wait before a disk that took nothing is tried again.
pub(crate) const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A disk hangs if a batch takes this long, plus four typical syncs, plus a second for each [`STALL_BYTES`].
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const STALL_BYTES: usize = 2 << 20;

/// Why the disk takes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DiskTrouble {
    /// The disk is full or read-only.
    Full(String),
    /// Writes fail for another reason.
    Failing(String),
    /// A write does not return.
    Hanging,
}

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Job {
    steps: Vec<Step>,
    /// What is durable when this job is: the last appended index.
    last: Option<u64>,
    done: Done,
}

/// A store, and what is needed to use it.
#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) counters: Arc<Counters>,
}

#[cfg(test)]
impl Storage {
    pub(crate) fn of(backend: Arc<dyn Backend>) -> Self {
        Self { backend, host: Arc::new(crate::common::host::System), counters: Arc::default() }
    }
}

#[derive(Clone)]
pub(crate) struct Writer {
    jobs: mpsc::Sender<Job>,
    durable: watch::Sender<u64>,
    trouble: watch::Receiver<Option<DiskTrouble>>,
    timing: Arc<Timing>,
}

impl Writer {
    /// Starts the task. It ends when the last writer is dropped.
    pub(crate) fn start(storage: Storage, timing: Arc<Timing>) -> Self {
        let (jobs, waiting) = mpsc::channel(JOBS_MAX);
        let (durable, (troubled, trouble)) = (watch::Sender::new(0), watch::channel(None));
        let task = Task {
            storage,
            timing: Arc::clone(&timing),
            durable: durable.clone(),
            trouble: troubled,
        };
        tokio::runtime::Handle::current().spawn(task.run(waiting));
        Self { jobs, durable, trouble, timing }
    }

    /// How long a batch typically takes.
    pub(crate) fn sync_time(&self) -> Duration {
        self.timing.sync()
    }

    /// Why the disk takes nothing, as long as that is so. What is to be written waits.
    pub(crate) fn trouble(&self) -> watch::Receiver<Option<DiskTrouble>> {
        self.trouble.clone()
    }

    /// The newest index that is on disk.
    pub(crate) fn durable(&self) -> watch::Receiver<u64> {
        self.durable.subscribe()
    }

    pub(crate) fn set_durable(&self, index: u64) {
        self.durable.send_replace(index);
    }

    /// Hands over steps; `done` is called when they are on disk.
    pub(crate) async fn submit(
        &self,
        steps: Vec<Step>,
        last: Option<u64>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let job = Job { steps, last, done: Box::new(done) };
        self.jobs.send(job).await.map_err(|_closed| io::Error::other(Error::Closed))
    }

    /// Returns when the steps are on disk.
    pub(crate) async fn write(&self, steps: Vec<Step>) -> io::Result<()> {
        let (done, waiting) = oneshot::channel();
        let tell = move |result| {
            // Nobody waits any more: the caller was dropped.
            drop(done.send(result));
        };
        self.submit(steps, None, tell).await?;
        waiting.await.map_err(|_closed| io::Error::other(Error::Closed))?
    }
}

struct Task {
    storage: Storage,
    timing: Arc<Timing>,
    durable: watch::Sender<u64>,
    trouble: watch::Sender<Option<DiskTrouble>>,
}

impl Task {
    async fn run(self, mut waiting: mpsc::Receiver<Job>) {
        while let Some(first) = waiting.recv().await {
            let mut steps = Vec::new();
            let mut done = Vec::new();
            let mut bytes = 0;
            let mut next = Some(first);
            while let Some(job) = next {
                bytes += job.steps.iter().map(Step::bytes).sum::<usize>();
                steps.extend(job.steps);
                done.push((job.last, job.done));
                let full = bytes >= BATCH_BYTES || steps.len() >= BATCH_STEPS;
                next = if full { None } else { waiting.try_recv().ok() };
            }
            if known_fault::has(KnownFault::AckBeforeSync) {
                self.acknowledge(std::mem::take(&mut done));
                // Like a database that syncs some times a second, whatever it has said by then.
                sleep(Duration::from_millis(200)).await;
            }
            match self.write(steps.into(), bytes).await.map_err(Arc::new) {
                Ok(()) => self.acknowledge(done),
                Err(error) => {
                    for (_, done) in done {
                        done(Err(io::Error::other(Arc::clone(&error))));
                    }
                }
            }
        }
    }

    fn acknowledge(&self, jobs: Vec<(Option<u64>, Done)>) {
        for (last, done) in jobs {
            if let Some(last) = last {
                self.durable.send_replace(last);
            }
            done(Ok(()));
        }
    }

    /// Returns when the steps are on disk, however long that has no room: nobody is told before, and this peer goes on where
    /// it was.
    async fn write(&self, steps: Arc<[Step]>, bytes: usize) -> Result<(), Error> {
        loop {
            let error = match self.write_once(Arc::clone(&steps), bytes).await {
                Ok(()) => {
                    if self.trouble.send_if_modified(|trouble| trouble.take().is_some()) {
                        tracing::info!("the store is writable again: this peer receives updates");
                    }
                    return Ok(());
                }
                Err(Error::Closed) => return Err(Error::Closed),
                Err(error) => error,
            };
            let whole = error.with_sources();
            if !error.is_transient() {
                tracing::error!(
                    error = whole,
                    "cannot write to the store: this peer no longer receives updates"
                );
                return Err(error);
            }
            let kind = if error.is_disk_full() { DiskTrouble::Full } else { DiskTrouble::Failing };
            let before = self.trouble.send_replace(Some(kind(whole.clone())));
            if matches!(before, None | Some(DiskTrouble::Hanging)) {
                tracing::error!(
                    error = whole,
                    "cannot write to the store: this peer receives no updates until there is free \
                     disk space, and the disk accepts writes"
                );
            }
            sleep(DISK_RETRY_INTERVAL).await;
        }
    }

    async fn write_once(&self, steps: Arc<[Step]>, bytes: usize) -> Result<(), Error> {
        let Storage { backend, host, counters } = &self.storage;
        let (start, backend) = (Instant::now(), Arc::clone(backend));
        let mut writing = std::pin::pin!(host.run(Work::Sync, move || backend.write(&steps)));
        let limit = STALL_TIMEOUT
            + 4 * self.timing.sync()
            + Duration::from_secs((bytes / STALL_BYTES) as u64);
        // In steps, so that a process that was suspended does not blame its disk.
        const STEPS: u32 = 8;
        let mut waited = 0;
        let written = loop {
            if let Ok(written) = timeout(limit / STEPS, writing.as_mut()).await {
                break written;
            }
            waited += 1;
            if waited == STEPS && self.trouble.borrow().is_none() {
                tracing::error!(waited = ?start.elapsed(), "a write to the disk is stalled");
                self.trouble.send_replace(Some(DiskTrouble::Hanging));
            }
        };
        written.map_err(|_stopped| Error::Closed)??;
        counters.sync.record(start.elapsed());
        self.timing.note_sync(start.elapsed());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::full::Full;

    /// A write error would stop Raft until the peer is restarted.
    #[tokio::test]
    async fn what_finds_no_room_is_written_once_there_is_some() {
        let backend = Arc::new(Full::for_writes(1));
        let writer = Writer::start(Storage::of(backend.clone()), Arc::default());
        let mut trouble = writer.trouble();
        let step = Step::Append { index: 1, record: vec![7] };
        let writing = writer.write(vec![step]);
        let told = async {
            let reason = trouble.wait_for(Option::is_some).await.unwrap().clone();
            let Some(DiskTrouble::Full(reason)) = reason else { panic!("{reason:?}") };
            assert!(reason.contains("no storage space"), "it says why");
            assert_eq!(backend.last().unwrap(), None);
            trouble.wait_for(Option::is_none).await.unwrap();
        };
        let (written, ()) = tokio::join!(writing, told);
        written.unwrap();
        assert_eq!(backend.last().unwrap(), Some(1));
    }
}
