//! What holds for any stream, however it is cut into events and pieces.

#![expect(clippy::unwrap_used, reason = "a helper of a test fails the test")]

use std::sync::Arc;

use bytes::Bytes;
use pontoon_ai_formats::guard::{Entity, Mask, Rule, Rules, Window};
use pontoon_ai_formats::sse::Splitter;
use pontoon_ai_formats::{Answer, Call, Format, Model, Relay, Stop, translate};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

const CLIENTS: &[Format] = &[Format::Chat, Format::Responses, Format::Messages];
/// What each entity finds, and something like it that it does not.
const SAMPLES: [[&str; 3]; 14] = [
    ["CREDIT_CARD", "4111-1111-1111-1111", "4111-1111-1111-1112"],
    ["CREDIT_CARD", "378282246310005", "11378282246310005 0.4111111111111111"],
    ["IBAN_CODE", "DE89 3704 0044 0532 0130 00", "DE88 3704 0044 0532 0130 00"],
    ["EMAIL_ADDRESS", "jörg+x@mail.example.org", "api@internal"],
    ["PHONE_NUMBER", "(212) 555-0123", "2026-12-25 10:15"],
    ["IP_ADDRESS", "2001:db8::1", "1.2.3.400"],
    ["STREET_ADDRESS", "221B Baker Street", "3 ways to park"],
    ["US_SSN", "078-05-1120", "000-05-1120"],
    ["UK_NINO", "AB 12 34 56 C", "AB 12 34 56 E"],
    ["ES_NIF", "12345678Z", "12345678A"],
    ["IT_FISCAL_CODE", "RSSMRA85T10A562S", "RSSMRA85X10A562S"],
    ["DE_TAX_ID", "86095742719", "86095742718"],
    ["FR_NIR", "2 55 08 14 168 025 38", "2 55 08 14 168 025 39"],
    [
        "SECRET",
        "sk-example-000000000000000000000000000000000000000000000000000000000000000000000000",
        "task-000000000000000000000000",
    ],
];

fn call(format: Format, streams: bool) -> Call {
    let body = json!({"model": "m", "messages": [], "stream": streams, "stream_options": {"include_usage": true}});
    Call::parse(format, body.to_string().into()).unwrap()
}

/// What a client of the format `to` gets of a stream that comes in pieces, and the tokens that are counted.
fn relayed(from: Format, to: Format, stream: &[u8], piece: usize) -> (Bytes, u64) {
    let (mut relay, mut out) = (Relay::new(from, &call(to, true), 0), Vec::new());
    for piece in stream.chunks(piece) {
        relay.feed(Bytes::copy_from_slice(piece)).unwrap();
        out.extend(std::iter::from_fn(|| relay.pull(u64::MAX)).flatten());
    }
    out.extend(relay.end(None));
    (out.into(), relay.progress().usage().output)
}

fn stream(format: Format, deltas: &[String]) -> Bytes {
    let choices = deltas
        .iter()
        .map(|text| json!({"delta": {"content": text}}))
        .chain([json!({"finish_reason": "stop"})]);
    let events: Vec<_> = choices
        .map(|choice| format!("data: {}\n\n", json!({"id": "a", "choices": [choice]})))
        .collect();
    relayed(Format::Chat, format, events.concat().as_bytes(), 1000).0
}

fn masking(names: &[&str]) -> Rules {
    let entities = names.iter().map(|name| Entity::named(name).unwrap()).collect();
    Rules(vec![Rule {
        entities,
        queries: Vec::new(),
        mask: Some(Mask::default()),
        reason: String::new(),
    }])
}

fn masked(rules: &Rules, text: &str) -> String {
    let checked = rules.check(json!(text).to_string().as_bytes(), Format::Custom).unwrap();
    checked.map_or(text.to_owned(), |bytes| serde_json::from_slice(&bytes).unwrap())
}

/// What a window lets through of a text that comes so many letters at a time.
fn windowed(rules: &Arc<Rules>, format: Format, text: &str, letters: usize) -> String {
    let deltas: Vec<String> =
        text.chars().collect::<Vec<_>>().chunks(letters).map(String::from_iter).collect();
    let (mut window, mut out) = (Window::new(rules.clone(), format, 64), Vec::new());
    for event in Splitter::all(stream(format, &deltas)) {
        window.push(&event, &mut out).unwrap();
    }
    Answer::read(format, &out.into(), &call(format, false)).unwrap().text()
}

#[test]
fn a_limit_replaces_each_spelling_of_geminis_own() {
    for name in ["maxOutputTokens", "max_output_tokens", "MaxOutputTokens", "max_outputtokens"] {
        let body = json!({"generationConfig": {name: 9000}, "max_tokens": 9000});
        let call = Call::parse(Format::Gemini, body.to_string().into()).unwrap();
        let limited = call.edited(|members| call.limiting(members, "m", 7));
        assert_eq!(Call::parse(Format::Gemini, limited).unwrap().output_max, Some(7), "{name}");
    }
}

