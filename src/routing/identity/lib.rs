//! What the middlewares that identify users share: JSON Web Tokens, key sets, claims, and calls to a provider.

pub mod claims;
pub mod client;
pub mod credentials;
pub mod issuer;
pub mod key;
mod login;
pub mod predicate;

pub use login::{Login, User};
