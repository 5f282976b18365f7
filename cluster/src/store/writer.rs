//! The one thread that writes: joins what waits into one batch and one sync (group commit).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pontoon_state::known_fault::{self, KnownFault};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::{Backend, Error, Step};
use crate::metrics::Counters;

/// Jobs that may wait; more make the proposer wait.
const JOBS_MAX: usize = 1024;
/// A batch is closed when it holds this much.
const BATCH_BYTES: usize = 16 << 20;
const BATCH_STEPS: usize = 8192;
/// Wait before a disk that took nothing is tried again.
const AGAIN: Duration = Duration::from_secs(1);

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Job {
    steps: Vec<Step>,
    /// What is durable when this job is: the last appended index.
    last: Option<u64>,
    done: Done,
}

#[derive(Clone)]
pub(crate) struct Writer {
    jobs: mpsc::Sender<Job>,
    durable: Arc<AtomicU64>,
    trouble: Arc<watch::Sender<Option<String>>>,
}

impl Writer {
    /// Starts the thread. It ends when the last writer is dropped.
    pub(crate) fn start(backend: Arc<dyn Backend>, counters: Arc<Counters>) -> io::Result<Self> {
        let (jobs, waiting) = mpsc::channel(JOBS_MAX);
        let durable = Arc::new(AtomicU64::new(0));
        let trouble = Arc::new(watch::Sender::new(None));
        let thread = Thread {
            backend,
            counters,
            durable: Arc::clone(&durable),
            trouble: Arc::clone(&trouble),
        };
        std::thread::Builder::new()
            .name("cluster-log".to_owned())
            .spawn(move || thread.run(waiting))?;
        Ok(Self { jobs, durable, trouble })
    }

    /// Why the disk takes nothing, as long as that is so. What is to be written waits.
    pub(crate) fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.trouble.subscribe()
    }

    /// The newest index that is on disk.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    pub(crate) fn set_durable(&self, index: u64) {
        self.durable.store(index, Ordering::Release);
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

struct Thread {
    backend: Arc<dyn Backend>,
    counters: Arc<Counters>,
    durable: Arc<AtomicU64>,
    trouble: Arc<watch::Sender<Option<String>>>,
}

impl Thread {
    fn run(&self, mut waiting: mpsc::Receiver<Job>) {
        while let Some(first) = waiting.blocking_recv() {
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
                for (last, done) in done.drain(..) {
                    self.durable.fetch_max(last.unwrap_or(0), Ordering::AcqRel);
                    done(Ok(()));
                }
                // Like a database that syncs some times a second, whatever it has said by then.
                std::thread::park_timeout(Duration::from_millis(200));
            }
            let failure = self.write(&steps).err().map(Arc::new);
            for (last, done) in done {
                if let Some(error) = &failure {
                    done(Err(io::Error::other(Arc::clone(error))));
                    continue;
                }
                if let Some(last) = last {
                    self.durable.store(last, Ordering::Release);
                }
                done(Ok(()));
            }
        }
    }

    /// Returns when the steps are on disk, however long that has no room: nobody is told before, and this peer goes on where
    /// it was.
    fn write(&self, steps: &[Step]) -> Result<(), Error> {
        loop {
            let start = Instant::now();
            let error = match self.backend.write(steps) {
                Ok(()) => {
                    self.counters.sync.record(start.elapsed());
                    if self.trouble.send_replace(None).is_some() {
                        tracing::info!("the store is written again: this peer hears the news");
                    }
                    return Ok(());
                }
                Err(Error::Closed) => return Err(Error::Closed),
                Err(error) => error,
            };
            let whole = error.whole();
            if !error.may_pass() {
                tracing::error!(error = whole, "cannot write to the store: no news from here on");
                return Err(error);
            }
            if self.trouble.send_replace(Some(whole.clone())).is_none() {
                tracing::error!(
                    error = whole,
                    "cannot write to the store: no news from here on, until there is room"
                );
            }
            std::thread::park_timeout(AGAIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Record;
    use crate::store::memory::Memory;

    /// A store whose disk is full for the first tries.
    struct Full(AtomicU64, Memory);

    impl Backend for Full {
        fn write(&self, steps: &[Step]) -> Result<(), Error> {
            if self
                .0
                .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
                .is_ok()
            {
                let source = io::ErrorKind::StorageFull.into();
                return Err(Error::File { action: "write", path: "db".into(), source });
            }
            self.1.write(steps)
        }

        fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Record>, Error> {
            self.1.read(from, to, bytes_max)
        }

        fn last(&self) -> Result<Option<u64>, Error> {
            self.1.last()
        }

        fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
            self.1.meta(name)
        }

        fn save_state(&self, state: &[u8]) -> Result<(), Error> {
            self.1.save_state(state)
        }

        fn load_state(&self) -> Result<Option<Vec<u8>>, Error> {
            self.1.load_state()
        }

        fn close(&self) {}
    }

    /// A full disk ended Raft: there was no news any more until somebody restarted the peer.
    #[tokio::test]
    async fn what_finds_no_room_is_written_once_there_is_some() {
        let backend = Arc::new(Full(AtomicU64::new(1), Memory::default()));
        let writer = Writer::start(backend.clone(), Arc::new(Counters::default())).unwrap();
        let mut trouble = writer.trouble();
        let step = Step::Append { index: 1, record: vec![7] };
        let writing = writer.write(vec![step]);
        let told = async {
            let reason = trouble.wait_for(Option::is_some).await.unwrap().clone();
            assert!(reason.unwrap().contains("no storage space"), "it says why");
            assert_eq!(backend.last().unwrap(), None);
            trouble.wait_for(Option::is_none).await.unwrap();
        };
        let (written, ()) = tokio::join!(writing, told);
        written.unwrap();
        assert_eq!(backend.last().unwrap(), Some(1));
    }
}
