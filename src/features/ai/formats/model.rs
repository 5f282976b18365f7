//! What a model accepts beyond the syntax of its format. The gateway's model table provides the values.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The least that Anthropic accepts.
pub(crate) const THINKING_TOKENS_MIN: u64 = 1024;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Model {
    /// The provider's name for it.
    #[serde(skip)]
    pub name: String,
    /// The maker's name for it, from `baseModel` if that is set. Only this one says what kind of model it is.
    #[serde(skip)]
    pub base_name: String,
    /// Identifies the account that serves it: stored responses and encrypted reasoning are valid only there.
    #[serde(skip)]
    pub account: String,
    /// The table has an entry for it. Otherwise the values are guesses, and apply only to translated requests.
    #[serde(skip)]
    pub is_listed: bool,
    pub reasoning: Reasoning,
    /// With [`Effort::None`], reasoning can be turned off.
    pub efforts: Vec<Effort>,
    pub sampling: Sampling,
    pub max_output_tokens: Option<u64>,
    /// It rejects a request whose prompt and output limit together exceed this.
    pub max_total_tokens: Option<u64>,
    /// Chat completions must name their limit `max_completion_tokens`.
    pub max_completion_tokens: bool,
    pub chat_tools: ChatTools,
    /// Chat completions reject parameters that are not in their specification.
    pub strict_parameters: bool,
    /// Messages reject thinking that Anthropic has not signed.
    pub signed_thinking: bool,
    pub short_call_ids: bool,
    /// A message with tool calls must come back with its `reasoning_content`.
    pub reasoning_content: bool,
    /// System messages may follow other messages.
    pub late_system_messages: bool,
    /// Chat completions and Converse accept markers for the prompt cache.
    pub cache_markers: bool,
    pub converse: crate::ConverseRules,
    /// It caches only marked prompts, so translated requests get markers.
    pub prompt_caching: bool,
}

/// How a request asks for reasoning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reasoning {
    #[default]
    None,
    Budget,
    Effort,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Sampling {
    #[default]
    All,
    /// `temperature` or `top_p`, but not both.
    One,
    WithoutReasoning,
    None,
}

/// When chat completions accept tools; otherwise only the Responses API does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ChatTools {
    #[default]
    Always,
    /// Without an effort, or with the effort `none`.
    WithoutEffort,
    /// Only with the effort `none`.
    EffortNone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effort {
    None,
    Minimal,
    Low,
    Medium,
    High,
    Xhigh,
    Max,
}

/// How much a client wants the model to reason, in both of the units that providers use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Thinking {
    pub(crate) effort: Effort,
    pub(crate) tokens: u64,
}

impl Thinking {
    pub(crate) fn of_effort(effort: Effort) -> Self {
        let tokens = match effort {
            Effort::None => 0,
            Effort::Minimal => THINKING_TOKENS_MIN,
            Effort::Low => 2048,
            Effort::Medium => 4096,
            Effort::High => 8192,
            Effort::Xhigh => 16384,
            Effort::Max => 24576,
        };
        Self { effort, tokens }
    }

    pub(crate) fn named(effort: &Value) -> Option<Self> {
        Effort::deserialize(Value::from(effort.as_str()?.to_ascii_lowercase()))
            .ok()
            .map(Self::of_effort)
    }

    pub(crate) fn of_tokens(tokens: u64) -> Self {
        let effort = match tokens {
            0 => Effort::None,
            1..=2048 => Effort::Low,
            2049..=4096 => Effort::Medium,
            _ => Effort::High,
        };
        Self { effort, tokens }
    }

    pub(crate) fn is_on(self) -> bool {
        self.effort != Effort::None
    }
}

/// The sampling parameters of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Samples {
    pub(crate) temperature: Option<f64>,
    pub(crate) top_p: Option<f64>,
    pub(crate) top_k: Option<u64>,
}

impl Model {
    /// The accepted effort that is nearest to `wanted`; `None` leaves it to the model.
    pub(crate) fn effort(&self, wanted: Option<Thinking>) -> Option<Effort> {
        let wanted = wanted.filter(|_| self.reasoning != Reasoning::None)?.effort;
        if wanted == Effort::None {
            return self.efforts.contains(&wanted).then_some(wanted);
        }
        let accepted = || self.efforts.iter().copied().filter(|effort| *effort != Effort::None);
        accepted().filter(|effort| *effort <= wanted).max().or_else(|| accepted().min())
    }

    /// The part of `wanted` that the model accepts.
    pub(crate) fn samples(&self, wanted: Samples, reasons: bool) -> Samples {
        match self.sampling {
            Sampling::None => Samples::default(),
            Sampling::WithoutReasoning if reasons => Samples::default(),
            Sampling::One if wanted.temperature.is_some() => Samples { top_p: None, ..wanted },
            Sampling::All | Sampling::One | Sampling::WithoutReasoning => wanted,
        }
    }

    pub(crate) fn output_max(&self, wanted: u64) -> u64 {
        wanted.min(self.max_output_tokens.unwrap_or(u64::MAX))
    }

    pub(crate) fn chat_output_limit(&self) -> &'static str {
        if self.max_completion_tokens { "max_completion_tokens" } else { "max_tokens" }
    }
}
