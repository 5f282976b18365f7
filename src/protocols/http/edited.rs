//! Records the request headers as middlewares have edited them, for an outer middleware that sends a follow-up request.

use std::sync::Arc;

use ::http::HeaderMap;
use parking_lot::Mutex;

/// A request extension that records the headers as the last middleware left them. Retries of the request share it.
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
