//! Server-sent events (HTML, section 9.2), from bytes that are cut anywhere. Lines end with LF or CRLF.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::Value;

use crate::failure::Failure;
use crate::json;

/// The data of the last event of chat completions.
pub(crate) const DONE: &[u8] = b"[DONE]";
/// A generated picture is one event.
pub(crate) const EVENT_BYTES_MAX: usize = 16 << 20;

/// Gives whole events with their empty line. It copies only those that came in pieces.
#[derive(Default)]
pub struct Splitter {
    pending: Bytes,
    begun: Vec<u8>,
    /// The last line of `begun` is not empty.
    is_in_line: bool,
}

impl Splitter {
    /// The events of a stream that has ended.
    pub fn all(stream: Bytes) -> impl Iterator<Item = Bytes> {
        let mut splitter = Self { pending: stream, ..Self::default() };
        std::iter::from_fn(move || splitter.next().or_else(|| splitter.rest()))
    }

    /// More bytes, once there is no next event.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), Failure> {
        if self.begun.len() > EVENT_BYTES_MAX {
            return Err(Failure::broken(format!(
                "an event of the stream is larger than {EVENT_BYTES_MAX} bytes"
            )));
        }
        self.pending = bytes;
        Ok(())
    }

    /// Bytes that begin with an event.
    pub(crate) fn ahead(&mut self) -> Option<&mut Bytes> {
        (self.begun.is_empty() && !self.pending.is_empty()).then_some(&mut self.pending)
    }

    /// At the end of the stream: an event that lacks nothing but its empty line.
    pub fn rest(&mut self) -> Option<Bytes> {
        let rest = std::mem::take(&mut self.begun);
        let data = data(&rest);
        (*data == *DONE || json::parse(&data).is_ok())
            .then(|| [rest.trim_ascii_end(), b"\n\n"].concat().into())
    }
}

impl Iterator for Splitter {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.pending.is_empty() {
            return None;
        }
        // A CR at the end of the previous piece is text unless LF follows it.
        self.is_in_line |= self.begun.ends_with(b"\r") && !self.pending.starts_with(b"\n");
        let has_text = |line: Option<&[u8]>| !matches!(line, None | Some([] | [b'\r']));
        let mut start = 0;
        let end = memchr::memchr_iter(b'\n', &self.pending).find(|end| {
            let line = self.pending.get(std::mem::replace(&mut start, end + 1)..*end);
            !std::mem::take(&mut self.is_in_line) && !has_text(line)
        });
        let Some(end) = end else {
            self.is_in_line |= has_text(self.pending.get(start..));
            self.begun.extend_from_slice(&std::mem::take(&mut self.pending));
            return None;
        };
        let event = self.pending.split_to(end + 1);
        if self.begun.is_empty() {
            return Some(event);
        }
        self.begun.extend_from_slice(&event);
        Some(std::mem::take(&mut self.begun).into())
    }
}

fn lines(event: &[u8]) -> impl Iterator<Item = &[u8]> {
    json::without_mark(event).split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end)
}

/// An error in a stream of Gemini's, which has no `data:`. With it, Google's JavaScript SDK takes it for an empty response.
pub(crate) fn bare_error(error: &Value) -> Bytes {
    format!("{error}\n\n").into()
}

fn is_bare_error(event: &[u8]) -> bool {
    // A `data:` line is what other clients would read, so it must not be hidden from guards.
    event.strip_prefix(b"{").is_some_and(|rest| rest.trim_ascii_start().starts_with(b"\"error\""))
        && !lines(event).any(|line| line.starts_with(b"data:"))
}

/// The data of an event; empty for a comment.
pub fn data(event: &[u8]) -> Cow<'_, [u8]> {
    if is_bare_error(event) {
        return event.trim_ascii_end().into();
    }
    let mut lines =
        lines(event).filter_map(|line| Some(line.strip_prefix(b"data:")?.trim_ascii_start()));
    let mut data = Cow::Borrowed(lines.next().unwrap_or_default());
    for line in lines {
        data.to_mut().push(b'\n');
        data.to_mut().extend_from_slice(line);
    }
    data
}

/// The event with other data; its name and its id stay.
pub fn with_data(event: &[u8], data: &Value) -> Bytes {
    if is_bare_error(event) {
        return bare_error(data);
    }
    let mut out = Vec::with_capacity(event.len());
    for line in lines(event).filter(|line| !line.is_empty() && !line.starts_with(b"data:")) {
        out.extend_from_slice(line);
        out.push(b'\n');
    }
    out.extend_from_slice(b"data: ");
    json::write(&mut out, data);
    out.extend_from_slice(b"\n\n");
    out.into()
}

/// Appends an event, named by its `type` if it has one.
pub fn write(out: &mut Vec<u8>, data: &Value) {
    if let Some(name) = data["type"].as_str().filter(|name| !name.contains(['\r', '\n'])) {
        out.extend_from_slice(b"event: ");
        out.extend_from_slice(name.as_bytes());
        out.push(b'\n');
    }
    out.extend_from_slice(b"data: ");
    json::write(out, data);
    out.extend_from_slice(b"\n\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_between_carriage_returns_ends_no_event() {
        let mut splitter = Splitter::default();
        for (piece, events) in [("a\n\r", 0), ("\r\n\r", 0), ("\n", 1)] {
            splitter.feed(piece.into()).unwrap();
            assert_eq!(splitter.by_ref().count(), events, "{piece:?}");
        }
    }
}
