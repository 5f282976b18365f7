//! The sources that need a round, and the requests that wait for one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::Conditions;
use crate::limits::message::LeaseOf;

/// Sources in each queue. A further one has only this peer's share until there is room.
const QUEUED_MAX: usize = 32_768;
/// Waiting requests of all limiters. A further one is rejected.
const WAITERS_MAX: usize = 16_384;

/// A limiter's decision on a request.
pub enum Decision<T> {
    Ready(T),
    /// This peer's share is used up, and other peers may have more.
    Pending(Pending<T>),
}

/// A decision that follows a call to the other peers.
pub struct Pending<T> {
    receiver: oneshot::Receiver<T>,
    timeout: Duration,
}

impl<T> Pending<T> {
    /// `None` if there is no decision in time.
    pub async fn wait(self) -> Option<T> {
        tokio::time::timeout(self.timeout, self.receiver).await.ok()?.ok()
    }

    /// The decision, if it has been made.
    pub fn try_take(&mut self) -> Option<T> {
        self.receiver.try_recv().ok()
    }
}

/// The limiter's end of a [`Pending`]. Times are seconds since the start.
pub(crate) struct Waiter<T> {
    sender: oneshot::Sender<T>,
    _permit: OwnedSemaphorePermit,
    /// When one undivided limit would let it pass.
    pub(crate) due: f64,
    /// The rounds that have begun since it arrived.
    pub(crate) rounds: u32,
}

impl<T> Waiter<T> {
    pub(crate) fn resolve(self, decision: T) {
        drop(self.sender.send(decision));
    }
}

/// Which queue a source is in.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    #[default]
    Unqueued,
    /// The source is far below its limit.
    Deferred,
    Background,
    /// Requests depend on its round.
    Urgent,
}

pub(crate) struct Backlog {
    urgent: Mutex<VecDeque<LeaseOf>>,
    background: Mutex<VecDeque<LeaseOf>>,
    deferred: Mutex<VecDeque<LeaseOf>>,
    waiters: Arc<Semaphore>,
    pub(super) wake: Notify,
}

impl Backlog {
    pub(crate) fn new() -> Self {
        Self {
            urgent: Mutex::default(),
            background: Mutex::default(),
            deferred: Mutex::default(),
            waiters: Arc::new(Semaphore::new(WAITERS_MAX)),
            wake: Notify::new(),
        }
    }

    /// Queues a source, unless its `current` priority is as high.
    pub(crate) fn push(&self, of: LeaseOf, current: &mut Priority, priority: Priority) {
        if *current >= priority {
            return;
        }
        let mut queue = match priority {
            Priority::Unqueued => return,
            Priority::Deferred => self.deferred.lock(),
            Priority::Background => self.background.lock(),
            Priority::Urgent => self.urgent.lock(),
        };
        if queue.len() < QUEUED_MAX {
            queue.push_back(of);
            *current = priority;
        }
        if queue.len() == 1 {
            self.wake.notify_one();
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.lock().is_empty()
    }

    pub(super) fn pop_deferred(&self, max: usize) -> Vec<LeaseOf> {
        let mut queue = self.deferred.lock();
        let count = queue.len().min(max);
        queue.drain(..count).collect()
    }

    /// Takes up to `max` sources from each queue but that of the deferred ones.
    pub(super) fn pop(&self, max: usize) -> Vec<LeaseOf> {
        let mut sources = Vec::new();
        for queue in [&self.urgent, &self.background] {
            let mut queue = queue.lock();
            let count = queue.len().min(max);
            sources.extend(queue.drain(..count));
            if !queue.is_empty() {
                self.wake.notify_one();
            }
        }
        sources
    }

    /// For a request that is due after `delay` seconds. `None` while too many wait.
    pub(crate) fn waiter<T>(
        &self,
        now: f64,
        delay: f64,
        conditions: &Conditions,
    ) -> Option<(Waiter<T>, Pending<T>)> {
        let permit = self.waiters.clone().try_acquire_owned().ok()?;
        // The last round may begin just before the timeout, and take as long again.
        let timeout = Duration::try_from_secs_f64(delay + 2.0 * conditions.timeout).ok()?;
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter { sender, _permit: permit, due: now + delay, rounds: 0 };
        Some((waiter, Pending { receiver, timeout }))
    }
}
