//! Which API a request or an answer belongs to.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// `/v1/chat/completions`
    Chat,
    /// `/v1/responses`
    Responses,
    /// `/v1/messages`
    Messages,
    /// `/v1/embeddings`, and Gemini's `embedContent` and `batchEmbedContents`.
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
        if let Some((_, method)) = gemini_call(path) {
            return match method {
                GeminiMethod::Generate | GeminiMethod::Stream => Self::Gemini,
                GeminiMethod::Embed => Self::Embeddings,
                GeminiMethod::CountTokens => Self::Custom,
            };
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GeminiMethod {
    Generate,
    Stream,
    Embed,
    CountTokens,
}

/// The model and the method that a path of Gemini's API names.
pub fn gemini_call(path: &str) -> Option<(&str, GeminiMethod)> {
    let (start, method) = path.trim_end_matches('/').rsplit_once(':')?;
    let method = match method {
        "generateContent" => GeminiMethod::Generate,
        "streamGenerateContent" => GeminiMethod::Stream,
        "embedContent" | "batchEmbedContents" => GeminiMethod::Embed,
        "countTokens" => GeminiMethod::CountTokens,
        _ => return None,
    };
    Some((start.split_once("/models/")?.1, method))
}
