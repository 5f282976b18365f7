//! Options of the service `ai`, and the interface of what builds it. docs/AI.md explains the options.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_config::value::{Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BuildError, Lookup, Service};

/// Builds services of the type `ai`. The AI gateway implements it.
pub trait Builder: Send + Sync {
    fn build(
        &self,
        options: &Ai,
        name: &str,
        lookup: &dyn Lookup,
    ) -> Result<Arc<dyn Service>, BuildError>;
}

/// `ai`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "ServiceAI")]
pub struct Ai {
    /// Our own. Who serves which model, in order of preference. Required.
    pub targets: Vec<Target>,
    /// Our own. Further rounds over targets that were busy or out of reach, at most 10. Default: 1.
    #[default(1)]
    pub retries: u8,
    /// Our own. What has the next target asked. Default: all four.
    #[default(vec![Fallback::Status, Fallback::Timeout, Fallback::ContextLength, Fallback::ContentFilter])]
    pub fallback_on: Vec<Fallback>,
    /// Our own. How long all peers ask a target last that has failed without `Retry-After`, at most 10m. Default: 30s.
    #[default(Duration::from_secs(30))]
    pub cooldown: Duration,
    /// Our own. For a target's whole answer, or the first output of its stream; 0 is none. Default: 5m.
    #[default(Duration::from_secs(300))]
    pub timeout: Duration,
    /// Our own. Longest silence within a stream; 0 is none. Default: 5m.
    #[default(Duration::from_secs(300))]
    pub idle_timeout: Duration,
    /// Our own. Name in `http.serversTransports`. Default: `default@internal`.
    pub servers_transport: String,
}

/// A reason to ask the next target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AIFallback")]
pub enum Fallback {
    Status,
    Timeout,
    ContextLength,
    ContentFilter,
}

/// A format that a server speaks beside those of its provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AIFormat")]
pub enum Native {
    Responses,
    Messages,
}

/// A model at a provider.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "AITarget")]
pub struct Target {
    /// Our own. In metrics and in `X-Ai-Target`. Default: its provider and its place, such as `openai-1`.
    pub name: String,
    /// Our own. What clients ask for; `*` stands for any text. Default: any model.
    pub model: String,
    /// Our own. Default: `compatible`, any server of chat completions.
    #[shown]
    pub provider: Provider,
    /// Our own. What the provider calls the model. Default: what the client has asked for.
    pub provider_model: String,
    /// Our own. Without a path it gets the provider's, such as `/v1`. Default: the provider's public address.
    pub base_url: String,
    /// Our own. The provider's key. Default: none.
    pub token: Secret,
    /// Our own. A file that holds the key; only in configuration files.
    pub token_file: String,
    /// Our own. An environment variable that holds the key; only in configuration files.
    pub token_env: String,
    /// Our own. Sent with each request. Default: none.
    pub headers: BTreeMap<String, Secret>,
    /// Our own. Targets in a row that have one share their requests by it; 0 gets none. Default: none, the first gets all.
    pub weight: Option<u32>,
    /// Our own. Money for a million tokens. Default: unknown.
    pub price: Option<Price>,
    /// Our own. Formats that this server gets untranslated, beside those of its provider. Default: none.
    pub native_formats: Vec<Native>,
    /// Our own. Streams are asked for their usage, by `stream_options`. Default: true, but for `mistral`, which always tells it.
    pub stream_usage: Option<bool>,
}

/// Who runs a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "AIProvider")]
pub enum Provider {
    #[default]
    Compatible,
    OpenAi,
    Azure,
    Anthropic,
    Gemini,
    Mistral,
    Groq,
    DeepSeek,
    OpenRouter,
    Cohere,
    Vllm,
    Ollama,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
}

/// Money for a million tokens, in the currency of `costLimit`.
#[options]
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "AIPrice")]
pub struct Price {
    /// Our own. Of the prompt. Default: 0.
    #[shown]
    pub input: f64,
    /// Our own. Of the answer, with its reasoning. Default: 0.
    pub output: f64,
    /// Our own. Of what the provider reads from its cache. Default: `input`.
    pub cached_input: Option<f64>,
    /// Our own. Of what it writes there. Default: `input`.
    pub cache_write: Option<f64>,
}
