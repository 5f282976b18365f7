//! What tokens cost.

use pontoon_ai_formats::Usage;
use pontoon_service::ai::Price;

/// Money is counted in billionths of its unit.
pub(crate) const PARTS: f64 = 1e9;

pub(crate) fn is_valid(price: &Price) -> bool {
    [price.input, price.output, price.search]
        .into_iter()
        .chain(
            price.long_prompt.into_iter().flat_map(|tier| [tier.input_factor, tier.output_factor]),
        )
        .chain(price.cache_write_long)
        .chain(price.cached_input)
        .chain(price.cache_write)
        .all(|price| (0.0..1e12).contains(&price))
}

pub(crate) fn highest(prices: impl Iterator<Item = Price>) -> Option<Price> {
    prices.max_by(|one, other| (one.input + one.output).total_cmp(&(other.input + other.output)))
}

/// In [`PARTS`].
pub(crate) fn cost(price: &Price, usage: Usage) -> u64 {
    let tier = price.long_prompt.filter(|tier| usage.input > tier.above).unwrap_or_default();
    let long = usage.cache_written_long.min(usage.cache_written);
    let prompt = usage.uncached() as f64 * price.input
        + usage.cached as f64 * price.cached_input.unwrap_or(price.input)
        + (usage.cache_written - long) as f64 * price.cache_write.unwrap_or(price.input)
        + long as f64 * price.cache_write_long.unwrap_or(2.0 * price.input);
    let millionths = prompt * tier.input_factor
        + usage.output as f64 * price.output * tier.output_factor
        + usage.searches as f64 * price.search * 1e6;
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

#[cfg(test)]
mod tests {
    use pontoon_service::ai::LongPrompt;

    use super::*;

    #[test]
    fn long_cache_writes_searches_and_long_prompts_cost_more() {
        let long_prompt =
            Some(LongPrompt { above: 200_000, input_factor: 2.0, output_factor: 1.5 });
        let price = Price {
            input: 5.0,
            output: 20.0,
            cache_write: Some(6.25),
            search: 0.01,
            long_prompt,
            ..Price::default()
        };
        let cents = |usage| cost(&price, usage) / 10_000_000;
        let written = Usage { input: 200_000, cache_written: 200_000, ..Usage::default() };
        assert_eq!(cents(written), 125);
        assert_eq!(cents(Usage { cache_written_long: 200_000, ..written }), 200);
        assert_eq!(cents(Usage { searches: 3, ..Usage::default() }), 3);
        assert_eq!(cents(Usage { input: 300_000, output: 1_000_000, ..Usage::default() }), 3300);
    }
}
