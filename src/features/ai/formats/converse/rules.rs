//! Converse has one syntax, but each family of models accepts another part of it. The model table provides the values.

use serde::Deserialize;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Rules {
    pub(super) effort: EffortField,
    /// The kinds of media that a tool result may contain; see [`Self::allows_in_result`].
    result_media: Option<Vec<String>>,
    /// A message with tool results must have no other content.
    pub(super) separate_results: bool,
    pub(super) strict_tools: bool,
    /// Cache points have no `ttl`, and are rejected in messages with tool calls or results.
    pub(super) basic_cache: bool,
}

/// Where a request names its reasoning effort.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum EffortField {
    #[default]
    OutputConfig,
    Chat,
    Responses,
    Nova,
    Qwen,
}

impl Rules {
    /// By default, those kinds that AWS's service model allows for all models.
    pub(super) fn allows_in_result(&self, kind: &str) -> bool {
        match &self.result_media {
            Some(kinds) => kinds.iter().any(|allowed| allowed == kind),
            None => matches!(kind, "document" | "video"),
        }
    }
}
