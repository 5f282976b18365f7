//! How work is started: tasks in groups that shutdown cancels and waits for, blocking work within a bound.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Starts tasks and ends them. Clones share the same group.
#[derive(Clone)]
pub struct Group {
    tracker: TaskTracker,
    stop: CancellationToken,
    runtime: Handle,
}

impl Group {
    /// A group whose tasks run on `runtime`.
    pub fn new(runtime: Handle) -> Self {
        Self { tracker: TaskTracker::new(), stop: CancellationToken::new(), runtime }
    }

    /// Cancelled when the group is told to end; every task of the group watches it.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Tells all tasks to end, and others may still be started: [`Group::end`] waits for them.
    pub fn tell_to_end(&self) {
        self.stop.cancel();
    }

    /// Starts `task`. It should end soon after [`Group::stop_token`] is cancelled.
    pub fn spawn<F>(&self, task: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tracker.spawn_on(task, &self.runtime);
    }

    /// Starts `task`, which is dropped when the group is told to end.
    pub fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (stop, task) = (self.stop_token(), Box::pin(task));
        self.spawn(async move { stop.run_until_cancelled(task).await.unwrap_or(()) });
    }

    /// Keeps [`Group::end`] waiting as a task would, for what outlives the task that began it.
    pub fn hold(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// Tells all tasks to end and waits for at most `grace`; false if some were still running then.
    pub async fn end(&self, grace: Duration) -> bool {
        self.tell_to_end();
        self.tracker.close();
        tokio::time::timeout(grace, self.tracker.wait()).await.is_ok()
    }
}

/// Runs `work` on a blocking thread of `runtime` once one of `slots` is free. The work holds the slot, not its caller: it goes on
/// when a client hangs up, and such clients would else start any amount of it.
pub async fn run_blocking<T: Send + 'static>(
    runtime: &Handle,
    slots: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let slot = slots.clone().acquire_owned().await;
    let holding = move || {
        let _slot = slot;
        work()
    };
    runtime.spawn_blocking(holding).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn work_keeps_its_slot_when_its_caller_has_gone() {
        let (runtime, slots) = (Handle::current(), Arc::new(Semaphore::new(1)));
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        assert!(run_blocking(&runtime, &slots, || ended.blocking_recv()).now_or_never().is_none());
        assert_eq!(slots.available_permits(), 0);
        drop(end);
        assert_eq!(run_blocking(&runtime, &slots, || 7).await.unwrap(), 7);
    }
}
