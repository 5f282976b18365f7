//! Where a body has text, and which of it may be changed.
//!
//! Members are told apart by their names and their neighbors, alike in all formats. A member that is not listed here is text.

use serde_json::{Map, Value};

use super::rules::Blocked;
use crate::format::Format;
use crate::json::{items, text};

/// Identifiers, keywords and encoded data.
const OPAQUE: &[&str] = &[
    "approval_request_id",
    "b64_json",
    "cachedContent",
    "call_id",
    "container_id",
    "embedding",
    "encrypted_content",
    "encrypted_index",
    "file_data",
    "file_id",
    "finishReason",
    "finish_reason",
    "id",
    "item_id",
    "model",
    "modelVersion",
    "obfuscation",
    "object",
    "partial_image_b64",
    "previous_response_id",
    "responseId",
    "role",
    "service_tier",
    "signature",
    "stop_reason",
    "system_fingerprint",
    "thoughtSignature",
    "thought_signature",
    "thought_signatures",
    "tool_call_id",
    "tool_use_id",
    "type",
];
/// Addresses of media, and names of what a provider stores.
const REFERENCES: &[&str] = &[
    "audio_url",
    "container",
    "conversation",
    "fileUri",
    "file_uri",
    "file_url",
    "image_url",
    "prompt_cache_key",
    "video_url",
];
/// Definitions of tools and of the output.
const SCHEMAS: &[&str] = &[
    "format",
    "functions",
    "guided_json",
    "json_schema",
    "mcp_servers",
    "output_format",
    "responseJsonSchema",
    "responseSchema",
    "response_format",
    "response_json_schema",
    "response_schema",
    "toolConfig",
    "tool_choice",
    "tool_config",
    "tools",
];
/// Lists in which chat completions carry another format's reasoning.
pub(super) const REASONING_LISTS: [&str; 2] = ["thinking_blocks", "reasoning_details"];

/// What a value is, and with it everything inside of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Text, among members that a format has named.
    Format,
    /// Text, among members that a user has named: arguments of a tool, or a body in an unknown format.
    Free,
    /// Reasoning that its provider rejects if it is changed.
    Signed,
    /// Schemas and references, which a mask would break.
    Fixed,
    /// Nothing that can be read.
    Opaque,
}

impl Scope {
    pub(super) fn of(format: Format) -> Self {
        if format == Format::Custom { Self::Free } else { Self::Format }
    }

    /// The scope of what a query selects. Naming a schema or an identifier makes it text, but signed reasoning stays signed.
    pub(super) fn at(self, root: &Value, pointer: &str) -> Self {
        let parent =
            pointer.rsplit_once('/').map(|(parent, name)| (self.at(root, parent), parent, name));
        let Some((scope, parent, name)) = parent else { return self };
        let Some(Value::Object(members)) = root.pointer(parent) else { return scope };
        match members.get(name).map_or(scope, |value| scope.of_member(members, name, value)) {
            Self::Fixed | Self::Opaque => scope,
            inner @ (Self::Format | Self::Free | Self::Signed) => inner,
        }
    }

    pub(super) fn may_change(self) -> bool {
        matches!(self, Self::Format | Self::Free)
    }

    fn of_member(self, object: &Map<String, Value>, name: &str, value: &Value) -> Self {
        let is_data_url = matches!(name, "url" | "image_url") && text(value).starts_with("data:");
        match self {
            Self::Free | Self::Opaque => self,
            _ if is_data_url => Self::Opaque,
            Self::Fixed => self,
            _ if is_opaque(object, name, value) => Self::Opaque,
            Self::Signed => self,
            Self::Format if is_signed(object) => Self::Signed,
            Self::Format if REASONING_LISTS.contains(&name) && has_signed_item(value) => {
                Self::Signed
            }
            Self::Format if is_fixed(object, name, value) => Self::Fixed,
            Self::Format if is_free(object, name, value) => Self::Free,
            Self::Format => self,
        }
    }

    fn of_members(self, object: &Map<String, Value>) -> Vec<Self> {
        object.iter().map(|(name, value)| self.of_member(object, name, value)).collect()
    }
}

fn member<'a>(object: &'a Map<String, Value>, name: &str) -> &'a str {
    object.get(name).map_or("", text)
}

/// Gemini also signs parts with ordinary text or a call, but that signature stands for earlier reasoning, so such a part can be masked.
pub(super) fn is_signed(object: &Map<String, Value>) -> bool {
    let has = |name| !member(object, name).is_empty();
    match member(object, "type") {
        "thinking" | "reasoning" => has("signature") || has("encrypted_content"),
        _ => {
            object.get("thought").is_some_and(|flag| flag == true)
                && (has("thoughtSignature") || has("thought_signature"))
        }
    }
}

/// For one of [`REASONING_LISTS`], which must be returned as a whole.
pub(super) fn has_signed_item(list: &Value) -> bool {
    items(list)
        .iter()
        .any(|item| ["signature", "data"].iter().any(|name| !text(&item[name]).is_empty()))
}

fn is_opaque(object: &Map<String, Value>, name: &str, value: &Value) -> bool {
    match name {
        "data" => value.is_string() && member(object, "type") != "text",
        "result" => member(object, "type") == "image_generation_call",
        _ => OPAQUE.contains(&name),
    }
}

fn is_fixed(object: &Map<String, Value>, name: &str, value: &Value) -> bool {
    let has_any = |names: &[&str]| names.iter().any(|name| object.contains_key(*name));
    match name {
        // The source of an image or a document, a search result, or its citation.
        "url" => {
            member(object, "type") == "url" || has_any(&["encrypted_content", "encrypted_index"])
        }
        // The name of a tool, as opposed to that of a message's author.
        "name" => has_any(&["arguments", "args", "input", "response"]),
        _ => REFERENCES.contains(&name) || (SCHEMAS.contains(&name) && !value.is_string()),
    }
}

fn is_free(object: &Map<String, Value>, name: &str, value: &Value) -> bool {
    match name {
        "input" | "arguments" | "args" | "metadata" => value.is_object(),
        // Gemini's `functionResponse`. Events of the Responses API have this member too, but no name.
        "response" => object.contains_key("name"),
        _ => false,
    }
}

/// Shows `visit` each readable value.
pub(super) fn walk(
    value: &mut Value,
    scope: Scope,
    visit: &mut dyn FnMut(&mut Value, Scope) -> Result<(), Blocked>,
) -> Result<(), Blocked> {
    match value {
        _ if scope == Scope::Opaque => Ok(()),
        Value::Array(items) => items.iter_mut().try_for_each(|item| walk(item, scope, visit)),
        Value::Object(members) => {
            let scopes = scope.of_members(members);
            members
                .values_mut()
                .zip(scopes)
                .try_for_each(|(inner, scope)| walk(inner, scope, visit))
        }
        Value::String(_) => visit(value, scope),
        Value::Number(number) if scope == Scope::Free && number.is_u64() => visit(value, scope),
        Value::Number(_) | Value::Null | Value::Bool(_) => Ok(()),
    }
}

/// Probabilities name each token, masked or not.
pub(super) fn drop_logprobs(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_logprobs),
        Value::Object(members) => {
            let scopes = Scope::Format.of_members(members);
            for ((name, inner), scope) in members.iter_mut().zip(scopes) {
                match (name.as_str(), &mut *inner) {
                    _ if scope != Scope::Format => {}
                    ("logprobs", Value::Array(items)) => items.clear(),
                    ("logprobs" | "logprobsResult", Value::Object(_)) => *inner = Value::Null,
                    _ => drop_logprobs(inner),
                }
            }
        }
        _ => {}
    }
}
