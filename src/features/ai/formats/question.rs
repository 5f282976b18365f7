//! Separates the question, which a semantic cache compares by meaning, from its context, which must be equal.

use serde_json::Value;

use crate::format::Format;
use crate::json::{items, text};

/// Which earlier messages must be equal. The system prompt always must.
#[derive(Debug, Clone, Copy, Default)]
pub struct History {
    pub ignores_assistant: bool,
    pub ignores_tools: bool,
    /// The last so many, the question included; 0 is all.
    pub messages: usize,
}

/// Takes the user's last words out of `body`; what is left is their context. `None` where it ends with anything else.
pub fn take(body: &mut Value, format: Format, history: History) -> Option<String> {
    let list = match format {
        Format::Responses => body.get_mut("input")?,
        Format::Chat | Format::Messages | Format::Custom => body.get_mut("messages")?,
        Format::Gemini => body.get_mut("contents")?,
        Format::Embeddings | Format::Converse => return None,
    };
    if let Value::String(question) = list {
        return Some(std::mem::take(question));
    }
    let messages = list.as_array_mut()?;
    let is_gemini = format == Format::Gemini;
    let content = if is_gemini { "parts" } else { "content" };
    let last = messages
        .last_mut()
        .filter(|last| last.get("role").map_or(is_gemini, |role| role == "user"))?;
    let question = match last.get_mut(content)? {
        Value::Array(parts) => parts.last_mut()?.get_mut("text")?,
        content => content,
    };
    let Value::String(question) = question else { return None };
    let question = std::mem::take(question);
    let mut back = messages.len() + 1;
    messages.retain(|message| {
        back -= 1;
        let is_result = |part: &Value| {
            matches!(text(&part["type"]), "tool_result" | "function_call_output")
                || part.get("functionResponse").is_some()
        };
        match text(&message["role"]) {
            "system" | "developer" => true,
            _ if back == 1 => true,
            _ if history.messages > 0 && back > history.messages => false,
            "assistant" | "model" => !history.ignores_assistant,
            role => {
                !history.ignores_tools
                    || !(role == "tool"
                        || is_result(message)
                        || items(&message[content]).iter().any(is_result))
            }
        }
    });
    Some(question)
}

/// Takes out of a body of no known format the longest text that `question` was made from.
pub fn take_source(body: &mut Value, question: &str) {
    fn longest<'a>(value: &'a mut Value, question: &str) -> Option<&'a mut String> {
        let inner: Vec<&mut Value> = match value {
            Value::String(text) => return question.contains(text.as_str()).then_some(text),
            Value::Array(items) => items.iter_mut().collect(),
            Value::Object(members) => members.values_mut().collect(),
            _ => return None,
        };
        inner.into_iter().filter_map(|value| longest(value, question)).max_by_key(|text| text.len())
    }
    if let Some(source) = longest(body, question) {
        source.clear();
    }
}

/// Cosine distance: 0 for one direction, up to 2. `None` for vectors that cannot be compared.
pub fn distance(one: &[f32], other: &[f32]) -> Option<f32> {
    let sums = one
        .iter()
        .zip(other)
        .fold([0.0; 3], |[both, left, right], (a, b)| [both + a * b, left + a * a, right + b * b]);
    let [both, left, right]: [f32; 3] = sums;
    let distance = 1.0 - both / (left * right).sqrt();
    (one.len() == other.len() && distance.is_finite()).then(|| distance.max(0.0))
}
