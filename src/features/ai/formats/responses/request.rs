//! Requests for responses.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::chat::request::user_id;
use crate::content::{PDF, available, unsupported};
use crate::failure::Failure;
use crate::json::{compact, items, printed, text};
use crate::model::{Effort, Model, Reasoning, Thinking};
use crate::prompt::{Output, Part, Prompt, Turn, joined, refuse};
use crate::seal::{self, Signer};
use crate::tool::{FREE_FORM_INPUT, TOOL_SEARCH, ToolChoice, digest, function_name};

/// The members of the format, beside those that all formats have.
pub(crate) const MEMBERS: &str = "input instructions access_programs background background_options client_metadata context_management conversation \
    include max_output_tokens max_tool_calls moderation parallel_tool_calls previous_response_id prompt prompt_cache_key prompt_cache_options \
    prompt_cache_retention reasoning safety_identifier storage_routing store stream_options text top_logprobs truncation user";
/// Limits of the API.
pub const OUTPUT_TOKENS_MIN: u64 = 16;
const ID_BYTES_MAX: usize = 64;

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["background", "conversation", "previous_response_id", "prompt"])?;
    let mut prompt = Prompt {
        system: Part::read(&body["instructions"])?,
        thinking: body.pointer("/reasoning/effort").and_then(Thinking::named),
        output: body.pointer("/text/format").map(Output::read).transpose()?.unwrap_or_default(),
        ..Prompt::new(body, MEMBERS)?
    };
    if body["input"].is_string() {
        prompt.add("user", Part::read(&body["input"])?)?;
    }
    for item in items(&body["input"]) {
        read_item(&mut prompt, item)?;
    }
    Ok(prompt)
}

fn read_item<'a>(prompt: &mut Prompt<'a>, item: &'a Value) -> Result<(), Failure> {
    let call = |arguments| Part::Call {
        id: seal::bare(text(&item["call_id"])).into(),
        name: function_name(item["namespace"].as_str(), text(&item["name"])),
        arguments,
    };
    match text(&item["type"]) {
        "" | "message" => prompt.add(text(&item["role"]), Part::read(&item["content"])?),
        "function_call" => prompt.add("assistant", vec![call(Cow::Borrowed(&item["arguments"]))]),
        "custom_tool_call" => {
            prompt.add("assistant", vec![call(Cow::Owned(json!({FREE_FORM_INPUT: item["input"]})))])
        }
        "function_call_output" | "custom_tool_call_output" => prompt
            .add("user", vec![Part::result(&item["call_id"], Part::read(&item["output"])?, false)]),
        "reasoning" => {
            let parts = items(&item["summary"]).iter().chain(items(&item["content"]));
            let reasoning: String = parts.map(|part| text(&part["text"])).collect();
            let thought =
                Part::thought(reasoning.into(), text(&item["encrypted_content"]), Signer::OpenAi);
            prompt.add("assistant", vec![thought])
        }
        "additional_tools" => prompt.tools.read(&item["tools"]).map(drop),
        "tool_search_call" | "tool_search_output" => read_search(prompt, item),
        "agent_message" => {
            let heading = format!("Message from the agent `{}`:", text(&item["author"]));
            prompt.add("user", vec![Part::Text(heading.into())])?;
            prompt.add("user", Part::read(&item["content"])?)
        }
        "current_time_reminder" => {
            let reminder = format!("The current time is {}.", text(&item["current_time"]));
            prompt.add("user", vec![Part::System(reminder)])
        }
        // What a hosted tool has found is in the message that follows it.
        "web_search_call" | "file_search_call" => Ok(()),
        other => Err(Failure::untranslatable(&format!("an item of type `{other}`"))),
    }
}

/// The tools that a search has found are offered with the others. The client's own search is a call of a function.
fn read_search<'a>(prompt: &mut Prompt<'a>, item: &'a Value) -> Result<(), Failure> {
    let (found, id) = (prompt.tools.read(&item["tools"])?, &item["call_id"]);
    if item["execution"] == "server" || !id.is_string() {
        return Ok(());
    }
    if item["type"] == "tool_search_call" {
        let (id, arguments) = (seal::bare(text(id)).into(), Cow::Borrowed(&item["arguments"]));
        return prompt
            .add("assistant", vec![Part::Call { id, name: TOOL_SEARCH.into(), arguments }]);
    }
    let mut parts: Vec<Part<'a>> = found.iter().map(|name| available(name)).collect();
    if parts.is_empty() {
        parts.push(Part::Text("No tools were found.".into()));
    }
    prompt.add("user", vec![Part::result(id, parts, false)])
}

