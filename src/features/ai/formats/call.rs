//! A client's request: its bytes, and the little that routing and budgets have to know of it.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::consumption::Requested;
use crate::failure::Failure;
use crate::format::Format;
use crate::gemini::client_request::field;
use crate::json::{self, Members};
use crate::model::THINKING_TOKENS_MIN;
use crate::selection::{Selection, Selections};
use crate::translate::Context;
use crate::usage::estimate;

const MODEL_BYTES_MAX: usize = 256;
const OUTPUT_LIMITS: [&str; 3] = ["max_completion_tokens", "max_tokens", "max_output_tokens"];
/// Encoded data beyond this length is taken for a picture or a document, whose tokens do not follow its size.
const MEDIA_BYTES_MIN: usize = 4096;
/// Text of this size has as many tokens as a usual picture: 1,024.
const MEDIA_TEXT_BYTES: usize = 4096;

#[derive(Debug, Clone)]
pub struct Call {
    pub format: Format,
    pub bytes: Bytes,
    /// Empty where it names none.
    pub model: String,
    pub streams: bool,
    /// A stream of chat completions that has not asked for its usage.
    pub lacks_usage: bool,
    /// Tokens that the client allows each choice.
    pub output_max: Option<u64>,
    pub choices: u64,
    /// Tokens of the prompt, by its size.
    pub input_estimate: u64,
    pub requested: Requested,
    /// Present where a translation has returned this call: its response is translated with it.
    pub translation: Option<Arc<Context>>,
}

impl Call {
    pub fn parse(format: Format, bytes: Bytes) -> Result<Self, Failure> {
        let members = Members::parse(&bytes)?;
        // Go's decoder takes these for `s` and `k`, so the member would replace one that limits and guards have seen.
        if members.iter().any(|(name, _)| name.contains(['\u{17f}', '\u{212a}'])) {
            return Err(Failure::invalid("write the names of the body's members in ASCII"));
        }
        let model: String = members.get("model").unwrap_or_default();
        check_model(&model)?;
        let prompt = match format {
            Format::Chat | Format::Messages => Some("messages"),
            Format::Embeddings => Some("input"),
            Format::Responses | Format::Gemini | Format::Converse | Format::Custom => None,
        };
        if let Some(name) = prompt
            && !members.raw(name).is_some_and(|raw| name == "input" || raw.starts_with('['))
        {
            return Err(Failure::invalid(format!(
                "a request to {} needs the list `{name}`",
                format.path()
            )));
        }
        let streams = members.raw("stream") == Some("true") && format != Format::Embeddings;
        let options =
            members.raw("stream_options").and_then(|raw| Members::parse(raw.as_bytes()).ok());
        let wants_usage =
            options.is_some_and(|options| options.raw("include_usage") == Some("true"));
        let generation = (format == Format::Gemini).then(|| generation_config(&members));
        let configured = |name: &str| field(generation.as_ref()?, name).as_u64();
        Ok(Self {
            format,
            model,
            streams,
            lacks_usage: streams && format == Format::Chat && !wants_usage,
            output_max: OUTPUT_LIMITS
                .iter()
                .filter_map(|name| members.get(name))
                .chain(configured("maxOutputTokens"))
                .max()
                .filter(|tokens| *tokens > 0),
            choices: configured("candidateCount").or_else(|| members.get("n")).unwrap_or(1).max(1),
            input_estimate: estimate(text_bytes(&bytes)),
            requested: Requested::of_json(format, &members),
            translation: None,
            bytes,
        })
    }

    /// For a format whose path, and not its body, names the model and asks for a stream.
    pub fn addressed(self, model: &str, streams: bool) -> Result<Self, Failure> {
        check_model(model)?;
        Ok(Self { model: model.to_owned(), streams, ..self })
    }

    /// A request that is no JSON object, such as a GET or an upload.
    pub fn opaque(bytes: Bytes) -> Self {
        let (format, model) = (Format::Custom, String::new());
        Self {
            format,
            requested: Requested::of_upload(&bytes),
            bytes,
            model,
            streams: false,
            lacks_usage: false,
            output_max: None,
            choices: 1,
            input_estimate: 0,
            translation: None,
        }
    }

    /// The models that a JSON body names beside its own, such as fallbacks and advisors. It reads the whole body.
    pub fn further_models(&self) -> Result<Vec<String>, Failure> {
        if self.bytes.is_empty() || !json::may_be_object(&self.bytes) {
            return Ok(Vec::new());
        }
        let is_own = |name: &str| {
            name == self.model || name.strip_prefix("models/") == Some(self.model.as_str())
        };
        let all = Selections::of_body(&self.bytes)?.0.into_iter();
        let further = all.filter_map(|selection| match selection {
            Selection::Model(name) => (!is_own(&name)).then_some(name),
            Selection::Indirect(_) => None,
        });
        Ok(further.collect())
    }

    /// The body with the members that `changes` gives; see [`Members::with`].
    pub fn edited(
        &self,
        changes: impl FnOnce(&Members<'_>) -> Vec<(&'static str, Value)>,
    ) -> Bytes {
        let Ok(members) = Members::parse(&self.bytes) else { return self.bytes.clone() };
        let changes = changes(&members);
        if changes.is_empty() { self.bytes.clone() } else { members.with(&changes).into() }
    }

