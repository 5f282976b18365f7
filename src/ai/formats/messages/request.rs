//! Requests for messages.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::{compact, items, set, text};
use crate::prompt::{
    Output, Part, Prompt, THINKING_TOKENS_MIN, ToolChoice, object_of, refuse, thinking_of,
};

const KNOWN: &str = "messages max_tokens system stop_sequences thinking output_config output_format cache_control container \
    context_management inference_geo mcp_servers";
/// `max_tokens` is required; this is what a client gets that names none, beside its thinking.
const OUTPUT_TOKENS: u64 = 4096;

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["container", "mcp_servers"])?;
    let (config, thinking) = (&body["output_config"], &body["thinking"]);
    let mut prompt = Prompt {
        system: Part::read(&body["system"])?,
        stop: items(&body["stop_sequences"]).iter().map(text).collect(),
        user: body.pointer("/metadata/user_id").and_then(Value::as_str),
        parallel_tools: body
            .pointer("/tool_choice/disable_parallel_tool_use")
            .map(|disabled| disabled != true),
        thinking: thinking["budget_tokens"].as_u64().or_else(|| thinking_of(&config["effort"])),
        output: Output::read(config.get("format").unwrap_or(&body["output_format"])),
        ..Prompt::new(body, KNOWN)?
    };
    for message in items(&body["messages"]) {
        prompt.add(text(&message["role"]), Part::read(&message["content"])?)?;
    }
    Ok(prompt)
}

pub(crate) fn write(prompt: &Prompt<'_>, model: &str) -> Result<Value, Failure> {
    let mut messages = Vec::new();
    for turn in &prompt.turns {
        messages.push(json!({"role": if turn.is_model { "assistant" } else { "user" }, "content": blocks(&turn.parts)?}));
    }
    let tools = prompt.tools.iter().map(|tool| {
        compact(json!({"name": tool.name, "description": tool.description, "input_schema": tool.schema, "strict": tool.strict}))
    });
    let (mut system, mut config) = (blocks(&prompt.system)?, Value::Null);
    match prompt.output {
        Output::Text => {}
        Output::Json => system
            .push(json!({"type": "text", "text": "Answer with one JSON object and nothing else."})),
        Output::Schema { schema, .. } => {
            config = json!({"format": {"type": "json_schema", "schema": schema}});
        }
    }
    let output_max = prompt.output_max.unwrap_or(OUTPUT_TOKENS + prompt.thinking.unwrap_or(0));
    let thinking = thinking(prompt, output_max);
    // A model that thinks takes no other sampling than its own.
    let samples = thinking.is_none();
    Ok(json!({
        "model": model,
        "max_tokens": output_max,
        "system": system,
        "messages": messages,
        "tools": tools.collect::<Value>(),
        "tool_choice": tool_choice(prompt),
        "temperature": prompt.temperature.filter(|_| samples).map(|temperature| temperature.min(1.0)),
        "top_p": prompt.top_p.filter(|_| samples),
        "top_k": prompt.top_k.filter(|_| samples),
        "stop_sequences": prompt.stop,
        "metadata": prompt.user.map(|user| json!({"user_id": user})),
        "thinking": thinking.map(|tokens| json!({"type": "enabled", "budget_tokens": tokens})),
        "output_config": config,
        "stream": prompt.streams.then_some(true),
    }))
}

/// None with a forced tool, and none behind a tool's result: that needs the signed thoughts before it, which other formats drop.
fn thinking(prompt: &Prompt<'_>, output_max: u64) -> Option<u64> {
    let is_forced = matches!(prompt.tool_choice, Some(ToolChoice::Any | ToolChoice::Named(_)));
    let goes_on = prompt.turns.last()?.parts.iter().any(|part| matches!(part, Part::Result { .. }));
    let tokens = prompt.thinking?.min(output_max.saturating_sub(1));
    (tokens >= THINKING_TOKENS_MIN && !is_forced && !goes_on).then_some(tokens)
}

fn tool_choice(prompt: &Prompt<'_>) -> Option<Value> {
    let is_serial = prompt.parallel_tools == Some(false);
    let choice = prompt.tool_choice.or(is_serial.then_some(ToolChoice::Auto));
    let mut choice = match choice.filter(|_| !prompt.tools.is_empty())? {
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

fn blocks(parts: &[Part<'_>]) -> Result<Vec<Value>, Failure> {
    let kind = |is_image| if is_image { "image" } else { "document" };
    // Ids that other providers have made may have more kinds of characters than are taken here.
    let plain =
        |id: &str| id.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-', "_");
    let block = |part: &Part<'_>| {
        Ok(compact(match part {
            Part::Text { text, cache_control } => {
                json!({"type": "text", "text": text, "cache_control": cache_control})
            }
            Part::Data { media_type, .. } if media_type.starts_with("audio/") => {
                return Err(Failure::untranslatable("audio"));
            }
            Part::Data { media_type, data } => {
                json!({"type": kind(media_type.starts_with("image/")), "source": {"type": "base64", "media_type": media_type, "data": data}})
            }
            Part::Link { url, is_image } => {
                json!({"type": kind(*is_image), "source": {"type": "url", "url": url}})
            }
            Part::Call { id, name, arguments } => {
                json!({"type": "tool_use", "id": plain(id), "name": name, "input": object_of(arguments)})
            }
            Part::Result { id, parts, .. } => {
                json!({"type": "tool_result", "tool_use_id": plain(id), "content": blocks(parts)?})
            }
        }))
    };
    parts.iter().map(block).collect()
}
