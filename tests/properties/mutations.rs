//! Runs properties on the lines of `samples/`, and on mutations of them. The fuzz targets start from the same lines.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner, contextualize_config};

/// The only escape is `\xHH`.
fn unescape(line: &str) -> Vec<u8> {
    let mut parts = line.split(r"\x");
    let mut bytes = Vec::from(parts.next().unwrap());
    for part in parts {
        let (digits, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).unwrap());
        bytes.extend(rest.bytes());
    }
    bytes
}

fn check(property: fn(&[u8]), samples: &str) {
    let samples: Vec<_> = samples.lines().map(unescape).collect();
    for sample in &samples {
        property(sample);
    }
    // Searching is the fuzzer's job: with a fixed seed, only a change of the code fails a build.
    // `PROPTEST_RNG_SEED` overrides it for the nightly run.
    let config =
        Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let config = contextualize_config(config);
    let edits = prop::collection::vec((any::<[Index; 2]>(), 0..4_usize, 0..8_usize), 1..3);
    let result = TestRunner::new(config).run(&(select(samples), edits), |(sample, edits)| {
        let mut bytes = sample.clone();
        for ([to, from], removed, copied) in edits {
            let at = to.index(bytes.len() + 1);
            let copy = sample.iter().skip(from.index(sample.len())).take(copied);
            bytes.splice(at..bytes.len().min(at + removed), copy.copied());
        }
        property(&bytes);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn properties_of_http_fields_hold() {
    check(crate::http_fields, include_str!("samples/http_fields"));
}

#[test]
fn properties_of_access_control_hold() {
    check(crate::access_control, include_str!("samples/access_control"));
}

#[test]
fn properties_of_binary_frames_hold() {
    check(crate::binary_frames, include_str!("samples/binary_frames"));
}

#[test]
fn properties_of_ai_request_hold() {
    check(crate::ai_request, include_str!("samples/ai_request"));
}

#[test]
fn properties_of_ai_response_hold() {
    check(crate::ai_response, include_str!("samples/ai_response"));
}

#[test]
fn properties_of_provider_input_hold() {
    check(crate::provider_input, include_str!("samples/provider_input"));
}

#[test]
fn properties_of_template_hold() {
    check(crate::template, include_str!("samples/template"));
}
