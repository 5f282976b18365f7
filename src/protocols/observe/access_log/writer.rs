//! Writes lines to their file on a thread of its own.
//!
//! While traffic is light, each line is written at once, and its request waits for that, but not long: whoever has the answer
//! finds the line in the file. Under load the lines of each core are batched, and written in the order of their times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use pontoon_base::cores::{self, PerCore};
use tokio::time::Instant;
use tracing::warn;

use super::load::Load;
use crate::file::LineFile;

/// Messages that may wait.
const QUEUE_MAX: usize = 256;
/// Full buffers that may wait to be written.
const FULL_MAX: usize = 64;
/// A buffer of this size is handed over.
const HAND_OVER_BYTES: usize = 256 << 10;
/// Room that a buffer has from the beginning, so that it does not grow line by line.
const ROOM_BYTES: usize = HAND_OVER_BYTES + (4 << 10);
/// Beyond this a core drops lines.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// Lines that are batched wait so long at most.
const DELAY: Duration = Duration::from_millis(20);
/// A request waits so long for its line at most.
const PATIENCE: Duration = Duration::from_millis(10);
/// After one has waited in vain, none does for so long: a slow disk must not slow requests down.
const NO_PATIENCE: Duration = Duration::from_secs(1);
/// Longest wait for the last lines.
const LAST_LINES_MAX: Duration = Duration::from_secs(5);

enum Message {
    /// Some buffer has lines.
    Wake,
    Reopen,
    End,
}

/// Where lines go.
pub(super) enum Output {
    File(LineFile),
    Stdout,
}

/// Buffers of the cores, and the way to the thread.
pub(super) struct Writer {
    buffers: Arc<PerCore<Buffer>>,
    spares: Arc<Spares>,
    queue: SyncSender<Message>,
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// What cores and the thread know of each other.
struct Shared {
    /// The thread looks at all buffers soon: it need not be woken for another line.
    looks: AtomicBool,
    /// Lines are batched: no request waits.
    batches: AtomicBool,
    /// Buffers that cores have filled.
    full: Mutex<Vec<Buffer>>,
    /// Requests that wait for their lines, and full buffers.
    waiting: AtomicUsize,
    /// Times that the thread has begun to look at all buffers.
    begun: AtomicU64,
    /// How many of these it has written.
    written: Mutex<Written>,
    progress: Condvar,
    dropped: Arc<AtomicU64>,
}

#[derive(Default)]
struct Written {
    looks: u64,
    /// Nobody waits before that.
    impatient_until: Option<Instant>,
}

impl Shared {
    /// Waits until the thread has written what it found when it began to look for the time `wanted`, but not long. Blocks the
    /// core, which has little else to do then.
    fn wait(&self, wanted: u64) {
        let mut written = self.written.lock();
        if written.impatient_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let is_due = |written: &mut Written| written.looks < wanted;
        let result = self.progress.wait_while_for(&mut written, is_due, PATIENCE);
        written.impatient_until = result.timed_out().then(|| Instant::now() + NO_PATIENCE);
    }
}

/// Lines of a core, one after the other.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    lines: Vec<Mark>,
}

/// Where a line ends, and its time in nanoseconds since the epoch.
#[derive(Clone, Copy)]
struct Mark {
    end: usize,
    time: u64,
}

/// Buffers that were written, for cores that need one: memory that a core has asked for is not freed elsewhere.
#[derive(Default)]
struct Spares(Mutex<Vec<Buffer>>);

impl Spares {
    fn take(&self) -> Buffer {
        let spare = self.0.lock().pop();
        spare.unwrap_or_else(|| Buffer { bytes: Vec::with_capacity(ROOM_BYTES), lines: Vec::new() })
    }

    fn put(&self, mut buffer: Buffer) {
        let mut spares = self.0.lock();
        if (ROOM_BYTES..=2 * ROOM_BYTES).contains(&buffer.bytes.capacity())
            && spares.len() <= cores::count()
        {
            buffer.bytes.clear();
            buffer.lines.clear();
            spares.push(buffer);
        }
    }
}

