//! Runs the hook of a floating address, one call at a time. In a cloud the hook is what moves the address, so the election
//! gets its result, and a call that no longer matches the state is cancelled.

use std::time::Duration;

use pontoon_base::backoff::Backoff;
use pontoon_base::task::Group;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Address, program};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A former holder's request may reach the cloud after this peer's, most likely soon after the move. Repeating `up` undoes it.
const REPEAT: Backoff = Backoff::new(RETRY_PAUSE, Duration::from_secs(30));
/// How long other peers are preferred after a failed `up`. It grows with each attempt to take the address.
const PENALTY: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_mins(2));
/// A peer that has yielded makes no call that could clear the error, so it is shown for this long.
const ERROR_SHOWN: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Up,
    /// A successor is attaching the address, and no call may interfere.
    Idle,
    Down,
}

/// What the calls have achieved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attachment {
    #[default]
    Detached,
    /// `up` has succeeded since the address was added. A repetition that fails changes nothing: the cloud still routes here,
    /// and its API may be down for all peers.
    Attached,
    Failed,
}

#[derive(Default)]
struct Results {
    is_attached: bool,
    /// How often the address was taken since `up` last succeeded.
    attempts: u32,
    up_error: Option<FailedCall>,
    down_error: Option<String>,
}

struct FailedCall {
    error: String,
    ended: Instant,
    duration: Duration,
}

/// Dropping it ends the calls, once a pending `down` has been tried.
pub(super) struct Hook {
    goal: watch::Sender<Goal>,
    results: watch::Sender<Results>,
}

impl Hook {
    pub(super) fn start(address: &Address, tasks: &Group) -> Self {
        let (goal, goals) = watch::channel(Goal::Down);
        let results = watch::Sender::new(Results::default());
        if !address.hook.is_empty() {
            tasks.spawn(Caller { address: address.clone(), results: results.clone() }.run(goals));
        }
        Self { goal, results }
    }

    pub(super) fn set(&self, goal: Goal) {
        if self.goal.send_if_modified(|current| std::mem::replace(current, goal) != goal) {
            self.results.send_modify(|results| {
                results.is_attached &= goal != Goal::Down;
                results.attempts = results.attempts.saturating_add(u32::from(goal == Goal::Up));
            });
        }
    }

    pub(super) fn attachment(&self) -> Attachment {
        let results = self.results.borrow();
        let penalty = PENALTY.base_delay(results.attempts.saturating_sub(1));
        match &results.up_error {
            _ if results.is_attached => Attachment::Attached,
            // Other peers whose hooks hang as long must all get their turn first.
            Some(call) if call.ended.elapsed() < penalty + 4 * call.duration => Attachment::Failed,
            _ => Attachment::Detached,
        }
    }

    pub(super) fn error(&self) -> Option<String> {
        let results = self.results.borrow();
        let up = results.up_error.as_ref().filter(|call| call.ended.elapsed() < ERROR_SHOWN);
        up.map(|call| &call.error).or(results.down_error.as_ref()).cloned()
    }
}

struct Caller {
    address: Address,
    results: watch::Sender<Results>,
}

impl Caller {
    async fn run(self, mut goals: watch::Receiver<Goal>) {
        let mut is_open = goals.changed().await.is_ok();
        while is_open {
            let goal = *goals.borrow_and_update();
            is_open = match goal {
                Goal::Up => self.attach(&mut goals).await,
                Goal::Idle => goals.changed().await.is_ok(),
                Goal::Down => self.detach(&mut goals).await,
            };
        }
    }

    /// Calls `up` until the goal changes. Returns false if there are no more goals.
    async fn attach(&self, goals: &mut watch::Receiver<Goal>) -> bool {
        let mut repeat = REPEAT;
        loop {
            let start = Instant::now();
            let error = tokio::select! {
                biased;
                changed = goals.changed() => return changed.is_ok(),
                error = self.call("up") => error,
            };
            let (ended, duration) = (Instant::now(), start.elapsed());
            self.results.send_modify(|results| match error {
                Some(error) => results.up_error = Some(FailedCall { error, ended, duration }),
                None => *results = Results { is_attached: true, ..Results::default() },
            });
            let is_attached = self.results.borrow().is_attached;
            let pause = if is_attached { repeat.next_base_delay() } else { RETRY_PAUSE };
            tokio::select! {
                changed = goals.changed() => return changed.is_ok(),
                () = sleep(pause) => {}
            }
        }
    }

    /// Calls `down` until it succeeds, and returns when the goal changes; false if there are no more goals.
    async fn detach(&self, goals: &mut watch::Receiver<Goal>) -> bool {
        let mut retry = REPEAT;
        loop {
            let error = tokio::select! {
                biased;
                Ok(()) = goals.changed() => return true,
                error = self.call("down") => error,
            };
            let has_failed = error.is_some();
            self.results.send_modify(|results| results.down_error = error);
            tokio::select! {
                changed = goals.changed() => return changed.is_ok(),
                () = sleep(retry.next_base_delay()), if has_failed => {}
            }
        }
    }

    /// Returns the message for operators if the call fails.
    async fn call(&self, action: &str) -> Option<String> {
        let Address { ip, interface, hook, .. } = &self.address;
        let mut command = Command::new(hook);
        command.arg(action).arg(ip.to_string()).arg(interface);
        let failure = program::run(command, TIMEOUT).await.err()?;
        Some(format!("the hook `{hook} {action}` {failure}"))
    }
}
