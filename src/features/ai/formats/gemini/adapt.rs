//! Adapts a request in Gemini's format to another generation of Gemini than its client has named.

use serde_json::{Value, json};

use super::client_request::{field, is_named, seals};
use super::request::{UNSIGNED, is_before_gemini_3, thinking_config};
use crate::json::{compact, set};
use crate::model::{Model, Reasoning, Thinking};

/// Removes a member in all of its spellings.
fn take(object: &mut Value, name: &str) -> Value {
    let value = field(object, name).clone();
    if let Value::Object(members) = object {
        members.retain(|given, _| !is_named(given, name));
    }
    value
}

/// The `generationConfig` for `model`, if it would reject `given`.
pub(crate) fn generation_config(given: &Value, model: &Model) -> Option<Value> {
    let limit = field(given, "maxOutputTokens").as_u64();
    let limit = model.max_output_tokens.filter(|most| limit > Some(*most));
    let changes = [
        ("thinkingConfig", thinking(field(given, "thinkingConfig"), model)),
        ("maxOutputTokens", limit.map(Value::from)),
    ];
    let mut config = None;
    for (name, value) in changes {
        let Some(value) = value else { continue };
        let config = config.get_or_insert_with(|| given.clone());
        take(config, name);
        set(config, name, value);
    }
    config.map(compact)
}

/// What replaces `given`, if `model` would reject it.
fn thinking(given: &Value, model: &Model) -> Option<Value> {
    if model.reasoning == Reasoning::None {
        return given.is_object().then_some(Value::Null);
    }
    let level = Thinking::named(field(given, "thinkingLevel"));
    let wanted = level.or(field(given, "thinkingBudget").as_u64().map(Thinking::of_tokens))?;
    let is_accepted = model.reasoning == Reasoning::Effort
        && level.map_or(wanted.is_on(), |level| model.efforts.contains(&level.effort));
    if is_accepted {
        return None;
    }
    let mut config = thinking_config(wanted, model).unwrap_or_else(|| json!({}));
    set(&mut config, "includeThoughts", field(given, "includeThoughts").clone());
    Some(compact(config))
}

/// Replaces other providers' signatures in one of `contents`. For an alias, it also bridges what Gemini 3 has introduced.
pub(crate) fn content(content: &mut Value, model: &Model, is_alias: bool) {
    let Some(Value::Array(parts)) = content.get_mut("parts") else { return };
    let is_old = is_before_gemini_3(model);
    // Of parallel calls, only the first is signed.
    let mut needs_signature = is_alias && !is_old;
    let mut media = Vec::new();
    for part in parts.iter_mut() {
        let lacks_signature = field(part, "functionCall").is_object()
            && std::mem::take(&mut needs_signature)
            && field(part, "thoughtSignature").is_null();
        if lacks_signature || !seals(part).is_empty() {
            take(part, "thoughtSignature");
            set(part, "thoughtSignature", UNSIGNED);
        }
        if is_alias && is_old && field(field(part, "functionResponse"), "parts").is_array() {
            let mut result = take(part, "functionResponse");
            if let Value::Array(inner) = take(&mut result, "parts") {
                media.extend(inner);
            }
            set(part, "functionResponse", result);
        }
    }
    parts.extend(media);
}
