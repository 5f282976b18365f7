//! Keeps requests away from a cache's model while it fails. Probes in the background notice its recovery.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::backoff::Backoff;
use pontoon_base::log_throttle;
use pontoon_feature::{Diagnostic, Severity, Subject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::{error, info, warn};

use super::Cache;
use super::remote_model::{Error, RemoteModel, Role};

const PROBES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

#[derive(Default)]
pub(super) struct Breaker {
    /// Present while the breaker is open.
    error: Mutex<Option<String>>,
    opened: Notify,
    /// Only a client's call resets it, so a model that passes nothing but probes is tried less and less often.
    probes: AtomicU32,
}

/// A model that a cache does without, because it fails.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ModelFailure {
    pub middleware: String,
    /// `vectorizer` or `verifier`.
    pub role: String,
    pub model: String,
    pub error: String,
    #[serde(default)]
    pub peer: String,
}

impl RemoteModel {
    /// Runs `call` unless the breaker is open, and abandons it when the breaker opens.
    pub(super) async fn guarded<T>(
        self: &Arc<Self>,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let opened = self.breaker.opened.notified();
        if self.breaker.error.lock().is_some() {
            return None;
        }
        let result = tokio::select! {
            result = call => result,
            () = opened => return None,
        };
        match &result {
            Ok(_) => self.breaker.probes.store(0, Relaxed),
            Err(error) => self.record_failure(error),
        }
        result.ok()
    }

    fn record_failure(self: &Arc<Self>, error: &Error) {
        let (cache, role) = (&self.gateway.cache, self.role.option());
        let Some(tasks) = cache.tasks.get() else { return };
        let (mut probed, model) = (cache.probed.lock(), Arc::downgrade(self));
        // One client's text must not disable the model for all, so the probe decides.
        if !error.may_depend_on_input() {
            self.open(error);
        } else if let Some(left_out) = log_throttle::due(&self.middleware, role) {
            warn!(middleware = %self.middleware, role, %error, left_out, "a model of the semantic cache has failed on a question");
        }
        probed.retain(|known| known.strong_count() > 0);
        if !probed.iter().any(|known| known.ptr_eq(&model)) {
            probed.push(model.clone());
            tasks.spawn_until_stopped(probe_until_recovery(model));
        }
    }

    fn open(&self, error: &Error) {
        let was_closed = self.breaker.error.lock().replace(error.to_string()).is_none();
        if was_closed {
            error!(middleware = %self.middleware, role = self.role.option(), model = self.name(), %error, "the semantic cache cannot use a model: check its name, URL and token");
        }
        self.breaker.opened.notify_waiters();
    }

    fn close(self: &Arc<Self>) {
        // Holding this lock ensures that an open breaker always has a probing task.
        let (mut probed, model) = (self.gateway.cache.probed.lock(), Arc::downgrade(self));
        probed.retain(|known| !known.ptr_eq(&model));
        if self.breaker.error.lock().take().is_some() {
            info!(middleware = %self.middleware, role = self.role.option(), "a model of the semantic cache has recovered");
        }
    }
}

/// Also ends when no plan has the model any more.
async fn probe_until_recovery(model: Weak<RemoteModel>) {
    while let Some(probes) = model.upgrade().map(|model| model.breaker.probes.fetch_add(1, Relaxed))
    {
        tokio::time::sleep(PROBES.delay(probes)).await;
        let Some(model) = model.upgrade() else { return };
        match model.probe().await {
            Ok(()) => return model.close(),
            Err(error) => model.open(&error),
        }
    }
}

impl Cache {
    fn open_breakers(&self) -> impl Iterator<Item = (Arc<RemoteModel>, String)> {
        let models = self.probed.lock().clone();
        models.into_iter().filter_map(|model| {
            let model = model.upgrade()?;
            let error = model.breaker.error.lock().clone()?;
            Some((model, error))
        })
    }

    pub(super) fn local_failures(&self) -> Vec<ModelFailure> {
        let failures = self.open_breakers().map(|(model, error)| ModelFailure {
            middleware: model.middleware.clone(),
            role: model.role.option().to_owned(),
            model: model.name().to_owned(),
            error,
            peer: String::new(),
        });
        failures.collect()
    }

    pub(crate) fn problems(&self) -> Vec<Diagnostic> {
        let problems = self.open_breakers().map(|(model, error)| {
            let (kind, served) = match model.role {
                Role::Vectorizer => ("ai_cache_vectorizer", "identical"),
                Role::Verifier => ("ai_cache_verifier", "identical and lightly edited"),
            };
            Diagnostic {
                severity: Severity::Warn,
                kind,
                subject: Subject::Middleware(model.middleware.clone()),
                title: format!("{} cannot use its {}", model.middleware, model.role.option()),
                detail: format!(
                    "Model `{}`: {error}. The cache serves only {served} requests.",
                    model.name()
                ),
                hint: "Check its `baseUrl` and token, and that the provider has the model (`ollama pull MODEL`).",
                grace: Duration::ZERO,
            }
        });
        problems.collect()
    }
}
