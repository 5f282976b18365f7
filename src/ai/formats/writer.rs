//! How far a stream to a client has come.

use bytes::Bytes;
use serde_json::Value;

use crate::call::Call;
use crate::format::Format;
use crate::json;
use crate::reader::{Delta, Kind};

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
    /// For the one format that repeats everything at its end.
    pub(crate) blocks: Vec<Delta>,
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
            out: Vec::new(),
        }
    }

    /// True the first time.
    pub(crate) fn begins(&mut self) -> bool {
        !std::mem::replace(&mut self.has_begun, true)
    }

    /// An event is named by its `type`, where it has one.
    pub(crate) fn event(&mut self, data: &Value) {
        if let Some(name) = data["type"].as_str() {
            self.out.extend_from_slice(b"event: ");
            self.out.extend_from_slice(name.as_bytes());
            self.out.push(b'\n');
        }
        self.out.extend_from_slice(b"data: ");
        json::write(&mut self.out, data);
        self.out.extend_from_slice(b"\n\n");
    }

    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.out).into()
    }
}
