//! `llm-guard` and `parallel-llm-guard`: other models judge prompts and answers. A judge that does not answer lets nothing pass.

use std::sync::Arc;

use ::http::Method;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pontoon_ai_formats::guard::prose;
use pontoon_ai_formats::{Answer, Call, Failure, Format, json};
use pontoon_base::log_throttle;
use pontoon_config::secret::Mark;
use pontoon_config::value::Secret;
use pontoon_http::{Exchange, Request, Response};
use pontoon_middleware::plugin::config::typed;
use pontoon_middleware::plugin::{OnFailure, hub_names};
use pontoon_middleware::{Next, Shared};
use pontoon_service::ai::{Price, Provider, Target};
use pontoon_template::Template;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::warn;

use super::deny::{ClientFormat, Deny};
use super::step::{Context, Halt, Place, Step};
use crate::auxiliary::Auxiliary;
use crate::statistics::Kind;
use crate::{body, credentials, price};
use pontoon_identity::client::{self, Client, Error};
use pontoon_identity::predicate::{Facts, Predicate};

/// Has another model judge prompts or responses.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// Full URL of the judge model.
    #[schemars(transform = Mark::CredentialUrl)]
    endpoint: String,
    /// Name of the judge model.
    model: String,
    /// The judge's prices, for reports and cost limits. Default: the list price at api.openai.com, else none. Pontoon extension.
    price: Option<Price>,
    /// The judge's API key. Default: none. Pontoon extension.
    token: Secret,
    /// File that contains the API key; only in configuration files. Pontoon extension.
    #[schemars(transform = Mark::Reference)]
    token_file: String,
    /// Environment variable that contains the API key; only in configuration files. Pontoon extension.
    #[schemars(transform = Mark::Reference)]
    token_env: String,
    /// The judge's API: `{ccr: {model: …}}` for chat completions, or `{responsesAPI: {model: …}}`.
    format: Value,
    /// HTTP client settings.
    client_config: client::Options,
    /// Format of requests. Default: detected from the path.
    client_request_format: ClientFormat,
    /// Judges requests. Default: off.
    request: Option<Side>,
    /// Judges responses; this buffers whole streams. Default: off.
    response: Option<Side>,
    /// Returns the reason of the blocking condition to the client. Default: false.
    send_reason_as_error: bool,
    /// Without a verdict, `closed` responds with 503, and `open` passes the request. Default: `closed`. Pontoon extension.
    on_failure: OnFailure,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Side {
    /// System prompt of the judge. Default: none.
    system_prompt: Option<String>,
    /// Go template over the body, for the text to judge. Configuration files are templates too, so
    /// escape it there as ``{{`{{ (last .messages).content }}`}}``. Default: all text.
    #[schemars(with = "Option<String>")]
    prompt_template: Option<Template>,
    /// Go template for the whole JSON body, for a judge of another format; values inserted into strings are escaped. Default: none.
    #[schemars(with = "Option<String>")]
    template: Option<Template>,
    /// Verdicts that block. Default: none.
    block_conditions: Vec<Condition>,
    /// Verdicts that are only counted. Default: none.
    trace_conditions: Vec<Condition>,
    /// Returns the reason of the blocking condition to the client. Default: false.
    send_reason_as_error: bool,
    /// Response to a blocked request. Default: 403.
    on_deny_response: Deny,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Condition {
    /// Reason reported if the condition is true.
    reason: Option<String>,
    /// `Contains("unsafe")` tests the verdict's text, `JSONGt(".score", "0.85")` and similar its JSON, ignoring case. Required.
    #[schemars(with = "String")]
    condition: Predicate,
}

/// Runs several `llm-guard` middlewares concurrently.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ParallelOptions {
    /// The guards to run.
    middlewares: Vec<Named>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Named {
    /// Name of an `llm-guard` middleware. Required.
    name: String,
}

pub(super) fn build(options: Options, context: &Context<'_>) -> Result<Shared, String> {
    Ok(Judges(vec![Judge::new(options, Place::of(context))?]).shared())
}

pub(super) fn build_parallel(
    options: &ParallelOptions,
    context: &Context<'_>,
) -> Result<Shared, String> {
    let judge = |Named { name }: &Named| {
        let options =
            context.core.lookup.middleware_options(name).map_err(|error| error.to_string())?;
        let is_guard = |kind: &str| {
            hub_names::find(kind).is_some_and(|kind| {
                kind.trim_start_matches("chat-completion-").starts_with("llm-guard")
            })
        };
        let guard = options
            .plugin
            .as_ref()
            .and_then(|plugin| plugin.only().ok())
            .filter(|(kind, _)| is_guard(kind));
        let (_, options) = guard.ok_or_else(|| format!("`{name}` is not an `llm-guard`"))?;
        // Its mistakes are shown with itself.
        context.core.lookup.middleware(name).map_err(|error| error.to_string())?;
        Judge::new(typed(&options)?, Place::of(context))
    };
    if options.middlewares.is_empty() {
        return Err(
            "name the guards, such as `middlewares: [{name: topics}, {name: safety}]`".to_owned()
        );
    }
    Ok(Judges(options.middlewares.iter().map(judge).collect::<Result<_, String>>()?).shared())
}

struct Judge {
    place: Place,
    client: Client,
    billing: Auxiliary,
    /// What it is asked in, unless a `template` makes the whole question.
    format: Format,
    options: Options,
}

/// What is judged.
struct Case<'a> {
    call: &'a Call,
    exchange: &'a Arc<Exchange>,
    body: Value,
    is_answer: bool,
}

