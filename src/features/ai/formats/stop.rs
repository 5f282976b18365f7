//! Why a model has stopped, in the words of all formats; they do not collide.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    End,
    Length,
    ToolUse,
    Refusal,
    /// An abnormal reason that only the provider's own format can express.
    Other,
}

impl Stop {
    /// `finish_reason`
    pub fn name(self) -> &'static str {
        match self {
            Self::End => "stop",
            Self::Length => "length",
            Self::ToolUse => "tool_calls",
            Self::Refusal => "content_filter",
            Self::Other => "other",
        }
    }
}

/// What a provider's stop reason means.
#[derive(Clone, Copy)]
pub(crate) enum Reason {
    /// The response continues.
    Absent,
    Known(Stop),
    /// The provider has failed, and a retry may succeed.
    Error,
    Unknown,
}

impl Reason {
    pub(crate) fn of(word: &str) -> Self {
        match word {
            "" | "FINISH_REASON_UNSPECIFIED" => Self::Absent,
            "stop" | "STOP" | "end_turn" | "stop_sequence" | "completed" => Self::Known(Stop::End),
            // Servers that are compatible with chat completions have words of their own.
            "eos" | "eos_token" | "end" | "normal" | "complete" | "COMPLETE" | "STOP_SEQUENCE" => {
                Self::Known(Stop::End)
            }
            "tool_calls" | "tool_call" | "function_call" | "tool_use" => Self::Known(Stop::ToolUse),
            "length"
            | "model_length"
            | "max_tokens"
            | "max_output_tokens"
            | "model_context_window_exceeded"
            | "CONTINUATION"
            | "MAX_TOKENS" => Self::Known(Stop::Length),
            "content_filter"
            | "refusal"
            | "content_filtered"
            | "guardrail_intervened"
            | "SAFETY"
            | "RECITATION"
            | "LANGUAGE"
            | "BLOCKLIST"
            | "PROHIBITED_CONTENT"
            | "SPII"
            | "ESCALATION"
            | "MODEL_ARMOR"
            | "IMAGE_SAFETY"
            | "IMAGE_PROHIBITED_CONTENT"
            | "IMAGE_RECITATION" => Self::Known(Stop::Refusal),
            "pause_turn"
            | "compaction"
            | "server_timeout"
            | "schema_enforcement_failed"
            | "queued"
            | "in_progress"
            | "incomplete"
            | "max_messages"
            | "steered"
            | "OTHER"
            | "IMAGE_OTHER"
            | "NO_IMAGE"
            | "reasoning_deadline_exceeded" => Self::Known(Stop::Other),
            "error"
            | "abort"
            | "insufficient_system_resource"
            | "failed"
            | "cancelled"
            | "network_error"
            | "malformed_model_output"
            | "malformed_tool_use"
            | "MALFORMED_FUNCTION_CALL"
            | "MALFORMED_RESPONSE"
            | "PUP_LIMITED_DISABLED"
            | "UNEXPECTED_TOOL_CALL"
            | "MISSING_THOUGHT_SIGNATURE"
            | "TOO_MANY_TOOL_CALLS" => Self::Error,
            _ => Self::Unknown,
        }
    }
}
