//! The firewall: the rule language of `ModSecurity` and Coraza, as the OWASP Core Rule Set uses it.
//!
//! A [`Library`] holds the files of a rule set. With [`Options`] it compiles to [`Rules`]: `seclang` parses, `load`
//! follows the directives, `prune` drops what cannot run, `matcher` and `gate` build the automata. A [`Transaction`]
//! takes one request through the five phases: `input` and `body` fill the variables, `evaluate` runs a rule over them,
//! `report` says what was found.

mod body;
mod error;
mod evaluate;
mod exclusion;
pub mod fuzzing;
mod gate;
mod injection;
mod input;
mod library;
mod load;
mod matcher;
mod options;
mod printable;
mod prune;
mod report;
mod rule;
mod rules;
mod seclang;
mod text;
mod transaction;
mod transform;

pub use error::{Error, Place, Problem};

pub use library::Library;

pub use options::{BodyLimit, Exclusion, Mode, Options, OverLimit};

pub use report::{Match, Refusal, Report};

pub use rules::Rules;

pub use transaction::{RULE_BODY_LIMIT, RULE_BOUNDS, Transaction};
