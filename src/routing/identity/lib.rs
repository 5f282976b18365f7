//! What the middlewares that identify users share: JSON Web Tokens, key sets, claims, and calls to a provider.

pub mod bearer;
pub mod claims;
pub mod client;
pub mod credentials;
pub mod issuer;
pub mod key;
pub mod lockouts;
mod path;
pub mod predicate;
pub mod unverified;
