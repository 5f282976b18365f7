//! Responses of `generateContent`; each event of a stream looks like a whole one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::json::{self, compact, items, set, text};
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::seal::{self, Signer};
use crate::writer::Writer;

pub(crate) fn read(reader: &mut Reader, answer: &Value) {
    reader.identify(&answer["responseId"], &answer["modelVersion"]);
    if let Some(candidate) = items(&answer["candidates"]).first() {
        for part in candidate.pointer("/content/parts").map_or_default(items) {
            read_part(reader, part);
        }
        reader.stop(&candidate["finishReason"]);
    }
    if answer.pointer("/promptFeedback/blockReason").is_some() {
        reader.progress.stop = Some(Stop::Refusal);
    }
    reader.usage(answer.get("usageMetadata").unwrap_or(&answer["usage"]));
}

fn read_part(reader: &mut Reader, part: &Value) {
    for (kind, value) in part.as_object().into_iter().flatten().filter(|(_, it)| !it.is_null()) {
        match kind.as_str() {
            "text" if part["thought"] == true => reader.say(Kind::Reasoning, value),
            "text" => reader.say(Kind::Text, value),
            "functionCall" => {
                reader.sign(Signer::Gemini, text(&part["thoughtSignature"]));
                reader.begin_call(&value["id"], &value["name"]);
                reader.arguments(&value["args"]);
            }
            // Attributes of a part, and the steps of tools that Google has run: the text has their outcome.
            "thought"
            | "thoughtSignature"
            | "partMetadata"
            | "executableCode"
            | "codeExecutionResult"
            | "toolCall"
            | "toolResponse" => {}
            other => reader.unsupported(other),
        }
    }
}

/// `seals` collects the signatures that go with the next call.
fn part(block: &Delta, seals: &mut String) -> Option<Value> {
    seal::append(seals, &block.seal);
    match &block.kind {
        Kind::Call { id, name } => {
            // A call that the output limit has cut is omitted: the client would run it without arguments.
            let arguments = match block.text.trim() {
                "" | "null" => json!({}),
                given => json::parse(given.as_bytes()).ok().filter(Value::is_object)?,
            };
            let signature = (!seals.is_empty()).then(|| STANDARD.encode(std::mem::take(seals)));
            let call = json!({"id": id, "name": name, "args": arguments});
            Some(compact(json!({"functionCall": call, "thoughtSignature": signature})))
        }
        Kind::Text | Kind::Reasoning if block.text.is_empty() => None,
        Kind::Text => Some(json!({"text": block.text})),
        Kind::Reasoning => Some(json!({"text": block.text, "thought": true})),
    }
}

fn response(progress: &Progress, parts: &[Value], is_last: bool) -> Value {
    let reason = progress.stop.filter(|_| is_last).map(|stop| match stop {
        Stop::End | Stop::ToolUse => "STOP",
        Stop::Length => "MAX_TOKENS",
        Stop::Refusal => "SAFETY",
        Stop::Other => "OTHER",
    });
    let candidate =
        json!({"index": 0, "content": {"role": "model", "parts": parts}, "finishReason": reason});
    let mut response = json!({"candidates": [compact(candidate)], "responseId": progress.id, "modelVersion": progress.model});
    if is_last {
        let usage = progress.usage();
        let metadata = json!({
            "promptTokenCount": usage.input,
            "cachedContentTokenCount": usage.cached,
            "candidatesTokenCount": usage.output.saturating_sub(usage.reasoning),
            "thoughtsTokenCount": usage.reasoning,
            "totalTokenCount": usage.total(),
        });
        set(&mut response, "usageMetadata", metadata);
    }
    response
}

pub(crate) fn whole(progress: &Progress, blocks: &[Delta]) -> Value {
    let mut seals = String::new();
    let parts: Vec<_> = blocks.iter().filter_map(|block| part(block, &mut seals)).collect();
    response(progress, &parts, true)
}

/// The format has only whole calls. They wait for the end, because clients take the calls of one event as one step.
pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: Delta) {
    if matches!(delta.kind, Kind::Call { .. }) || !writer.blocks.is_empty() {
        delta.append_to(&mut writer.blocks);
    } else if let Some(part) = part(&delta, &mut writer.seals) {
        writer.event(&response(progress, &[part], false));
    }
}

pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    let mut parts: Vec<_> =
        writer.blocks.iter().filter_map(|block| part(block, &mut writer.seals)).collect();
    if parts.is_empty() {
        parts.push(json!({"text": ""}));
    }
    writer.event(&response(progress, &parts, true));
}
