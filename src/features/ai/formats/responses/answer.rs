//! Responses and their events.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::format::Format;
use crate::json::{compact, items, set, text};
use crate::prompt::object_of;
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::seal::Signer;
use crate::tool::{Alias, FREE_FORM_INPUT, Form};
use crate::translate::Context;
use crate::writer::Writer;

pub(crate) fn read(reader: &mut Reader, event: &Value) {
    reader.position = event["sequence_number"].as_u64().map(|number| number.saturating_add(1));
    let (kind, item) = (text(&event["type"]).trim_start_matches("response."), &event["item"]);
    let response = event.get("response").unwrap_or(event);
    reader.identify(&response["id"], &response["model"]);
    match kind {
        "output_text.delta" | "refusal.delta" => {
            reader.has_refused |= kind == "refusal.delta";
            reader.say(Kind::Text, &event["delta"]);
        }
        "audio.delta" | "audio.transcript.delta" => reader.unsupported("audio"),
        "content_part.added" => check_part(reader, &event["part"]),
        "reasoning_text.delta" | "reasoning_summary_text.delta" => {
            reader.say(Kind::Reasoning, &event["delta"]);
        }
        "function_call_arguments.delta" | "custom_tool_call_input.delta" => {
            reader.arguments(&event["delta"]);
        }
        "output_item.added" => {
            check_item(reader, item);
            if is_call(reader, item) {
                reader.begin_call(&item["call_id"], &item["name"]);
            }
        }
        "output_item.done" => end_item(reader, item),
        "failed" => {
            reader.fail(Failure::within(response));
            reader.usage(&response["usage"]);
        }
        "" if response.get("output").is_none() => {}
        "" | "completed" | "incomplete" => {
            let output = items(&response["output"]);
            let was_streamed = reader.progress.has_output();
            for item in output {
                check_item(reader, item);
                if !was_streamed {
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

fn check_item(reader: &mut Reader, item: &Value) {
    match text(&item["type"]) {
        "message" | "reasoning" => {
            for part in items(&item["summary"]).iter().chain(items(&item["content"])) {
                check_part(reader, part);
            }
        }
        // A translated request has no namespaces.
        "function_call" if !reader.is_translating() && item["namespace"].is_string() => {
            reader.unsupported("namespace");
        }
        "function_call" => {}
        // The provider has run these tools, and the text that follows uses their results.
        "web_search_call" | "file_search_call" | "mcp_call" | "mcp_list_tools" | "clock_call"
        | "clock_call_output" => {}
        // Notes for the model. The client keeps the history that a compaction summarizes.
        "compaction" | "current_time_reminder" | "reasoning_deadline" => {}
        other => reader.unsupported(other),
    }
}

fn check_part(reader: &mut Reader, part: &Value) {
    match text(&part["type"]) {
        "output_text" | "summary_text" | "reasoning_text" | "text" => {}
        "refusal" => reader.has_refused = true,
        other => reader.unsupported(other),
    }
}

/// Calls of other tools than functions are read only to be counted.
fn is_call(reader: &Reader, item: &Value) -> bool {
    item["type"] == "function_call" || (item["call_id"].is_string() && !reader.is_translating())
}

fn end_item(reader: &mut Reader, item: &Value) {
    check_item(reader, item);
    // Some servers send no deltas of arguments.
    let is_open = matches!(&reader.call, Some(Kind::Call { id, .. }) if item["call_id"] == *id);
    if is_open && reader.lacks_arguments && reader.is_translating() {
        reader.arguments(&item["arguments"]);
    }
    sign(reader, item);
}

fn sign(reader: &mut Reader, item: &Value) {
    if item["type"] == "reasoning" {
        reader.sign(Signer::OpenAi, text(&item["encrypted_content"]));
    }
}

fn read_item(reader: &mut Reader, item: &Value) {
    if is_call(reader, item) {
        reader.begin_call(&item["call_id"], &item["name"]);
        reader.arguments(item.get("arguments").unwrap_or(&item["input"]));
    }
    for part in items(&item["summary"]).iter().chain(items(&item["content"])) {
        let kind = if item["type"] == "reasoning" { Kind::Reasoning } else { Kind::Text };
        reader.say(kind, part.get("text").unwrap_or(&part["refusal"]));
    }
    sign(reader, item);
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
            Kind::Call { .. } if self.form(kind) == Form::Custom => "ctc",
            Kind::Call { .. } if self.form(kind) == Form::Search => "tsc",
            Kind::Call { .. } => "fc",
        };
        format!("{prefix}_{}_{index}", self.context.map_or(&self.progress.id, |it| &it.id))
    }

    fn alias(self, kind: &Kind) -> Option<&'a Alias> {
        let Kind::Call { name, .. } = kind else { return None };
        self.context?.aliases.iter().find(|alias| alias.function == *name)
    }

    fn form(self, kind: &Kind) -> Form {
        self.alias(kind).map_or(Form::Function, |alias| alias.form)
    }

    /// The status of an item that gets no more deltas.
    fn status(self, is_last: bool) -> &'static str {
        let is_cut =
            is_last && !matches!(self.progress.stop, None | Some(Stop::End | Stop::ToolUse));
        if is_cut || self.progress.failure.is_some() { "incomplete" } else { "completed" }
    }

    fn item(self, block: &Delta, index: usize, status: &str) -> Value {
        let Delta { kind, text, seal } = block;
        let id = self.id(kind, index);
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
                compact(if self.form(kind) == Form::Search {
                    json!({"id": id, "type": "tool_search_call", "status": status, "call_id": call, "execution": "client", "arguments": object_of(&text.as_str().into())})
                } else if self.form(kind) == Form::Custom {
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
        Some(Stop::Other) => ("incomplete", None),
        Some(Stop::End | Stop::ToolUse) | None => ("completed", None),
    };
    let items = Items { progress, context };
    let output = blocks
        .iter()
        .enumerate()
        .map(|(index, block)| items.item(block, index, items.status(index + 1 == blocks.len())));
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
fn between_blocks(writer: &mut Writer, progress: &Progress, is_last: bool) {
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
    if items.form(kind) == Form::Custom {
        let input = free_form_input(text);
        emit_inside(writer, progress, "custom_tool_call_input.delta", json!({"delta": input}));
        emit_inside(writer, progress, "custom_tool_call_input.done", json!({"input": input}));
    } else if let (Kind::Call { name, .. }, Form::Function) = (kind, items.form(kind)) {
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
    let done =
        json!({"output_index": index, "item": items.item(&block, index, items.status(is_last))});
    if matches!(kind, Kind::Call { .. }) || !writer.held.is_empty() {
        writer.held.push(done);
    } else {
        emit(writer, "output_item.done", done);
    }
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: Delta) {
    let (kind, (of_text, of_part), context) =
        (&delta.kind, names(&delta.kind), writer.context.clone());
    let items = Items { progress, context: context.as_deref() };
    if writer.open.as_ref() != Some(kind) {
        between_blocks(writer, progress, false);
        let (index, block) = (writer.blocks.len(), Delta::new(kind.clone(), String::new()));
        emit(
            writer,
            "output_item.added",
            json!({"output_index": index, "item": items.item(&block, index, "in_progress")}),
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
    // The input of a free-form tool is inside a JSON string, and known only at its end. A search has no deltas.
    if !delta.text.is_empty() && items.form(kind) == Form::Function {
        emit_inside(writer, progress, &format!("{of_text}.delta"), json!({"delta": delta.text}));
    }
    let is_sealed = !delta.seal.is_empty();
    delta.append_to(&mut writer.blocks);
    if is_sealed {
        between_blocks(writer, progress, false);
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
        between_blocks(writer, progress, true);
        for done in std::mem::take(&mut writer.held) {
            emit(writer, "output_item.done", done);
        }
    }
    let response = &whole(progress, &writer.blocks, writer.created, writer.context.as_deref());
    emit(writer, text(&response["status"]), json!({"response": response}));
}
