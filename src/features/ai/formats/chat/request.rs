//! Requests for chat completions.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::content::{PDF, unsupported};
use crate::failure::Failure;
use crate::json::{compact, items, printed, set, text};
use crate::model::{Effort, Model, Thinking};
use crate::prompt::{Output, Part, Prompt, Turn, joined, refuse, system_as_text};
use crate::seal;
use crate::tool::{FREE_FORM_INPUT, ToolChoice, digest};

/// The members of chat completions, beside those that all formats have.
pub(crate) const MEMBERS: &str = "messages audio frequency_penalty function_call functions logit_bias logprobs max_completion_tokens max_tokens \
    modalities moderation n parallel_tool_calls prediction presence_penalty prompt_cache_key prompt_cache_options prompt_cache_retention \
    reasoning_effort response_format safety_identifier seed stop store stream_options top_logprobs user verbosity web_search_options";
/// For a model that needs its reasoning back, where the client has none of it.
pub(crate) const NO_REASONING: &str = " ";
/// Limits of the API.
const ID_BYTES_MAX: usize = 40;
const USER_BYTES_MAX: usize = 64;

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["audio", "functions", "logprobs", "web_search_options"])?;
    if body["n"].as_u64() > Some(1) {
        return Err(Failure::untranslatable("`n` above 1"));
    }
    if items(&body["modalities"]).iter().any(|kind| kind != "text") {
        return Err(Failure::untranslatable("output other than text"));
    }
    let mut prompt = Prompt {
        seed: body["seed"].as_i64(),
        stop: items(&body["stop"])
            .iter()
            .chain([&body["stop"]])
            .filter_map(Value::as_str)
            .collect(),
        thinking: Thinking::named(&body["reasoning_effort"]),
        output: Output::read(&body["response_format"])?,
        ..Prompt::new(body, MEMBERS)?
    };
    for message in items(&body["messages"]) {
        let (mut role, mut parts) = (text(&message["role"]), read_parts(message)?);
        if role == "tool" {
            (role, parts) = ("user", vec![Part::result(&message["tool_call_id"], parts, false)]);
        }
        Part::mark(&mut parts, message);
        prompt.add(role, parts)?;
    }
    Ok(prompt)
}

fn read_parts(message: &Value) -> Result<Vec<Part<'_>>, Failure> {
    refuse(message, &["audio", "function_call"])?;
    let calls = items(&message["tool_calls"]);
    let seals = calls.iter().flat_map(|call| seal::attached(text(&call["id"])));
    let mut parts: Vec<_> = seals
        .map(|seal| Part::Thought { text: seal.text.clone().into(), seal: Some(seal) })
        .collect();
    if let Some(reasoning) = message["reasoning_content"].as_str().filter(|_| parts.is_empty()) {
        parts.push(Part::Thought { text: reasoning.into(), seal: None });
    }
    parts.extend(Part::read(&message["content"])?);
    parts.extend(Part::read(&message["refusal"])?);
    for call in calls {
        let (function, custom) = (&call["function"], &call["custom"]);
        let (name, arguments) = match text(&call["type"]) {
            "" | "function" => (&function["name"], Cow::Borrowed(&function["arguments"])),
            "custom" => (&custom["name"], Cow::Owned(json!({FREE_FORM_INPUT: custom["input"]}))),
            other => return Err(unsupported(other)),
        };
        let id = seal::bare(text(&call["id"])).into();
        parts.push(Part::Call { id, name: text(name).into(), arguments });
        Part::mark(&mut parts, call);
    }
    Ok(parts)
}

/// The id of a call in a form that `model` accepts, also if another provider has made it.
pub(crate) fn call_id<'a>(id: &'a str, model: &Model) -> Cow<'a, str> {
    let id = seal::bare(id);
    let is_short = id.len() == 9 && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if (model.short_call_ids && !is_short) || (model.strict_parameters && id.len() > ID_BYTES_MAX) {
        digest(id).into()
    } else {
        id.into()
    }
}

/// Anthropic allows far longer user ids than this format.
pub(crate) fn user_id(user: &str) -> Cow<'_, str> {
    if user.len() > USER_BYTES_MAX { digest(user).into() } else { user.into() }
}

pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<Value, Failure> {
    let mut messages = Vec::new();
    if !prompt.system.is_empty() {
        let parts: Vec<_> = prompt.system.iter().collect();
        messages.push(json!({"role": "system", "content": content(&parts, model)?}));
    }
    for turn in &prompt.turns {
        write_turn(turn, model, &mut messages)?;
    }
    let tools = prompt.tools.functions.iter().map(|tool| {
        let function = json!({"name": tool.name, "description": tool.description, "parameters": tool.schema, "strict": tool.strict});
        json!({"type": "function", "function": compact(function)})
    });
    let choice = prompt.choice().map(|choice| match choice {
        ToolChoice::Auto => json!("auto"),
        ToolChoice::Any => json!("required"),
        ToolChoice::None => json!("none"),
        ToolChoice::Named(name) => json!({"type": "function", "function": {"name": name}}),
    });
    let format = match &prompt.output {
        Output::Text => Value::Null,
        Output::Json => json!({"type": "json_object"}),
        Output::Schema { schema, strict } => {
            json!({"type": "json_schema", "json_schema": compact(json!({"name": "answer", "schema": schema, "strict": strict}))})
        }
    };
    let effort = model.effort(prompt.thinking);
    let samples = model.samples(prompt.samples, effort > Some(Effort::None));
    let mut request = json!({
        "model": model.name,
        "messages": messages,
        "tools": tools.collect::<Value>(),
        "tool_choice": choice,
        "parallel_tool_calls": prompt.parallel_tools.filter(|_| prompt.has_tools()),
        "temperature": samples.temperature,
        "top_p": samples.top_p,
        "stop": prompt.stop,
        "user": prompt.user.map(user_id),
        "reasoning_effort": effort,
        "response_format": format,
        "stream": prompt.streams.then_some(true),
        "stream_options": prompt.streams.then(|| json!({"include_usage": true})),
    });
    let output_max = prompt.output_max.map(|tokens| model.output_max(tokens));
    set(&mut request, model.chat_output_limit(), output_max);
    Ok(request)
}

