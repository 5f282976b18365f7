//! The wire formats of AI providers, as bytes in and bytes out: no socket, clock or configuration.
//!
//! A request is translated through a `Prompt`, an answer through a sequence of `Delta`s. Whole answers and streams become the
//! same deltas, so neither can lose what the other has.

mod answer;
mod call;
mod chat;
mod failure;
mod format;
mod gemini;
pub mod guard;
pub mod json;
mod messages;
mod prompt;
pub mod question;
mod reader;
mod relay;
mod responses;
mod shape;
pub mod sse;
mod translate;
mod usage;
mod writer;

pub use answer::Answer;

pub use call::Call;

pub use failure::{Cause, Failure};

pub use format::Format;

pub use reader::{Progress, Stop};

pub use relay::Relay;

pub use translate::translate;

pub use usage::Usage;
