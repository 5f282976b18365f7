//! Which API a request or an answer belongs to.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// `/v1/chat/completions`
    Chat,
    /// `/v1/responses`
    Responses,
    /// `/v1/messages`
    Messages,
    /// `/v1/embeddings`
    Embeddings,
    /// `generateContent`, and towards servers also `batchEmbedContents`.
    Gemini,
    /// Amazon Bedrock's: only servers speak it.
    Converse,
    /// Any other JSON: counted as far as it can be, never translated.
    Custom,
}

impl Format {
    /// By the end of a path, so that a gateway may stand below any prefix.
    pub fn of_path(path: &str) -> Self {
        let path = path.trim_end_matches('/');
        if gemini_call(path).is_some() {
            return Self::Gemini;
        }
        let known = [Self::Chat, Self::Responses, Self::Messages, Self::Embeddings];
        known.into_iter().find(|format| path.ends_with(format.path())).unwrap_or(Self::Custom)
    }

    /// Below a provider's base URL.
    pub fn path(self) -> &'static str {
        match self {
            Self::Chat => "/chat/completions",
            Self::Responses => "/responses",
            Self::Messages => "/messages",
            Self::Embeddings => "/embeddings",
            Self::Gemini | Self::Converse | Self::Custom => "",
        }
    }

    /// `gen_ai.operation.name`
    pub fn operation(self) -> &'static str {
        if self == Self::Embeddings { "embeddings" } else { "chat" }
    }

    /// Bytes that keep a stream's connection open, and that the format's clients ignore.
    pub fn keep_alive(self) -> &'static [u8] {
        match self {
            Self::Messages => b"event: ping\ndata: {\"type\":\"ping\"}\n\n",
            // Google's SDKs take a comment for an error.
            Self::Gemini => b"\n",
            Self::Chat | Self::Responses | Self::Embeddings | Self::Converse | Self::Custom => {
                b": keep-alive\n\n"
            }
        }
    }

    /// The member that limits an answer. Reasoning models refuse the old name, and many other servers ignore the new one.
    pub fn output_limit(self, model: &str) -> &'static str {
        let reasons = matches!(
            model.as_bytes(),
            [b'o', b'1'..=b'9', ..] | [b'g', b'p', b't', b'-', b'5'..=b'9', ..]
        );
        match self {
            Self::Responses => "max_output_tokens",
            Self::Chat if reasons => "max_completion_tokens",
            _ => "max_tokens",
        }
    }
}

/// The model that a path of Gemini's format names, and whether it asks for a stream.
pub fn gemini_call(path: &str) -> Option<(&str, bool)> {
    let start = path.strip_suffix("enerateContent")?;
    let (start, streams) = start
        .strip_suffix(":g")
        .map(|it| (it, false))
        .or_else(|| Some((start.strip_suffix(":streamG")?, true)))?;
    Some((start.split_once("/models/")?.1, streams))
}
