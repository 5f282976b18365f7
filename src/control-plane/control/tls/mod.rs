//! Keeps certificates, OCSP responses and session ticket keys current.

pub mod acme;
pub mod ocsp;
pub mod tickets;
