//! Judges a target by its recent outcomes on this peer, with the window and the thresholds of ordinary servers.
//!
//! No status or message tells an outage from a request that the target cannot handle. So failures are counted for each model
//! and key, and say something about the target only when several keys have them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_http::outcomes::{FAILURE_TTL, FAILURES_MIN, STREAK_TTL, Window};
use tokio::time::Instant;

/// Clients choose the names of models. The oldest record makes room.
const RECORDS_MAX: usize = 1024;
/// So many keys with repeated failures move everybody. With single failures, it takes [`FAILURES_MIN`] keys.
const MOVED_KEYS_MIN: usize = 2;

/// Whose requests are counted together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client {
    /// `None` at a target that serves only one.
    pub(crate) model: Option<Arc<str>>,
    pub(crate) key: Option<Arc<str>>,
}

impl Client {
    fn scopes(&self) -> [Scope; 3] {
        [Scope::Target, Scope::Model(self.model.clone()), Scope::Key(self.clone())]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// Has a record only while the target is unreachable.
    Target,
    Model(Option<Arc<str>>),
    Key(Client),
}

/// It appears in problems and logs, so it has none of the provider's words, which may quote a prompt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    #[error("a request has failed with status {0}")]
    Status(u16),
    #[error("it has not responded in time")]
    Silence,
}

pub(crate) struct Failed {
    pub(crate) reason: Reason,
    pub(crate) cooldown: Duration,
    /// The target has asked for the cooldown.
    pub(crate) is_pause: bool,
    /// The target has served others while this request waited.
    pub(crate) is_isolated: bool,
}

/// Who tries the target last after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moved {
    Nobody,
    Key,
    Everybody,
}

#[derive(Debug)]
struct Record {
    window: Window,
    failed: Instant,
    reason: Reason,
    /// The end of the cooldown. It stays until a success, and makes the requests after it trials.
    moved_until: Option<Instant>,
    /// Keeps other requests away while a trial waits for its response.
    trial_until: Option<Instant>,
    paused_until: Option<Instant>,
    /// When another target has last responded in its place.
    hidden: Option<Instant>,
    /// Of a model: those that have failed since its last success or cooldown.
    clients: BTreeSet<Client>,
}

impl Record {
    fn is_skipped(&self, now: Instant) -> bool {
        self.moved_until.max(self.trial_until) > Some(now)
    }

    /// Without a fallback that has done better, the requests may simply be invalid.
    fn is_doubtful(&self) -> bool {
        self.hidden.is_none() && matches!(self.reason, Reason::Status(400 | 404..=407 | 410..=428))
    }

    fn is_problem(&self, now: Instant) -> bool {
        let is_failing = self.moved_until.is_some()
            || self.paused_until > Some(now)
            || self.window.failing().is_some();
        is_failing && self.hidden.is_some_and(|hidden| now - hidden < FAILURE_TTL)
    }
}

#[derive(Debug, Default)]
struct Records(BTreeMap<Scope, Record>);

