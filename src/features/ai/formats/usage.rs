//! Tokens of a call, from any provider's way to report them.

use serde::Deserialize;
use serde_json::Value;

use crate::json::{get, items, text};
use crate::tier::Tier;
use crate::unit::{Amounts, Unit};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The whole prompt, with what was read from the provider's cache and written to it.
    pub input: u64,
    pub cached: u64,
    pub cache_written: u64,
    /// The part of `cache_written` that is kept for an hour or more, at a higher price.
    pub cache_written_long: u64,
    /// The whole answer, with its reasoning.
    pub output: u64,
    pub reasoning: u64,
}

impl Usage {
    pub fn total(self) -> u64 {
        self.input.saturating_add(self.output)
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            input: self.input.saturating_add(other.input),
            cached: self.cached.saturating_add(other.cached),
            cache_written: self.cache_written.saturating_add(other.cache_written),
            cache_written_long: self.cache_written_long.saturating_add(other.cache_written_long),
            output: self.output.saturating_add(other.output),
            reasoning: self.reasoning.saturating_add(other.reasoning),
        }
    }

    /// The part of the prompt that has the ordinary price.
    pub fn uncached(self) -> u64 {
        self.input.saturating_sub(self.cached).saturating_sub(self.cache_written)
    }
}

/// Tokens of so much text, by the rule of thumb for English.
pub(crate) fn estimate(bytes: usize) -> u64 {
    bytes.div_ceil(4) as u64
}

/// A reported amount, rounded up; zero if it is no number.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn count(value: &Value) -> u64 {
    u64::from(value.as_f64().unwrap_or(0.0).ceil() as u32)
}

