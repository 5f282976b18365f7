//! Requests to Converse.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::compact;
use crate::messages::request::plain_id;
use crate::model::Model;
use crate::prompt::{Output, Part, Prompt, object_of, system_as_text};
use crate::seal::Signer;
use crate::tool::{ToolChoice, digest};

/// The members of the format.
pub(crate) const MEMBERS: &str = "messages system inferenceConfig toolConfig guardrailConfig additionalModelRequestFields outputConfig \
    performanceConfig requestMetadata serviceTier";
const ID_BYTES_MAX: usize = 64;

pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<Value, Failure> {
    let mut messages = Vec::new();
    for turn in &prompt.turns {
        let mut content = blocks(&turn.parts, model)?;
        content.sort_by_key(|block| block.get("toolResult").is_none());
        if !content.is_empty() {
            messages.push(json!({"role": if turn.is_model { "assistant" } else { "user" }, "content": content}));
        }
    }
    let tools = prompt.tools.functions.iter().map(|tool| {
        let description = tool.description.as_ref().filter(|text| !text.is_empty());
        json!({"toolSpec": compact(json!({"name": tool.name, "description": description, "inputSchema": {"json": tool.schema}}))})
    });
    let mut system = blocks(&prompt.system, model)?;
    let choice = match prompt.choice() {
        None | Some(ToolChoice::Auto) => Value::Null,
        Some(ToolChoice::Any) => json!({"any": {}}),
        Some(ToolChoice::Named(name)) => json!({"tool": {"name": name}}),
        // The format has no such choice, and needs the tools for a history with calls.
        Some(ToolChoice::None) => {
            system.push(json!({"text": "Do not call any tool now."}));
            Value::Null
        }
    };
    let mut output = Value::Null;
    match &prompt.output {
        Output::Text => {}
        Output::Json => {
            system.push(json!({"text": "Answer with one JSON object and nothing else."}));
        }
        Output::Schema { schema, .. } => {
            let schema = json!({"name": "answer", "schema": schema.to_string()});
            output =
                json!({"textFormat": {"type": "json_schema", "structure": {"jsonSchema": schema}}});
        }
    }
    let samples = model.samples(prompt.samples, false);
    Ok(json!({
        "system": system,
        "messages": messages,
        "toolConfig": prompt.has_tools().then(|| compact(json!({"tools": tools.collect::<Value>(), "toolChoice": choice}))),
        "outputConfig": output,
        "inferenceConfig": compact(json!({
            "maxTokens": prompt.output_max.map(|tokens| model.output_max(tokens)),
            "temperature": samples.temperature.map(|temperature| temperature.min(1.0)),
            "topP": samples.top_p,
            "stopSequences": prompt.stop,
        })),
    }))
}

fn blocks(parts: &[Part<'_>], model: &Model) -> Result<Vec<Value>, Failure> {
    let call_id = |id: &str| if id.len() > ID_BYTES_MAX { digest(id) } else { plain_id(id) };
    let mut all = Vec::new();
    for part in parts {
        all.push(match part {
            Part::Text(text) => json!({"text": text}),
            Part::System(text) => json!({"text": system_as_text(text)}),
            Part::Thought { seal: Some(seal), .. } if seal.signer == Signer::Converse => {
                json!({"reasoningContent": {"reasoningText": {"text": seal.text, "signature": seal.signature}}})
            }
            Part::Thought { seal: Some(seal), .. } if seal.signer == Signer::ConverseRedacted => {
                json!({"reasoningContent": {"redactedContent": seal.signature}})
            }
            Part::CacheMarker(_) if model.cache_markers => json!({"cachePoint": {"type": "default"}}),
            Part::Thought { .. } | Part::CacheMarker(_) => continue,
            Part::Data { media_type, data } => match media_type.split_once('/') {
                Some(("image", format)) => json!({"image": {"format": format, "source": {"bytes": data}}}),
                // Names must differ within a request.
                Some((_, "pdf")) => json!({"document": {"format": "pdf", "name": digest(data), "source": {"bytes": data}}}),
                _ => return Err(Failure::untranslatable(&format!("content of type `{media_type}`"))),
            },
            Part::Link { .. } => return Err(Failure::untranslatable("content given by URL")),
            Part::Call { id, name, arguments } => {
                json!({"toolUse": {"toolUseId": call_id(id), "name": name, "input": object_of(arguments)}})
            }
            Part::Result { id, parts, is_error } => {
                let mut content = blocks(parts, model)?;
                content.retain(|block| block.get("cachePoint").is_none());
                if *is_error {
                    content.insert(0, json!({"text": "Error:"}));
                }
                json!({"toolResult": {"toolUseId": call_id(id), "content": content}})
            }
        });
    }
    Ok(all)
}
