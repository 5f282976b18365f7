//! Tokens of a call, from any provider's way to report them.

use serde::Deserialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The whole prompt, with what was read from the provider's cache and written to it.
    pub input: u64,
    pub cached: u64,
    pub cache_written: u64,
    /// The part of `cache_written` that is kept for an hour, at a higher price.
    pub cache_written_long: u64,
    /// The whole answer, with its reasoning.
    pub output: u64,
    pub reasoning: u64,
    /// Web searches that the provider has run.
    pub searches: u64,
}

impl Usage {
    pub fn total(self) -> u64 {
        self.input.saturating_add(self.output)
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

/// `usage` or `usageMetadata`: the names of the three families do not collide.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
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
    #[serde(alias = "candidatesTokenCount")]
    completion_tokens: Option<u32>,
    output_tokens: Option<u32>,
    #[serde(rename = "thoughtsTokenCount")]
    thoughts: Option<u32>,
    completion_tokens_details: Option<Details>,
    output_tokens_details: Option<Details>,
    total_tokens: Option<u32>,
    cache_creation: Option<CacheCreation>,
    server_tool_use: Option<ServerTools>,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct CacheCreation {
    ephemeral_1h_input_tokens: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct ServerTools {
    web_search_requests: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct Details {
    #[serde(rename = "cached_tokens")]
    cached: Option<u32>,
    #[serde(rename = "cache_write_tokens")]
    written: Option<u32>,
    #[serde(rename = "reasoning_tokens")]
    reasoning: Option<u32>,
}

impl Reported {
    /// A stream tells its numbers so far, and may leave out those that have not changed.
    pub(crate) fn over(self, known: Usage) -> Usage {
        let or =
            |told: Option<u32>, known: u64| told.filter(|told| *told > 0).map_or(known, u64::from);
        let prompt = self.prompt_tokens_details.or(self.input_tokens_details);
        let cached = prompt.and_then(|details| details.cached).or(self.prompt_cache_hit_tokens);
        let cached = or(cached.or(self.cache_read_input_tokens), known.cached);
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
        // Some servers have reasoning in the total alone.
        let output = output.max(or(self.total_tokens, 0).saturating_sub(input));
        Usage {
            input,
            cached,
            cache_written,
            cache_written_long: or(
                self.cache_creation.and_then(|it| it.ephemeral_1h_input_tokens),
                known.cache_written_long,
            ),
            searches: or(
                self.server_tool_use.and_then(|it| it.web_search_requests),
                known.searches,
            ),
            output: if output == 0 { known.output } else { output },
            reasoning: or(
                answer.and_then(|details| details.reasoning).or(self.thoughts),
                known.reasoning,
            ),
        }
    }
}
