//! Answers of `generateContent`; each event of a stream looks like a whole one.

use serde_json::Value;

use crate::json::items;
use crate::reader::{Kind, Reader, Stop};

pub(crate) fn read(reader: &mut Reader, answer: &Value) {
    reader.identify(&answer["responseId"], &answer["modelVersion"]);
    if let Some(candidate) = items(&answer["candidates"]).first() {
        for part in candidate.pointer("/content/parts").map(items).unwrap_or_default() {
            reader.say(
                if part["thought"] == true { Kind::Reasoning } else { Kind::Text },
                &part["text"],
            );
            if let Some(call) = part.get("functionCall") {
                reader.begin_call(&call["id"], &call["name"]);
                reader.arguments(&call["args"]);
            }
        }
        reader.stop(&candidate["finishReason"]);
    }
    if answer.pointer("/promptFeedback/blockReason").is_some() {
        reader.progress.stop = Some(Stop::Refusal);
    }
    reader.usage(answer.get("usageMetadata").unwrap_or(&answer["usage"]));
}
