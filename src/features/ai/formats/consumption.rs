//! What one attempt has used, by model and unit. Prices are not known here.

use memchr::memmem;

use crate::call::Call;
use crate::format::Format;
use crate::json::{self, Members, items, text};
use crate::reader::Reader;
use crate::tier::Tier;
use crate::unit::{Amounts, Unit};
use crate::usage::Usage;

const MODEL_BYTES_MAX: usize = 256;
/// 128 kbit/s, for audio whose duration the provider does not report.
const AUDIO_BYTES_PER_SECOND: usize = 16_000;

#[derive(Debug, Clone, Default)]
pub struct Consumption {
    /// That of the model that has answered.
    pub main: Run,
    /// Iterations, and the models of server tools.
    pub further: Vec<Run>,
    /// As the provider has reported it.
    pub tier: Tier,
    pub requested: Requested,
    /// In US dollars, from a provider that reports it.
    pub cost: Option<f64>,
    /// The provider has reported tokens, though perhaps not all.
    pub has_token_count: bool,
    /// The provider's final count has not arrived.
    pub is_estimate: bool,
}

impl Consumption {
    /// For a request that the provider has received, but whose response has not arrived.
    pub fn of_request(call: &Call) -> Self {
        Reader::new(call).progress.billed().unwrap_or_default()
    }
}

/// The work of one model on one prompt.
#[derive(Debug, Clone, Default)]
pub struct Run {
    /// Empty for the requested model.
    pub model: String,
    /// The model may differ from the requested one by more than its spelling: it is a fallback, or a tool's.
    pub is_separate: bool,
    /// The provider reports it, but does not charge for it.
    pub is_free: bool,
    pub usage: Usage,
    /// Tokens among these are parts of `usage`, and those of the prompt include the cached ones.
    pub(crate) amounts: Amounts,
}

impl Run {
    pub fn of_tokens(usage: Usage) -> Self {
        Self { usage, ..Self::default() }
    }

    /// The amounts above zero. No token is in two of them.
    pub fn items(&self) -> impl Iterator<Item = (Unit, u64)> {
        let (usage, amounts) = (self.usage, &self.amounts);
        let (mut input, mut cached) = (usage.uncached(), usage.cached);
        let (mut written, mut output) = (usage.cache_written, usage.output);
        let take = |rest: &mut u64, unit: Unit| {
            let amount = amounts.get(unit);
            let amount = match unit {
                Unit::AudioInput => amount.saturating_sub(amounts.get(Unit::CachedAudioInput)),
                Unit::ImageInput => amount.saturating_sub(amounts.get(Unit::CachedImageInput)),
                Unit::CacheWriteLong => amount.max(usage.cache_written_long),
                _ => amount,
            };
            let amount = amount.min(*rest);
            *rest -= amount;
            (unit, amount)
        };
        let tokens = [
            take(&mut input, Unit::AudioInput),
            take(&mut input, Unit::ImageInput),
            take(&mut input, Unit::VideoInput),
            (Unit::Input, input),
            take(&mut cached, Unit::CachedAudioInput),
            take(&mut cached, Unit::CachedImageInput),
            (Unit::CachedInput, cached),
            take(&mut written, Unit::CacheWriteLong),
            (Unit::CacheWrite, written),
            take(&mut output, Unit::AudioOutput),
            take(&mut output, Unit::ImageOutput),
            take(&mut output, Unit::VideoOutput),
            (Unit::Output, output),
        ];
        let others = amounts.iter().filter(|(unit, _)| !unit.is_token());
        tokens.into_iter().filter(|(_, amount)| *amount > 0).chain(others)
    }
}

/// What a request says about its cost, and a response may not.
#[derive(Debug, Clone, Default)]
pub struct Requested {
    pub tier: Tier,
    /// It lets the provider answer with another model.
    pub has_fallbacks: bool,
    /// That of the advisor, or of the tool that generates images.
    pub(crate) tool_model: String,
    /// Of the text to speak.
    pub(crate) characters: u64,
    /// Of the audio to transcribe, estimated by its size.
    pub(crate) seconds: u64,
}

impl Requested {
    pub(crate) fn of_json(format: Format, members: &Members<'_>) -> Self {
        let is_speech = format == Format::Custom && members.raw("voice").is_some();
        let spoken = is_speech.then(|| members.get::<String>("input")).flatten();
        Self {
            tier: Tier::of_request(format, members),
            has_fallbacks: members.raw("models").or_else(|| members.raw("fallbacks")).is_some(),
            tool_model: tool_model(format, members).unwrap_or_default(),
            characters: spoken.map_or(0, |text| text.chars().count() as u64),
            seconds: 0,
        }
    }

    pub(crate) fn of_upload(body: &[u8]) -> Self {
        // Images are uploaded as `image`.
        let has = |field: &str| memmem::find(body, field.as_bytes()).is_some();
        let is_audio = has("name=\"file\"") || has("name=file");
        let seconds = if is_audio { body.len().div_ceil(AUDIO_BYTES_PER_SECOND) } else { 0 };
        Self { seconds: seconds as u64, ..Self::default() }
    }
}

fn tool_model(format: Format, members: &Members<'_>) -> Option<String> {
    let kind = match format {
        Format::Messages => "advisor_",
        Format::Responses => "image_generation",
        _ => return None,
    };
    let tools = members.raw("tools")?.as_bytes();
    memmem::find(tools, kind.as_bytes())?;
    let tools = json::parse(tools).ok()?;
    let tool = items(&tools).iter().find(|tool| text(&tool["type"]).starts_with(kind))?;
    Some(model_name(text(&tool["model"])))
}

/// Bounded, because it becomes a key of reports.
pub(crate) fn model_name(name: &str) -> String {
    name.get(..name.floor_char_boundary(MODEL_BYTES_MAX)).unwrap_or_default().to_owned()
}
