//! The targets of all services: what they cost, and which of them are in cooldown for everybody.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_ai_formats::{Call, Failure, Usage};
use pontoon_base::cores::is_sweep_due;
use pontoon_base::wildcard;
use pontoon_feature::{Diagnostic, Severity, Subject};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::health::Health;
use super::models::Catalog;
use super::price::{Quote, Tariff, UNPRICED_CHOICE};

/// However long a provider asks to be left alone.
pub(crate) const REST_MAX: Duration = Duration::from_mins(10);
/// Cooldowns of single models at one time. Clients choose the names.
const MODEL_RESTS_MAX: usize = 1024;
/// Targets in the text of one problem.
const LISTED_MAX: usize = 10;

/// The key of one model's cooldown at a target. The id of a target has no line break.
pub(crate) fn model_key(target: &str, model: &str) -> Arc<str> {
    format!("{target}\n{model}").into()
}

/// The target, and the model if the cooldown is for one model only.
pub fn split_key(key: &str) -> (&str, Option<&str>) {
    key.split_once('\n').map_or((key, None), |(target, model)| (target, Some(model)))
}

/// What is told of a target.
#[derive(Debug, Default)]
pub struct Profile {
    /// `SERVICE/TARGET`
    pub id: Arc<str>,
    /// What clients ask for; it may have `*`.
    pub model: String,
    /// `gen_ai.provider.name`
    pub provider: &'static str,
    pub url: Arc<str>,
    pub(crate) catalog: Arc<Catalog>,
    /// Empty for the profile of a middleware.
    pub(crate) service: String,
    pub(crate) health: Health,
}

#[derive(Default)]
pub struct Targets {
    /// Plans hold them.
    profiles: Mutex<Vec<Weak<Profile>>>,
    rests: Mutex<BTreeMap<Arc<str>, Instant>>,
    /// Requests take no lock while it is false.
    has_rests: AtomicBool,
    /// A rest has begun here, and other peers should know.
    pub(crate) news: Notify,
}

impl Targets {
    pub fn add(&self, profile: Profile) -> Arc<Profile> {
        let (mut profiles, profile) = (self.profiles.lock(), Arc::new(profile));
        if is_sweep_due(profiles.len()) {
            profiles.retain(|known| known.strong_count() > 0);
        }
        profiles.push(Arc::downgrade(&profile));
        profile
    }

    pub fn all(&self) -> Vec<Arc<Profile>> {
        self.profiles.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// The highest price at which `call` may be served. `priced` adds the prices of middlewares, which take precedence.
    pub(crate) fn quote(
        &self,
        call: &Call,
        priced: impl Fn(Tariff) -> Tariff,
    ) -> Result<(Tariff, Quote), Failure> {
        let quoted = |tariff| {
            let tariff = priced(tariff);
            tariff.quote(call).map(|quote| (tariff, quote))
        };
        let sample = Usage { input: 1000, output: 1000, ..Usage::default() };
        quoted(Tariff::without_target(&call.model)).or_else(|failure| {
            let serving =
                self.all().into_iter().filter(|it| wildcard::matches(&it.model, &call.model));
            serving
                .map(|target| quoted(Tariff::of_target(&target.catalog, &call.model)))
                .max_by_key(|result| match result {
                    Ok((_, quote)) => Some(quote.cost(sample)),
                    Err(failure) => (failure.code == UNPRICED_CHOICE).then_some(u64::MAX),
                })
                .unwrap_or(Err(failure))
        })
    }

    /// True where the target did not rest before.
    pub fn rest(&self, id: Arc<str>, time: Duration) -> bool {
        let (mut rests, now) = (self.rests.lock(), Instant::now());
        if split_key(&id).1.is_some() && rests.len() >= MODEL_RESTS_MAX {
            rests.retain(|_, until| *until > now);
            if rests.len() >= MODEL_RESTS_MAX {
                return false;
            }
        }
        self.has_rests.store(true, Relaxed);
        let until = rests.entry(id).or_insert(now);
        std::mem::replace(until, (*until).max(now + time.min(REST_MAX))) <= now
    }

    /// Whether the target is in cooldown as a whole, or for `model`.
    pub(crate) fn is_resting(&self, target: &str, model: Option<&str>) -> bool {
        if !self.has_rests.load(Relaxed) {
            return false;
        }
        let (rests, now) = (self.rests.lock(), Instant::now());
        let rests = |key: &str| rests.get(key).is_some_and(|until| *until > now);
        rests(target) || model.is_some_and(|model| rests(&model_key(target, model)))
    }

    pub(crate) fn expire(&self) {
        self.resting();
        for target in self.all() {
            target.health.expire(Instant::now());
        }
    }

    /// One for each service in which a fallback hides failures.
    pub(crate) fn problems(&self) -> Vec<Diagnostic> {
        // Open connections keep replaced targets alive, so only the newest of each id counts.
        let current: BTreeMap<_, _> =
            self.all().into_iter().map(|it| (it.id.clone(), it)).collect();
        let mut services = BTreeMap::<String, Vec<String>>::new();
        for (id, target) in current {
            let Some(failure) = target.health.hidden_failure(Instant::now()) else { continue };
            let listed = services.entry(target.service.clone()).or_default();
            if listed.len() < LISTED_MAX {
                listed.push(format!("{id} ({}) {failure}.", target.url));
            }
        }
        let problem = |(service, listed): (String, Vec<String>)| Diagnostic {
            severity: Severity::Warn,
            kind: "ai_target_failing",
            title: format!("A target of {service} fails, and another serves its requests"),
            subject: Subject::Service(service),
            detail: listed.join(" "),
            hint: "Check the target's server, `baseUrl`, `providerModel`, token and account. If only one key is affected, check its requests.",
            grace: Duration::ZERO,
        };
        services.into_iter().map(problem).collect()
    }

    /// The cooldowns that apply to all callers of this peer.
    pub(crate) fn cooldowns(&self) -> BTreeMap<Arc<str>, Duration> {
        let mut all = self.resting();
        for target in self.all() {
            for (model, time) in target.health.keyless_cooldowns(Instant::now()) {
                let key = model.map_or_else(|| target.id.clone(), |it| model_key(&target.id, &it));
                all.entry(key).or_insert(time);
            }
        }
        all
    }

    /// Those that rest, and for how much longer.
    pub fn resting(&self) -> BTreeMap<Arc<str>, Duration> {
        if !self.has_rests.load(Relaxed) {
            return BTreeMap::new();
        }
        let (mut rests, now) = (self.rests.lock(), Instant::now());
        rests.retain(|_, until| *until > now);
        self.has_rests.store(!rests.is_empty(), Relaxed);
        rests.iter().map(|(id, until)| (id.clone(), *until - now)).collect()
    }
}
