//! What each unit costs at one model.

mod tariff;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pontoon_ai_formats::Unit;
use pontoon_service::ai::{LongPrompt, Price};
pub(crate) use tariff::{Quote, Tariff, UNPRICED_CHOICE};

/// Money is counted in billionths of its unit.
pub(crate) const PARTS: f64 = 1e9;

/// Prices by the name or pattern of a model.
pub(crate) type PriceList = BTreeMap<String, Price>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidPrice {
    #[error("a price must not be negative")]
    Negative,
    #[error("a price has the unknown unit `{0}`; `units` accepts {known}", known = unit_names())]
    UnknownUnit(String),
}

fn unit_names() -> String {
    Unit::CONFIGURABLE.map(Unit::name).join(", ")
}

fn amounts(price: &Price) -> impl Iterator<Item = f64> {
    let optional = [price.cached_input, price.cache_write, price.cache_write_long, price.search];
    [price.input, price.output]
        .into_iter()
        .chain(optional.into_iter().flatten())
        .chain(price.units.values().copied())
}

pub(crate) fn check(price: &Price) -> Result<(), InvalidPrice> {
    let is_known =
        |name: &str| Unit::CONFIGURABLE.iter().any(|it| it.name().eq_ignore_ascii_case(name));
    if let Some(name) = price.units.keys().find(|name| !is_known(name)) {
        return Err(InvalidPrice::UnknownUnit(name.clone()));
    }
    let long = price.long_prompt.into_iter().flat_map(|it| [it.input_factor, it.output_factor]);
    let mut all = amounts(price).chain(long).chain(price.tiers.values().copied());
    all.all(|it| (0.0..1e12).contains(&it)).then_some(()).ok_or(InvalidPrice::Negative)
}

fn is_free(price: &Price) -> bool {
    amounts(price).all(|amount| amount == 0.0)
}

/// Labels and environment variables do not preserve case.
fn lookup(map: &BTreeMap<String, f64>, name: &str) -> Option<f64> {
    map.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
}

/// The [`PARTS`] for one `unit` at the standard tier.
fn rate(price: &Price, unit: Unit) -> Option<f64> {
    let stated = lookup(&price.units, unit.name()).or_else(|| match unit.as_text() {
        Unit::Input => Some(price.input),
        Unit::CachedInput => Some(price.cached_input.unwrap_or(price.input)),
        Unit::CacheWrite => Some(price.cache_write.unwrap_or(price.input)),
        Unit::CacheWriteLong => Some(price.cache_write_long.unwrap_or(2.0 * price.input)),
        Unit::Output => Some(price.output),
        Unit::Search => price.search,
        _ => None,
    });
    let parts = if unit.is_token() || unit == Unit::Character { PARTS / 1e6 } else { PARTS };
    stated.map(|money| money * parts)
}

/// What the length of the prompt multiplies the price of a token by.
fn length_factor(long: Option<LongPrompt>, prompt: u64, unit: Unit) -> f64 {
    match long.filter(|long| prompt > long.above) {
        Some(long) if unit.as_text() == Unit::Output => long.output_factor,
        Some(long) => long.input_factor,
        None => 1.0,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is rounded and within bounds"
)]
pub(crate) fn whole(amount: f64) -> u64 {
    amount.round().clamp(0.0, 1e18) as u64
}
