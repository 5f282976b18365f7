//! Backup files, and recovery from the loss of a majority.

pub mod backup;
pub(crate) mod survivor;
