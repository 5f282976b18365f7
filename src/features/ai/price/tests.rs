//! Which price applies, and what a call reserves. The providers' fields are tested against the binary.

use std::sync::Arc;

use pontoon_ai_formats::{Answer, Call, Format, Usage};
use serde_json::{Value, from_value, json};

use super::tariff::is_peak;
use super::{Tariff, check};
use crate::bill::Bill;
use crate::models::Catalog;

fn tariff(target: Value, model: &str) -> Tariff {
    let catalog = Catalog::new("s/t", &from_value(target).unwrap(), &Default::default());
    Tariff::of_target(&Arc::new(catalog), model)
}

fn call(format: Format, request: &Value) -> Call {
    Call::parse(format, request.to_string().into()).unwrap()
}

fn bill(tariff: &Tariff, usage: &Value) -> Bill {
    let call = call(Format::Messages, &json!({"messages": []}));
    let body = json!({"usage": usage}).to_string().into();
    tariff.bill(&Answer::progress(&body, &call).billed().unwrap())
}

#[test]
fn long_cache_writes_searches_and_long_prompts_cost_more() {
    let long = json!({"inputFactor": 2, "outputFactor": 1.5});
    let price =
        json!({"input": 5, "output": 20, "cacheWrite": 6.25, "search": 0.01, "longPrompt": long});
    let tariff = tariff(json!({"price": price}), "m");
    let cents = |usage| bill(&tariff, &usage).cost() / 10_000_000;
    assert_eq!(cents(json!({"cache_creation_input_tokens": 200_000})), 125);
    let hour = json!({"ephemeral_1h_input_tokens": 200_000});
    assert_eq!(cents(json!({"cache_creation_input_tokens": 200_000, "cache_creation": hour})), 200);
    assert_eq!(cents(json!({"server_tool_use": {"web_search_requests": 3}})), 3);
    assert_eq!(cents(json!({"input_tokens": 300_000, "output_tokens": 1_000_000})), 3300);
}

#[test]
fn an_advisor_does_not_get_the_price_of_a_target_for_another_model() {
    let target = json!({"provider": "anthropic", "providerModel": "claude-haiku-4-5", "price": {"input": 2}});
    let tariff = tariff(target, "chat");
    let advised = |model| {
        let advice = json!({"type": "advisor_message", "model": model, "input_tokens": 1000});
        let bill = bill(&tariff, &json!({"input_tokens": 1000, "iterations": [advice]}));
        (bill.cost() / 1_000_000, bill.has_unpriced(), bill.usage.input)
    };
    assert_eq!(advised("claude-opus-4-7"), (7, false, 2000));
    assert_eq!(advised("claude-haiku-4-5-20251001"), (4, false, 2000));
    assert_eq!(advised("unheard-of"), (2, true, 2000));
}

#[test]
fn a_call_reserves_at_its_tier_and_is_rejected_if_that_has_no_price() {
    let reserved = |provider, model, tier| {
        let call = call(Format::Chat, &json!({"messages": [], "service_tier": tier}));
        let quote = tariff(json!({"provider": provider}), model).quote(&call).ok()?;
        Some(quote.cost(Usage { output: 1, ..Usage::default() }))
    };
    assert_eq!(reserved("openai", "gpt-5.4", "auto"), Some(15_000));
    assert_eq!(reserved("openai", "gpt-5.4", "fast"), Some(30_000));
    assert_eq!(reserved("openai", "gpt-5.4", "ultrafast"), None);
    assert_eq!(reserved("anthropic", "claude-haiku-4-5", "priority"), Some(5000));
}

#[test]
fn peak_hours_are_on_weekdays() {
    let monday = 4 * 24;
    let peaks = |day: u64| -> Vec<u64> {
        (0..24).filter(|hour| is_peak((monday + day * 24 + hour) * 3600)).collect()
    };
    assert_eq!([peaks(0), peaks(4)], [[1, 2, 3, 6, 7, 8, 9]; 2]);
    assert!(peaks(5).is_empty() && peaks(6).is_empty());
}

#[test]
fn a_misspelled_unit_is_rejected_with_the_known_ones() {
    let checked = |price| check(&from_value(price).unwrap()).map_err(|error| error.to_string());
    assert!(checked(json!({"units": {"seconds": 1}})).unwrap_err().contains("second, character"));
    assert!(checked(json!({"tiers": {"flex": -1}})).unwrap_err().contains("negative"));
    checked(json!({"units": {"filesearch": 1}})).unwrap();
}
