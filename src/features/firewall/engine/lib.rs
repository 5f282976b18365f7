//! The firewall: the rule language of `ModSecurity` and Coraza, as the OWASP Core Rule Set uses it.
//!
//! A [`Library`] holds the files of a rule set. With [`Options`] it compiles to [`Rules`]: `seclang` parses, `own` and
//! `load` follow the directives, `advice` warns, `prune` drops what cannot run, `matcher` and `gate` build the automata.
//! A [`Transaction`] takes one request through the five phases: `demand` says what is needed of a body, `input` and
//! `body` fill the variables, `evaluate` runs a rule over them, `report` says what was found.

mod advice;
mod body;
mod demand;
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
mod own;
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

pub use exclusion::parameter_for;

pub use library::Library;

pub use options::{BodyLimit, Exclusion, Mode, Options, OverLimit, OwnFile};

pub use report::{Match, Refusal, Report};

pub use rules::Rules;

pub use transaction::{RULE_BODY_LIMIT, RULE_BOUNDS, Transaction};
