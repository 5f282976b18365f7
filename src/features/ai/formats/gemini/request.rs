//! Requests to `generateContent`.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::json::compact;
use crate::model::{Effort, Model, Reasoning, Thinking};
use crate::prompt::{Output, Part, Prompt, joined, object_of, system_as_text};
use crate::seal::Signer;
use crate::tool::ToolChoice;

/// The members of the format.
pub(crate) const MEMBERS: &str = "contents tools toolConfig safetySettings systemInstruction generationConfig cachedContent serviceTier";
/// Newer models want a signature with each earlier call; this one stands for calls that were made elsewhere.
pub(crate) const UNSIGNED: &str = "skip_thought_signature_validator";

pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Value {
    let mut history = History { names: HashMap::new(), signature: None };
    let needs_signatures = !is_before_gemini_3(model);
    let contents = prompt.turns.iter().filter_map(|turn| {
        // Of parallel calls, only the first is signed.
        history.signature = needs_signatures.then_some(UNSIGNED);
        let mut parts = Vec::new();
        turn.parts.iter().for_each(|part| history.write(part, &mut parts));
        (!parts.is_empty())
            .then(|| json!({"role": if turn.is_model { "model" } else { "user" }, "parts": parts}))
    });
    let tools = prompt.tools.functions.iter().map(|tool| {
        compact(json!({"name": tool.name, "description": tool.description, "parametersJsonSchema": tool.schema}))
    });
    let (has_tools, samples) = (prompt.has_tools(), model.samples(prompt.samples, false));
    let choice = prompt.choice().map(|choice| match choice {
        ToolChoice::Auto => json!({"mode": "AUTO"}),
        ToolChoice::Any => json!({"mode": "ANY"}),
        ToolChoice::None => json!({"mode": "NONE"}),
        ToolChoice::Named(name) => json!({"mode": "ANY", "allowedFunctionNames": [name]}),
    });
    let (media_type, schema) = match &prompt.output {
        Output::Text => (None, None),
        Output::Json => (Some("application/json"), None),
        Output::Schema { schema, .. } => (Some("application/json"), Some(schema)),
    };
    json!({
        "systemInstruction": (!prompt.system.is_empty()).then(|| json!({"parts": [{"text": joined(&prompt.system)}]})),
        "contents": contents.collect::<Value>(),
        "tools": has_tools.then(|| json!([{"functionDeclarations": tools.collect::<Value>()}])),
        "toolConfig": choice.map(|choice| json!({"functionCallingConfig": choice})),
        "generationConfig": compact(json!({
            "maxOutputTokens": prompt.output_max.map(|tokens| model.output_max(tokens)),
            "temperature": samples.temperature,
            "topP": samples.top_p,
            "topK": samples.top_k,
            "seed": prompt.seed,
            "stopSequences": prompt.stop,
            "responseMimeType": media_type,
            "responseJsonSchema": schema,
            "thinkingConfig": prompt.thinking.and_then(|wanted| thinking_config(wanted, model)),
        })),
    })
}

/// Gemini 3 has introduced required signatures, and media within function results.
pub(super) fn is_before_gemini_3(model: &Model) -> bool {
    ["gemini-1", "gemini-2"].iter().any(|old| model.base_name.starts_with(old))
}

pub(super) fn thinking_config(wanted: Thinking, model: &Model) -> Option<Value> {
    let effort = model.effort(Some(wanted))?;
    if model.reasoning == Reasoning::Effort && effort != Effort::None {
        return Some(json!({"thinkingLevel": effort, "includeThoughts": true}));
    }
    // The ranges that the models of Gemini 2.5 accept.
    let (least, most) = match model.base_name.as_str() {
        _ if !wanted.is_on() => (0, 0),
        name if name.contains("-pro") => (128, 32_768),
        name if name.contains("-lite") => (512, 24_576),
        _ => (1, 24_576),
    };
    Some(
        json!({"thinkingBudget": wanted.tokens.clamp(least, most), "includeThoughts": wanted.is_on()}),
    )
}

struct History<'a> {
    /// Results name their function, not their call.
    names: HashMap<&'a str, &'a str>,
    /// For the next call.
    signature: Option<&'a str>,
}

impl<'a> History<'a> {
    fn write(&mut self, part: &'a Part<'_>, out: &mut Vec<Value>) {
        match part {
            Part::Text(text) => out.push(json!({"text": text})),
            Part::System(text) => out.push(json!({"text": system_as_text(text)})),
            Part::Thought { seal: Some(seal), .. } if seal.signer == Signer::Gemini => {
                self.signature = Some(&seal.signature);
            }
            Part::Thought { .. } | Part::CacheMarker(_) => {}
            Part::Data { media_type, data } => {
                out.push(json!({"inlineData": {"mimeType": media_type, "data": data}}));
            }
            Part::Link { url, is_image } => out.push(
                json!({"fileData": {"mimeType": media_type(url, *is_image), "fileUri": url}}),
            ),
            Part::Call { id, name, arguments } => {
                self.names.insert(id, name);
                out.push(compact(json!({"functionCall": {"name": name, "args": object_of(arguments)}, "thoughtSignature": self.signature.take()})));
            }
            Part::Result { id, parts, is_error } => {
                let member = if *is_error { "error" } else { "output" };
                out.push(json!({"functionResponse": {"name": self.names.get(&**id).copied().unwrap_or(id), "response": {member: joined(parts)}}}));
                parts.iter().filter(|part| part.is_media()).for_each(|part| self.write(part, out));
            }
        }
    }
}

fn media_type(url: &str, is_image: bool) -> &'static str {
    match url.split(['?', '#']).next().and_then(|path| path.rsplit('.').next()) {
        _ if !is_image => "application/pdf",
        Some("png") => "image/png",
        Some("webp") => "image/webp",
        Some("gif") => "image/gif",
        _ => "image/jpeg",
    }
}
