//! Responses and their events.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::format::Format;
use crate::json::{items, set, text};
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::writer::Writer;

pub(crate) fn read(reader: &mut Reader, event: &Value) {
    reader.position = event["sequence_number"].as_u64().map(|number| number.saturating_add(1));
    let (kind, item) = (text(&event["type"]).trim_start_matches("response."), &event["item"]);
    let response = event.get("response").unwrap_or(event);
    reader.identify(&response["id"], &response["model"]);
    match kind {
        "output_text.delta" | "refusal.delta" => reader.say(Kind::Text, &event["delta"]),
        "reasoning_text.delta" | "reasoning_summary_text.delta" => {
            reader.say(Kind::Reasoning, &event["delta"]);
        }
        "function_call_arguments.delta" | "custom_tool_call_input.delta" => {
            reader.arguments(&event["delta"]);
        }
        "output_item.added" if item["call_id"].is_string() => {
            reader.begin_call(&item["call_id"], &item["name"]);
        }
        "failed" => {
            reader.usage(&response["usage"]);
            reader.fail(Failure::within(response));
        }
        "" if response.get("output").is_none() => {}
        "" | "completed" | "incomplete" => {
            if !reader.progress.has_output() {
                for item in items(&response["output"]) {
                    read_item(reader, item);
                }
            }
            reader.stop(
                response.pointer("/incomplete_details/reason").unwrap_or(&response["status"]),
            );
            reader.usage(&response["usage"]);
            reader.finish();
        }
        _ => {}
    }
}

fn read_item(reader: &mut Reader, item: &Value) {
    if item["call_id"].is_string() {
        reader.begin_call(&item["call_id"], &item["name"]);
        reader.arguments(item.get("arguments").unwrap_or(&item["input"]));
    }
    for part in items(&item["summary"]).iter().chain(items(&item["content"])) {
        let kind = if item["type"] == "reasoning" { Kind::Reasoning } else { Kind::Text };
        reader.say(kind, part.get("text").unwrap_or(&part["refusal"]));
    }
}

fn item_id(progress: &Progress, kind: &Kind, index: usize) -> String {
    let prefix = match kind {
        Kind::Text => "msg",
        Kind::Reasoning => "rs",
        Kind::Call { .. } => "fc",
    };
    format!("{prefix}_{}_{index}", progress.id)
}

fn part(kind: &Kind, text: &str) -> Value {
    if *kind == Kind::Reasoning {
        json!({"type": "summary_text", "text": text})
    } else {
        json!({"type": "output_text", "text": text, "annotations": []})
    }
}

/// Without `text` it has only begun.
fn item(id: &str, kind: &Kind, text: Option<&str>) -> Value {
    let status = if text.is_some() { "completed" } else { "in_progress" };
    let parts = || text.into_iter().map(|text| part(kind, text)).collect::<Value>();
    match kind {
        Kind::Text => {
            json!({"id": id, "type": "message", "status": status, "role": "assistant", "content": parts()})
        }
        Kind::Reasoning => json!({"id": id, "type": "reasoning", "summary": parts()}),
        Kind::Call { id: call, name } => {
            json!({"id": id, "type": "function_call", "status": status, "call_id": call, "name": name, "arguments": text.unwrap_or_default()})
        }
    }
}

pub(crate) fn whole(progress: &Progress, blocks: &[Delta], created: u64) -> Value {
    let (status, reason) = match progress.stop {
        _ if progress.failure.is_some() => ("failed", None),
        Some(Stop::Length) => ("incomplete", Some("max_output_tokens")),
        Some(Stop::Refusal) => ("incomplete", Some("content_filter")),
        Some(Stop::End | Stop::ToolUse) | None => ("completed", None),
    };
    let output = blocks.iter().enumerate().map(|(index, Delta { kind, text })| {
        item(&item_id(progress, kind, index), kind, Some(text))
    });
    let usage = progress.usage();
    json!({
        "id": progress.id,
        "object": "response",
        "created_at": created,
        "status": status,
        "error": progress.failure.as_ref().map(|failure| json!({"code": "server_error", "message": failure.message})),
        "incomplete_details": reason.map(|reason| json!({"reason": reason})),
        "model": progress.model,
        "output": output.collect::<Value>(),
        "parallel_tool_calls": true,
        "tool_choice": "auto",
        "tools": [],
        "usage": {
            "input_tokens": usage.input,
            "input_tokens_details": {"cached_tokens": usage.cached, "cache_write_tokens": usage.cache_written},
            "output_tokens": usage.output,
            "output_tokens_details": {"reasoning_tokens": usage.reasoning},
            "total_tokens": usage.total(),
        },
    })
}

