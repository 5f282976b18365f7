//! Routers that an operator has put into maintenance: the document `.maintenance`, with one entry for each.

use std::sync::Arc;

use pontoon_cluster::{Document, Documents, Revision};
use pontoon_compile::Settings;
use pontoon_middleware::maintenance::Notice;

pub const DOCUMENT: &str = ".maintenance";

/// The routers by their qualified names. An entry that cannot be read has the default notice.
pub fn notices(document: &Document) -> impl Iterator<Item = (&Arc<str>, Notice)> {
    document
        .entries
        .iter()
        .map(|(router, entry)| (router, serde_json::from_slice(&entry.bytes).unwrap_or_default()))
}

/// The revision of the document that the settings have.
#[derive(Default)]
pub(crate) struct Applied(Option<Revision>);

impl Applied {
    /// Passes the document to the compiler; true if it has changed.
    pub(crate) fn follow(&mut self, documents: &Documents, settings: &Settings) -> bool {
        let document = documents.documents.get(DOCUMENT);
        let revision = document.map(|document| document.revision);
        if std::mem::replace(&mut self.0, revision) == revision {
            return false;
        }
        let all = document.into_iter().flat_map(|document| notices(document));
        let built = all.filter_map(|(router, notice)| Some((router.clone(), notice.build().ok()?)));
        settings.maintenance.store(Arc::new(built.collect()));
        true
    }
}
