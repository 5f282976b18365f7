//! The documents for which this peer still owes a publication. A peer that has returned to the log waits for those of the leader.

use std::sync::Arc;

use parking_lot::Mutex;

/// Clones share it. A name may be listed twice, while one run of a provider ends and the next begins.
#[derive(Clone, Default)]
pub(crate) struct Unpublished(Arc<Mutex<Vec<&'static str>>>);

/// Lists a document until it is dropped.
pub(crate) struct Listed {
    list: Unpublished,
    document: &'static str,
}

impl Unpublished {
    pub(crate) fn list(&self, document: &'static str) -> Listed {
        self.0.lock().push(document);
        Listed { list: self.clone(), document }
    }

    pub(crate) fn documents(&self) -> Vec<&'static str> {
        self.0.lock().clone()
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut documents = self.list.0.lock();
        if let Some(index) = documents.iter().position(|it| *it == self.document) {
            documents.swap_remove(index);
        }
    }
}
