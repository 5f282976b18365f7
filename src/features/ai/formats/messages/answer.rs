//! Messages and their events.

use serde_json::{Value, json};

use crate::json::{items, set, text};
use crate::prompt::object_of;
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::seal::Signer;
use crate::usage::Usage;
use crate::writer::Writer;

pub(crate) fn read(reader: &mut Reader, event: &Value) {
    match text(&event["type"]) {
        "content_block_start" => {
            reader.position = event["index"].as_u64();
            read_block(reader, &event["content_block"]);
        }
        "content_block_delta" => read_block(reader, &event["delta"]),
        "content_block_stop" => {
            reader.position = None;
            reader.end_call();
        }
        "message_stop" => reader.finish(),
        _ => {
            let message = event.get("message").unwrap_or(event);
            reader.identify(&message["id"], &message["model"]);
            for block in items(&message["content"]) {
                read_block(reader, block);
            }
            reader.stop(&message.get("delta").unwrap_or(message)["stop_reason"]);
            reader.usage(&message["usage"]);
        }
    }
}

fn read_block(reader: &mut Reader, block: &Value) {
    match text(&block["type"]) {
        "text" | "text_delta" => reader.say(Kind::Text, &block["text"]),
        "thinking" | "thinking_delta" | "signature_delta" => {
            reader.say(Kind::Reasoning, &block["thinking"]);
            reader.sign(Signer::Anthropic, text(&block["signature"]));
        }
        "redacted_thinking" => reader.sign(Signer::AnthropicRedacted, text(&block["data"])),
        "input_json_delta" => reader.arguments(&block["partial_json"]),
        "tool_use" => {
            reader.begin_call(&block["id"], &block["name"]);
            if block["input"] != json!({}) {
                reader.arguments(&block["input"]);
            }
        }
        // The provider has run these tools, and the text that follows uses their results.
        "server_tool_use"
        | "web_search_tool_result"
        | "web_fetch_tool_result"
        | "advisor_tool_result"
        | "tool_search_tool_result"
        | "mcp_tool_use"
        | "mcp_tool_result"
        | "mcp_tool_listing" => {}
        // The text is complete without these, and the client keeps the history that a compaction summarizes.
        "citations_delta" | "fallback" | "compaction" | "compaction_delta" => {}
        other => reader.unsupported(other),
    }
}

fn usage(usage: Usage) -> Value {
    json!({
        "input_tokens": usage.uncached(),
        "cache_creation_input_tokens": usage.cache_written,
        "cache_read_input_tokens": usage.cached,
        "output_tokens": usage.output,
    })
}

fn reason(stop: Stop) -> &'static str {
    match stop {
        Stop::End => "end_turn",
        Stop::Length => "max_tokens",
        Stop::ToolUse => "tool_use",
        Stop::Refusal => "refusal",
        Stop::Other => stop.name(),
    }
}

fn block(kind: &Kind, text: &str, seal: &str) -> Value {
    match kind {
        Kind::Text => json!({"type": "text", "text": text}),
        Kind::Reasoning => json!({"type": "thinking", "thinking": text, "signature": seal}),
        Kind::Call { id, name } => {
            json!({"type": "tool_use", "id": id, "name": name, "input": object_of(&text.into())})
        }
    }
}

pub(crate) fn whole(progress: &Progress, blocks: &[Delta]) -> Value {
    json!({
        "id": progress.id,
        "type": "message",
        "role": "assistant",
        "model": progress.model,
        "content": blocks.iter().map(|one| block(&one.kind, &one.text, &one.seal)).collect::<Value>(),
        "stop_reason": progress.stop.map(reason),
        "stop_sequence": null,
        "usage": usage(progress.usage()),
    })
}

/// Begins the message, or ends its open block.
fn between_blocks(writer: &mut Writer, progress: &Progress) {
    if writer.begins() {
        let mut message = whole(progress, &[]);
        set(&mut message, "stop_reason", Value::Null);
        set(&mut message, "usage", usage(Usage { output: 0, ..progress.reported }));
        writer.event(&json!({"type": "message_start", "message": message}));
    }
    if writer.open.take().is_some() {
        writer.event(&json!({"type": "content_block_stop", "index": writer.count}));
        writer.count = writer.count.saturating_add(1);
    }
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: &Delta) {
    let Delta { kind, text, seal } = delta;
    if writer.open.as_ref() != Some(kind) {
        between_blocks(writer, progress);
        writer.open = Some(kind.clone());
        writer.event(&json!({"type": "content_block_start", "index": writer.count, "content_block": block(kind, "", "")}));
    }
    let delta = match kind {
        Kind::Text => json!({"type": "text_delta", "text": text}),
        Kind::Reasoning => json!({"type": "thinking_delta", "thinking": text}),
        Kind::Call { .. } => json!({"type": "input_json_delta", "partial_json": text}),
    };
    if seal.is_empty() || !text.is_empty() {
        writer
            .event(&json!({"type": "content_block_delta", "index": writer.count, "delta": delta}));
    }
    if !seal.is_empty() {
        let delta = json!({"type": "signature_delta", "signature": seal});
        writer
            .event(&json!({"type": "content_block_delta", "index": writer.count, "delta": delta}));
        between_blocks(writer, progress);
    }
}

pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    between_blocks(writer, progress);
    let delta = json!({"stop_reason": progress.stop.map(reason), "stop_sequence": null});
    writer
        .event(&json!({"type": "message_delta", "delta": delta, "usage": usage(progress.usage())}));
    writer.event(&json!({"type": "message_stop"}));
}
