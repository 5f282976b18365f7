//! Who asks, as `api-key` and `jwt` have found: what budgets, caches and policies behind them go by.

use std::sync::Arc;

use pontoon_http::Exchange;
use serde_json::Value;

#[derive(Clone, Default, PartialEq)]
pub struct Caller {
    pub key: Option<Arc<str>>,
    /// The hash of the key: a name may be given again, to somebody else.
    pub key_sha256: Option<[u8; 32]>,
    pub team: Option<Arc<str>>,
    pub claims: Option<Arc<Value>>,
}

impl Caller {
    pub(crate) fn of(exchange: &Exchange) -> Self {
        exchange.record().notes.get().cloned().unwrap_or_default()
    }

    pub fn note(exchange: &Exchange, change: impl FnOnce(&mut Self)) {
        change(exchange.record().notes.get_or_insert_default());
    }

    /// The name of the key, else the subject of the token.
    pub(crate) fn name(&self) -> Option<Arc<str>> {
        self.key.clone().or_else(|| Some(self.claims.as_ref()?.get("sub")?.as_str()?.into()))
    }
}
