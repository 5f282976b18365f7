//! Pontoon: an edge proxy that stays up. Traefik's configuration on equal peers that agree through Raft.
//!
//! This package has the command line and the wiring; docs/ARCHITECTURE.md is the map of all other crates.

mod app;
mod cli;

use std::process::ExitCode;

// This dependency only selects features, as the workspace's manifest explains. Cargo would report it as unused.
use futures_executor as _;

fn main() -> ExitCode {
    cli::main()
}
