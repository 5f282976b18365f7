//! Chat completions and their chunks.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::{items, set, text};
use crate::reader::{Delta, Kind, Progress, Reader, Stop};
use crate::seal;
use crate::usage::Usage;
use crate::writer::Writer;

/// Calls of one answer, with the texts between them.
const DEFERRED_MAX: usize = 1024;

pub(crate) fn read(reader: &mut Reader, chunk: &Value) {
    reader.identify(&chunk["id"], &chunk["model"]);
    for choice in items(&chunk["choices"]) {
        let said = choice.get("message").unwrap_or(&choice["delta"]);
        let reasoning = [&said["reasoning_content"], &said["reasoning"]]
            .into_iter()
            .find(|value| value.is_string());
        say(reader, Kind::Reasoning, reasoning.unwrap_or(&Value::Null));
        for part in items(&said["content"]) {
            read_part(reader, part);
        }
        for member in ["audio", "images"] {
            if said.get(member).is_some_and(|it| it.is_object() || !items(it).is_empty()) {
                reader.unsupported(member);
            }
        }
        reader.has_refused |= !text(&said["refusal"]).is_empty();
        for value in [&said["content"], &said["refusal"], &choice["text"]] {
            say(reader, Kind::Text, value);
        }
        for (place, call) in (0..).zip(items(&said["tool_calls"])) {
            read_call(reader, call["index"].as_u64().unwrap_or(place), call);
        }
        // Some servers repeat a call in this older member, or send it empty.
        let legacy = &said["function_call"];
        if items(&said["tool_calls"]).is_empty()
            && !(text(&legacy["name"]).is_empty() && text(&legacy["arguments"]).is_empty())
        {
            if !reader.is_translating() {
                reader.unsupported("function_call");
            }
            read_call(reader, 0, &json!({"function": legacy}));
        }
        reader.stop(&choice["finish_reason"]);
    }
    reader.usage(chunk.pointer("/x_groq/usage").unwrap_or(&chunk["usage"]));
}

fn read_part(reader: &mut Reader, part: &Value) {
    match text(&part["type"]) {
        "" | "text" | "output_text" | "thinking" => {}
        // A citation of Mistral.
        "reference" => {}
        other => reader.unsupported(other),
    }
    // Guards and budgets must see the text of any type of part.
    say(reader, Kind::Reasoning, &part["thinking"]);
    for thought in items(&part["thinking"]) {
        say(reader, Kind::Reasoning, &thought["text"]);
    }
    say(reader, Kind::Text, part.get("text").unwrap_or(part));
}

fn say(reader: &mut Reader, kind: Kind, value: &Value) {
    if text(value).is_empty() {
        return;
    }
    if reader.call.is_none() {
        return reader.say(kind, value);
    }
    let text = reader.counted(value);
    match reader.deferred.iter_mut().find(|(_, known)| known.kind == kind) {
        Some((_, known)) => known.text.push_str(&text),
        None => reader.deferred.push((None, Delta::new(kind, text))),
    }
}

/// Pieces of several calls may alternate, which other formats cannot say: only the first call streams. Some servers give all
/// calls one index, so a new id begins a new one.
fn read_call(reader: &mut Reader, index: u64, call: &Value) {
    let (id, function) = (&call["id"], &call["function"]);
    let (name, arguments) = (&function["name"], &function["arguments"]);
    if !matches!(text(&call["type"]), "" | "function") {
        reader.unsupported(text(&call["type"]));
        if reader.is_translating() {
            return;
        }
    }
    let goes_on = |kind: &Kind| {
        text(id).is_empty() || matches!(kind, Kind::Call { id: known, .. } if id == known)
    };
    if let Some(place) = reader
        .deferred
        .iter()
        .rposition(|(known, delta)| *known == Some(index) && goes_on(&delta.kind))
    {
        let (more, name) = (reader.counted(arguments), reader.client_name(text(name).to_owned()));
        if let Some((_, Delta { kind: Kind::Call { name: known, .. }, text: so_far, .. })) =
            reader.deferred.get_mut(place)
        {
            so_far.push_str(&more);
            if known.is_empty() {
                *known = name;
            }
        }
    } else if reader.call_index == index && reader.call.as_ref().is_some_and(goes_on) {
        reader.arguments(arguments);
    } else if reader.call.is_none() && reader.deferred.is_empty() && !text(name).is_empty() {
        reader.call_index = index;
        reader.begin_call(id, name);
        reader.arguments(arguments);
    } else if reader.deferred.len() < DEFERRED_MAX {
        let delta = Delta::new(reader.name_call(id, name), reader.counted(arguments));
        reader.deferred.push((Some(index), delta));
    } else {
        reader
            .fail(Failure::broken(format!("the response has more than {DEFERRED_MAX} tool calls")));
    }
}

