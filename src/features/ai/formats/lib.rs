//! The wire formats of AI providers, as bytes in and bytes out: no socket, clock or configuration.
//!
//! A request is translated through a `Prompt`, an answer through a sequence of `Delta`s. Whole answers and streams become the
//! same deltas, so neither can lose what the other has.

mod adapt;
mod answer;
mod call;
mod chat;
mod consumption;
mod content;
mod converse;
mod failure;
mod fit;
mod format;
mod gemini;
pub mod guard;
pub mod ids;
mod messages;
mod model;
mod prompt;
pub mod question;
mod reader;
pub mod references;
mod relay;
mod responses;
mod seal;
mod selection;
mod shape;
pub mod sse;
mod stop;
mod tally;
mod tier;
mod tool;
mod translate;
mod unit;
mod usage;
pub mod wording;
mod writer;

pub use pontoon_json as json;

pub use adapt::{adapt, needs_responses};
pub use answer::Answer;
pub use call::Call;
pub use consumption::{Consumption, Requested, Run};
pub use converse::frames::AmazonEvents;
pub use converse::rules::Rules as ConverseRules;
pub use failure::{Cause, Failure};
pub use format::{Format, GeminiMethod, gemini_call};
pub use gemini::embeddings::{EmbeddingApi, join_batches};
pub use model::{Model, Reasoning};
pub use reader::{Progress, Stop};
pub use relay::Relay;
pub use responses::request::OUTPUT_TOKENS_MIN;
pub use selection::{Selection, Selections};
pub use tier::Tier;
pub use translate::{Context, Translation, translate};
pub use unit::Unit;
pub use usage::Usage;