/// The client holds the conversation, so the provider stores nothing, and returns its reasoning encrypted.
pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<Value, Failure> {
    let mut input = Vec::new();
    for turn in &prompt.turns {
        write_turn(turn, model, &mut input)?;
    }
    // Unlike the other formats, this one defaults to strict functions.
    let tools = prompt.tools.functions.iter().map(|tool| {
        compact(json!({"type": "function", "name": tool.name, "description": tool.description, "parameters": tool.schema, "strict": tool.strict == Some(true)}))
    });
    let choice = prompt.choice().map(|choice| match choice {
        ToolChoice::Auto => json!("auto"),
        ToolChoice::Any => json!("required"),
        ToolChoice::None => json!("none"),
        ToolChoice::Named(name) => json!({"type": "function", "name": name}),
    });
    let format = match &prompt.output {
        Output::Text => None,
        Output::Json => Some(json!({"type": "json_object"})),
        Output::Schema { schema, strict } => Some(
            json!({"type": "json_schema", "name": "answer", "schema": schema, "strict": *strict == Some(true)}),
        ),
    };
    let effort = model.effort(prompt.thinking);
    let samples = model.samples(prompt.samples, effort > Some(Effort::None));
    Ok(json!({
        "model": model.name,
        "instructions": (!prompt.system.is_empty()).then(|| joined(&prompt.system)),
        "input": input,
        "tools": tools.collect::<Value>(),
        "tool_choice": choice,
        "parallel_tool_calls": prompt.parallel_tools.filter(|_| prompt.has_tools()),
        "max_output_tokens": prompt.output_max.map(|tokens| model.output_max(tokens).max(OUTPUT_TOKENS_MIN)),
        "temperature": samples.temperature,
        "top_p": samples.top_p,
        "safety_identifier": prompt.user.map(user_id),
        "prompt_cache_key": prompt.cache_key,
        // Summaries are not requested: OpenAI rejects that for organizations that it has not verified.
        "reasoning": effort.map(|effort| json!({"effort": effort})),
        "include": (model.reasoning != Reasoning::None).then_some(["reasoning.encrypted_content"]),
        "text": format.map(|format| json!({"format": format})),
        "store": false,
        "stream": prompt.streams.then_some(true),
    }))
}

fn write_turn(turn: &Turn<'_>, model: &Model, input: &mut Vec<Value>) -> Result<(), Failure> {
    let call_id = |id: &str| if id.len() > ID_BYTES_MAX { digest(id) } else { id.to_owned() };
    for part in &turn.parts {
        let item = match part {
            Part::CacheMarker(_) => continue,
            Part::Thought { seal, .. } => {
                let own = seal
                    .as_ref()
                    .filter(|seal| seal.signer == Signer::OpenAi && seal.account == model.account);
                let Some(seal) = own else { continue };
                json!({"type": "reasoning", "summary": [], "encrypted_content": seal.signature})
            }
            Part::System(text) => json!({"role": "developer", "content": text}),
            Part::Text(text) if turn.is_model => json!({"role": "assistant", "content": text}),
            Part::Call { id, name, arguments } => {
                json!({"type": "function_call", "call_id": call_id(id), "name": name, "arguments": printed(arguments)})
            }
            Part::Result { id, parts, is_error } => {
                let output: Value = if parts.iter().any(Part::is_media) {
                    let error = is_error.then(|| Part::Text("Error:".into()));
                    error
                        .iter()
                        .chain(parts)
                        .filter_map(|part| content(part).transpose())
                        .collect::<Result<_, _>>()?
                } else {
                    format!("{}{}", if *is_error { "Error: " } else { "" }, joined(parts)).into()
                };
                json!({"type": "function_call_output", "call_id": call_id(id), "output": output})
            }
            Part::Text(_) | Part::Data { .. } | Part::Link { .. } => {
                let open = input.last_mut().filter(|last| last["role"] == "user");
                if let Some(Value::Array(parts)) = open.and_then(|last| last.get_mut("content")) {
                    parts.extend(content(part)?);
                    continue;
                }
                json!({"role": "user", "content": [content(part)?]})
            }
        };
        input.push(item);
    }
    Ok(())
}

fn content(part: &Part<'_>) -> Result<Option<Value>, Failure> {
    Ok(Some(match part {
        Part::Text(text) => json!({"type": "input_text", "text": text}),
        Part::Link { url, is_image: true } => {
            json!({"type": "input_image", "image_url": url, "detail": "auto"})
        }
        Part::Link { url, .. } => json!({"type": "input_file", "file_url": url}),
        Part::Data { media_type, data } => {
            let url = format!("data:{media_type};base64,{data}");
            match media_type.split('/').next() {
                Some("image") => json!({"type": "input_image", "image_url": url, "detail": "auto"}),
                _ if *media_type != PDF => return Err(unsupported(media_type)),
                _ => json!({"type": "input_file", "filename": "document.pdf", "file_data": url}),
            }
        }
        Part::System(_)
        | Part::Thought { .. }
        | Part::CacheMarker(_)
        | Part::Call { .. }
        | Part::Result { .. } => return Ok(None),
    }))
}
