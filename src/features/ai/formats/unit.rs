//! The units that providers charge for.

use crate::usage::Usage;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unit {
    Input,
    AudioInput,
    ImageInput,
    VideoInput,
    CachedInput,
    CachedAudioInput,
    CachedImageInput,
    CacheWrite,
    CacheWriteLong,
    Output,
    AudioOutput,
    ImageOutput,
    VideoOutput,
    /// Of transcribed audio.
    Second,
    /// Of text that is converted to speech.
    Character,
    Image,
    /// A query with up to 100 documents, at Cohere.
    Rerank,
    Search,
    FileSearch,
    MapsSearch,
    CodeExecution,
    /// A call of a server tool that has no unit of its own.
    OtherTool,
    /// A unit of Amazon Bedrock Guardrails.
    Guardrail,
    /// A call at a tier whose difference from the standard price is unknown.
    TierSurcharge,
    /// A call whose whole cost the provider has reported.
    Request,
    /// A created batch, whose requests run where the gateway cannot count them.
    Batch,
}

impl Unit {
    /// Those that are priced in a price's `units`.
    pub const CONFIGURABLE: [Self; 17] = [
        Self::AudioInput,
        Self::ImageInput,
        Self::VideoInput,
        Self::CachedAudioInput,
        Self::CachedImageInput,
        Self::AudioOutput,
        Self::ImageOutput,
        Self::VideoOutput,
        Self::Second,
        Self::Character,
        Self::Image,
        Self::Rerank,
        Self::FileSearch,
        Self::MapsSearch,
        Self::CodeExecution,
        Self::OtherTool,
        Self::Guardrail,
    ];

    /// In prices and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Input => "input",
            Self::AudioInput => "audioInput",
            Self::ImageInput => "imageInput",
            Self::VideoInput => "videoInput",
            Self::CachedInput => "cachedInput",
            Self::CachedAudioInput => "cachedAudioInput",
            Self::CachedImageInput => "cachedImageInput",
            Self::CacheWrite => "cacheWrite",
            Self::CacheWriteLong => "cacheWriteLong",
            Self::Output => "output",
            Self::AudioOutput => "audioOutput",
            Self::ImageOutput => "imageOutput",
            Self::VideoOutput => "videoOutput",
            Self::Second => "second",
            Self::Character => "character",
            Self::Image => "image",
            Self::Rerank => "rerank",
            Self::Search => "search",
            Self::FileSearch => "fileSearch",
            Self::MapsSearch => "mapsSearch",
            Self::CodeExecution => "codeExecution",
            Self::OtherTool => "otherTool",
            Self::Guardrail => "guardrail",
            Self::TierSurcharge => "tierSurcharge",
            Self::Request => "request",
            Self::Batch => "batch",
        }
    }

    /// For tokens of audio, images or video, the corresponding unit of text; otherwise the unit itself.
    #[must_use]
    pub fn as_text(self) -> Self {
        match self {
            Self::AudioInput | Self::ImageInput | Self::VideoInput => Self::Input,
            Self::CachedAudioInput | Self::CachedImageInput => Self::CachedInput,
            Self::AudioOutput | Self::ImageOutput | Self::VideoOutput => Self::Output,
            other => other,
        }
    }

    /// Empty for units other than tokens.
    pub fn tokens(self, amount: u64) -> Usage {
        let prompt = Usage { input: amount, ..Usage::default() };
        match self.as_text() {
            Self::Input => prompt,
            Self::CachedInput => Usage { cached: amount, ..prompt },
            Self::CacheWrite => Usage { cache_written: amount, ..prompt },
            Self::CacheWriteLong => {
                Usage { cache_written: amount, cache_written_long: amount, ..prompt }
            }
            Self::Output => Usage { output: amount, ..Usage::default() },
            _ => Usage::default(),
        }
    }

    pub fn is_token(self) -> bool {
        self.tokens(1).total() > 0
    }

    /// Whether models are paid in this unit instead of tokens, and not in addition to them.
    pub fn replaces_tokens(self) -> bool {
        matches!(self, Self::Second | Self::Character | Self::Image | Self::Rerank)
    }
}

/// Amounts by unit. A call that has only text needs none, and so no allocation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Amounts(Vec<(Unit, u64)>);

impl Amounts {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Unit, u64)> {
        self.0.iter().copied()
    }

    pub(crate) fn get(&self, unit: Unit) -> u64 {
        self.iter().find(|(known, _)| *known == unit).map_or(0, |(_, amount)| amount)
    }

    pub(crate) fn set(&mut self, unit: Unit, amount: u64) {
        self.0.retain(|(known, _)| *known != unit);
        if amount > 0 {
            self.0.push((unit, amount.min(u32::MAX.into())));
        }
    }

    pub(crate) fn add(&mut self, unit: Unit, amount: u64) {
        self.set(unit, self.get(unit).saturating_add(amount));
    }

    /// For a running total, which later events repeat or omit.
    pub(crate) fn raise(&mut self, unit: Unit, amount: u64) {
        self.set(unit, self.get(unit).max(amount));
    }
}
