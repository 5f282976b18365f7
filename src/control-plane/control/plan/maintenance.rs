//! Routers that an operator has put into maintenance: the document `.maintenance`, with one entry for each.

use std::sync::Arc;

use pontoon_cluster::{Document, Documents, Revision};
use pontoon_compile::Settings;
use pontoon_middleware::maintenance::Notice;

use crate::providers::hosts;

pub const DOCUMENT: &str = pontoon_cluster::MAINTENANCE;

/// The routers by their qualified names. An entry that cannot be read has the default notice.
pub fn notices(document: &Document) -> impl Iterator<Item = (&Arc<str>, Notice)> {
    document
        .entries
        .iter()
        .map(|(router, entry)| (router, serde_json::from_slice(&entry.bytes).unwrap_or_default()))
}

/// The revisions that the settings have: of the document, and of the names of merged Docker routers.
#[derive(Default)]
pub(crate) struct Applied([Option<Revision>; 2]);

impl Applied {
    /// Passes the document to the compiler; true if it has changed.
    pub(crate) fn follow(&mut self, documents: &Documents, settings: &Settings) -> bool {
        let document = documents.documents.get(DOCUMENT);
        let names = document.and(documents.documents.get(hosts::State::DOCUMENT));
        let revision = [document, names].map(|it| it.map(|document| document.revision));
        if std::mem::replace(&mut self.0, revision) == revision {
            return false;
        }
        let all = document.into_iter().flat_map(|document| notices(document));
        let hosts = hosts::State::stored(documents);
        let built = all.filter_map(|(router, notice)| {
            let merged = hosts.merged_name("http/routers", router);
            Some((merged.map_or_else(|| router.clone(), Arc::from), notice.build().ok()?))
        });
        settings.maintenance.store(Arc::new(built.collect()));
        true
    }
}