impl Writer {
    /// With `batches`, no request ever waits for its line.
    pub(super) fn start(output: Output, batches: bool) -> io::Result<Self> {
        let buffers = Arc::new(PerCore::new(Buffer::default));
        let (queue, messages) = sync_channel(QUEUE_MAX);
        let spares = Arc::new(Spares::default());
        let shared = Arc::new(Shared {
            looks: AtomicBool::new(false),
            batches: AtomicBool::new(batches),
            full: Mutex::default(),
            waiting: AtomicUsize::new(0),
            begun: AtomicU64::new(0),
            written: Mutex::default(),
            progress: Condvar::new(),
            dropped: Arc::default(),
        });
        let writing = Writing {
            output,
            buffers: buffers.clone(),
            spares: spares.clone(),
            shared: shared.clone(),
            always_batches: batches,
            load: Load::new(Instant::now()),
            told: 0,
            room: Vec::new(),
        };
        let thread = thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || writing.run(&messages))?;
        Ok(Self { buffers, spares, queue, shared, thread: Mutex::new(Some(thread)) })
    }

    /// Adds a line of `time`, since the epoch, to the core's buffer. Waits for a moment while there is little to write; where
    /// the thread is too slow, the line is dropped and counted.
    pub(super) fn add(&self, time: Duration, write: impl FnOnce(&mut Vec<u8>)) {
        let mut buffer = self.buffers.local();
        if buffer.bytes.len() >= BUFFER_BYTES_MAX {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
        } else {
            write(&mut buffer.bytes);
            let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
            let end = buffer.bytes.len();
            buffer.lines.push(Mark { end, time });
        }
        if buffer.bytes.len() >= HAND_OVER_BYTES {
            let mut full = self.shared.full.lock();
            if full.len() < FULL_MAX {
                full.push(std::mem::replace(&mut *buffer, self.spares.take()));
                self.shared.waiting.fetch_add(1, Ordering::SeqCst);
                drop(self.queue.try_send(Message::Wake));
            }
        } else if !self.shared.batches.load(Ordering::SeqCst) {
            drop(buffer);
            // The thread has to begin anew to find this line for sure.
            let wanted = self.shared.begun.load(Ordering::SeqCst) + 1;
            self.shared.waiting.fetch_add(1, Ordering::SeqCst);
            // A full queue means that the thread is awake, and it looks at all buffers before it sleeps.
            drop(self.queue.try_send(Message::Wake));
            self.shared.wait(wanted);
            self.shared.waiting.fetch_sub(1, Ordering::SeqCst);
        } else if buffer.lines.len() == 1 && !self.shared.looks.swap(true, Ordering::SeqCst) {
            // The buffer is locked: either the thread finds this line in it, or it has said before that it sleeps.
            drop(self.queue.try_send(Message::Wake));
        }
    }

    /// Opens the file again.
    pub(super) fn reopen(&self) {
        drop(self.queue.try_send(Message::Reopen));
    }

    /// Counts lines that were dropped.
    pub(super) fn dropped(&self) -> Arc<AtomicU64> {
        self.shared.dropped.clone()
    }

    /// Writes all lines and ends the thread. Blocks, but not for ever where nobody takes the lines.
    #[expect(
        clippy::disallowed_methods,
        reason = "the program ends; no runtime waits for this thread"
    )]
    pub(super) fn end(&self) {
        let thread = self.thread.lock().take();
        let Some(thread) = thread else { return };
        let latest = Instant::now() + LAST_LINES_MAX;
        let mut told = false;
        while !thread.is_finished() {
            if Instant::now() >= latest {
                warn!("the last lines of the access log cannot be written");
                return;
            }
            told = told || self.queue.try_send(Message::End).is_ok();
            thread::sleep(Duration::from_millis(1));
        }
        if thread.join().is_err() {
            warn!("the access log thread panicked");
        }
    }
}

/// What the thread has.
struct Writing {
    output: Output,
    buffers: Arc<PerCore<Buffer>>,
    spares: Arc<Spares>,
    shared: Arc<Shared>,
    always_batches: bool,
    load: Load,
    /// Dropped lines that were reported.
    told: u64,
    /// Memory for lines of several cores in one order.
    room: Vec<u8>,
}

