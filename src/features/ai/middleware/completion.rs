//! `chat-completion`, `responses-api` and `messages-api`: one format in front of any service, with the operator's key, model and parameters.

use std::sync::Arc;

use ::http::header::AUTHORIZATION;
use ::http::{HeaderName, HeaderValue, Method};
use pontoon_ai_formats::json::{self, Members, items};
use pontoon_ai_formats::{Call, Failure, Format};
use pontoon_config::secret::Mark;
use pontoon_config::value::Secret;
use pontoon_http::{Request, Response};
use pontoon_identity::client::sensitive;
use pontoon_middleware::claimed::{Names, claim};
use pontoon_middleware::effect::Effect;
use pontoon_middleware::{Next, Shared};
use pontoon_observe::trace::InSpan as _;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::step::{Context, Halt, Step};
use crate::budget::Ceiling;
use crate::gateway::Gateway;
use crate::meter::metered;
use crate::provider::ANTHROPIC_VERSION;
use crate::targets::Profile;
use crate::telemetry::{Origin, Report};
use crate::{body, credentials};

const API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// Restricts a service to one API format (others get 400), sets defaults and counts tokens.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Options {
    /// The provider's API key. Default: the client's.
    token: Secret,
    /// File that contains the API key; only in configuration files. Pontoon extension.
    #[schemars(transform = Mark::Reference)]
    token_file: String,
    /// Environment variable that contains the API key; only in configuration files. Pontoon extension.
    #[schemars(transform = Mark::Reference)]
    token_env: String,
    /// Model to use. Default: the client's.
    model: String,
    /// Lets clients request another model. Default: false.
    allow_model_override: Option<bool>,
    /// If false, `params`, `instructions` and `system` override the client's values. Default: true.
    allow_params_override: Option<bool>,
    /// Default request parameters.
    params: Params,
    /// Instructions, for `responses-api`. Default: none.
    instructions: Option<String>,
    /// System prompt, for `messages-api`. Default: none.
    system: Option<String>,
    /// Maximum number of tools in a request. Default: unlimited. Pontoon extension.
    max_tools: Option<usize>,
    /// API version, for `messages-api`. Default: the client's.
    anthropic_version: Option<String>,
    /// `messages-api` marks the last block for the provider's cache, unless the client marked one. Default: true. Pontoon
    /// extension.
    prompt_caching: Option<bool>,
    // Some charts write these beside `model`.
    /// Alias of `params.temperature`.
    temperature: Option<f64>,
    /// Alias of `params.topP`.
    top_p: Option<f64>,
    /// Alias of `params.maxTokens`.
    max_tokens: Option<u64>,
    /// Alias of `params.frequencyPenalty`.
    frequency_penalty: Option<f64>,
    /// Alias of `params.presencePenalty`.
    presence_penalty: Option<f64>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Params {
    /// Sampling temperature.
    temperature: Option<f64>,
    /// Nucleus sampling probability.
    top_p: Option<f64>,
    /// Number of most likely tokens to sample from.
    top_k: Option<u64>,
    /// Maximum output tokens.
    max_tokens: Option<u64>,
    /// Maximum output tokens, as chat completions name it.
    max_completion_tokens: Option<u64>,
    /// Maximum output tokens, as the Responses API names it.
    max_output_tokens: Option<u64>,
    /// Penalty for frequent tokens.
    frequency_penalty: Option<f64>,
    /// Penalty for repeated tokens.
    presence_penalty: Option<f64>,
}

pub(super) fn build(
    options: Options,
    format: Format,
    context: &Context<'_>,
) -> Result<Shared, String> {
    let (params, is_messages) = (&options.params, format == Format::Messages);
    if (options.instructions.is_some() && format != Format::Responses)
        || (options.system.is_some() && !is_messages)
    {
        return Err(
            "`instructions` is for `responses-api`, and `system` for `messages-api`".to_owned()
        );
    }
    let mut members: Vec<(_, Value)> = vec![
        ("temperature", params.temperature.or(options.temperature).into()),
        ("top_p", params.top_p.or(options.top_p).into()),
        ("top_k", params.top_k.into()),
        ("frequency_penalty", params.frequency_penalty.or(options.frequency_penalty).into()),
        ("presence_penalty", params.presence_penalty.or(options.presence_penalty).into()),
        ("instructions", options.instructions.clone().into()),
        ("system", options.system.clone().into()),
    ];
    members.retain(|(_, value)| !value.is_null());
    let credential = match credentials::token(
        options.token.expose(),
        &options.token_file,
        &options.token_env,
    )? {
        "" => None,
        // Anthropic's tokens of OAuth are bearer tokens, its keys are not.
        token if is_messages && !token.starts_with("sk-ant-oat") => {
            sensitive(token).map(|value| (API_KEY, value))
        }
        token => sensitive(&format!("Bearer {token}")).map(|value| (AUTHORIZATION, value)),
    };
    context.core.declare(Effect::AcceptsOnlyModelCalls);
    let version = options.anthropic_version.as_deref().unwrap_or(ANTHROPIC_VERSION);
    let completion = Completion {
        format,
        members,
        credential,
        names: [API_KEY, AUTHORIZATION].into_iter().collect(),
        version: version
            .parse()
            .map_err(|_invalid| "`anthropicVersion` must be a date such as 2023-06-01")?,
        profile: Profile {
            id: context.core.name.into(),
            provider: if is_messages { "anthropic" } else { "openai" },
            ..Profile::default()
        },
        gateway: context.gateway.clone(),
        options,
    };
    Ok(completion.shared())
}

