//! Guests in a few lines of text.

#![expect(
    clippy::format_collect,
    clippy::format_push_string,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests may fail, and need not be quick"
)]

mod bodies;
mod heads;
mod limits;
mod loading;
mod logs;
mod support;
mod text;
mod wasi;