impl Writing {
    fn run(mut self, messages: &Receiver<Message>) {
        let mut due: Option<Instant> = None;
        loop {
            let message = match due {
                Some(due) => messages.recv_timeout(due.saturating_duration_since(Instant::now())),
                None => messages.recv().map_err(|_ended| RecvTimeoutError::Disconnected),
            };
            match message {
                Ok(Message::Wake) => {
                    let is_urgent = self.shared.waiting.load(Ordering::SeqCst) > 0;
                    if is_urgent || !self.shared.batches.load(Ordering::SeqCst) {
                        due = self.look();
                    } else {
                        let latest = Instant::now() + DELAY;
                        due = Some(due.map_or(latest, |due| due.min(latest)));
                    }
                }
                Ok(Message::Reopen) => self.reopen(),
                Err(RecvTimeoutError::Timeout) => due = self.look(),
                Ok(Message::End) | Err(RecvTimeoutError::Disconnected) => {
                    self.drain();
                    return;
                }
            }
        }
    }

    /// Writes all that there is, and finds out whether there is much; when to look again without being woken.
    fn look(&mut self) -> Option<Instant> {
        self.shared.looks.store(false, Ordering::SeqCst);
        let lines = self.drain();
        let until = self.load.count(lines, Instant::now());
        self.shared.batches.store(until.is_some() || self.always_batches, Ordering::SeqCst);
        until
    }

    /// Writes what cores have handed over, and what is in their buffers. Returns the number of lines.
    fn drain(&mut self) -> usize {
        let look = self.shared.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let mut taken = std::mem::take(&mut *self.shared.full.lock());
        self.shared.waiting.fetch_sub(taken.len(), Ordering::SeqCst);
        self.buffers.each(|buffer| {
            if !buffer.lines.is_empty() {
                taken.push(std::mem::replace(buffer, self.spares.take()));
            }
        });
        let lines = taken.iter().map(|buffer| buffer.lines.len()).sum();
        if let [buffer] = taken.as_slice() {
            self.write(&buffer.bytes);
        } else {
            let mut room = std::mem::take(&mut self.room);
            merge(&taken, &mut room, |lines| self.write(lines));
            self.room = room;
        }
        for buffer in taken {
            self.spares.put(buffer);
        }
        self.shared.written.lock().looks = look;
        self.shared.progress.notify_all();
        let dropped = self.shared.dropped.load(Ordering::Relaxed);
        if dropped > self.told {
            warn!(lines = dropped - self.told, "the access log is too slow; lines were dropped");
            self.told = dropped;
        }
        lines
    }

    fn write(&mut self, lines: &[u8]) {
        if lines.is_empty() {
            return;
        }
        let written = match &mut self.output {
            Output::File(file) => file.write_all(lines),
            Output::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(lines).and_then(|()| stdout.flush())
            }
        };
        if let Err(error) = written {
            warn!(%error, "cannot write the access log");
        }
    }

    fn reopen(&mut self) {
        self.drain();
        if let Output::File(file) = &mut self.output
            && let Err(error) = file.reopen()
        {
            warn!(%error, "cannot reopen the access log");
        }
    }
}

/// Gives `write` the lines of all buffers, each of which has its own in order, by their times. `room` is memory for that.
fn merge(buffers: &[Buffer], room: &mut Vec<u8>, mut write: impl FnMut(&[u8])) {
    let rests = buffers.iter().map(|buffer| Rest { buffer, start: 0, marks: &buffer.lines });
    let mut rests: Vec<Rest<'_>> = rests.collect();
    let next = |place: usize, rest: &Rest<'_>| Some(Reverse((rest.marks.first()?.time, place)));
    let all = rests.iter().enumerate().filter_map(|(place, rest)| next(place, rest));
    let mut order: BinaryHeap<_> = all.collect();
    while let Some(Reverse((_, place))) = order.pop() {
        let until = order.peek().map_or(u64::MAX, |Reverse((time, _))| *time);
        let Some(rest) = rests.get_mut(place) else { return };
        match rest.take(until) {
            lines if room.is_empty() && lines.len() >= HAND_OVER_BYTES => write(lines),
            lines => room.extend_from_slice(lines),
        }
        order.extend(next(place, rest));
        if room.len() >= HAND_OVER_BYTES || order.is_empty() {
            write(room);
            room.clear();
        }
    }
}

