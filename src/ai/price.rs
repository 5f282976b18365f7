//! What tokens cost.

use pontoon_ai_formats::Usage;
use pontoon_service::ai::Price;

/// Money is counted in billionths of its unit.
pub(crate) const PARTS: f64 = 1e9;

pub(crate) fn is_valid(price: &Price) -> bool {
    [price.input, price.output]
        .into_iter()
        .chain(price.cached_input)
        .chain(price.cache_write)
        .all(|price| (0.0..1e12).contains(&price))
}

pub(crate) fn highest(prices: impl Iterator<Item = Price>) -> Option<Price> {
    prices.max_by(|one, other| (one.input + one.output).total_cmp(&(other.input + other.output)))
}

/// In [`PARTS`].
pub(crate) fn cost(price: &Price, usage: Usage) -> u64 {
    let millionths = usage.uncached() as f64 * price.input
        + usage.cached as f64 * price.cached_input.unwrap_or(price.input)
        + usage.cache_written as f64 * price.cache_write.unwrap_or(price.input)
        + usage.output as f64 * price.output;
    whole(millionths * (PARTS / 1e6))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is rounded and within bounds"
)]
pub(crate) fn whole(amount: f64) -> u64 {
    amount.round().clamp(0.0, 1e18) as u64
}
