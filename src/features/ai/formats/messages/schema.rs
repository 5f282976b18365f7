//! Reduces a JSON schema to the subset that Anthropic accepts for structured output and strict tools.

use serde_json::{Map, Value};

use crate::json::text;

const FORMATS: [&str; 10] =
    ["date-time", "time", "date", "duration", "email", "hostname", "uri", "ipv4", "ipv6", "uuid"];

/// Constraints that Anthropic cannot enforce move into the description, where the model still reads them.
pub(crate) fn reduced(schema: &Value) -> Value {
    let Some(members) = schema.as_object() else { return schema.clone() };
    let (mut kept, mut moved) = (Map::new(), Map::new());
    for (name, value) in members {
        let (name, value) = match (name.as_str(), value) {
            ("properties" | "$defs" | "definitions", Value::Object(inner)) => (
                name.as_str(),
                inner.iter().map(|(name, it)| (name.clone(), reduced(it))).collect(),
            ),
            ("anyOf" | "oneOf", Value::Array(inner)) => {
                ("anyOf", inner.iter().map(reduced).collect())
            }
            ("allOf", Value::Array(inner)) => ("allOf", inner.iter().map(reduced).collect()),
            ("items", _) => ("items", reduced(value)),
            ("$schema" | "$id" | "additionalProperties", _) => continue,
            (name, _) if is_supported(name, value) => (name, value.clone()),
            _ => {
                moved.insert(name.clone(), value.clone());
                continue;
            }
        };
        kept.insert(name.to_owned(), value);
    }
    if schema["type"] == "object" || kept.contains_key("properties") {
        kept.insert("additionalProperties".to_owned(), false.into());
    }
    if !moved.is_empty() {
        let description = format!("{}\n\n{}", text(&schema["description"]), Value::from(moved));
        kept.insert("description".to_owned(), description.trim_start().into());
    }
    kept.into()
}

fn is_supported(name: &str, value: &Value) -> bool {
    match name {
        "type" | "title" | "description" | "required" | "enum" | "const" | "default" | "$ref" => {
            true
        }
        "format" => FORMATS.contains(&text(value)),
        "minItems" => value == 0 || value == 1,
        _ => false,
    }
}