struct Completion {
    format: Format,
    options: Options,
    members: Vec<(&'static str, Value)>,
    credential: Option<(HeaderName, HeaderValue)>,
    names: Names,
    version: HeaderValue,
    profile: Profile,
    gateway: Arc<Gateway>,
}

impl Completion {
    fn changes(
        &self,
        call: &Call,
        given: &Members<'_>,
        ceiling: Option<&Ceiling>,
    ) -> Vec<(&'static str, Value)> {
        let Options { params, max_tokens, allow_params_override, prompt_caching, .. } =
            &self.options;
        let is_forced = *allow_params_override == Some(false);
        let mut changes: Vec<_> = self
            .members
            .iter()
            .filter(|(name, _)| is_forced || given.raw(name).is_none())
            .cloned()
            .collect();
        if given.get("model") != Some(call.model.as_str()) {
            changes.push(("model", call.model.as_str().into()));
        }
        // A limit that a budget has written is not the client's.
        let written = ceiling.filter(|ceiling| call.output_max == Some(ceiling.tokens));
        if is_forced || written.map_or(call, |ceiling| &ceiling.original).output_max.is_none() {
            let ceiling = ceiling.map_or(u64::MAX, |ceiling| ceiling.tokens);
            if let Some(tokens) = params.max_completion_tokens {
                changes.extend([
                    ("max_completion_tokens", tokens.min(ceiling).into()),
                    ("max_tokens", Value::Null),
                ]);
            } else if let Some(tokens) =
                params.max_tokens.or(params.max_output_tokens).or(*max_tokens)
            {
                changes.extend(call.limiting(given, &call.model, tokens.min(ceiling)));
            }
        }
        // A client that marks blocks itself knows better, and there may be four marks at most.
        if self.format == Format::Messages
            && *prompt_caching != Some(false)
            && !String::from_utf8_lossy(&call.bytes).contains("\"cache_control\"")
        {
            changes.extend(
                given.raw("messages").and_then(marked).map(|messages| ("messages", messages)),
            );
        }
        changes.extend(call.asking_usage(given));
        changes
    }

    async fn call(&self, request: &mut Request) -> Result<Call, Failure> {
        if request.method() != Method::POST {
            return Err(Failure::invalid(format!(
                "this route expects a POST in the format of /v1{}",
                self.format.path()
            )));
        }
        let mut call = body::call(request, self.format).await?;
        let Options { model, allow_model_override, max_tools, .. } = &self.options;
        if !model.is_empty() && (call.model.is_empty() || *allow_model_override != Some(true)) {
            call.model.clone_from(model);
        }
        if call.model.is_empty() {
            return Err(Failure::invalid("the request has no `model`"));
        }
        if let Some(most) = max_tools
            && items(&json::parse(
                Members::parse(&call.bytes)?.raw("tools").unwrap_or("[]").as_bytes(),
            )?)
            .len()
                > *most
        {
            return Err(Failure::invalid(format!("the request has more than {most} tools")));
        }
        Ok(call)
    }
}

/// `messages` with a mark for the provider's cache on the last block that can have one.
fn marked(messages: &str) -> Option<Value> {
    let mut messages = json::parse(messages.as_bytes()).ok()?;
    let content = messages.as_array_mut()?.last_mut()?.get_mut("content")?;
    if content.is_string() {
        *content = json!([{"type": "text", "text": content}]);
    }
    let takes_mark =
        |block: &Value| !json::text(&block["type"]).contains("thinking") && block["text"] != "";
    json::set(
        content.as_array_mut()?.iter_mut().rfind(|block| takes_mark(block))?,
        "cache_control",
        json!({"type": "ephemeral"}),
    );
    Some(messages)
}

impl Step for Completion {
    async fn run(&self, mut request: Request, next: Next<'_>) -> Result<Response, Halt> {
        let call = self.call(&mut request).await?;
        let ceiling = request.extensions().get::<Ceiling>();
        let bytes = call.edited(|given| self.changes(&call, given, ceiling));
        body::forward(&mut request, bytes);
        if let Some((name, value)) = &self.credential {
            claim(&mut request, &self.names, |headers| headers.insert(name, value.clone()));
        }
        if self.format == Format::Messages
            && (self.options.anthropic_version.is_some()
                || !request.headers().contains_key("anthropic-version"))
        {
            request.headers_mut().insert("anthropic-version", self.version.clone());
        }
        let mut report =
            Report::forwarded(self.gateway.clone(), request.exchange(), &call, &self.profile);
        report.trace(&Origin::of(&request));
        if let Some(span) = &report.span {
            request.enter(span);
        }
        let response = match next.run(request).await {
            Ok(response) => response,
            Err(error) => {
                error.log(&self.profile.id);
                report.lose(&error);
                let status = error.status().as_u16();
                let failure =
                    Failure::new(status, "provider_error", "the provider did not respond");
                return Ok(body::refusal(self.format, failure));
            }
        };
        // A stream is relayed in any case, to remove usage that its client has not requested.
        let is_needed = |report: &Report| !report.is_void() || body::is_stream(&response);
        let report = report.receive(&response).filter(is_needed);
        Ok(match report {
            Some(report) => metered(response, &call, report).await,
            None => response,
        })
    }
}
