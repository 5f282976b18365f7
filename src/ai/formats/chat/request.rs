//! Requests for chat completions.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::format::Format;
use crate::json::{compact, items, printed, set, text};
use crate::prompt::{
    Output, Part, Prompt, ToolChoice, Turn, effort_of, joined, refuse, thinking_of,
};

const KNOWN: &str = "messages audio frequency_penalty function_call functions logit_bias logprobs max_completion_tokens max_tokens \
    modalities n parallel_tool_calls prediction presence_penalty prompt_cache_key prompt_cache_retention reasoning_effort \
    response_format safety_identifier seed stop store stream_options top_logprobs user verbosity web_search_options";

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["audio", "functions", "logprobs", "web_search_options"])?;
    if body["n"].as_u64() > Some(1) {
        return Err(Failure::untranslatable("`n` above 1"));
    }
    let mut prompt = Prompt {
        seed: body["seed"].as_i64(),
        stop: items(&body["stop"])
            .iter()
            .chain([&body["stop"]])
            .filter_map(Value::as_str)
            .collect(),
        thinking: thinking_of(&body["reasoning_effort"]),
        output: Output::read(&body["response_format"]),
        ..Prompt::new(body, KNOWN)?
    };
    for message in items(&body["messages"]) {
        let mut parts = Part::read(&message["content"])?;
        for call in items(&message["tool_calls"]) {
            let function = &call["function"];
            parts.push(Part::Call {
                id: text(&call["id"]),
                name: text(&function["name"]),
                arguments: &function["arguments"],
            });
        }
        match text(&message["role"]) {
            "tool" => prompt.add(
                "user",
                vec![Part::Result { id: text(&message["tool_call_id"]), parts, is_error: false }],
            )?,
            role => prompt.add(role, parts)?,
        }
    }
    Ok(prompt)
}

pub(crate) fn write(prompt: &Prompt<'_>, model: &str) -> Result<Value, Failure> {
    let mut messages = Vec::new();
    if !prompt.system.is_empty() {
        messages.push(json!({"role": "system", "content": joined(&prompt.system)}));
    }
    for turn in &prompt.turns {
        write_turn(turn, &mut messages)?;
    }
    let tools = prompt.tools.iter().map(|tool| {
        let function = json!({"name": tool.name, "description": tool.description, "parameters": tool.schema, "strict": tool.strict});
        json!({"type": "function", "function": compact(function)})
    });
    let has_tools = !prompt.tools.is_empty();
    let choice = prompt.tool_choice.filter(|_| has_tools).map(|choice| match choice {
        ToolChoice::Auto => json!("auto"),
        ToolChoice::Any => json!("required"),
        ToolChoice::None => json!("none"),
        ToolChoice::Named(name) => json!({"type": "function", "function": {"name": name}}),
    });
    let format = match prompt.output {
        Output::Text => Value::Null,
        Output::Json => json!({"type": "json_object"}),
        Output::Schema { schema, strict } => {
            json!({"type": "json_schema", "json_schema": compact(json!({"name": "answer", "schema": schema, "strict": strict}))})
        }
    };
    let mut request = json!({
        "model": model,
        "messages": messages,
        "tools": tools.collect::<Value>(),
        "tool_choice": choice,
        "parallel_tool_calls": prompt.parallel_tools.filter(|_| has_tools),
        "temperature": prompt.temperature,
        "top_p": prompt.top_p,
        "stop": prompt.stop,
        "user": prompt.user,
        "reasoning_effort": prompt.thinking.filter(|tokens| *tokens > 0).map(effort_of),
        "response_format": format,
        "stream": prompt.streams.then_some(true),
        "stream_options": prompt.streams.then(|| json!({"include_usage": true})),
    });
    set(&mut request, Format::Chat.output_limit(model), prompt.output_max);
    Ok(request)
}

fn write_turn(turn: &Turn<'_>, messages: &mut Vec<Value>) -> Result<(), Failure> {
    let (mut content, mut calls) = (Vec::new(), Vec::new());
    for part in &turn.parts {
        match part {
            Part::Call { id, name, arguments } => {
                calls.push(json!({"id": id, "type": "function", "function": {"name": name, "arguments": printed(arguments)}}));
            }
            Part::Result { id, parts, is_error } => {
                let mark = if *is_error { "Error: " } else { "" };
                messages.push(json!({"role": "tool", "tool_call_id": id, "content": format!("{mark}{}", joined(parts))}));
                // A tool's message holds text alone.
                content.extend(parts.iter().filter(|part| part.is_media()));
            }
            Part::Text { .. } | Part::Data { .. } | Part::Link { .. } => content.push(part),
        }
    }
    let content = match content.as_slice() {
        [] if calls.is_empty() => return Ok(()),
        [] => Value::Null,
        parts if parts.iter().any(|part| part.is_media()) => {
            parts.iter().map(|part| write_part(part)).collect::<Result<_, _>>()?
        }
        _ => joined(&turn.parts).into(),
    };
    let mut message =
        json!({"role": if turn.is_model { "assistant" } else { "user" }, "content": content});
    if !calls.is_empty() {
        set(&mut message, "tool_calls", calls);
    }
    messages.push(message);
    Ok(())
}

fn write_part(part: &Part<'_>) -> Result<Value, Failure> {
    Ok(match part {
        Part::Text { text, .. } => json!({"type": "text", "text": text}),
        Part::Link { url, is_image: true } => {
            json!({"type": "image_url", "image_url": {"url": url}})
        }
        Part::Data { media_type, data } => {
            let url = format!("data:{media_type};base64,{data}");
            match media_type.split_once('/') {
                Some(("image", _)) => json!({"type": "image_url", "image_url": {"url": url}}),
                Some(("audio", format)) => {
                    json!({"type": "input_audio", "input_audio": {"data": data, "format": format}})
                }
                _ => {
                    json!({"type": "file", "file": {"filename": "document.pdf", "file_data": url}})
                }
            }
        }
        Part::Link { .. } | Part::Call { .. } | Part::Result { .. } => {
            return Err(Failure::untranslatable("a document given by URL"));
        }
    })
}
