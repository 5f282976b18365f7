//! Routing: rules, matchers, and the tables that find the route of a request or of a TCP connection.

mod matcher;
mod model_reader;
pub(crate) mod options;
mod rule;
mod table;
mod target;
pub(crate) mod tcp;
mod timeouts;

pub(crate) use model_reader::ModelReader;

pub(crate) use options::Options;

pub(crate) use rule::{Rule, Syntax};

pub(crate) use table::{Entry, Table};

pub(crate) use target::{Late, Target, canonical_host};

pub(crate) use timeouts::RespondingTimeouts;

/// The names of matchers in the syntax of v3, of requests or of connections.
pub(crate) fn matchers(of_connections: bool) -> Vec<&'static str> {
    if of_connections { tcp::matchers() } else { matcher::names() }
}

#[cfg(test)]
pub(crate) use target::testing;
