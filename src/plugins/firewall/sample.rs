//! Reads as much of a body as the firewall looks at, within a budget for all requests together.

use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use pontoon_http::{Body, BodyError};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The budget is counted in these. The first of each body is free, so that large uploads keep no form out.
const UNIT: usize = 64 * 1024;
static BUDGET: Semaphore = Semaphore::const_new((512 << 20) / UNIT);

/// The beginning of a body.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) bytes: Bytes,
    /// The body is longer.
    pub(super) is_cut: bool,
    /// It was cut before the limit, since other bodies hold the budget.
    pub(super) lacks_room: bool,
}

/// Bytes that count against the budget until the last of them is sent.
#[derive(Default)]
struct Held {
    bytes: Vec<u8>,
    units: Vec<SemaphorePermit<'static>>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Held {
    /// False where the budget is spent.
    fn push(&mut self, data: &[u8]) -> bool {
        self.bytes.extend_from_slice(data);
        while self.units.len() < self.bytes.len() / UNIT {
            let Ok(unit) = BUDGET.try_acquire() else { return false };
            self.units.push(unit);
        }
        true
    }
}

/// The first `limit` bytes of `body`, which stays whole.
pub(super) async fn take(body: &mut Body, limit: usize) -> Result<Sample, BodyError> {
    let mut has_room = true;
    let read = match body {
        Body::Empty => Bytes::new(),
        Body::Full(bytes) => bytes.clone(),
        Body::Client(_) | Body::Stream(_) => {
            let (mut held, mut trailers) = (Held::default(), None);
            let is_measured = body.size_hint().exact().is_some();
            while has_room && held.bytes.len() <= limit && trailers.is_none() {
                let Some(frame) = body.frame().await else { break };
                match frame?.into_data() {
                    Ok(data) => has_room = held.push(&data),
                    Err(frame) => trailers = frame.into_trailers().ok(),
                }
            }
            let read = Bytes::from_owner(held);
            let whole = std::mem::take(body).behind(read.clone(), trailers);
            *body = if is_measured { whole } else { whole.unmeasured() };
            read
        }
    };
    let bytes = read.slice(..read.len().min(limit));
    Ok(Sample { bytes, is_cut: read.len() > limit || !has_room, lacks_room: !has_room })
}
