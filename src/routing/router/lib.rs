//! Routing: rules, matchers, and the tables that find the route of a request or of a TCP connection.

mod host_filter;
mod matcher;
mod model_reader;
pub mod options;
mod rule;
mod table;
mod target;
pub mod tcp;
#[doc(hidden)]
pub mod testing;
mod timeouts;

pub use host_filter::HostFilter;

pub use model_reader::ModelReader;

pub use options::Options;

pub use rule::{Outline, Rule, Syntax};

pub use table::{Entry, Table};

pub use target::{Late, Target, canonical_host};

pub use timeouts::RespondingTimeouts;

/// The names of matchers in the syntax of v3, of requests or of connections.
pub fn matchers(of_connections: bool) -> Vec<&'static str> {
    if of_connections { tcp::matchers() } else { matcher::names() }
}