impl Judge {
    fn new(mut options: Options, place: Place) -> Result<Self, String> {
        let sides = || options.request.iter().chain(&options.response);
        if sides().count() == 0
            || sides()
                .any(|side| side.block_conditions.is_empty() && side.trace_conditions.is_empty())
        {
            return Err("set a condition, such as `request: {blockConditions: [{condition: 'Contains(\"unsafe\")'}]}`".to_owned());
        }
        sides().try_for_each(|side| side.on_deny_response.clone().checked().map(drop))?;
        let mut client = options.client_config.clone();
        let token =
            credentials::token(options.token.expose(), &options.token_file, &options.token_env)?;
        client.headers.extend(
            (!token.is_empty())
                .then(|| ("Authorization".to_owned(), format!("Bearer {token}").into())),
        );
        let format = if json::option(&options.format, "responsesAPI").is_some() {
            Format::Responses
        } else {
            Format::Chat
        };
        if let Some(model) = ["ccr", "responsesAPI"]
            .into_iter()
            .find_map(|name| json::option(json::option(&options.format, name)?, "model"))
        {
            options.model = json::printed(model).into_owned();
        }
        options.price.iter().try_for_each(price::check).map_err(|error| error.to_string())?;
        let Options { endpoint, model, price, .. } = &options;
        let is_openai = endpoint.starts_with("https://api.openai.com/");
        let provider = if is_openai { Provider::OpenAi } else { Provider::Compatible };
        let billing = Auxiliary::new(
            place.gateway.clone(),
            &place.name,
            model,
            &Target {
                provider,
                base_url: endpoint.clone(),

                price: price.clone(),
                ..Target::default()
            },
        );
        Ok(Self {
            place,
            billing,
            client: Client::new("endpoint", &options.endpoint, client)?,
            format,
            options,
        })
    }

    fn side(&self, is_answer: bool) -> Option<&Side> {
        if is_answer { self.options.response.as_ref() } else { self.options.request.as_ref() }
    }

    async fn post(&self, format: Format, body: Bytes, case: &Case<'_>) -> Result<Value, Error> {
        let (bytes, request) = (body.len(), self.client.ask(Method::POST, body));
        self.billing.billed(case.exchange, format, bytes, request).await
    }

    /// The judge's whole answer, and what it says in it.
    async fn ask(&self, side: &Side, case: &Case<'_>) -> Result<(Value, Value), Error> {
        if let Some(template) = &side.template {
            let question = template.render_json(case.body.clone()).map_err(Error::Unusable)?;
            let answer = self.post(Format::Custom, question.into(), case).await?;
            let said = json::printed(&answer).into();
            return Ok((answer, said));
        }
        let text = match &side.prompt_template {
            Some(template) => template.render_text(case.body.clone()).map_err(Error::Unusable)?,
            None => prose(case.body.clone()),
        };
        let system =
            side.system_prompt.iter().map(|prompt| json!({"role": "system", "content": prompt}));
        let messages: Value = system.chain([json!({"role": "user", "content": text})]).collect();
        let list = if self.format == Format::Chat { "messages" } else { "input" };
        let question = json!({"model": self.options.model, list: messages}).to_string();
        let answer = self.post(self.format, question.into(), case).await?;
        let read = Answer::read(self.format, &answer.to_string().into(), case.call)
            .map(|read| read.text());
        let said = read
            .ok()
            .filter(|said| !said.trim().is_empty())
            .ok_or_else(|| Error::Unusable("its response has no text".to_owned()))?;
        Ok((answer, said.into()))
    }

