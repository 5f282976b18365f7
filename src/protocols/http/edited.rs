//! What middlewares have made of a request's headers, for somebody in front of them who asks once more.

use std::sync::Arc;

use ::http::HeaderMap;
use parking_lot::Mutex;

/// Among a request's extensions where somebody wants to know its headers as the last middleware left them. Copies of
/// the request that are sent again tell the same one.
#[derive(Debug, Clone, Default)]
pub struct EditedHeaders(Arc<Mutex<Option<HeaderMap>>>);

impl EditedHeaders {
    /// A middleware has edited `headers`.
    pub fn note(&self, headers: &HeaderMap) {
        *self.0.lock() = Some(headers.clone());
    }

    /// `None` where no middleware has edited any.
    pub fn latest(&self) -> Option<HeaderMap> {
        self.0.lock().clone()
    }
}
