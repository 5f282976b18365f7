//! Results that may lack the part of some peers.

use std::collections::BTreeSet;

/// Names of members that were unreachable, did not respond in time, or had an oversized or undecodable response.
pub type MissingPeers = BTreeSet<String>;

/// A result from all peers but the `missing` ones. Whatever shows `value` to an operator must show those too.
#[derive(Debug, Clone, Default)]
pub struct Gathered<T> {
    pub value: T,
    pub missing: MissingPeers,
}

impl<T> Gathered<T> {
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Gathered<U> {
        Gathered { value: convert(self.value), missing: self.missing }
    }
}

impl<T> Gathered<Vec<(String, T)>> {
    /// Puts the response of this peer first.
    #[must_use]
    pub fn with_local(mut self, name: &str, response: T) -> Self {
        self.value.insert(0, (name.to_owned(), response));
        self
    }
}