/// `usage` or `usageMetadata`: the names of the three families do not collide.
///
/// Members whose type varies between servers are plain values, so that a surprise in one does not lose the tokens.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reported {
    #[serde(alias = "promptTokenCount")]
    prompt_tokens: Option<u32>,
    input_tokens: Option<u32>,
    #[serde(rename = "toolUsePromptTokenCount")]
    tool_prompt: Option<u32>,
    cache_read_input_tokens: Option<u32>,
    cache_creation_input_tokens: Option<u32>,
    #[serde(alias = "cachedContentTokenCount")]
    prompt_cache_hit_tokens: Option<u32>,
    prompt_tokens_details: Option<Details>,
    input_tokens_details: Option<Details>,
    /// The spelling of transcriptions.
    input_token_details: Option<Details>,
    cached_tokens: Option<u32>,
    cached_tokens_details: Value,
    #[serde(alias = "candidatesTokenCount")]
    completion_tokens: Option<u32>,
    output_tokens: Option<u32>,
    #[serde(rename = "thoughtsTokenCount")]
    thoughts: Option<u32>,
    completion_tokens_details: Option<Details>,
    output_tokens_details: Option<Details>,
    total_tokens: Option<u32>,
    cache_creation: Option<CacheCreation>,
    server_tool_use: Value,
    iterations: Value,
    #[serde(rename = "promptTokensDetails")]
    prompt_modalities: Value,
    #[serde(rename = "toolUsePromptTokensDetails")]
    tool_modalities: Value,
    #[serde(rename = "cacheTokensDetails")]
    cached_modalities: Value,
    #[serde(rename = "candidatesTokensDetails")]
    output_modalities: Value,
    seconds: Value,
    prompt_audio_seconds: Value,
    search_units: Value,
    #[serde(alias = "serviceTier")]
    service_tier: Value,
    #[serde(rename = "trafficType")]
    traffic_type: Value,
    speed: Value,
    inference_geo: Value,
    cost: Value,
    cost_details: Value,
    is_byok: Value,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct CacheCreation {
    #[serde(rename = "ephemeral_1h_input_tokens", alias = "ttl_12h_tokens")]
    long: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct Details {
    #[serde(rename = "cached_tokens")]
    cached: Option<u32>,
    #[serde(rename = "cache_write_tokens")]
    written: Option<u32>,
    #[serde(rename = "reasoning_tokens")]
    reasoning: Option<u32>,
    #[serde(rename = "thinking_tokens")]
    thinking: Option<u32>,
    #[serde(rename = "cache_write_tokens_details")]
    retention: Option<CacheCreation>,
    #[serde(rename = "audio_tokens")]
    audio: Option<u32>,
    #[serde(rename = "image_tokens")]
    image: Option<u32>,
    #[serde(rename = "video_tokens")]
    video: Option<u32>,
}

/// The tokens of one modality in a list of Gemini's.
fn modality(list: &Value, name: &str) -> u64 {
    items(list).iter().filter(|it| it["modality"] == name).map(|it| count(&it["tokenCount"])).sum()
}

impl Reported {
    fn prompt_details(&self) -> Option<Details> {
        self.prompt_tokens_details.or(self.input_tokens_details).or(self.input_token_details)
    }

    pub(crate) fn iterations(&self) -> &[Value] {
        items(&self.iterations)
    }

    pub(crate) fn searches(&self) -> Option<u64> {
        get(&self.server_tool_use, "web_search_requests").as_u64()
    }

    /// In US dollars. With the user's own key, `OpenRouter` reports its fee and the provider's charge separately.
    pub(crate) fn cost(&self) -> Option<f64> {
        let upstream = get(&self.cost_details, "upstream_inference_cost").as_f64();
        Some(self.cost.as_f64()? + upstream.filter(|_| self.is_byok == true).unwrap_or(0.0))
    }

    pub(crate) fn update_tier(&self, tier: &mut Tier) {
        tier.set_service(text(&self.service_tier));
        tier.set_service(text(&self.traffic_type));
        tier.set_speed(text(&self.speed));
        tier.set_region(text(&self.inference_geo));
    }

    /// Records the amounts that a [`Usage`] has no field for.
    pub(crate) fn itemize(&self, amounts: &mut Amounts) {
        let prompt = self.prompt_details().unwrap_or_default();
        let answer =
            self.completion_tokens_details.or(self.output_tokens_details).unwrap_or_default();
        for (name, (input, read), (output, written)) in [
            ("AUDIO", (Unit::AudioInput, prompt.audio), (Unit::AudioOutput, answer.audio)),
            ("IMAGE", (Unit::ImageInput, prompt.image), (Unit::ImageOutput, answer.image)),
            ("VIDEO", (Unit::VideoInput, prompt.video), (Unit::VideoOutput, answer.video)),
        ] {
            let listed =
                modality(&self.prompt_modalities, name) + modality(&self.tool_modalities, name);
            amounts.raise(input, read.map_or(listed, u64::from));
            let listed = modality(&self.output_modalities, name);
            amounts.raise(output, written.map_or(listed, u64::from));
        }
        let cached_images = count(get(&self.cached_tokens_details, "cached_image_tokens"));
        amounts.raise(Unit::CachedImageInput, cached_images);
        amounts.raise(Unit::CachedImageInput, modality(&self.cached_modalities, "IMAGE"));
        amounts.raise(Unit::CachedAudioInput, modality(&self.cached_modalities, "AUDIO"));
        amounts.raise(Unit::Second, count(&self.seconds).max(count(&self.prompt_audio_seconds)));
        amounts.raise(Unit::Rerank, count(&self.search_units));
        let mut others = 0;
        for (name, calls) in self.server_tool_use.as_object().into_iter().flatten() {
            match name.as_str() {
                "web_search_requests" => amounts.raise(Unit::Search, count(calls)),
                "code_execution_requests" => amounts.raise(Unit::CodeExecution, count(calls)),
                // These cost only their tokens.
                "web_fetch_requests" | "tool_search_requests" => {}
                _ => others += count(calls),
            }
        }
        amounts.raise(Unit::OtherTool, others);
    }

    /// A stream tells its numbers so far, and may leave out those that have not changed.
    pub(crate) fn over(&self, known: Usage) -> Usage {
        let or =
            |told: Option<u32>, known: u64| told.filter(|told| *told > 0).map_or(known, u64::from);
        let prompt = self.prompt_details();
        let cached = prompt.and_then(|details| details.cached).or(self.prompt_cache_hit_tokens);
        let cached =
            or(cached.or(self.cache_read_input_tokens).or(self.cached_tokens), known.cached);
        let written =
            prompt.and_then(|details| details.written).or(self.cache_creation_input_tokens);
        let cache_written = or(written, known.cache_written);
        let input = match self.prompt_tokens.or(self.input_tokens.filter(|_| prompt.is_some())) {
            Some(whole) => or(Some(whole), known.input) + or(self.tool_prompt, 0),
            // Anthropic counts the three parts of a prompt apart.
            None => or(self.input_tokens, known.uncached()) + cached + cache_written,
        };
        let answer = self.completion_tokens_details.or(self.output_tokens_details);
        let output = or(self.completion_tokens.or(self.output_tokens), 0) + or(self.thoughts, 0);
        // Rerankers report only a total, and generate nothing.
        let input =
            if input == 0 { or(self.total_tokens, 0).saturating_sub(output) } else { input };
        // Some servers have reasoning in the total alone.
        let output = output.max(or(self.total_tokens, 0).saturating_sub(input));
        Usage {
            input,
            cached,
            cache_written,
            cache_written_long: or(
                self.cache_creation.or_else(|| prompt?.retention).and_then(|it| it.long),
                known.cache_written_long,
            ),
            output: if output == 0 { known.output } else { output },
            reasoning: or(
                answer.and_then(|it| it.reasoning.or(it.thinking)).or(self.thoughts),
                known.reasoning,
            ),
        }
    }
}
