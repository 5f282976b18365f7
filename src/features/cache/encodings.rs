//! Compressed copies of a stored body. They count toward the memory limit, and are evicted and purged with their entry.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_http::content::{self, Content};
use pontoon_http::edge::StoredBody;
use pontoon_http::{Body, BodyError};

use crate::budget::allocated;
use crate::entry::Entry;
use crate::store::Store;

/// What a copy takes beside its bytes.
const COPY_BYTES: u64 = 256;

#[derive(Clone, Default)]
pub(crate) struct Encodings {
    shared: Arc<Shared>,
    /// Fixed, because the weight of an entry must not change while it is in a table.
    weight: u64,
}

#[derive(Default)]
struct Shared {
    copies: Mutex<Vec<(&'static str, Content)>>,
    /// Concurrent hits wait for one encoder.
    encoder: tokio::sync::Mutex<()>,
}

impl Encodings {
    /// For another entry with the same body.
    pub(crate) fn share(&self) -> Self {
        let copies = self.shared.copies.lock();
        let weight = copies.iter().map(|(_, copy)| COPY_BYTES + allocated(size(copy))).sum();
        Self { shared: self.shared.clone(), weight }
    }

    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    fn body(&self, coding: &str) -> Option<Body> {
        let copies = self.shared.copies.lock();
        let (_, copy) = copies.iter().find(|(name, _)| *name == coding)?;
        Some(content::body(copy, 0..size(copy)))
    }
}

fn size(content: &Content) -> u64 {
    content.bytes().len() as u64
}

/// `None` for a body that is only on disk.
pub(crate) fn stored_body(store: Arc<Store>, entry: Arc<Entry>) -> Option<Arc<dyn StoredBody>> {
    let bytes = entry.content()?.bytes().clone();
    Some(Arc::new(Stored { store, entry, bytes }))
}

struct Stored {
    store: Arc<Store>,
    entry: Arc<Entry>,
    bytes: Bytes,
}

#[async_methods]
impl StoredBody for Stored {
    fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    async fn encoded(&self, coding: &'static str, encoder: Body) -> Result<Body, BodyError> {
        let (store, encodings) = (&self.store, &self.entry.encodings);
        if let Some(body) = encodings.body(coding) {
            return Ok(body);
        }
        let _only_encoder = encodings.shared.encoder.lock().await;
        if let Some(body) = encodings.body(coding) {
            return Ok(body);
        }
        let Some(reserved) = store.budget.lease(self.entry.size()) else { return Ok(encoder) };
        let output = encoder.collect().await?.to_bytes();
        let copy = store.budget.lease(output.len() as u64).unwrap_or(reserved).hold(&[&*output]);
        let body = content::body(&copy, 0..size(&copy));
        encodings.shared.copies.lock().push((coding, copy));
        store.entries.update(&self.entry.head.label.url, |entry| {
            let has_body = Arc::ptr_eq(&entry.encodings.shared, &encodings.shared);
            has_body.then(|| entry.renewed(entry.head.clone()))
        });
        Ok(body)
    }
}