    /// Why and how the case is refused, if it is.
    async fn judge(&self, case: &Case<'_>) -> Option<(Failure, Deny)> {
        let side = self.side(case.is_answer)?;
        let counter = self.place.counter(Kind::LlmGuard, case.exchange, &case.call.model);
        let (answer, said) = match self.ask(side, case).await {
            Ok(both) => both,
            Err(error) => {
                counter.count("failed", "");
                if let Some(left_out) = log_throttle::due(&self.place.name, "no verdict") {
                    warn!(middleware = %self.place.name, %error, left_out, "a guard model returned no verdict");
                }
                let failure =
                    Failure::new(503, "guard_unavailable", "the guard model returned no verdict");
                return (self.options.on_failure == OnFailure::Closed)
                    .then(|| (failure, Deny::default()));
            }
        };
        // A model that is asked for JSON writes it into its text.
        let inner = json::parse(json::text(&said).as_bytes()).ok().filter(Value::is_object);
        let mut root = answer;
        if let (Value::Object(all), Some(Value::Object(more))) = (&mut root, inner) {
            all.extend(more);
        }
        let met = |one: &Condition| {
            one.condition
                .holds(Facts { said: Some(&said), ..Facts::of(&root) }, false)
                .then(|| one.reason.clone().unwrap_or_else(|| "flagged".to_owned()))
        };
        side.trace_conditions
            .iter()
            .filter_map(met)
            .for_each(|reason| counter.count("traced", &reason));
        let Some(reason) = side.block_conditions.iter().find_map(met) else {
            counter.count("passed", "");
            return None;
        };
        counter.count("refused", &reason);
        let message = if side.send_reason_as_error || self.options.send_reason_as_error {
            &reason
        } else {
            "blocked by a guard model"
        };
        Some((Failure::new(403, "content_blocked", message), side.on_deny_response.clone()))
    }
}

/// Judges that are asked at once; the first refusal counts.
struct Judges(Vec<Judge>);

impl Judges {
    async fn judge(
        &self,
        call: &Call,
        exchange: &Arc<Exchange>,
        body: &Bytes,
        is_answer: bool,
    ) -> Option<(Failure, Deny)> {
        if body.is_empty() {
            return None;
        }
        let body = json::parse(body).unwrap_or_else(|_text| String::from_utf8_lossy(body).into());
        let case = Case { call, exchange, body, is_answer };
        let mut verdicts: FuturesUnordered<_> =
            self.0.iter().map(|judge| judge.judge(&case)).collect();
        loop {
            if let Some(refusal) = verdicts.next().await? {
                return Some(refusal);
            }
        }
    }
}

impl Step for Judges {
    async fn run(&self, mut request: Request, next: Next<'_>) -> Result<Response, Halt> {
        let format =
            self.0.first().map_or_default(|judge| judge.options.client_request_format).of(&request);
        let (call, exchange) =
            (body::any_call(&mut request, format).await?, request.exchange().clone());
        if let Some((failure, deny)) = self.judge(&call, &exchange, &call.bytes, false).await {
            return Ok(deny.answer(failure, &call));
        }
        body::forward(&mut request, call.bytes.clone());
        let mut response = next.run(request).await?;
        let has_text = response.status().is_success()
            && !call.bytes.is_empty()
            && call.format != Format::Embeddings;
        if !has_text || self.0.iter().all(|judge| judge.side(true).is_none()) {
            return Ok(response);
        }
        let whole = body::of_response(&mut response).await?;
        // A stream is judged as the whole answer that it comes to.
        let judged = if body::is_stream(&response) && call.format != Format::Custom {
            Answer::read(call.format, &whole, &call)?
                .write(&Call { streams: false, ..call.clone() }, 0)
        } else {
            whole.clone()
        };
        Ok(match self.judge(&call, &exchange, &judged, true).await {
            Some((failure, deny)) => deny.withhold(failure, &call, &response, &whole),
            None => response,
        })
    }
}
