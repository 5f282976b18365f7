//! Responses and their events.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::format::Format;
use crate::json::{compact, items, set, text};
use crate::prompt::object_of;
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::seal::Signer;
use crate::tool::{Alias, FREE_FORM_INPUT};
use crate::translate::Context;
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
        "output_item.done" => reader.sign(Signer::OpenAi, text(&item["encrypted_content"])),
        "failed" => {
            reader.fail(Failure::within(response));
            reader.usage(&response["usage"]);
        }
        "" if response.get("output").is_none() => {}
        "" | "completed" | "incomplete" => {
            let output = items(&response["output"]);
            if !reader.progress.has_output() {
                for item in output {
                    read_item(reader, item);
                }
            }
            let searches = output.iter().filter(|item| item["type"] == "web_search_call");
            reader.progress.reported.searches = searches.count() as u64;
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
    reader.sign(Signer::OpenAi, text(&item["encrypted_content"]));
}

/// What the items of one response are written with.
#[derive(Clone, Copy)]
struct Items<'a> {
    progress: &'a Progress,
    context: Option<&'a Context>,
}

impl<'a> Items<'a> {
    fn id(self, kind: &Kind, index: usize) -> String {
        let prefix = match kind {
            Kind::Text => "msg",
            Kind::Reasoning => "rs",
            Kind::Call { .. } if self.is_free_form(kind) => "ctc",
            Kind::Call { .. } => "fc",
        };
        format!("{prefix}_{}_{index}", self.context.map_or(&self.progress.id, |it| &it.id))
    }

    fn alias(self, kind: &Kind) -> Option<&'a Alias> {
        let Kind::Call { name, .. } = kind else { return None };
        self.context?.aliases.iter().find(|alias| alias.function == *name)
    }

    fn is_free_form(self, kind: &Kind) -> bool {
        self.alias(kind).is_some_and(|alias| alias.is_free_form)
    }

    fn item(self, block: &Delta, index: usize, is_done: bool) -> Value {
        let Delta { kind, text, seal } = block;
        let (id, status) =
            (self.id(kind, index), if is_done { "completed" } else { "in_progress" });
        let parts = || (!text.is_empty()).then(|| part(kind, text)).into_iter().collect::<Value>();
        match kind {
            Kind::Text => {
                json!({"id": id, "type": "message", "status": status, "role": "assistant", "content": parts()})
            }
            Kind::Reasoning => {
                let mut item = json!({"id": id, "type": "reasoning", "summary": parts()});
                if !seal.is_empty() {
                    set(&mut item, "encrypted_content", seal.as_str());
                }
                item
            }
            Kind::Call { id: call, name } => {
                let alias = self.alias(kind);
                let (name, namespace) =
                    alias.map_or((name, None), |it| (&it.name, it.namespace.as_ref()));
                compact(if self.is_free_form(kind) {
                    json!({"id": id, "type": "custom_tool_call", "status": status, "call_id": call, "name": name, "namespace": namespace, "input": free_form_input(text)})
                } else {
                    json!({"id": id, "type": "function_call", "status": status, "call_id": call, "name": name, "namespace": namespace, "arguments": text})
                })
            }
        }
    }
}

/// Arguments that are not as the schema says reach the tool as they are, so that it can report the mistake.
fn free_form_input(arguments: &str) -> String {
    object_of(&arguments.into())
        .get(FREE_FORM_INPUT)
        .and_then(Value::as_str)
        .unwrap_or(arguments)
        .to_owned()
}

fn part(kind: &Kind, text: &str) -> Value {
    if *kind == Kind::Reasoning {
        json!({"type": "summary_text", "text": text})
    } else {
        json!({"type": "output_text", "text": text, "annotations": []})
    }
}

pub(crate) fn whole(
    progress: &Progress,
    blocks: &[Delta],
    created: u64,
    context: Option<&Context>,
) -> Value {
    let (status, reason) = match progress.stop {
        _ if progress.failure.is_some() => ("failed", None),
        Some(Stop::Length) => ("incomplete", Some("max_output_tokens")),
        Some(Stop::Refusal) => ("incomplete", Some("content_filter")),
        Some(Stop::End | Stop::ToolUse) | None => ("completed", None),
    };
    let output = blocks
        .iter()
        .enumerate()
        .map(|(index, block)| Items { progress, context }.item(block, index, true));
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
    set(
        &mut event,
        "item_id",
        Items { progress, context: writer.context.as_deref() }.id(&last.kind, before.len()),
    );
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
        let mut response = whole(progress, &[], writer.created, None);
        set(&mut response, "status", "in_progress");
        for name in ["usage", "error", "incomplete_details"] {
            set(&mut response, name, Value::Null);
        }
        emit(writer, "created", json!({"response": response}));
        emit(writer, "in_progress", json!({"response": response}));
    }
    let Some(block) = writer.open.take().and_then(|_| writer.blocks.last().cloned()) else {
        return;
    };
    let (Delta { kind, text, .. }, context) = (&block, writer.context.clone());
    let (items, (of_text, of_part)) =
        (Items { progress, context: context.as_deref() }, names(kind));
    if items.is_free_form(kind) {
        let input = free_form_input(text);
        emit_inside(writer, progress, "custom_tool_call_input.delta", json!({"delta": input}));
        emit_inside(writer, progress, "custom_tool_call_input.done", json!({"input": input}));
    } else if let Kind::Call { name, .. } = kind {
        let name = items.alias(kind).map_or(name, |alias| &alias.name);
        emit_inside(
            writer,
            progress,
            &format!("{of_text}.done"),
            json!({"name": name, "arguments": text}),
        );
    } else if let Some(name) = of_part.filter(|_| !text.is_empty()) {
        emit_inside(writer, progress, &format!("{of_text}.done"), json!({"text": text}));
        emit_inside(writer, progress, &format!("{name}.done"), json!({"part": part(kind, text)}));
    }
    let index = writer.blocks.len() - 1;
    emit(
        writer,
        "output_item.done",
        json!({"output_index": index, "item": items.item(&block, index, true)}),
    );
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: Delta) {
    let (kind, (of_text, of_part), context) =
        (&delta.kind, names(&delta.kind), writer.context.clone());
    let items = Items { progress, context: context.as_deref() };
    if writer.open.as_ref() != Some(kind) {
        between_blocks(writer, progress);
        let (index, block) = (writer.blocks.len(), Delta::new(kind.clone(), String::new()));
        emit(
            writer,
            "output_item.added",
            json!({"output_index": index, "item": items.item(&block, index, false)}),
        );
        writer.open = Some(kind.clone());
        writer.blocks.push(block);
        if let Some(name) = of_part.filter(|_| !delta.text.is_empty()) {
            emit_inside(
                writer,
                progress,
                &format!("{name}.added"),
                json!({"part": part(kind, "")}),
            );
        }
    }
    // The input of a free-form tool is inside a JSON string, and known only at its end.
    if !delta.text.is_empty() && !items.is_free_form(kind) {
        emit_inside(writer, progress, &format!("{of_text}.delta"), json!({"delta": delta.text}));
    }
    let is_sealed = !delta.seal.is_empty();
    delta.append_to(&mut writer.blocks);
    if is_sealed {
        between_blocks(writer, progress);
    }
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
    let response = &whole(progress, &writer.blocks, writer.created, writer.context.as_deref());
    emit(writer, text(&response["status"]), json!({"response": response}));
}
