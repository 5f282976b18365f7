//! The time of a call: how it is counted, and how a busy guest shares its core.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use wasmtime::{Error, Result, format_err};

use crate::ticker::{TICK, Ticker};

/// The first tick may come at once: with two, a short call never yields.
pub(crate) const FIRST_SLICE_TICKS: u32 = 2;
/// A request that holds the turn and is not polled must not stop the other guests of its core for good.
const TURN_WAIT_MAX: Duration = Duration::from_millis(500);

/// The time of an instance's current call, in nanoseconds. Shared by the caller and the host's functions.
#[derive(Default)]
pub(crate) struct Meter {
    allowed: AtomicU64,
    spent: AtomicU64,
}

impl Meter {
    /// Polls `call` until it ends or has used up what is `allowed`.
    ///
    /// The thread's CPU time is counted, so that a guest is not blamed for a throttled or overloaded machine. That clock
    /// costs a system call, so the first slice, in which most calls end, goes by the wall clock.
    pub(crate) async fn run<T>(
        &self,
        ticker: &Ticker,
        allowed: Duration,
        mut call: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        self.allowed.store(nanoseconds(allowed), Relaxed);
        self.spent.store(0, Relaxed);
        let mut first_slice = Some(Instant::now());
        poll_fn(|context| {
            let before = if first_slice.is_some() { Duration::ZERO } else { cpu_time() };
            let polled = ticker.during(|| call.as_mut().poll(context));
            self.charge(match first_slice.take() {
                Some(began) => began.elapsed().min(TICK * FIRST_SLICE_TICKS),
                None => cpu_time().saturating_sub(before),
            });
            if polled.is_pending() && self.left().is_zero() {
                return Poll::Ready(Err(self.exceeded()));
            }
            polled
        })
        .await
    }

    /// Waits for something at the call's expense.
    pub(crate) async fn wait<T>(&self, wanted: impl Future<Output = T>) -> Result<T> {
        let began = Instant::now();
        let result = timeout(self.left(), wanted).await;
        self.charge(began.elapsed());
        result.map_err(|_elapsed| self.exceeded())
    }

    pub(crate) fn spent_nanoseconds(&self) -> u64 {
        self.spent.load(Relaxed)
    }

    fn charge(&self, time: Duration) {
        self.spent.store(self.spent_nanoseconds().saturating_add(nanoseconds(time)), Relaxed);
    }

    fn left(&self) -> Duration {
        Duration::from_nanos(self.allowed.load(Relaxed).saturating_sub(self.spent_nanoseconds()))
    }

    fn exceeded(&self) -> Error {
        let allowed = Duration::from_nanos(self.allowed.load(Relaxed));
        format_err!("the timeout of {allowed:?} is exceeded")
    }
}

/// Lets the core's other tasks and its I/O go on.
///
/// Tokio polls for I/O before it resumes tasks that yielded, but then resumes all of them. So busy guests yield one at a
/// time: however many they are, one slice lies between two polls.
pub(crate) async fn yield_core() {
    thread_local! {
        static TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
    }
    let _turn = timeout(TURN_WAIT_MAX, TURN.with(Arc::clone).acquire_owned()).await;
    tokio::task::yield_now().await;
}

pub(crate) fn read_clock(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

pub(crate) fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn cpu_time() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}
