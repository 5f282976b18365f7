//! Requests to `generateContent`.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::json::compact;
use crate::prompt::{Output, Part, Prompt, ToolChoice, joined, object_of};

/// Newer models want a signature with each earlier call; this one stands for calls that were made elsewhere.
const UNSIGNED: &str = "skip_thought_signature_validator";

pub(crate) fn write(prompt: &Prompt<'_>, model: &str) -> Value {
    let is_old = model.starts_with("gemini-1") || model.starts_with("gemini-2");
    let mut history = History { names: HashMap::new(), signature: (!is_old).then_some(UNSIGNED) };
    let contents = prompt.turns.iter().map(|turn| {
        let mut parts = Vec::new();
        turn.parts.iter().for_each(|part| history.write(part, &mut parts));
        json!({"role": if turn.is_model { "model" } else { "user" }, "parts": parts})
    });
    let tools = prompt.tools.iter().map(|tool| {
        compact(json!({"name": tool.name, "description": tool.description, "parametersJsonSchema": tool.schema}))
    });
    let has_tools = !prompt.tools.is_empty();
    let choice = prompt.tool_choice.filter(|_| has_tools).map(|choice| match choice {
        ToolChoice::Auto => json!({"mode": "AUTO"}),
        ToolChoice::Any => json!({"mode": "ANY"}),
        ToolChoice::None => json!({"mode": "NONE"}),
        ToolChoice::Named(name) => json!({"mode": "ANY", "allowedFunctionNames": [name]}),
    });
    let (media_type, schema) = match prompt.output {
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
            "maxOutputTokens": prompt.output_max,
            "temperature": prompt.temperature,
            "topP": prompt.top_p,
            "topK": prompt.top_k,
            "seed": prompt.seed,
            "stopSequences": prompt.stop,
            "responseMimeType": media_type,
            "responseJsonSchema": schema,
            "thinkingConfig": prompt.thinking.map(|tokens| json!({"thinkingBudget": tokens, "includeThoughts": tokens > 0})),
        })),
    })
}

struct History<'a> {
    /// Results name their function, not their call.
    names: HashMap<&'a str, &'a str>,
    signature: Option<&'static str>,
}

impl<'a> History<'a> {
    fn write(&mut self, part: &Part<'a>, out: &mut Vec<Value>) {
        match part {
            Part::Text { text, .. } => out.push(json!({"text": text})),
            Part::Data { media_type, data } => {
                out.push(json!({"inlineData": {"mimeType": media_type, "data": data}}));
            }
            Part::Link { url, is_image } => out.push(
                json!({"fileData": {"mimeType": media_type(url, *is_image), "fileUri": url}}),
            ),
            Part::Call { id, name, arguments } => {
                self.names.insert(id, name);
                out.push(compact(json!({"functionCall": {"name": name, "args": object_of(arguments)}, "thoughtSignature": self.signature})));
            }
            Part::Result { id, parts, is_error } => {
                let member = if *is_error { "error" } else { "output" };
                out.push(json!({"functionResponse": {"name": self.names.get(id).unwrap_or(id), "response": {member: joined(parts)}}}));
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
