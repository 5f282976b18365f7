//! Writes lines to their file on a thread of its own.
//!
//! A request only appends to its core's buffer. The first line after a pause wakes the thread, which then collects the buffers at
//! intervals until it finds them empty. So steady traffic causes no wake-up for each request.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::cores::{self, PerCore};
use tokio::time::Instant;
use tracing::warn;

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
/// Leaves time for the write within the documented delay of 50 ms.
const INTERVAL: Duration = Duration::from_millis(40);
/// Longest wait for the last lines.
const LAST_LINES_MAX: Duration = Duration::from_secs(5);

enum Message {
    /// Some buffer has lines.
    Wake,
    Reopen,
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

/// State of both the cores and the thread.
#[derive(Default)]
struct Shared {
    /// The thread will collect all buffers soon, so another line need not wake it.
    is_scheduled: AtomicBool,
    is_ending: AtomicBool,
    /// Buffers that cores have filled.
    full: Mutex<Vec<Buffer>>,
    dropped: Arc<AtomicU64>,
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
    pub(super) fn start(output: Output) -> io::Result<Self> {
        let buffers = Arc::new(PerCore::new(Buffer::default));
        let (queue, messages) = sync_channel(QUEUE_MAX);
        let spares = Arc::new(Spares::default());
        let shared = Arc::new(Shared::default());
        let writing = Writing {
            output,
            buffers: buffers.clone(),
            spares: spares.clone(),
            shared: shared.clone(),
            reported: 0,
            room: Vec::new(),
        };
        let thread = thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || writing.run(&messages))?;
        Ok(Self { buffers, spares, queue, shared, thread: Mutex::new(Some(thread)) })
    }

    /// Adds a line of `time`, since the epoch, to the core's buffer. If the output is too slow, the line is dropped and counted.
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
                drop(self.queue.try_send(Message::Wake));
            }
        } else if buffer.lines.len() == 1 && !self.shared.is_scheduled.swap(true, Ordering::SeqCst)
        {
            drop(buffer);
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

    /// Makes the thread write all lines and end.
    pub(super) fn end(&self) {
        self.shared.is_ending.store(true, Ordering::SeqCst);
        drop(self.queue.try_send(Message::Wake));
    }

    /// The thread, for [`join`]. It also ends when the writer is dropped.
    pub(super) fn take_thread(&self) -> Option<JoinHandle<()>> {
        self.thread.lock().take()
    }
}

/// Blocks until these threads have written their last lines, or for [`LAST_LINES_MAX`].
#[expect(clippy::disallowed_methods, reason = "the program ends; no runtime waits for this thread")]
pub(crate) fn join(threads: impl IntoIterator<Item = JoinHandle<()>>) {
    let deadline = Instant::now() + LAST_LINES_MAX;
    for thread in threads {
        while !thread.is_finished() {
            if Instant::now() >= deadline {
                warn!("the last lines of the access log cannot be written");
                return;
            }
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
    /// Dropped lines that were reported.
    reported: u64,
    /// Memory for lines of several cores in one order.
    room: Vec<u8>,
}

impl Writing {
    fn run(mut self, messages: &Receiver<Message>) {
        let mut due: Option<Instant> = None;
        while !self.shared.is_ending.load(Ordering::SeqCst) {
            let message = match due {
                Some(due) => messages.recv_timeout(due.saturating_duration_since(Instant::now())),
                None => messages.recv().map_err(|_ended| RecvTimeoutError::Disconnected),
            };
            match message {
                Ok(Message::Wake) | Err(RecvTimeoutError::Timeout) => due = self.collect(),
                Ok(Message::Reopen) => self.reopen(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.drain();
    }

    /// Writes all lines. Returns the time of the next collection, or `None` if the next line will wake the thread.
    fn collect(&mut self) -> Option<Instant> {
        let due = Instant::now() + INTERVAL;
        if self.drain() > 0 {
            return Some(due);
        }
        self.shared.is_scheduled.store(false, Ordering::SeqCst);
        // A line may have arrived while the flag was still set.
        self.drain();
        None
    }

    /// Writes what cores have handed over, and what is in their buffers. Returns the number of lines.
    fn drain(&mut self) -> usize {
        let mut taken = std::mem::take(&mut *self.shared.full.lock());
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
        let dropped = self.shared.dropped.load(Ordering::Relaxed);
        if dropped > self.reported {
            warn!(
                lines = dropped - self.reported,
                "the access log is too slow; lines were dropped"
            );
            self.reported = dropped;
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

    #[test]
    fn no_line_is_left_behind_after_any_pause() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let writer = Writer::start(Output::File(LineFile::open(&path, None).unwrap())).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        for lines in 1..10 {
            writer.add(Duration::ZERO, |out| out.push(b'\n'));
            while std::fs::metadata(&path).unwrap().len() != u64::from(lines) {
                assert!(Instant::now() < deadline, "line {lines} was not written");
                thread::park_timeout(Duration::from_millis(1));
            }
            thread::park_timeout(INTERVAL / 4 * lines);
        }
    }

    #[test]
    fn what_the_thread_does_not_take_is_dropped_and_counted() {
        let writer = Writer::start(Output::Stdout).unwrap();
        writer.end();
        join(writer.take_thread());
        for _ in 0..FULL_MAX + BUFFER_BYTES_MAX / HAND_OVER_BYTES {
            writer.add(Duration::ZERO, |out| out.resize(out.len() + HAND_OVER_BYTES, b'x'));
        }
        assert_eq!(writer.dropped().load(Ordering::Relaxed), 0);
        writer.add(Duration::ZERO, |_| unreachable!("the buffer is full"));
        writer.add(Duration::ZERO, |_| unreachable!("the buffer is full"));
        assert_eq!(writer.dropped().load(Ordering::Relaxed), 2);
    }
}