fn write_turn(turn: &Turn<'_>, model: &Model, messages: &mut Vec<Value>) -> Result<(), Failure> {
    let (mut said, mut calls, mut reasoning) = (Vec::new(), Vec::new(), String::new());
    let mut system = Vec::new();
    let mut remaining = turn.parts.iter().peekable();
    while let Some(part) = remaining.next() {
        match part {
            Part::Call { id, name, arguments } => {
                calls.push(json!({"id": call_id(id, model), "type": "function", "function": {"name": name, "arguments": printed(arguments)}}));
            }
            Part::Result { id, parts, is_error } => {
                let text = format!("{}{}", if *is_error { "Error: " } else { "" }, joined(parts));
                let text = Part::Text(text.into());
                let marker = remaining.next_if(|it| matches!(it, Part::CacheMarker(_)));
                let content =
                    content(&[&text].into_iter().chain(marker).collect::<Vec<_>>(), model)?;
                messages.push(
                    json!({"role": "tool", "tool_call_id": call_id(id, model), "content": content}),
                );
                // A tool's message holds text alone.
                said.extend(parts.iter().filter(|part| part.is_media()));
            }
            Part::Thought { text, .. } => reasoning.push_str(text),
            Part::System(text) if model.late_system_messages => {
                system.push(json!({"role": "system", "content": text}));
            }
            Part::CacheMarker(_) if said.is_empty() => {}
            Part::Text(_)
            | Part::System(_)
            | Part::CacheMarker(_)
            | Part::Data { .. }
            | Part::Link { .. } => said.push(part),
        }
    }
    if !said.is_empty() || !calls.is_empty() {
        let content = if said.is_empty() { Value::Null } else { content(&said, model)? };
        let mut message =
            json!({"role": if turn.is_model { "assistant" } else { "user" }, "content": content});
        if model.reasoning_content && turn.is_model && !(calls.is_empty() && reasoning.is_empty()) {
            let reasoning = if reasoning.is_empty() { NO_REASONING } else { &reasoning };
            set(&mut message, "reasoning_content", reasoning);
        }
        if !calls.is_empty() {
            set(&mut message, "tool_calls", calls);
        }
        messages.push(message);
    }
    messages.extend(system);
    Ok(())
}

/// One string where that loses nothing, because some servers accept nothing else.
fn content(parts: &[&Part<'_>], model: &Model) -> Result<Value, Failure> {
    let mut blocks: Vec<Value> = Vec::new();
    for part in parts {
        match (part, blocks.last_mut()) {
            (Part::CacheMarker(marker), Some(last)) if model.cache_markers => {
                set(last, "cache_control", (*marker).clone());
            }
            (Part::CacheMarker(_) | Part::Thought { .. }, _) => {}
            (part, _) => blocks.push(write_part(part)?),
        }
    }
    if blocks.iter().any(|block| block["type"] != "text" || block.get("cache_control").is_some()) {
        return Ok(blocks.into());
    }
    Ok(blocks.iter().map(|block| text(&block["text"])).collect::<Vec<_>>().join("\n\n").into())
}

fn write_part(part: &Part<'_>) -> Result<Value, Failure> {
    Ok(match part {
        Part::Text(text) => json!({"type": "text", "text": text}),
        Part::System(text) => json!({"type": "text", "text": system_as_text(text)}),
        Part::Link { url, is_image: true } => {
            json!({"type": "image_url", "image_url": {"url": url}})
        }
        Part::Link { .. } => return Err(Failure::untranslatable("a document given by URL")),
        Part::Data { media_type, data } => {
            let url = format!("data:{media_type};base64,{data}");
            match media_type.split_once('/') {
                Some(("image", _)) => json!({"type": "image_url", "image_url": {"url": url}}),
                Some(("audio", format)) => {
                    let format =
                        if format == "mpeg" { "mp3" } else { format.trim_start_matches("x-") };
                    json!({"type": "input_audio", "input_audio": {"data": data, "format": format}})
                }
                _ if *media_type != PDF => return Err(unsupported(media_type)),
                _ => {
                    json!({"type": "file", "file": {"filename": "document.pdf", "file_data": url}})
                }
            }
        }
        Part::Thought { .. } | Part::CacheMarker(_) | Part::Call { .. } | Part::Result { .. } => {
            return Err(Failure::untranslatable("a tool call in a system prompt"));
        }
    })
}
