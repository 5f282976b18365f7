//! Masks change text, and nothing that a provider verifies or interprets.

use serde_json::json;

use super::*;
use crate::guard::prose;

/// `TEXT` is masked, `KEPT` is only seen by rules that block, and `OPAQUE` is seen by none.
fn bodies() -> [(Format, Value); 5] {
    let schema = json!({"properties": {"logprobs": {"enum": ["KEPT"]}, "id": {"const": "KEPT"}}});
    let chat = json!({"novel": {"note": "TEXT"}, "response_format": {"json_schema": {"schema": schema}}, "messages": [
        {"name": "TEXT", "signature": "OPAQUE", "content": [{"text": "TEXT"}, {"image_url": {"url": "KEPT"}}, {"image_url": {"url": "data:OPAQUE"}}]},
        {"reasoning_content": "TEXT", "thinking_blocks": [{"thinking": "KEPT", "signature": "OPAQUE"}],
         "reasoning_details": [{"summary": "KEPT"}, {"data": "OPAQUE"}],
         "tool_calls": [{"id": "OPAQUE", "function": {"name": "KEPT", "arguments": "TEXT"}, "extra_content": {"thought_signature": "OPAQUE"}}]},
        {"reasoning_details": [{"text": "TEXT", "signature": null}]},
    ], "tools": [{"function": {"description": "KEPT", "parameters": schema}}]});
    let messages = json!({"system": "TEXT", "tools": [{"input_schema": schema}], "output_config": {"format": schema}, "messages": [{"content": [
        {"type": "thinking", "thinking": "KEPT", "signature": "OPAQUE"},
        {"type": "thinking", "thinking": "TEXT", "signature": ""},
        {"type": "text", "text": "TEXT", "signature": "OPAQUE"},
        {"type": "redacted_thinking", "data": "OPAQUE"},
        {"type": "tool_use", "input": {"id": "TEXT", "tools": ["TEXT"], "type": "thinking", "signature": "TEXT", "logprobs": [1]}},
        {"type": "tool_result", "content": [{"source": {"type": "url", "url": "KEPT"}}, {"source": {"type": "text", "data": "TEXT"}}]},
    ]}]});
    let responses = json!({"instructions": "TEXT", "text": {"format": schema}, "input": [
        {"type": "reasoning", "summary": [{"text": "KEPT"}], "encrypted_content": "OPAQUE"},
        {"type": "reasoning", "summary": [{"text": "TEXT"}], "encrypted_content": null},
        {"content": [{"image_url": "KEPT"}, {"file_url": "KEPT", "file_id": "OPAQUE"}]},
        {"type": "function_call_output", "call_id": "OPAQUE", "output": "TEXT"},
        {"type": "image_generation_call", "result": "OPAQUE"},
    ]});
    let gemini = json!({"systemInstruction": {"parts": [{"text": "TEXT"}]}, "generationConfig": {"responseSchema": schema}, "contents": [{"parts": [
        {"text": "KEPT", "thought": true, "thoughtSignature": "OPAQUE"},
        {"text": "TEXT", "thoughtSignature": "OPAQUE"},
        {"functionCall": {"name": "KEPT", "args": {"id": "TEXT"}}, "thoughtSignature": "OPAQUE"},
        {"functionResponse": {"name": "KEPT", "response": {"data": "TEXT"}}},
        {"inlineData": {"data": "OPAQUE"}}, {"fileData": {"fileUri": "KEPT"}},
    ]}], "tools": [{"functionDeclarations": [{"parameters": schema}]}]});
    let embeddings = json!({"model": "OPAQUE", "input": ["TEXT"]});
    [
        (Format::Chat, chat),
        (Format::Messages, messages),
        (Format::Responses, responses),
        (Format::Gemini, gemini),
        (Format::Embeddings, embeddings),
    ]
}

fn filled(body: &Value, text: &str) -> Value {
    body.to_string()
        .replace("TEXT", text)
        .replace("KEPT", CARD)
        .replace("OPAQUE", CARD)
        .parse()
        .unwrap()
}

#[test]
fn masks_change_only_text() {
    for (format, body) in bodies() {
        let masked = checked(&masking(&["CREDIT_CARD"]), &filled(&body, CARD), format);
        assert_eq!(masked, Ok(filled(&body, STARS)), "{format:?}");
    }
}

#[test]
fn rules_that_block_and_judges_see_all_that_is_readable() {
    let blocking = rules(&["CREDIT_CARD"], None);
    for (format, body) in bodies() {
        let template = body.to_string();
        for (mark, is_seen) in [("TEXT", true), ("KEPT", true), ("OPAQUE", false)] {
            for (at, _) in template.match_indices(mark) {
                let mut one = template.clone();
                one.replace_range(at..at + mark.len(), CARD);
                let body: Value = one.parse().unwrap();
                assert_eq!(checked(&blocking, &body, format).is_err(), is_seen, "{one}");
                assert_eq!(prose(body).contains(CARD), is_seen, "{one}");
            }
        }
    }
}

