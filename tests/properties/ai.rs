//! JSON, and the requests, responses and event streams of AI providers.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use pontoon_ai_formats::guard::{Entity, Mask, Rule, Rules, Window};
use pontoon_ai_formats::json::{self, Members};
use pontoon_ai_formats::sse::{self, Splitter};
use pontoon_ai_formats::{
    Answer, Call, Failure, Format, Model, Reasoning, Relay, Selection, Selections, adapt, ids,
    question, translate,
};
use serde_json::{Value, value::RawValue};

const CLIENTS: [Format; 4] = [Format::Chat, Format::Responses, Format::Messages, Format::Gemini];

static MASKING: LazyLock<Arc<Rules>> = LazyLock::new(|| {
    let entities = Entity::names().into_iter().filter_map(Entity::named).collect();
    let mask = Some(Mask::default());
    Arc::new(Rules(vec![Rule { entities, queries: Vec::new(), mask, reason: String::new() }]))
});

/// A client's body; the first byte selects the parser or the format.
pub fn ai_request(bytes: &[u8]) {
    let Some((parser, bytes)) = bytes.split_first() else { return };
    match (parser, format(*parser)) {
        (_, Some(format)) => request(format, bytes),
        (b'f', _) => pontoon_ai::fuzzing::form(bytes),
        (b'j', _) => members(bytes),
        (b'p', _) => pontoon_ai::fuzzing::mcp(bytes),
        (b'w', _) => guard(bytes),
        _ => {}
    }
}

/// A provider's body; the first byte selects its format.
pub fn ai_response(bytes: &[u8]) {
    let Some((parser, bytes)) = bytes.split_first() else { return };
    match (parser, format(*parser)) {
        (_, Some(from)) if json::may_be_object(bytes) => response(from, bytes),
        (_, Some(from)) => stream(from, bytes),
        (b'f', _) => failure(bytes),
        (b's', _) => assert_eq!(events(bytes, 1), events(bytes, usize::MAX)),
        (b'w', _) => guarded_stream(bytes),
        _ => {}
    }
}

fn format(letter: u8) -> Option<Format> {
    Some(match letter {
        b'b' => Format::Converse,
        b'c' => Format::Chat,
        b'e' => Format::Embeddings,
        b'g' => Format::Gemini,
        b'm' => Format::Messages,
        b'r' => Format::Responses,
        b'x' => Format::Custom,
        _ => return None,
    })
}

/// At any depth, because a translation may add levels.
pub(crate) fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(json::without_mark(bytes)).is_ok()
}

/// Members agree with the parsed tree, and setting one changes no other.
fn members(bytes: &[u8]) {
    pontoon_ai::fuzzing::object_ids(bytes);
    let (Ok(members), Ok(tree)) = (Members::parse(bytes), json::parse(bytes)) else { return };
    assert_eq!(json::parse(&members.with(&[])).ok(), Some(tree));
    let edited = members.with(&[("model", "new".into())]);
    let edited = Members::parse(&edited).expect("it is an object");
    assert_eq!(edited.raw("model"), Some("\"new\""));
    let is_other = |member: &(&str, &str)| !member.0.eq_ignore_ascii_case("model");
    assert!(edited.iter().filter(is_other).eq(members.iter().filter(is_other)));
    let account = ids::account("a");
    assert_eq!(ids::unmark(&ids::mark(bytes, &account)), bytes);
}

/// A key's list sees every fallback that a JSON parser finds.
fn selections(bytes: &[u8]) {
    let (Ok(found), Ok(body)) = (Selections::of_body(bytes), json::parse(bytes)) else { return };
    let fallbacks = json::items(json::get(&body, "models")).iter();
    for name in fallbacks.chain(body.get("model")).map(json::text) {
        let is_plain = !name.is_empty() && !name.contains([',', '@']);
        assert!(!is_plain || found.0.contains(&Selection::Model(name.to_owned())));
    }
}

/// A budget's limit holds whatever the client has set, and a translation has no member twice and no model but the gateway's.
fn request(format: Format, bytes: &[u8]) {
    selections(bytes);
    let Ok(call) = Call::parse(format, Bytes::copy_from_slice(bytes)) else { return };
    let limited = call.edited(|members| call.limiting(members, "chosen", 7));
    let limit = Call::parse(format, limited).expect("it is still a request").output_max;
    assert_eq!(limit, Some(7));
    let model = model(bytes.len());
    if let Ok(adapted) = adapt(&call, &model, false) {
        assert!(is_json(&adapted));
    }
    for to in CLIENTS.into_iter().chain([Format::Converse]).filter(|to| *to != format) {
        for body in translate(&call, to, &model, 0).into_iter().flat_map(|it| it.bodies) {
            assert!(!matches!(Members::parse(&body), Err(json::Error::Twice(_))), "{body:?}");
            let Ok(Value::Object(body)) = json::parse(&body) else { continue };
            let mut models = body.iter().filter(|(name, _)| name.eq_ignore_ascii_case("model"));
            assert!(models.all(|(_, name)| name == "chosen"), "{to:?}: {body:?}");
        }
    }
    embeddings(&call, &model);
    let mut body = json::parse(bytes).unwrap_or_default();
    let last = question::take(&mut body, format, question::History::default());
    let text = last.unwrap_or_default();
    let (first, second) = text.split_at(text.floor_char_boundary(text.len() / 2));
    let [first, second] = [first, second].map(pontoon_ai_formats::wording::Wording::of);
    assert!(first.matches(&first));
    assert_eq!(first.matches(&second), second.matches(&first));
    assert!(!first.matches(&second) || first.outline() == second.outline());
}

