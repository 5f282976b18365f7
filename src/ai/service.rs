//! `ai`: many models behind one address. Targets are asked in turn until one begins to answer, and none after that.

mod target;

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ::http::Method;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::{Call, Cause, Failure, Format};
use pontoon_base::backoff::Backoff;
use pontoon_base::wildcard;
use pontoon_http::{Answering, Handler, Request, Response, pinned};
use pontoon_service::ai;
use pontoon_service::ai::Fallback;
use pontoon_service::{BuildError, Lookup, Service};
use serde_json::{Value, json};

use self::target::{Setback, Target};
use crate::body;
use crate::gateway::Gateway;
use crate::telemetry::Origin;

const RETRIES_MAX: u8 = 10;
/// Before the first further round; it doubles.
const BACKOFF: Duration = Duration::from_millis(200);
/// A provider that asks for more patience is not waited for: the client gets its `Retry-After`.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Builds the services of one gateway.
pub struct Services(pub Arc<Gateway>);

impl ai::Builder for Services {
    fn build(
        &self,
        options: &ai::Ai,
        name: &str,
        lookup: &dyn Lookup,
    ) -> Result<Arc<dyn Service>, BuildError> {
        Ok(Arc::new(Ai::new(options, name, lookup, self.0.clone())?))
    }
}

struct Ai {
    name: Arc<str>,
    targets: Vec<Arc<Target>>,
    retries: u8,
    fallback_on: Vec<Fallback>,
    gateway: Arc<Gateway>,
    warnings: Vec<String>,
}

impl Ai {
    /// A target with a mistake is left out, with a warning.
    fn new(
        options: &ai::Ai,
        name: &str,
        lookup: &dyn Lookup,
        gateway: Arc<Gateway>,
    ) -> Result<Self, BuildError> {
        if options.retries > RETRIES_MAX {
            return Err(BuildError::option("ai.retries", format!("must be at most {RETRIES_MAX}")));
        }
        let transport = lookup.transport(&options.servers_transport)?;
        let (mut targets, mut warnings, mut names) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (place, mut target) in (1..).zip(options.targets.iter().cloned()) {
            if target.name.is_empty() {
                target.name =
                    format!("{}-{place}", json!(target.provider).as_str().unwrap_or_default());
            }
            let called = target.name.clone();
            if !names.insert(called.clone()) {
                return Err(BuildError::option("ai.targets", format!("duplicate name `{called}`")));
            }
            match Target::new(target, options, name, transport.clone(), gateway.clone()) {
                Ok(target) => targets.push(Arc::new(target)),
                Err(problem) => warnings.push(format!("target `{called}` is skipped: {problem}")),
            }
        }
        if targets.is_empty() {
            let problem = warnings
                .into_iter()
                .reduce(|all, one| format!("{all}; {one}"))
                .unwrap_or_else(|| "add one, such as `- {provider: ollama}`".to_owned());
            return Err(BuildError::option("ai.targets", problem));
        }
        Ok(Self {
            name: name.into(),
            targets,
            retries: options.retries,
            fallback_on: options.fallback_on.clone(),
            gateway,
            warnings,
        })
    }

    /// The targets of a model in the order in which they are asked. Those that rest come last: they are better than none.
    fn order(&self, model: &str) -> Vec<&Arc<Target>> {
        let serves = |target: &&Arc<Target>| {
            target.options.weight != Some(0) && wildcard::matches(&target.profile.model, model)
        };
        let mut targets: Vec<_> = self.targets.iter().filter(serves).collect();
        for equals in targets
            .chunk_by_mut(|one, next| one.options.weight.is_some() && next.options.weight.is_some())
        {
            // A weighted shuffle: each draws a waiting time at the rate of its weight.
            equals.sort_by_cached_key(|target| {
                (-rand::random::<f64>().ln() / f64::from(target.options.weight.unwrap_or(1)))
                    .to_bits()
            });
        }
        let resting = self.gateway.targets.resting();
        targets.sort_by_key(|target| resting.contains_key(&target.profile.id));
        targets
    }

    fn falls_back(&self, cause: Option<Cause>) -> bool {
        self.fallback_on.contains(&match cause {
            None => return true,
            Some(Cause::Request) => return false,
            Some(Cause::NotFound | Cause::Credentials | Cause::Unavailable) => Fallback::Status,
            Some(Cause::Timeout) => Fallback::Timeout,
            Some(Cause::ContextLength) => Fallback::ContextLength,
            Some(Cause::ContentFilter) => Fallback::ContentFilter,
        })
    }