#[test]
fn no_other_spelling_replaces_a_member() {
    let parse = |name: &str| {
        let body = json!({"input": "a", "max_output_tokens": 5, name: "smuggled"});
        Call::parse(Format::Responses, body.to_string().into())
    };
    for (name, passes) in [("Messages", false), ("MAX_TOKENS", false), ("min_p", true)] {
        let translation = translate(&parse(name).unwrap(), Format::Chat, &Model::default(), 0);
        let body = String::from_utf8(translation.unwrap().bodies.concat()).unwrap();
        assert_eq!(body.contains("smuggled"), passes, "{body}");
    }
    assert!(parse("me\u{17f}sages").is_err() && parse("max_to\u{212a}ens").is_err());
}

#[test]
fn a_masked_number_gets_quotes_in_json_and_nowhere_else() {
    let mut rules = masking(&["CREDIT_CARD"]);
    for rule in &mut rules.0 {
        rule.mask =
            Some(Mask { char: "•".to_owned(), unmask_from_left: 1, unmask_from_right: 4 });
    }
    let rules = Arc::new(rules);
    for (text, expected) in [
        (r#"{"ü": true, "a": C, "n": 12}"#, r#"{"ü": true, "a": "C", "n": 12}"#),
        ("[C,-C.0]", r#"["C","-C.0"]"#),
        (r#"["\", C, \\", C]"#, r#"["\", C, \\", "C"]"#),
        ("[1] card: C, or so", "[1] card: C, or so"),
    ] {
        // With these blanks the edge of the window passes over all of it.
        let filled = |text: &str, card| text.replace('C', card) + &" ".repeat(80);
        let (text, expected) =
            (filled(text, "4111111111111111"), filled(expected, "4•••••••••••1111"));
        assert_eq!(masked(&rules, &text), expected);
        for (format, letters) in CLIENTS.iter().zip([1, 3, 50]) {
            assert_eq!(windowed(&rules, *format, &text, letters), expected);
        }
    }
}

#[test]
fn entities_are_found_to_the_letter_and_their_look_alikes_are_not() {
    for [name, found, other] in SAMPLES {
        let stars = "*".repeat(found.chars().count());
        assert_eq!(
            masked(&masking(&[name]), &format!("{other}, {found} 12 more")),
            format!("{other}, {stars} 12 more")
        );
    }
}

/// JSON made of the words of the formats.
fn any_json() -> impl Strategy<Value = Value> {
    let words = "type role content text choices delta tool_calls function arguments name id index usage input output messages user tools \
                 tool_use tool_result content_block_start content_block_delta content_block response.completed candidates parts prompt_tokens";
    let word = move || select(words.split(' ').collect::<Vec<_>>());
    let leaf = prop_oneof![
        word().prop_map(Value::from),
        select(vec![json!(null), json!(0), json!(-1), json!(u64::MAX), json!(u32::MAX)])
    ];
    leaf.prop_recursive(5, 200, 12, move |inner| {
        let items = prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from);
        prop_oneof![items, prop::collection::vec((word(), inner), 0..12).prop_map(Value::from_iter)]
    })
}

static ALL: std::sync::LazyLock<Arc<Rules>> =
    std::sync::LazyLock::new(|| Arc::new(masking(&Entity::names())));

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn text_and_tokens_do_not_depend_on_pieces(from in select(CLIENTS), to in select(CLIENTS), deltas in prop::collection::vec("[a\"\\\\\n}ü]{0,9}", 0..9), piece in 1..400_usize) {
        let sent = stream(from, &deltas);
        let (got, tokens) = relayed(from, to, &sent, piece);
        let answer = Answer::read(to, &got, &call(to, false)).unwrap();
        prop_assert_eq!((answer.text(), answer.progress.usage().output), (deltas.concat(), tokens));
        prop_assert!(from != to || got == sent);
    }

    #[test]
    fn a_stream_that_breaks_off_is_whole_or_an_error(from in select(CLIENTS), to in select(CLIENTS), end: prop::sample::Index) {
        let sent = stream(from, &["one".to_owned(), "two".to_owned()]);
        let (got, _) = relayed(from, to, &sent.slice(..end.index(sent.len())), 50);
        match Answer::read(to, &got, &call(to, false)) {
            Ok(answer) => prop_assert_eq!((answer.text(), answer.progress.stop), ("onetwo".to_owned(), Some(Stop::End))),
            Err(failure) => prop_assert!(failure.message.contains("ended before"), "{failure}"),
        }
    }

    #[test]
    fn a_window_masks_what_the_whole_text_would(format in select(CLIENTS), samples in prop::collection::vec(select(SAMPLES.concat()), 1..9), letters in 1..30_usize) {
        let text = samples.join("; ü ");
        prop_assert_eq!(windowed(&ALL, format, &text, letters), masked(&ALL, &text));
    }

    #[test]
    fn any_json_is_translated_or_refused(client in select([CLIENTS, &[Format::Gemini]].concat()), server in select([CLIENTS, &[Format::Gemini, Format::Converse]].concat()), value in any_json()) {
        let body = json!({"messages": [{"role": "user", "content": value}], "input": value, "contents": [{"parts": value}], "tools": value});
        let translated = translate(&Call::parse(client, body.to_string().into()).unwrap(), server, &Model::default(), 1);
        prop_assert!(translated.map_or_else(|failure| failure.status == 400, |it| it.bodies.iter().all(|body| serde_json::from_slice::<Value>(body).is_ok())));
        let events = format!("data: {value}\n\n").repeat(2);
        prop_assert!(relayed(server, client, events.as_bytes(), 99).0.ends_with(b"\n\n"));
    }
}