fn emit(writer: &mut Writer, kind: &str, mut event: Value) {
    set(
        &mut event,
        "type",
        if kind == "error" { kind.to_owned() } else { format!("response.{kind}") },
    );
    set(&mut event, "sequence_number", writer.count);
    writer.count = writer.count.saturating_add(1);
    writer.event(&event);
}

/// The names of a block's events: of its text, and of its part where it has one.
fn names(kind: &Kind) -> (&'static str, Option<&'static str>) {
    match kind {
        Kind::Text => ("output_text", Some("content_part")),
        Kind::Reasoning => ("reasoning_summary_text", Some("reasoning_summary_part")),
        Kind::Call { .. } => ("function_call_arguments", None),
    }
}

/// An event inside of the last block.
fn emit_inside(writer: &mut Writer, progress: &Progress, name: &str, mut event: Value) {
    let Some((last, before)) = writer.blocks.split_last() else { return };
    set(&mut event, "item_id", item_id(progress, &last.kind, before.len()));
    set(&mut event, "output_index", before.len());
    match last.kind {
        Kind::Text => {
            set(&mut event, "content_index", 0);
            set(&mut event, "logprobs", json!([]));
        }
        Kind::Reasoning => set(&mut event, "summary_index", 0),
        Kind::Call { .. } => {}
    }
    emit(writer, name, event);
}

/// Begins the response, or ends its open block.
fn between_blocks(writer: &mut Writer, progress: &Progress) {
    if writer.begins() {
        let mut response = whole(progress, &[], writer.created);
        set(&mut response, "status", "in_progress");
        for name in ["usage", "error", "incomplete_details"] {
            set(&mut response, name, Value::Null);
        }
        emit(writer, "created", json!({"response": response}));
        emit(writer, "in_progress", json!({"response": response}));
    }
    let Some(Delta { kind, text }) = writer.open.take().and_then(|_| writer.blocks.last().cloned())
    else {
        return;
    };
    let (of_text, of_part) = names(&kind);
    let done = if let Kind::Call { name, .. } = &kind {
        json!({"name": name, "arguments": text})
    } else {
        json!({"text": text})
    };
    emit_inside(writer, progress, &format!("{of_text}.done"), done);
    if let Some(name) = of_part {
        emit_inside(writer, progress, &format!("{name}.done"), json!({"part": part(&kind, &text)}));
    }
    let index = writer.blocks.len() - 1;
    emit(
        writer,
        "output_item.done",
        json!({"output_index": index, "item": item(&item_id(progress, &kind, index), &kind, Some(&text))}),
    );
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: Delta) {
    let (kind, (of_text, of_part)) = (&delta.kind, names(&delta.kind));
    if writer.open.as_ref() != Some(kind) {
        between_blocks(writer, progress);
        let index = writer.blocks.len();
        writer.open = Some(kind.clone());
        writer.blocks.push(Delta { kind: kind.clone(), text: String::new() });
        emit(
            writer,
            "output_item.added",
            json!({"output_index": index, "item": item(&item_id(progress, kind, index), kind, None)}),
        );
        if let Some(name) = of_part {
            emit_inside(
                writer,
                progress,
                &format!("{name}.added"),
                json!({"part": part(kind, "")}),
            );
        }
    }
    emit_inside(writer, progress, &format!("{of_text}.delta"), json!({"delta": delta.text}));
    delta.append_to(&mut writer.blocks);
}

pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    if let Some(failure) = &progress.failure {
        // The format has these members at the top, and SDKs raise an error for those below `error`.
        let mut event = failure.body(Format::Responses);
        set(&mut event, "code", failure.code.as_str());
        set(&mut event, "message", failure.message.as_str());
        set(&mut event, "param", Value::Null);
        emit(writer, "error", event);
    } else {
        between_blocks(writer, progress);
    }
    let response = &whole(progress, &writer.blocks, writer.created);
    emit(writer, text(&response["status"]), json!({"response": response}));
}
