//! Keeps certificates, their exported files, OCSP responses and session ticket keys current.

pub mod acme;
pub mod export;
pub mod ocsp;
pub mod stamp;
pub mod tickets;
