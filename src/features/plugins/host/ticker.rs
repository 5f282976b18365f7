//! The thread that advances the engine's epoch, which interrupts guests. It sleeps while none runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::thread::{self, Thread};
use std::time::Duration;

use wasmtime::Engine;

pub(crate) const TICK: Duration = Duration::from_millis(1);
/// Ticks after the last call, so that under load no request pays for waking the thread.
const IDLE_TICKS_MAX: u32 = 10;

pub(crate) struct Ticker {
    activity: Arc<Activity>,
    thread: Thread,
}

#[derive(Default)]
struct Activity {
    running: AtomicUsize,
    idle_ticks: AtomicU32,
    parked: AtomicBool,
}

impl Ticker {
    pub(crate) fn start(engine: Engine) -> std::io::Result<Self> {
        let activity = Arc::new(Activity::default());
        let watched = Arc::clone(&activity);
        let builder = thread::Builder::new().name("plugin-ticker".into());
        let thread = builder.spawn(move || tick(&engine, &watched))?.thread().clone();
        Ok(Self { activity, thread })
    }

    /// Keeps the epoch advancing while `run` runs.
    pub(crate) fn during<T>(&self, run: impl FnOnce() -> T) -> T {
        let activity = &*self.activity;
        activity.running.fetch_add(1, SeqCst);
        if activity.idle_ticks.load(SeqCst) != 0 {
            activity.idle_ticks.store(0, SeqCst);
        }
        if activity.parked.load(SeqCst) {
            self.thread.unpark();
        }
        let result = run();
        activity.running.fetch_sub(1, SeqCst);
        result
    }
}

#[expect(clippy::disallowed_methods, reason = "sleeps on a thread of its own")]
fn tick(engine: &Engine, activity: &Activity) {
    loop {
        // Each side writes its own mark before it reads the other's, so no guest starts unnoticed.
        activity.parked.store(true, SeqCst);
        if activity.running.load(SeqCst) == 0 {
            thread::park();
        }
        activity.parked.store(false, SeqCst);
        activity.idle_ticks.store(0, SeqCst);
        while activity.idle_ticks.fetch_add(1, SeqCst) < IDLE_TICKS_MAX {
            thread::sleep(TICK);
            engine.increment_epoch();
        }
    }
}
