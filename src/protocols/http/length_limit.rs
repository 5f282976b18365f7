//! Enforces a configured limit on a body that streams without announcing its length.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http_body_util::{BodyExt as _, LengthLimitError, Limited};

use crate::Body;

/// Tells whether a body has been aborted at its limit.
pub struct LengthLimit(Arc<AtomicBool>);

impl LengthLimit {
    /// Makes `body` fail after `bytes`, so that the server never takes it for complete.
    pub fn apply(body: &mut Body, bytes: usize) -> Self {
        let is_exceeded = Arc::<AtomicBool>::default();
        let flag = is_exceeded.clone();
        let limited = Limited::new(std::mem::take(body), bytes).map_err(move |error| {
            flag.fetch_or(error.is::<LengthLimitError>(), Ordering::Relaxed);
            error
        });
        *body = Body::stream(limited).without_length();
        Self(is_exceeded)
    }

    pub fn is_exceeded(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