#[test]
fn a_query_can_select_a_schema_but_not_signed_reasoning() {
    let mut rules = masking(&["CREDIT_CARD"]);
    rules.0[0].queries = [".messages[].content[].thinking", ".tools[].description"]
        .map(|query| query.parse().unwrap())
        .into();
    let body = json!({"tools": [{"description": "TEXT"}], "messages": [{"content": [
        {"type": "thinking", "thinking": "KEPT", "signature": "s"}, {"type": "thinking", "thinking": "TEXT"},
    ]}]});
    assert_eq!(checked(&rules, &filled(&body, CARD), Format::Messages), Ok(filled(&body, STARS)));
}

/// Reasoning in each format, which `signature` signs unless it is empty.
fn reasoning_streams(thought: &str, signature: &str) -> [(Format, Vec<Value>); 4] {
    let thought = format!("{:90}{thought}{:90}", "", "");
    let stream = |delta: &dyn Fn(String) -> Value, end: &[Value]| -> Vec<Value> {
        pieces(&thought).into_iter().map(delta).chain(end.iter().cloned()).collect()
    };
    let block = |delta: Value| json!({"type": "content_block_delta", "delta": delta});
    let messages = stream(
        &|piece| block(json!({"type": "thinking_delta", "thinking": piece})),
        &[
            block(json!({"type": "signature_delta", "signature": signature})),
            json!({"type": "content_block_stop"}),
        ],
    );
    let details = |item: Value| json!({"choices": [{"delta": {"reasoning_details": [item]}}]});
    let chat = stream(
        &|piece| details(json!({"text": piece})),
        &[
            details(json!({"signature": signature})),
            json!({"choices": [{"finish_reason": "stop"}]}),
        ],
    );
    let item = json!({"type": "reasoning", "summary": [{"text": thought}], "encrypted_content": signature});
    let responses = stream(
        &|piece| json!({"type": "response.reasoning_summary_text.delta", "delta": piece}),
        &[
            json!({"type": "response.reasoning_summary_text.done", "text": thought}),
            json!({"type": "response.reasoning_summary_part.done", "part": {"text": thought}}),
            json!({"type": "response.output_item.done", "item": item}),
            json!({"type": "response.completed", "response": {"output": [item]}}),
        ],
    );
    let part = |part: Value| json!({"candidates": [{"content": {"parts": [part]}}]});
    let gemini = stream(
        &|piece| part(json!({"text": piece, "thought": true})),
        &[
            part(json!({"thought": true, "thoughtSignature": signature})),
            json!({"candidates": [{"finishReason": "STOP"}]}),
        ],
    );
    [
        (Format::Messages, messages),
        (Format::Chat, chat),
        (Format::Responses, responses),
        (Format::Gemini, gemini),
    ]
}

#[test]
fn streamed_reasoning_is_masked_unless_it_is_signed() {
    let (masking, blocking) = (masking(&["CREDIT_CARD"]), rules(&["CREDIT_CARD"], None));
    for (format, events) in reasoning_streams(CARD, "signed") {
        assert!(streamed(&blocking, &events, format).is_err(), "{format:?}");
        assert_eq!(streamed(&masking, &events, format), Ok(events), "{format:?}");
    }
    for ((format, events), (_, expected)) in
        reasoning_streams(CARD, "").into_iter().zip(reasoning_streams(STARS, ""))
    {
        assert_eq!(streamed(&masking, &events, format), Ok(expected), "{format:?}");
    }
}

#[test]
fn reasoning_waits_for_its_signature_only_from_the_first_entity_on() {
    let rules = masking(&["CREDIT_CARD"]);
    let sent = |thought: &str| {
        let [(format, events), ..] = reasoning_streams(&format!("{thought}{:300}", ""), "signed");
        streamed(&rules, &events[..events.len() - 2], format).unwrap().len()
    };
    assert_eq!(sent(CARD), 30);
    assert!(sent("nothing of interest") > 130);
}

#[test]
fn all_parts_and_candidates_of_a_gemini_stream_are_guarded() {
    let events = |text: &str| {
        let (start, end) = text.split_at(7);
        let call = json!({"functionCall": {"name": "pay", "args": {"id": text}}});
        let both = |parts: Value, reason: &str| json!({"candidates": ([0, 1].map(|index| json!({"index": index, "content": {"parts": parts}, "finishReason": reason})))});
        vec![
            both(json!([{"text": "Use "}, {"text": start}]), ""),
            both(json!([{"text": end}, call]), "STOP"),
        ]
    };
    assert_eq!(
        streamed(&masking(&["CREDIT_CARD"]), &events(CARD), Format::Gemini),
        Ok(events(STARS))
    );
}