    async fn ask(&self, request: &Origin<'_>, call: &Call) -> Result<Response, Failure> {
        let (mut targets, mut last) = (self.order(&call.model), None::<Box<Setback>>);
        for round in 0..=self.retries {
            let (mut again, mut pause) =
                (Vec::new(), Backoff::new(BACKOFF, WAIT_MAX).base_delay(round.into()));
            for target in targets {
                if last.is_some() {
                    request.exchange.record().retry_attempts += 1;
                }
                let setback = match target.ask(request, call).await {
                    Ok(response) => return Ok(response),
                    Err(setback) if !self.falls_back(setback.cause) => return Ok(setback.response),
                    Err(setback) => setback,
                };
                let wait = setback.wait().unwrap_or_default();
                let is_useless = setback
                    .response
                    .headers()
                    .get("x-should-retry")
                    .is_some_and(|value| value == "false");
                if setback.cause == Some(Cause::Unavailable) && wait <= WAIT_MAX && !is_useless {
                    again.push(target);
                    pause = pause.max(wait);
                }
                // That a fallback cannot take the request says less than why the first choice has failed.
                if last.is_none() || !matches!(setback.cause, None | Some(Cause::NotFound)) {
                    last = Some(setback);
                }
            }
            if again.is_empty() || round == self.retries {
                break;
            }
            targets = again;
            // This jitter lengthens the delay, which may be a `Retry-After` that must not be undercut.
            let pause = pause.mul_f64(rand::random_range(1.0..1.25));
            tokio::time::sleep(pause).await;
        }
        last.map(|setback| setback.response).ok_or_else(|| self.unknown(&call.model))
    }

    fn models(&self) -> BTreeSet<&str> {
        self.targets.iter().map(|target| target.profile.model.as_str()).collect()
    }

    fn unknown(&self, model: &str) -> Failure {
        let known = self.models().into_iter().take(20).collect::<Vec<_>>().join("`, `");
        Failure::new(
            404,
            "model_not_found",
            format!("unknown model `{model:.256}`; available are `{known}`"),
        )
    }

    /// What needs no provider. Models are described for the SDKs of both families at once.
    async fn answer_here(&self, request: &mut Request) -> Result<Value, Failure> {
        let path = percent_decode_str(request.uri().path().trim_end_matches('/'))
            .decode_utf8_lossy()
            .into_owned();
        if request.method() == Method::POST && path.ends_with("/messages/count_tokens") {
            return Ok(
                json!({"input_tokens": body::call(request, Format::Messages).await?.input_estimate}),
            );
        }
        let model = |id: &str| json!({"id": id, "object": "model", "created": 0, "owned_by": "pontoon", "type": "model", "display_name": id, "created_at": "1970-01-01T00:00:00Z"});
        let is_get = request.method() == Method::GET;
        if is_get && path.ends_with("/models") {
            let named = self.models().into_iter().filter(|id| !id.contains('*'));
            return Ok(
                json!({"object": "list", "data": named.map(model).collect::<Value>(), "has_more": false}),
            );
        }
        match path.split_once("/models/").filter(|_| is_get) {
            Some((_, id)) if self.order(id).is_empty() => Err(self.unknown(id)),
            Some((_, id)) => Ok(model(id)),
            None => Err(Failure::new(
                404,
                "unknown_url",
                "supported endpoints are POST /v1/chat/completions, /v1/responses, /v1/messages \
                 and /v1/embeddings, and GET /v1/models",
            )),
        }
    }

    async fn answer(&self, request: &mut Request) -> Result<Response, Failure> {
        request.exchange().record().ask(&self.name);
        let format = body::format(request);
        if request.method() != Method::POST || format == Format::Custom {
            return Ok(body::answer(body::JSON, self.answer_here(request).await?.to_string()));
        }
        let call = body::call(request, format).await?;
        let origin = Origin::of(request);
        self.ask(&origin, &call).await
    }
}

impl Handler for Ai {
    fn handle<'s, 'f>(&'s self, mut request: Request) -> Answering<'f>
    where
        's: 'f,
        Self: 'f,
    {
        pinned(move || async move {
            let answer = self.answer(&mut request).await;
            Ok(answer.unwrap_or_else(|failure| body::refusal(body::dialect(&request), failure)))
        })
    }

    fn reads_forwarded(&self) -> bool {
        false
    }
}

impl Service for Ai {
    fn up(&self) -> bool {
        let resting = self.gateway.targets.resting();
        self.targets.iter().any(|target| !resting.contains_key(&target.profile.id))
    }

    fn reports_health(&self) -> Result<(), &'static str> {
        Ok(())
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}
