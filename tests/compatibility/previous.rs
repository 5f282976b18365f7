//! The previous release's `tests/it`, compiled for this binary. `tests/runner/previous.py` unpacks and builds it.

/// Shadows the standard macro, so that those tests read the fixtures, scripts and manual of their own release,
/// and start the binary that the runner has chosen.
macro_rules! env {
    ("CARGO_MANIFEST_DIR") => {
        std::env!("PREVIOUS_SOURCE")
    };
    ("CARGO_BIN_EXE_pontoon") => {
        std::env!("TESTED_BINARY")
    };
    ($name:literal) => {
        std::env!($name)
    };
}

include!(concat!(std::env!("PREVIOUS_SOURCE"), "/tests/it/modules.rs"));
