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
    /// Pontoon extension. Providers and the models that they serve, in order of preference. Required.
    pub targets: Vec<Target>,
    /// Pontoon extension. Extra rounds over busy or failed targets, after 0.2 to 2 s; at most 10. A longer `Retry-After` is passed to the
    /// client. Default: 1.
    #[default(1)]
    pub retries: u8,
    /// Pontoon extension. Failures that cause a fallback to the next target. `status` means no connection, 401 to 404, 409, 429 or 5xx.
    /// Default: all four.
    #[default(vec![Fallback::Status, Fallback::Timeout, Fallback::ContextLength, Fallback::ContentFilter])]
    pub fallback_on: Vec<Fallback>,
    /// Pontoon extension. How long all peers try a failed target last, unless it sent `Retry-After`; at most 10m. Default: 30s.
    #[default(Duration::from_secs(30))]
    pub cooldown: Duration,
    /// Pontoon extension. Timeout for a target's whole response, or the first output of its stream; 0 means no limit. Default: 5m.
    #[default(Duration::from_secs(300))]
    pub timeout: Duration,
    /// Pontoon extension. Timeout between outputs of a stream; 0 means no limit. Default: 5m.
    #[default(Duration::from_secs(300))]
    pub idle_timeout: Duration,
    /// Pontoon extension. Name in `http.serversTransports`. Default: `default@internal`.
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
    /// Pontoon extension. Name in metrics and the `X-Ai-Target` response header. Default: provider and position, such as `openai-1`.
    pub name: String,
    /// Pontoon extension. The model name that clients request; `*` is a wildcard. Default: any model.
    pub model: String,
    /// Pontoon extension. The provider's API; `compatible` is any chat completions server. Default: `compatible`.
    #[shown]
    pub provider: Provider,
    /// Pontoon extension. The provider's name for the model; for Azure, the deployment. Default: the requested name.
    pub provider_model: String,
    /// Pontoon extension. Required for `compatible`, `azure`, `vllm` and `llama.cpp`. Without a path, the usual one is added, such as `/v1`;
    /// a query is kept. Default: the provider's public URL.
    pub base_url: String,
    /// Pontoon extension. The provider's API key. Default: none.
    pub token: Secret,
    /// Pontoon extension. File that contains the API key; only in configuration files.
    pub token_file: String,
    /// Pontoon extension. Environment variable that contains the API key; only in configuration files.
    pub token_env: String,
    /// Pontoon extension. Extra request headers. Default: none.
    pub headers: BTreeMap<String, Secret>,
    /// Pontoon extension. Consecutive targets with a weight share requests accordingly; 0 gets none. Default: none, the first target gets
    /// all.
    pub weight: Option<u32>,
    /// Pontoon extension. Prices per million tokens. Default: unknown.
    pub price: Option<Price>,
    /// Pontoon extension. Formats that this server gets untranslated, in addition to its provider's; `openai` and `azure` always get
    /// `responses`. Default: none.
    pub native_formats: Vec<Native>,
    /// Pontoon extension. Adds `stream_options.include_usage`, and hides the result from clients that did not request it. Default: true,
    /// except for `mistral`, which always reports usage.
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
    /// Pontoon extension. Price of prompt tokens. Default: 0.
    #[shown]
    pub input: f64,
    /// Pontoon extension. Price of output tokens, including reasoning. Default: 0.
    pub output: f64,
    /// Pontoon extension. Price of tokens read from the provider's cache. Default: `input`.
    pub cached_input: Option<f64>,
    /// Pontoon extension. Price of tokens written to the provider's cache. Default: `input`.
    pub cache_write: Option<f64>,
}
