//! Commands that set a machine up as a peer: `pontoon cluster init` for the first, `pontoon join` for the others.

mod additions;
mod draft;
mod files;
pub(super) mod init;
pub(super) mod join;
mod obstacles;
mod records;
mod search;
mod section;
pub(super) mod starter;