/// The lines of a buffer that are left.
struct Rest<'a> {
    buffer: &'a Buffer,
    start: usize,
    marks: &'a [Mark],
}

impl<'a> Rest<'a> {
    /// The next line, and those behind it that are not later than `until`.
    fn take(&mut self, until: u64) -> &'a [u8] {
        let mut end = self.start;
        while let Some((mark, marks)) = self.marks.split_first() {
            if end > self.start && mark.time > until {
                break;
            }
            (end, self.marks) = (mark.end, marks);
        }
        let lines = self.buffer.bytes.get(self.start..end).unwrap_or_default();
        self.start = end;
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(lines: &[(u64, &str)]) -> Buffer {
        let mut buffer = Buffer::default();
        for (time, text) in lines {
            buffer.bytes.extend_from_slice(text.as_bytes());
            buffer.lines.push(Mark { end: buffer.bytes.len(), time: *time });
        }
        buffer
    }

    #[test]
    fn lines_of_several_cores_stand_in_the_order_of_their_times() {
        let buffers = [
            buffer(&[(1, "a"), (2, "b"), (7, "g")]),
            buffer(&[]),
            buffer(&[(3, "c"), (5, "e")]),
            buffer(&[(4, "d"), (6, "f"), (8, "h"), (2, "i")]),
        ];
        let mut merged = Vec::new();
        merge(&buffers, &mut Vec::new(), |lines| merged.extend_from_slice(lines));
        assert_eq!(merged, b"abcdefghi");
    }

    /// It was there up to 20 ms after the answer.
    #[test]
    fn a_line_is_written_when_its_request_goes_on_unless_they_are_batched() {
        let folder = tempfile::tempdir().unwrap();
        for (batches, path) in [(false, "at-once"), (true, "batched")] {
            let path = folder.path().join(path);
            let writer = Writer::start(Output::File(LineFile::open(&path, None).unwrap()), batches);
            let writer = writer.unwrap();
            let mut late = 0;
            for number in 0..30_u8 {
                writer
                    .add(Duration::from_nanos(number.into()), |out| out.extend_from_slice(b"x\n"));
                let written = std::fs::read(&path).unwrap().len();
                late += usize::from(written < 2 * (usize::from(number) + 1));
            }
            writer.end();
            assert_eq!(std::fs::read(&path).unwrap().len(), 60);
            assert!(if batches { late > 0 } else { late < 10 }, "{late} of 30, {batches}");
        }
    }

    #[test]
    fn after_a_burst_no_line_is_left_behind_and_batching_ends() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let writer =
            Writer::start(Output::File(LineFile::open(&path, None).unwrap()), false).unwrap();
        let batches = || writer.shared.batches.load(Ordering::SeqCst);
        let (deadline, mut lines) = (Instant::now() + Duration::from_secs(30), 0);
        while !batches() {
            assert!(Instant::now() < deadline, "{lines} lines have not started batching");
            writer.add(Duration::ZERO, |out| out.push(b'\n'));
            lines += 1;
        }
        writer.add(Duration::ZERO, |out| out.push(b'\n'));
        while batches() || std::fs::metadata(&path).unwrap().len() != lines + 1 {
            assert!(Instant::now() < deadline, "still batching: {}", batches());
            thread::park_timeout(DELAY);
        }
    }

    #[test]
    fn what_the_thread_does_not_take_is_dropped_and_counted() {
        let writer = Writer::start(Output::Stdout, true).unwrap();
        writer.end();
        for _ in 0..FULL_MAX + BUFFER_BYTES_MAX / HAND_OVER_BYTES {
            writer.add(Duration::ZERO, |out| out.resize(out.len() + HAND_OVER_BYTES, b'x'));
        }
        assert_eq!(writer.dropped().load(Ordering::Relaxed), 0);
        writer.add(Duration::ZERO, |_| unreachable!("the buffer is full"));
        writer.add(Duration::ZERO, |_| unreachable!("the buffer is full"));
        assert_eq!(writer.dropped().load(Ordering::Relaxed), 2);
    }
}
