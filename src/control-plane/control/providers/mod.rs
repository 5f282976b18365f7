//! Providers to the log: publishes their documents, and removes those that nobody writes any more.

mod brake;
pub mod files;
pub mod hosts;
pub mod internal;
pub mod orphaned_documents;
pub(crate) mod provider_health;
pub(crate) mod publish;
pub(crate) mod unpublished;
