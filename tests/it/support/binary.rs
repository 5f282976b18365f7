//! The binary under test: the one that `tests/run --binary` names, or else the one that cargo has built.

use std::sync::LazyLock;

static NAMED: LazyLock<Option<String>> =
    LazyLock::new(|| std::env::var("PONTOON_TEST_BINARY").ok());

pub(crate) fn path() -> &'static str {
    NAMED.as_deref().unwrap_or(env!("CARGO_BIN_EXE_pontoon"))
}

/// Whether it is known to obey `PONTOON_TEST_WAIT_SECONDS_MAX`, which release builds ignore.
pub(crate) fn caps_waits() -> bool {
    NAMED.is_none() && cfg!(debug_assertions)
}
