//! How far a stream to a client has come.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use crate::call::Call;
use crate::format::Format;
use crate::reader::{Delta, Kind};
use crate::sse;
use crate::translate::Context;

pub(crate) struct Writer {
    pub(crate) format: Format,
    pub(crate) lacks_usage: bool,
    /// Seconds since the Unix epoch.
    pub(crate) created: u64,
    pub(crate) has_begun: bool,
    /// The block that is being written.
    pub(crate) open: Option<Kind>,
    /// What the format numbers: calls, blocks or events.
    pub(crate) count: u64,
    /// For the formats that repeat or hold back output.
    pub(crate) blocks: Vec<Delta>,
    /// Those that wait for the next call, in formats without a block for them.
    pub(crate) seals: String,
    /// The events that complete calls, and the items after them. They wait for the stop reason, since agents run a complete call at once.
    pub(crate) held: Vec<Value>,
    pub(crate) context: Option<Arc<Context>>,
    pub(crate) out: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(call: &Call, created: u64) -> Self {
        let Call { format, lacks_usage, .. } = *call;
        Self {
            format,
            lacks_usage,
            created,
            has_begun: false,
            open: None,
            count: 0,
            blocks: Vec::new(),
            seals: String::new(),
            held: Vec::new(),
            context: call.translation.clone(),
            out: Vec::new(),
        }
    }

    /// True the first time.
    pub(crate) fn begins(&mut self) -> bool {
        !std::mem::replace(&mut self.has_begun, true)
    }

    pub(crate) fn event(&mut self, data: &Value) {
        sse::write(&mut self.out, data);
    }

    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.out).into()
    }
}
