//! Requests for responses.

use serde_json::Value;

use crate::failure::Failure;
use crate::json::{items, text};
use crate::prompt::{Output, Part, Prompt, refuse, thinking_of};

const KNOWN: &str = "input instructions background conversation include max_output_tokens max_tool_calls parallel_tool_calls \
    previous_response_id prompt prompt_cache_key prompt_cache_retention reasoning safety_identifier store stream_options text \
    top_logprobs truncation user";

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    refuse(body, &["background", "conversation", "previous_response_id", "prompt"])?;
    let mut prompt = Prompt {
        system: Part::read(&body["instructions"])?,
        thinking: body.pointer("/reasoning/effort").and_then(thinking_of),
        output: body.pointer("/text/format").map(Output::read).unwrap_or_default(),
        ..Prompt::new(body, KNOWN)?
    };
    if body["input"].is_string() {
        prompt.add("user", Part::read(&body["input"])?)?;
    }
    for item in items(&body["input"]) {
        let id = text(&item["call_id"]);
        match text(&item["type"]) {
            "" | "message" => prompt.add(text(&item["role"]), Part::read(&item["content"])?)?,
            "function_call" => prompt.add(
                "assistant",
                vec![Part::Call { id, name: text(&item["name"]), arguments: &item["arguments"] }],
            )?,
            "function_call_output" => prompt.add(
                "user",
                vec![Part::Result { id, parts: Part::read(&item["output"])?, is_error: false }],
            )?,
            "reasoning" => {}
            other => return Err(Failure::untranslatable(&format!("an item of type `{other}`"))),
        }
    }
    Ok(prompt)
}
