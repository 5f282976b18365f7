//! Compiles documents into a plan. Compilation is pure and incremental, and an invalid object disables only itself and its users.
//!
//! It uses no I/O and no clock. An object whose options are unchanged is the *same* `Arc` in the next plan, so it keeps its
//! connections, health, counters and windows. The cost is proportional to the change: all objects are in persistent maps, and
//! only changed objects and their dependents are visited. The result always equals that of a full compilation.
//!
//! Differs: `rateLimit`, `inFlightReq` and `circuitBreaker` keep their counters across a reload if their options are unchanged.
//! Traefik resets them.
//!
//! Only HTTP is incremental; TCP and UDP visit every object. Visiting 100,000 routers and services
//! takes 120 ms before anything is built, which is too slow for each change.

mod advice;
pub mod budget;
pub mod certificate_losses;
pub mod certificate_names;
mod change;
mod client_addresses;
mod combinations;
mod compilation;
mod conflicts;
mod containers;
mod digest;
pub mod explain;
mod hint;
pub mod hosts;
pub mod impact;
mod intern;
mod layers;
pub mod limited;
pub mod losses;
mod models;
pub mod named_files;
mod notes;
mod object_report;
mod objects;
mod reconfigured;
mod replaced;
mod report;
mod rivals;
mod routers;
mod settings;
pub mod source;
mod streams;
mod tables;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod tls;
pub mod validation;
mod wanted_certificates;
mod weak_guards;
mod withheld;

pub use advice::{Advice, Severity};

pub use compilation::{Compiled, compile};

pub use hint::HINTS_MAX;

pub use models::default_entry_points;

pub use object_report::{ObjectReport, RouterReport, ServiceReport, Status, StreamServiceReport};

pub use report::Report;

pub use settings::{Model, Settings};

pub use source::{Source, Sources};

pub use streams::Streams;
