//! Reports the outcome of an attempt to its target's health, also if the client leaves first.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pontoon_ai_formats::{Cause, Failure, Progress};
use pontoon_base::log_throttle;
use tokio::time::Instant;
use tracing::warn;

use super::target::{Target, Turn};
use crate::health::{Client, Failed, Moved, Reason};
use crate::targets::{REST_MAX, model_key};

/// A client that leaves after a shorter silence has changed its mind, which says nothing about the target.
const SILENCE_MIN: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    pub(super) target: Arc<Target>,
    client: Client,
    is_retry: bool,
    started: Instant,
    /// Present for a trial.
    trial_until: Option<Instant>,
    /// Since when the attempt waits for the target, and how many successes that had by then.
    silence: Option<(Instant, u64)>,
}

impl Watch {
    pub(super) fn new(target: &Arc<Target>, model: &str, turn: Turn<'_>) -> Self {
        let (client, now) = (target.client(model, turn.key), Instant::now());
        let until = now + target.cooldown;
        let mut watch = Self {
            trial_until: target.profile.health.admit(&client, now, until).then_some(until),
            target: target.clone(),
            client,
            is_retry: turn.is_retry,
            started: now,
            silence: None,
        };
        watch.set_waiting(true);
        watch
    }

    pub(super) fn is_trial(&self) -> bool {
        self.trial_until.is_some()
    }

    pub(super) fn set_waiting(&mut self, is_waiting: bool) {
        self.silence = is_waiting.then(|| (Instant::now(), self.successes()));
    }

    pub(super) fn succeed(&mut self) {
        self.silence = None;
        self.target.profile.health.record_success(&self.client);
    }

    /// `wait` is the target's `Retry-After`.
    pub(super) fn fail(&mut self, failure: &Failure, wait: Option<Duration>) {
        let cause = failure.cause();
        let counts = match cause {
            Cause::Output => false,
            Cause::Credentials | Cause::Timeout | Cause::Unavailable => true,
            // Moving the key would send these requests where `fallbackOn` forbids it.
            Cause::Request | Cause::NotFound | Cause::ContextLength | Cause::ContentFilter => {
                self.target.falls_back_on(cause)
            }
        };
        let pause = wait.filter(|_| matches!(cause, Cause::Timeout | Cause::Unavailable));
        if counts {
            let is_late = cause == Cause::Timeout;
            self.record(
                if is_late { Reason::Silence } else { Reason::Status(failure.status) },
                pause,
            );
        }
        self.silence = None;
    }

    /// If the target has meanwhile proved unreachable, that is the cause, and the key is not to blame.
    pub(super) fn fail_without_response(&mut self, failure: &Failure) {
        if self.target.profile.health.last_unreachable() < Some(self.started) {
            self.fail(failure, None);
        }
        self.silence = None;
    }

    /// A stream has ended, or its client has left.
    pub(super) fn finish(mut self, progress: &Progress) {
        if let Some(failure) = &progress.failure {
            self.fail(failure, None);
        } else if progress.is_done || (progress.has_output() && !self.hangs()) {
            self.succeed();
        }
    }

    fn hangs(&self) -> bool {
        self.silence.is_some_and(|(since, _)| since.elapsed() >= SILENCE_MIN)
    }

    fn successes(&self) -> u64 {
        self.target.profile.health.successes.load(Relaxed)
    }

    fn record(&self, reason: Reason, pause: Option<Duration>) {
        // One request counts once.
        if self.is_retry && pause.is_none() {
            return;
        }
        let failed = Failed {
            cooldown: pause.unwrap_or(self.target.cooldown).min(REST_MAX),
            is_pause: pause.is_some(),
            is_isolated: reason == Reason::Silence
                && self.silence.is_some_and(|(_, successes)| successes != self.successes()),
            reason,
        };
        self.target.record_failure(&self.client, &failed);
    }

    /// A stream is judged at its end, but other requests need wait only for its first output.
    pub(super) fn end_trial(&mut self) {
        if let Some(until) = self.trial_until.take() {
            self.target.profile.health.end_trial(&self.client, until);
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if self.hangs() {
            self.record(Reason::Silence, None);
        }
        self.end_trial();
    }
}

impl Target {
    pub(super) fn client(&self, model: &str, key: Option<&Arc<str>>) -> Client {
        Client { model: self.serves_many().then(|| model.into()), key: key.cloned() }
    }

    pub(super) fn record_unreachable(&self, error: String) {
        let failed = Failed {
            reason: Reason::Unreachable(error),
            cooldown: self.cooldown,
            is_pause: false,
            is_isolated: false,
        };
        self.record_failure(&Client { model: None, key: None }, &failed);
    }

    fn record_failure(&self, client: &Client, failed: &Failed) {
        let (targets, id) = (&self.gateway.targets, &self.profile.id);
        let (model, error, time) = (client.model.as_deref(), &failed.reason, failed.cooldown);
        match self.profile.health.record_failure(client, failed, Instant::now()) {
            Moved::Everybody if !time.is_zero() => {
                if targets.rest(model.map_or_else(|| id.clone(), |it| model_key(id, it)), time) {
                    warn!(ai_target = %id, model, %error, ?time, "AI target failed; it is tried last during its cooldown");
                }
                targets.news.notify_one();
            }
            Moved::Key | Moved::Everybody => {
                if let Some(left_out) = log_throttle::due(id, "failing") {
                    let key = client.key.as_deref();
                    warn!(ai_target = %id, model, key, %error, ?time, left_out, "AI target keeps failing; this key tries it last during its cooldown");
                }
            }
            Moved::Nobody => {}
        }
    }
}
