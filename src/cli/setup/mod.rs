//! Commands that set a machine up as a peer: `pontoon cluster init` for the first, `pontoon join` for the others.

mod docker;
mod files;
pub(super) mod init;
pub(super) mod join;
mod records;
mod section;
pub(super) mod starter;
