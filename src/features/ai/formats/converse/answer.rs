//! Responses of Converse. An event of a stream is an object whose only member has the event's name; see `frames`.

use serde_json::{Value, json};

use crate::json::{items, text};
use crate::reader::{Kind, Reader};
use crate::seal::Signer;

pub(crate) fn read(reader: &mut Reader, event: &Value) {
    reader.identify_by_gateway();
    let whole = event.pointer("/output/message/content").map_or_default(items);
    let streamed = ["/contentBlockStart/start", "/contentBlockDelta/delta"].into_iter();
    for block in whole.iter().chain(streamed.filter_map(|place| event.pointer(place))) {
        read_block(reader, block);
    }
    reader.stop(&event.get("messageStop").unwrap_or(event)["stopReason"]);
    let usage = &event.get("metadata").unwrap_or(event)["usage"];
    if usage.is_object() {
        // Like Anthropic, it counts the three parts of a prompt separately.
        reader.usage(&json!({
            "input_tokens": usage["inputTokens"],
            "cache_read_input_tokens": usage["cacheReadInputTokens"],
            "cache_creation_input_tokens": usage["cacheWriteInputTokens"],
            "output_tokens": usage["outputTokens"],
        }));
    }
}

fn read_block(reader: &mut Reader, block: &Value) {
    for (kind, value) in block.as_object().into_iter().flatten().filter(|(_, it)| !it.is_null()) {
        match kind.as_str() {
            "text" => reader.say(Kind::Text, value),
            "citationsContent" => {
                for cited in items(&value["content"]) {
                    reader.say(Kind::Text, &cited["text"]);
                }
            }
            "reasoningContent" => {
                let thought = value.get("reasoningText").unwrap_or(value);
                reader.say(Kind::Reasoning, &thought["text"]);
                reader.sign(Signer::Converse, text(&thought["signature"]));
                reader.sign(Signer::ConverseRedacted, text(&value["redactedContent"]));
            }
            // Bedrock runs this call itself. Its arguments must not be added to the client's call before it.
            "toolUse" if value["type"] == "server_tool_use" => reader.end_call(),
            "toolUse" => {
                if value["name"].is_string() {
                    reader.begin_call(&value["toolUseId"], &value["name"]);
                }
                reader.arguments(&value["input"]);
            }
            "toolResult" | "searchResult" | "citation" | "cachePoint" => {}
            other => reader.unsupported(other),
        }
    }
}
