//! Objects at a provider, such as responses, files and batches, have an owner and a home account.
//!
//! Both are sealed into the id that the client gets, so a request needs no lookup and no quorum. Only lists need records.

mod access;
pub(crate) mod account;
pub(crate) mod id;
mod sealer;
mod store;

pub(crate) use self::access::{Access, Policy, not_found};
pub(crate) use self::sealer::Sealer;
pub(crate) use self::store::Store;