fn usage(usage: Usage) -> Value {
    json!({
        "prompt_tokens": usage.input,
        "completion_tokens": usage.output,
        "total_tokens": usage.total(),
        "prompt_tokens_details": {"cached_tokens": usage.cached, "cache_write_tokens": usage.cache_written},
        "completion_tokens_details": {"reasoning_tokens": usage.reasoning},
    })
}

pub(crate) fn whole(progress: &Progress, blocks: &[Delta], created: u64) -> Value {
    let (mut content, mut reasoning, mut calls) = (String::new(), String::new(), Vec::new());
    let mut seals = String::new();
    for Delta { kind, text, seal } in blocks {
        seal::append(&mut seals, seal);
        match kind {
            Kind::Text => content.push_str(text),
            Kind::Reasoning => reasoning.push_str(text),
            Kind::Call { id, name } => calls.push(json!({"id": format!("{id}{}", std::mem::take(&mut seals)), "type": "function", "function": {"name": name, "arguments": text}})),
        }
    }
    let content = Some(content).filter(|content| !content.is_empty() || calls.is_empty());
    let mut message = json!({"role": "assistant", "content": content});
    if !reasoning.is_empty() {
        set(&mut message, "reasoning_content", reasoning);
    }
    if !calls.is_empty() {
        set(&mut message, "tool_calls", calls);
    }
    json!({
        "id": progress.id,
        "object": "chat.completion",
        "created": created,
        "model": progress.model,
        "choices": [{"index": 0, "message": message, "finish_reason": progress.stop.map(Stop::name), "logprobs": null}],
        "usage": usage(progress.usage()),
    })
}

fn chunk(writer: &Writer, progress: &Progress, choices: Vec<Value>) -> Value {
    let mut chunk = json!({"id": progress.id, "object": "chat.completion.chunk", "created": writer.created, "model": progress.model});
    set(&mut chunk, "choices", choices);
    chunk
}

fn write_choice(writer: &mut Writer, progress: &Progress, mut delta: Value, stop: Option<Stop>) {
    if writer.begins() {
        set(&mut delta, "role", "assistant");
    }
    let choice = json!({"index": 0, "delta": delta, "finish_reason": stop.map(Stop::name)});
    writer.event(&chunk(writer, progress, vec![choice]));
}

pub(crate) fn write_delta(writer: &mut Writer, progress: &Progress, delta: &Delta) {
    let Delta { kind, text, seal } = delta;
    seal::append(&mut writer.seals, seal);
    let delta = match kind {
        Kind::Reasoning if text.is_empty() => return,
        Kind::Text => json!({"content": text}),
        Kind::Reasoning => json!({"reasoning_content": text}),
        Kind::Call { .. } if writer.open.as_ref() == Some(kind) => {
            json!({"tool_calls": [{"index": writer.count - 1, "function": {"arguments": text}}]})
        }
        Kind::Call { id, name } => {
            writer.open = Some(kind.clone());
            writer.count += 1;
            let id = format!("{id}{}", std::mem::take(&mut writer.seals));
            json!({"tool_calls": [{"index": writer.count - 1, "id": id, "type": "function", "function": {"name": name, "arguments": text}}]})
        }
    };
    write_choice(writer, progress, delta, None);
}

pub(crate) fn write_end(writer: &mut Writer, progress: &Progress) {
    write_choice(writer, progress, json!({}), progress.stop);
    if !writer.lacks_usage {
        let mut last = chunk(writer, progress, Vec::new());
        set(&mut last, "usage", usage(progress.usage()));
        writer.event(&last);
    }
    writer.out.extend_from_slice(b"data: [DONE]\n\n");
}
