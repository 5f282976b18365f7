//! What an event of a stream adds to which text, and which texts it ends, in any format.

use serde_json::Value;

use super::text::{REASONING_LISTS, has_signed_item, is_signed};
use crate::json::{items, text};

/// Texts that grow side by side; further ones are judged together.
const CHANNELS_MAX: u64 = 128;
/// Members of a choice in chat completions, and whether a signature can cover them.
const CHAT_MEMBERS: [(&str, bool); 9] = [
    ("delta/reasoning_content", false),
    ("delta/reasoning", false),
    ("delta/reasoning_details/0/text", true),
    ("delta/reasoning_details/0/summary", true),
    ("delta/thinking_blocks/0/thinking", true),
    ("delta/content", false),
    ("delta/content/0/text", false),
    ("delta/refusal", false),
    ("text", false),
];

/// A text that deltas add to: that of a choice, or the arguments of one of its calls.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) choice: u64,
    /// Some servers tell their reasoning in two members at once.
    member: &'static str,
    pub(super) call: Option<u64>,
    pub(super) may_be_signed: bool,
}

/// Where an event may have more text, as JSON pointers.
pub(super) fn deltas(data: &Value) -> Vec<(Key, String)> {
    if let Some(choices) = data["choices"].as_array() {
        return choices
            .iter()
            .enumerate()
            .flat_map(|(number, choice)| of_choice(number, choice))
            .collect();
    }
    if let Some(candidates) = data["candidates"].as_array() {
        return candidates
            .iter()
            .enumerate()
            .flat_map(|(number, one)| of_candidate(number, one))
            .collect();
    }
    let (plain, reasoning) = (Key::default(), Key { may_be_signed: true, ..Key::default() });
    let places: &[_] = if is_about_reasoning(data) {
        // The Responses API repeats a text when it is done, still ahead of the item that has the signature.
        let repeated = Key { member: "repeated", ..reasoning };
        &[(reasoning, "/delta"), (repeated, "/text"), (repeated, "/part/text")]
    } else {
        &[
            (plain, "/delta"),
            (plain, "/delta/text"),
            (plain, "/delta/partial_json"),
            (plain, "/content_block/text"),
            (reasoning, "/delta/thinking"),
            (reasoning, "/content_block/thinking"),
        ]
    };
    places.iter().map(|(key, pointer)| (*key, (*pointer).to_owned())).collect()
}

fn at<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

fn is_about_reasoning(data: &Value) -> bool {
    text(&data["type"]).starts_with("response.reasoning")
        || at(data, "/part/type") == "reasoning_text"
}

fn of_choice(number: usize, choice: &Value) -> impl Iterator<Item = (Key, String)> {
    let key = Key { choice: index(choice), ..Key::default() };
    let texts = CHAT_MEMBERS.into_iter().map(move |(member, may_be_signed)| {
        (Key { member, may_be_signed, ..key }, format!("/choices/{number}/{member}"))
    });
    let calls =
        items(at(choice, "/delta/tool_calls")).iter().enumerate().map(move |(place, call)| {
            let pointer = format!("/choices/{number}/delta/tool_calls/{place}/function/arguments");
            (Key { call: Some(index(call)), ..key }, pointer)
        });
    texts.chain(calls)
}

fn of_candidate(number: usize, candidate: &Value) -> impl Iterator<Item = (Key, String)> {
    parts(candidate).iter().enumerate().map(move |(place, part)| {
        let key = Key {
            choice: index(candidate),
            may_be_signed: part["thought"] == true,
            ..Key::default()
        };
        (key, format!("/candidates/{number}/content/parts/{place}/text"))
    })
}

fn parts(candidate: &Value) -> &[Value] {
    items(at(candidate, "/content/parts"))
}

fn index(of: &Value) -> u64 {
    of["index"].as_u64().unwrap_or(0).min(CHANNELS_MAX)
}

/// The entries of an event for one choice, in chat completions or Gemini's format.
fn entries(data: &Value, choice: u64) -> impl Iterator<Item = &Value> {
    items(&data["choices"])
        .iter()
        .chain(items(&data["candidates"]))
        .filter(move |entry| index(entry) == choice)
}

fn is_finished(entry: &Value) -> bool {
    !text(&entry["finish_reason"]).is_empty() || !text(&entry["finishReason"]).is_empty()
}

/// True if no text of a choice continues after this event.
pub(super) fn ends_text(data: &Value, choice: u64) -> bool {
    let last_word = text(&data["type"]).rsplit(['.', '_']).next();
    matches!(last_word, Some("stop" | "done" | "completed" | "incomplete" | "error"))
        || entries(data, choice).any(is_finished)
}

/// If the event ends the reasoning of a choice: whether that reasoning is signed.
pub(super) fn ends_reasoning(data: &Value, choice: u64) -> Option<bool> {
    let is_signed_block = |block: &Value| block.as_object().is_some_and(is_signed);
    if let Some(entry) = entries(data, choice).next() {
        let delta = &entry["delta"];
        let has_signature = REASONING_LISTS.iter().any(|list| has_signed_item(&delta[list]))
            || parts(entry).iter().any(is_signed_block);
        let has_output = !text(&delta["content"]).is_empty()
            || !items(&delta["tool_calls"]).is_empty()
            || parts(entry).iter().any(|part| part["thought"] != true);
        return (has_signature || has_output || is_finished(entry)).then_some(has_signature);
    }
    match text(&data["type"]) {
        "content_block_delta" => (!text(at(data, "/delta/signature")).is_empty()).then_some(true),
        "content_block_start" => is_signed_block(&data["content_block"]).then_some(true),
        "response.output_item.done" => Some(is_signed_block(&data["item"])),
        _ => (ends_text(data, choice) && !is_about_reasoning(data)).then_some(false),
    }
}
