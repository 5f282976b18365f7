//! What tokens cost.

use pontoon_ai::Usage;
use pontoon_options::options;
use serde::{Deserialize, Serialize};

/// Money is counted in billionths of its unit.
pub(crate) const PARTS: f64 = 1e9;

/// Money for a million tokens, in the currency of `costLimit`.
#[options]
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[schemars(rename = "AIPrice")]
pub(crate) struct Price {
    /// Our own. Of the prompt. Default: 0.
    #[shown]
    pub(crate) input: f64,
    /// Our own. Of the answer, with its reasoning. Default: 0.
    pub(crate) output: f64,
    /// Our own. Of what the provider reads from its cache. Default: `input`.
    pub(crate) cached_input: Option<f64>,
    /// Our own. Of what it writes there. Default: `input`.
    pub(crate) cache_write: Option<f64>,
}

impl Price {
    pub(crate) fn is_valid(&self) -> bool {
        [self.input, self.output]
            .into_iter()
            .chain(self.cached_input)
            .chain(self.cache_write)
            .all(|price| (0.0..1e12).contains(&price))
    }

    pub(crate) fn highest(prices: impl Iterator<Item = Self>) -> Option<Self> {
        prices
            .max_by(|one, other| (one.input + one.output).total_cmp(&(other.input + other.output)))
    }

    /// In [`PARTS`].
    pub(crate) fn of(&self, usage: Usage) -> u64 {
        let millionths = usage.uncached() as f64 * self.input
            + usage.cached as f64 * self.cached_input.unwrap_or(self.input)
            + usage.cache_written as f64 * self.cache_write.unwrap_or(self.input)
            + usage.output as f64 * self.output;
        whole(millionths * (PARTS / 1e6))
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