/// Any body, as a request for embeddings and as the response to one, becomes JSON or is rejected.
fn embeddings(call: &Call, model: &Model) {
    use pontoon_ai_formats::EmbeddingApi::{Gemini, OpenAi, Predict, Vertex};
    for api in [OpenAi, Gemini, Vertex, Predict] {
        let mut bodies = api.translate(call, model).into_iter().flat_map(|(it, _)| it.bodies);
        assert!(bodies.all(|body| is_json(&body)));
    }
    let joined = pontoon_ai_formats::join_batches(std::slice::from_ref(&call.bytes));
    assert!(joined.ok().is_none_or(|body| is_json(&body)));
}

fn model(variant: usize) -> Model {
    let is_strict = variant.is_multiple_of(2);
    Model {
        name: "chosen".to_owned(),
        reasoning: if variant.is_multiple_of(3) { Reasoning::Budget } else { Reasoning::Effort },
        is_listed: is_strict,
        strict_parameters: is_strict,
        signed_thinking: is_strict,
        short_call_ids: is_strict,
        cache_markers: is_strict,
        ..Model::default()
    }
}

/// Masking keeps JSON valid.
fn guard(bytes: &[u8]) {
    let masked = MASKING.check(bytes, Format::Chat).expect("no rule blocks");
    assert!(json::parse(bytes).is_err() || masked.is_none_or(|masked| is_json(&masked)));
}

fn call(format: Format, streams: bool) -> Call {
    Call { format, streams, ..Call::opaque(Bytes::from_static(b"{}")) }
}

/// The text of a response is the same in every format, whole or streamed.
fn response(from: Format, bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    std::hint::black_box(Answer::progress(&body, &call(from, false)).billed());
    if let Ok((vectors, _)) =
        Answer::convert(from, body.clone(), &call(Format::Embeddings, false), 0)
    {
        assert!(is_json(&vectors));
    }
    let Ok(answer) = Answer::read(from, &body, &call(from, false)) else { return };
    for to in CLIENTS {
        let call = call(to, bytes.len().is_multiple_of(2));
        let written = answer.write(&call, 0);
        let again = Answer::read(to, &written, &call).map(|again| again.text());
        assert!(again.unwrap_or_default().contains(&answer.text()), "{written:?}");
    }
}

/// A client gets the same events and is billed the same tokens, however the stream is split.
fn stream(from: Format, bytes: &[u8]) {
    // An event that has the shape of its predecessor is counted without being validated, unless it arrives in pieces.
    let is_valid = |data: &[u8]| !data.starts_with(b"{") || json::parse(data).is_ok();
    let are_valid = events(bytes, usize::MAX).iter().all(|event| is_valid(&sse::data(event)));
    let other = CLIENTS.into_iter().cycle().nth(bytes.len());
    for to in other.into_iter().chain([from]) {
        let relayed = |size| {
            let (mut relay, mut out) = (Relay::new(from, &call(to, true), 0), Vec::new());
            for piece in bytes.chunks(size) {
                relay.feed(Bytes::copy_from_slice(piece)).expect("inputs are short");
                out.extend(std::iter::from_fn(|| relay.pull(u64::MAX)));
            }
            out.push(relay.end(None));
            (Bytes::from(out.concat()), relay.progress().usage())
        };
        let (split, whole) = (relayed(13), relayed(usize::MAX));
        if are_valid || to != from {
            assert_eq!(split, whole, "{to:?}");
        }
    }
}

fn events(bytes: &[u8], size: usize) -> Vec<Bytes> {
    let (mut splitter, mut all) = (Splitter::default(), Vec::new());
    for piece in bytes.chunks(size) {
        splitter.feed(Bytes::copy_from_slice(piece)).expect("inputs are short");
        all.extend(&mut splitter);
    }
    assert!(bytes.starts_with(&all.concat()));
    all.extend(splitter.rest());
    all
}

/// Masking keeps the events of a stream valid.
fn guarded_stream(bytes: &[u8]) {
    let Some((Some(format), bytes)) = bytes.split_first().map(|(it, rest)| (format(*it), rest))
    else {
        return;
    };
    let (mut window, mut out) = (Window::new(MASKING.clone(), format, 32), Vec::new());
    let mut are_valid = true;
    for event in events(bytes, usize::MAX) {
        are_valid &= json::parse(&sse::data(&event)).is_ok();
        window.push(&event, &mut out).expect("no rule blocks");
    }
    window.flush(&mut out).expect("no rule blocks");
    assert!(!are_valid || Splitter::all(out.into()).all(|event| is_json(&sse::data(&event))));
}

/// Any error of a provider becomes one that each client understands.
fn failure(bytes: &[u8]) {
    let failure = Failure::read(429, bytes);
    std::hint::black_box((failure.cause(), Failure::retry_delay(bytes)));
    for to in CLIENTS {
        assert!(Failure::is_written_in(to, failure.body(to).to_string().as_bytes()), "{to:?}");
    }
}
