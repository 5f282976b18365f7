//! Where what is kept of ACME is kept, as the work on it sees it.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use pontoon_state::{Documents, Revision};
use tokio::sync::watch;

/// Why something could not be stored. Nothing is wrong with the certificate: it is tried again soon.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BookError(pub String);

/// Changes of entries of one document: all of them, or none.
#[derive(Debug, Default)]
pub struct Changes {
    pub set: Vec<(String, Bytes)>,
    pub delete: Vec<String>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.delete.is_empty()
    }
}

/// Which certificates are asked for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// Resolver and names of each, the main name first.
    pub wanted: BTreeSet<(String, Vec<String>)>,
    /// Names of certificates that are served, are good, and come from no resolver.
    pub others: BTreeSet<String>,
}

/// The documents that all peers share. What is stored carries the term of the leader that works here, so that one which
/// has been replaced can do no harm.
#[async_trait]
pub trait Book: Send + Sync {
    /// As applied here.
    fn documents(&self) -> Arc<Documents>;

    /// By the plan that is in force here: the same one as long as the plan is the same.
    fn asked(&self) -> Arc<Asked>;

    /// Changes when the documents or the plan may have.
    fn watch(&self) -> watch::Receiver<Revision>;

    async fn store(&self, document: &str, changes: Changes) -> Result<Revision, BookError>;

    /// Waits until every peer that can be reached acts by what was stored at `revision`.
    async fn everywhere(&self, revision: Revision) -> Result<(), BookError>;
}