impl Records {
    fn add_failure(&mut self, scope: Scope, reason: &Reason, now: Instant) -> &mut Record {
        if self.0.len() >= RECORDS_MAX
            && !self.0.contains_key(&scope)
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, it)| it.failed)
        {
            let oldest = oldest.clone();
            self.0.remove(&oldest);
        }
        let record = self.0.entry(scope).or_insert_with(|| Record {
            window: Window::default(),
            failed: now,
            reason: Reason::Silence,
            moved_until: None,
            trial_until: None,
            paused_until: None,
            hidden: None,
            clients: BTreeSet::new(),
        });
        (record.window, record.failed) = (record.window.with(true), now);
        record.reason.clone_from(reason);
        record
    }

    fn is_moved(&self, scope: &Scope) -> bool {
        self.0.get(scope).is_some_and(|record| record.moved_until.is_some())
    }

    fn have_several_failed(&self, model: &Scope) -> bool {
        self.0.get(model).is_some_and(|Record { clients, .. }| {
            let moved = clients.iter().filter(|it| self.is_moved(&Scope::Key((*it).clone())));
            clients.len() >= FAILURES_MIN as usize || moved.count() >= MOVED_KEYS_MIN
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Health {
    records: Mutex<Records>,
    /// Requests take no lock while it is false.
    has_records: AtomicBool,
    /// A caller with a key has used the target.
    has_keys: AtomicBool,
    pub(crate) successes: AtomicU64,
}

impl Health {
    fn visit(&self, client: &Client, mut visitor: impl FnMut(&mut Record)) {
        if !self.has_records.load(Relaxed) {
            return;
        }
        let mut records = self.records.lock();
        for scope in client.scopes() {
            if let Some(record) = records.0.get_mut(&scope) {
                visitor(record);
            }
        }
    }

    /// Whether `client` should try other targets first.
    pub(crate) fn is_skipped(&self, client: &Client, now: Instant) -> bool {
        let mut is_skipped = false;
        self.visit(client, |record| is_skipped |= record.is_skipped(now));
        is_skipped
    }

    /// Whether a request is a trial. One after the cooldown keeps others away, until `until` or [`Self::end_trial`].
    pub(crate) fn admit(&self, client: &Client, now: Instant, until: Instant) -> bool {
        if client.key.is_some() && !self.has_keys.load(Relaxed) {
            self.has_keys.store(true, Relaxed);
        }
        let mut is_trial = false;
        self.visit(client, |record| {
            is_trial |= record.moved_until.is_some();
            if record.moved_until.is_some() && !record.is_skipped(now) {
                record.trial_until = Some(until);
            }
        });
        is_trial
    }

    pub(crate) fn end_trial(&self, client: &Client, until: Instant) {
        self.visit(client, |record| {
            record.trial_until.take_if(|it| *it == until);
        });
    }

    pub(crate) fn record_success(&self, client: &Client) {
        self.successes.fetch_add(1, Relaxed);
        if !self.has_records.load(Relaxed) {
            return;
        }
        let mut records = self.records.lock();
        for scope in client.scopes() {
            let Some(record) = records.0.get_mut(&scope) else { continue };
            let was_outage = record.moved_until.is_some() || record.window.streak() >= FAILURES_MIN;
            record.window = record.window.with(false);
            record.clients.clear();
            if was_outage || record.window == Window::default() {
                // The end of an outage also ends the cooldowns of the keys that have shown it.
                if matches!(scope, Scope::Model(_)) && record.moved_until.is_some() {
                    records
                        .0
                        .retain(|it, _| !matches!(it, Scope::Key(it) if it.model == client.model));
                }
                records.0.remove(&scope);
            }
        }
    }

    pub(crate) fn record_failure(&self, client: &Client, failed: &Failed, now: Instant) -> Moved {
        let mut records = self.records.lock();
        self.has_records.store(true, Relaxed);
        let ([target, model, key], until) = (client.scopes(), Some(now + failed.cooldown));
        if let Reason::Unreachable(_) = failed.reason {
            records.add_failure(target, &failed.reason, now).moved_until = until;
            return Moved::Everybody;
        }
        if failed.reason != Reason::Silence {
            records.0.remove(&target);
        }
        // A failed trial moves only its key, so that a broken conversation cannot prolong everybody's cooldown.
        let is_trial = records.is_moved(&model) || records.is_moved(&target);
        let own = records.add_failure(key, &failed.reason, now);
        let is_moved = is_trial || own.moved_until.is_some() || own.window.streak() >= FAILURES_MIN;
        own.moved_until = until.filter(|_| is_moved);
        // Several keys that each send one invalid request say nothing about the target.
        let is_evidence = !failed.is_isolated && (is_moved || !own.is_doubtful());
        let common = records.add_failure(model.clone(), &failed.reason, now);
        if failed.is_pause {
            common.paused_until = until;
            return Moved::Everybody;
        }
        if is_evidence {
            common.clients.insert(client.clone());
        }
        if records.have_several_failed(&model)
            && let Some(common) = records.0.get_mut(&model)
        {
            common.moved_until = until;
            common.clients.clear();
            return Moved::Everybody;
        }
        if is_moved { Moved::Key } else { Moved::Nobody }
    }

    pub(crate) fn last_unreachable(&self) -> Option<Instant> {
        self.records.lock().0.get(&Scope::Target).map(|record| record.failed)
    }

    /// Another target has served a request that this one should have served.
    pub(crate) fn record_fallback(&self, client: &Client, now: Instant) {
        self.visit(client, |record| record.hidden = Some(now));
    }

    pub(crate) fn expire(&self, now: Instant) {
        let mut records = self.records.lock();
        records.0.retain(|_, record| {
            now - record.failed < if record.window.streak() > 0 { STREAK_TTL } else { FAILURE_TTL }
        });
        self.has_records.store(!records.0.is_empty(), Relaxed);
    }

    /// Whether a parent service should move a key. It cannot know the request's model, so the cause must concern all models.
    pub(crate) fn fails_key(&self, key: impl Fn() -> Option<Arc<str>>, now: Instant) -> bool {
        if !self.has_records.load(Relaxed) {
            return false;
        }
        let key = key();
        self.records.lock().0.iter().any(|(scope, record)| {
            let Scope::Key(client) = scope else { return false };
            let is_general =
                client.model.is_none() || matches!(record.reason, Reason::Status(401..=403));
            client.key == key && is_general && record.is_skipped(now) && !record.is_doubtful()
        })
    }

    /// The remaining cooldowns by model, if nobody has a key. They then apply to everybody at this peer.
    pub(crate) fn keyless_cooldowns(&self, now: Instant) -> Vec<(Option<Arc<str>>, Duration)> {
        if !self.has_records.load(Relaxed) || self.has_keys.load(Relaxed) {
            return Vec::new();
        }
        let records = self.records.lock();
        let cooldowns = records.0.iter().filter_map(|(scope, record)| {
            let Scope::Key(client) = scope else { return None };
            let until = record.moved_until.filter(|until| *until > now && !record.is_doubtful())?;
            Some((client.model.clone(), until - now))
        });
        cooldowns.collect()
    }

    /// Whose requests fail behind a fallback, and why. The widest cooldown explains the others.
    pub(crate) fn hidden_failure(&self, now: Instant) -> Option<String> {
        let records = self.records.lock();
        let problems = records.0.iter().filter(|(_, record)| record.is_problem(now));
        let (scope, record) = problems.min_by_key(|(_, record)| record.moved_until.is_none())?;
        let (model, key) = match scope {
            Scope::Target => (None, None),
            Scope::Model(model) => (model.as_deref(), None),
            Scope::Key(Client { model, key }) => (model.as_deref(), key.as_deref()),
        };
        let model = model.map_or_default(|it| format!(" with the model `{it:.128}`"));
        let key = key.map_or_default(|it| format!(" for the key `{it:.128}`"));
        Some(format!("fails{model}{key}: {}", record.reason))
    }
}
