//! Requests for messages.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::schema::reduced;
use crate::content::{PDF, changed_tool, unsupported};
use crate::failure::Failure;
use crate::fit::SAFE_OUTPUT_TOKENS;
use crate::json::{compact, items, set, text};
use crate::model::{Effort, Model, Reasoning, Samples, THINKING_TOKENS_MIN, Thinking};
use crate::prompt::{Output, Part, Prompt, object_of, refuse, system_as_text};
use crate::seal::Signer;
use crate::tool::{ToolChoice, Tools};

/// The members of the format, beside those that all formats have.
pub(crate) const MEMBERS: &str = "messages max_tokens system stop_sequences thinking output_config output_format cache_control container \
    context_management diagnostics inference_geo mcp_servers speed";

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["compaction", "container", "mcp_servers"])?;
    if body.pointer("/thread/previous_message_id").is_some() {
        return Err(Failure::untranslatable("a stored `thread`"));
    }
    let config = &body["output_config"];
    let mut prompt = Prompt {
        system: Part::read(&body["system"])?,
        stop: items(&body["stop_sequences"]).iter().map(text).collect(),
        user: body.pointer("/metadata/user_id").and_then(Value::as_str),
        parallel_tools: body
            .pointer("/tool_choice/disable_parallel_tool_use")
            .map(|disabled| disabled != true),
        thinking: read_thinking(&body["thinking"], config),
        output: Output::read(config.get("format").unwrap_or(&body["output_format"]))?,
        cache_control: body.get("cache_control").filter(|marker| marker.is_object()),
        ..Prompt::new(body, MEMBERS)?
    };
    let messages = items(&body["messages"]);
    let last_of_user = messages.iter().rposition(|message| message["role"] == "user");
    for (place, message) in messages.iter().enumerate() {
        if let Some(effort) = message.pointer("/output_config/effort").and_then(Thinking::named)
            && prompt.thinking.is_none_or(Thinking::is_on)
        {
            prompt.thinking = Some(effort);
        }
        if message["clear_at"] == "next_user_message" && Some(place) < last_of_user {
            continue;
        }
        prompt.add(text(&message["role"]), Part::read(&message["content"])?)?;
    }
    apply_tool_changes(&mut prompt.tools, messages)?;
    Ok(prompt)
}

/// Other formats have one list of tools, which becomes that at the end of the conversation.
fn apply_tool_changes<'a>(tools: &mut Tools<'a>, messages: &'a [Value]) -> Result<(), Failure> {
    let mut removed = HashSet::new();
    for block in messages.iter().flat_map(|message| items(&message["content"])) {
        let Some(name) = changed_tool(block) else { continue };
        if block["type"] == "tool_removal" {
            removed.insert(name);
        } else if block["type"] == "tool_addition" {
            removed.remove(name);
            if let Some(definition) = block.pointer("/tool/definition") {
                tools.add(definition, None, None)?;
            }
        }
    }
    tools.functions.retain(|tool| !removed.contains(&*tool.name));
    Ok(())
}

pub(crate) fn read_thinking(thinking: &Value, output_config: &Value) -> Option<Thinking> {
    let effort = Thinking::named(&output_config["effort"]);
    match text(&thinking["type"]) {
        "disabled" => Some(Thinking::of_effort(Effort::None)),
        "adaptive" => effort.or(Some(Thinking::of_effort(Effort::High))),
        _ => thinking["budget_tokens"].as_u64().map(Thinking::of_tokens).or(effort),
    }
}

/// The member `thinking` that asks `model` for `wanted` within `output_max`.
pub(crate) fn write_thinking(
    wanted: Option<Thinking>,
    model: &Model,
    output_max: u64,
) -> Option<Value> {
    let tokens = wanted.filter(|wanted| wanted.is_on())?.tokens.min(output_max.saturating_sub(1));
    match model.reasoning {
        Reasoning::None => None,
        Reasoning::Budget => (tokens >= THINKING_TOKENS_MIN)
            .then(|| json!({"type": "enabled", "budget_tokens": tokens})),
        Reasoning::Effort => Some(json!({"type": "adaptive", "display": "summarized"})),
    }
}

/// `output_config.effort`
pub(crate) fn write_effort(wanted: Option<Thinking>, model: &Model) -> Option<Effort> {
    model
        .effort(wanted)
        .filter(|effort| model.reasoning == Reasoning::Effort && *effort != Effort::None)
}

pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<Value, Failure> {
    let tools = prompt.tools.functions.iter().map(|tool| {
        let schema = if tool.strict == Some(true) { reduced(&tool.schema) } else { tool.schema.clone() };
        compact(json!({"name": tool.name, "description": tool.description, "input_schema": schema, "strict": tool.strict, "cache_control": tool.cache_control}))
    });
    let (mut system, mut format) = (blocks(&prompt.system)?, Value::Null);
    match &prompt.output {
        Output::Text => {}
        Output::Json => system
            .push(json!({"type": "text", "text": "Answer with one JSON object and nothing else."})),
        Output::Schema { schema, .. } => {
            format = json!({"type": "json_schema", "schema": reduced(schema)});
        }
    }
    // The limit is required, also for a model that the table lacks.
    let usual =
        SAFE_OUTPUT_TOKENS.saturating_add(prompt.thinking.map_or(0, |thinking| thinking.tokens));
    let output_max = model.output_max(prompt.output_max.unwrap_or(usual));
    let thinking =
        write_thinking(prompt.thinking.filter(|_| may_think(prompt, model)), model, output_max);
    let config = compact(json!({"format": format, "effort": write_effort(prompt.thinking, model)}));
    // A model that thinks accepts no sampling parameters.
    let samples =
        if thinking.is_some() { Samples::default() } else { model.samples(prompt.samples, false) };
    Ok(json!({
        "model": model.name,
        "max_tokens": output_max,
        "system": system,
        "messages": messages(prompt)?,
        "tools": tools.collect::<Value>(),
        "tool_choice": tool_choice(prompt),
        "temperature": samples.temperature.map(|temperature| temperature.min(1.0)),
        "top_p": samples.top_p,
        "top_k": samples.top_k,
        "stop_sequences": prompt.stop,
        "metadata": prompt.user.map(|user| json!({"user_id": user})),
        "thinking": thinking,
        "output_config": (config != json!({})).then_some(config),
        "stream": prompt.streams.then_some(true),
    }))
}

fn messages(prompt: &Prompt<'_>) -> Result<Vec<Value>, Failure> {
    let mut messages = Vec::new();
    for turn in &prompt.turns {
        let mut content = blocks(&turn.parts)?;
        content.sort_by_key(|block| block["type"] != "tool_result");
        if !content.is_empty() {
            messages.push(json!({"role": if turn.is_model { "assistant" } else { "user" }, "content": content}));
        }
    }
    Ok(messages)
}

/// Not with a forced tool. With a budget, a tool loop must also have begun with signed thinking.
fn may_think(prompt: &Prompt<'_>, model: &Model) -> bool {
    let has_result =
        |parts: &[Part<'_>]| parts.iter().any(|part| matches!(part, Part::Result { .. }));
    let tool_loop =
        prompt.turns.iter().rev().take_while(|turn| turn.is_model || has_result(&turn.parts));
    let first = tool_loop.filter(|turn| turn.is_model).last();
    let is_signed = first.is_none_or(|turn| turn.parts.first().and_then(signed).is_some());
    !prompt.choice().is_some_and(ToolChoice::is_forced)
        && (is_signed || model.reasoning == Reasoning::Effort)
}

fn tool_choice(prompt: &Prompt<'_>) -> Option<Value> {
    let is_serial = prompt.parallel_tools == Some(false) && prompt.has_tools();
    let mut choice = match prompt.choice().or(is_serial.then_some(&ToolChoice::Auto))? {
        ToolChoice::None => return Some(json!({"type": "none"})),
        ToolChoice::Auto => json!({"type": "auto"}),
        ToolChoice::Any => json!({"type": "any"}),
        ToolChoice::Named(name) => json!({"type": "tool", "name": name}),
    };
    if is_serial {
        set(&mut choice, "disable_parallel_tool_use", true);
    }
    Some(choice)
}

/// The block of a thought that Anthropic has signed; it rejects all others.
fn signed(part: &Part<'_>) -> Option<Value> {
    let Part::Thought { seal: Some(seal), .. } = part else { return None };
    match seal.signer {
        Signer::Anthropic => {
            Some(json!({"type": "thinking", "thinking": seal.text, "signature": seal.signature}))
        }
        Signer::AnthropicRedacted => {
            Some(json!({"type": "redacted_thinking", "data": seal.signature}))
        }
        Signer::OpenAi | Signer::Gemini | Signer::Converse | Signer::ConverseRedacted => None,
    }
}

/// Ids that other providers have made may have more kinds of characters than Anthropic and Bedrock accept.
pub(crate) fn plain_id(id: &str) -> String {
    id.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-', "_")
}

fn blocks(parts: &[Part<'_>]) -> Result<Vec<Value>, Failure> {
    let kind = |is_image| if is_image { "image" } else { "document" };
    let mut all: Vec<Value> = Vec::new();
    for part in parts {
        let block = match part {
            Part::Text(text) => json!({"type": "text", "text": text}),
            Part::System(text) => json!({"type": "text", "text": system_as_text(text)}),
            Part::Thought { .. } => {
                all.extend(signed(part));
                continue;
            }
            Part::CacheMarker(marker) => {
                if let Some(last) =
                    all.last_mut().filter(|last| !text(&last["type"]).contains("thinking"))
                {
                    set(last, "cache_control", (*marker).clone());
                }
                continue;
            }
            Part::Data { media_type, .. }
                if !media_type.starts_with("image/") && *media_type != PDF =>
            {
                return Err(unsupported(media_type));
            }
            Part::Data { media_type, data } => {
                json!({"type": kind(media_type.starts_with("image/")), "source": {"type": "base64", "media_type": media_type, "data": data}})
            }
            Part::Link { url, is_image } => {
                json!({"type": kind(*is_image), "source": {"type": "url", "url": url}})
            }
            Part::Call { id, name, arguments } => {
                json!({"type": "tool_use", "id": plain_id(id), "name": name, "input": object_of(arguments)})
            }
            Part::Result { id, parts, is_error } => {
                json!({"type": "tool_result", "tool_use_id": plain_id(id), "content": blocks(parts)?, "is_error": is_error.then_some(true)})
            }
        };
        all.push(compact(block));
    }
    Ok(all)
}