    /// The change that has a stream tell its usage.
    pub fn asking_usage(&self, members: &Members<'_>) -> Option<(&'static str, Value)> {
        self.lacks_usage.then(|| {
            let given =
                members.raw("stream_options").and_then(|raw| json::parse(raw.as_bytes()).ok());
            let mut options = given.filter(Value::is_object).unwrap_or_else(|| json!({}));
            json::set(&mut options, "include_usage", true);
            ("stream_options", options)
        })
    }

    /// The changes that limit each choice to `tokens`: under the client's name for that, unless `model` needs another.
    pub fn limiting(
        &self,
        members: &Members<'_>,
        model: &str,
        tokens: u64,
    ) -> Vec<(&'static str, Value)> {
        if self.format == Format::Gemini {
            let mut config = generation_config(members);
            if let Value::Object(config) = &mut config {
                // Each spelling that `field` accepts would take precedence over the limit.
                config.retain(|name, _| {
                    !name.replace('_', "").eq_ignore_ascii_case("maxOutputTokens")
                });
            }
            json::set(&mut config, "maxOutputTokens", tokens);
            // A translation takes the highest limit, also one that is named as in another format.
            let others = OUTPUT_LIMITS.into_iter().chain(["generation_config"]);
            return others
                .map(|name| (name, Value::Null))
                .chain([("generationConfig", config)])
                .collect();
        }
        let [newer, ..] = OUTPUT_LIMITS;
        let own =
            if members.raw(newer).is_some() { newer } else { self.format.output_limit(model) };
        let mut changes: Vec<_> =
            OUTPUT_LIMITS.map(|name| (name, (name == own).then_some(tokens).into())).into();
        // Anthropic wants thinking to be less than the whole.
        let thinking = members
            .raw("thinking")
            .and_then(|raw| Members::parse(raw.as_bytes()).ok()?.get::<u64>("budget_tokens"));
        if thinking >= Some(tokens) {
            changes.push((
                "thinking",
                (tokens / 2 >= THINKING_TOKENS_MIN)
                    .then(|| json!({"type": "enabled", "budget_tokens": tokens / 2}))
                    .into(),
            ));
        }
        changes
    }

    /// The body with all that [`Self::limiting`] changes as it is in `other`.
    pub fn with_limits_of(&self, other: &Self) -> Bytes {
        let Ok(members) = Members::parse(&other.bytes) else { return self.bytes.clone() };
        let value = |name| json::parse(members.raw(name)?.as_bytes()).ok();
        let names =
            OUTPUT_LIMITS.into_iter().chain(["thinking", "generationConfig", "generation_config"]);
        self.edited(|_| names.map(|name| (name, value(name).unwrap_or_default())).collect())
    }

    /// True where it says how much to think: a lower limit on output may lower that too.
    pub fn sets_thinking(&self) -> bool {
        let names = ["thinking", "reasoning", "reasoning_effort"];
        Members::parse(&self.bytes)
            .is_ok_and(|members| names.iter().any(|name| members.raw(name).is_some()))
    }
}

fn check_model(model: &str) -> Result<(), Failure> {
    if model.len() > MODEL_BYTES_MAX {
        return Err(Failure::invalid(format!("`model` is longer than {MODEL_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn generation_config(members: &Members<'_>) -> Value {
    let raw = members.raw("generationConfig").or_else(|| members.raw("generation_config"));
    let config = raw.and_then(|raw| json::parse(raw.as_bytes()).ok());
    config.filter(Value::is_object).unwrap_or_else(|| json!({}))
}

/// The size of a body in bytes of text; each picture or document counts as its usual tokens.
pub(crate) fn text_bytes(body: &[u8]) -> usize {
    // `\u0416` stands for two bytes, `\u4e2d` for three.
    let escapes = memchr::memchr_iter(b'\\', body).map(|at| match body.get(at + 1..at + 3) {
        Some(b"u0") => 4,
        Some([b'u', _]) => 3,
        _ => 0,
    });
    let mut bytes = body.len().saturating_sub(escapes.sum());
    if bytes < MEDIA_BYTES_MIN {
        return bytes;
    }
    let is_encoded = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=:;,-".contains(byte);
    let (mut start, mut media) = (0, 0);
    for end in memchr::memchr_iter(b'"', body) {
        let string = body.get(start..end).unwrap_or_default();
        if string.len() >= MEDIA_BYTES_MIN && string.iter().take(MEDIA_BYTES_MIN).all(is_encoded) {
            bytes = bytes.saturating_sub(string.len());
            media += MEDIA_TEXT_BYTES;
        }
        start = end + 1;
    }
    bytes + media
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gemini_candidate_counts_as_a_choice() {
        let body = r#"{"generationConfig": {"candidateCount": 8, "maxOutputTokens": 100}}"#;
        let call = Call::parse(Format::Gemini, body.into()).unwrap();
        assert_eq!((call.choices, call.output_max), (8, Some(100)));
    }
}
