//! The state that the streams of a connection share: the output queue and the connection-level flow control windows.

use ::http::header::{CONTENT_LENGTH, DATE};
use ::http::response::Parts;
use ::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use tokio::time::Instant;

use super::flow::{ReceiveWindow, SendWindow};
use super::frame;
use super::guard::FloodGuard;
use super::head;
use super::hpack;
use super::output::Output;
use super::upload;
use crate::date;

/// With more unread bytes of uploads than this, the window of each stream shrinks to [`DEFAULT_WINDOW`]; at half of it, it grows again.
const UNREAD_MAX: u32 = 2 * upload::WINDOW_BYTES;
/// The connection's window holds a small one for so many streams, at most.
const SMALL_WINDOWS_MAX: u32 = 1000;
/// The initial window size, before any SETTINGS frame (RFC 9113, 6.9.2).
pub(super) const DEFAULT_WINDOW: u32 = 65_535;

/// The part of a connection that its streams use.
pub(super) struct Shared {
    pub(super) output: Output,
    /// What the client takes of all responses.
    pub(super) send_window: SendWindow,
    /// Bytes of DATA that the stream that is being polled may send in this turn.
    pub(super) quota: usize,
    pub(super) receive_window: ReceiveWindow,
    /// The initial window that the client was told last.
    upload_window: u32,
    pub(super) guard: FloodGuard,
    /// The client has set the size of our table: it is to be told that there is none.
    pub(super) has_table_set: bool,
}

impl Shared {
    pub(super) fn new(streams_max: u32, now: Instant) -> Self {
        // Twice the threshold, because more is in flight when the windows shrink.
        let window = 2 * UNREAD_MAX + streams_max.min(SMALL_WINDOWS_MAX) * DEFAULT_WINDOW;
        Self {
            output: Output::default(),
            send_window: SendWindow(DEFAULT_WINDOW.into()),
            quota: 0,
            receive_window: ReceiveWindow::new(window),
            upload_window: upload::WINDOW_BYTES,
            guard: FloodGuard::new(streams_max, now),
            has_table_set: false,
        }
    }

    /// Returns `bytes` to the connection's receive window.
    pub(super) fn release_capacity(&mut self, bytes: usize) {
        if let Some(room) = self.receive_window.release_capacity(bytes, upload::WINDOW_BYTES / 4) {
            self.output.put_window(0, room);
        }
    }

    /// A stream's window is updated by at least so much.
    pub(super) fn upload_step(&self) -> u32 {
        self.upload_window / 8
    }

    /// The initial window that the client has to be told, if it changes.
    pub(super) fn new_upload_window(&mut self) -> Option<u32> {
        let window = match self.receive_window.unread() {
            unread if unread > UNREAD_MAX => DEFAULT_WINDOW,
            unread if unread <= UNREAD_MAX / 2 => upload::WINDOW_BYTES,
            _ => return None,
        };
        (std::mem::replace(&mut self.upload_window, window) != window).then_some(window)
    }

    /// The head of a final response. `length` and the date are added unless they are there.
    pub(super) fn put_response(
        &mut self,
        stream: u32,
        response: &mut Parts,
        length: Option<u64>,
        ends: bool,
    ) {
        let (status, headers) = (response.status, &mut response.headers);
        let known = head::sanitize(headers);
        let resets_table = std::mem::take(&mut self.has_table_set);
        self.output.put_fields(stream, ends, |out| {
            begin(out, resets_table, status);
            put_all(out, headers);
            if let Some(length) = length.filter(|_| !known.is_measured) {
                hpack::put_field(
                    out,
                    &CONTENT_LENGTH,
                    itoa::Buffer::new().format(length).as_bytes(),
                );
            }
            if !known.is_dated {
                date::with_current(|today| hpack::put_field(out, &DATE, today.as_bytes()));
            }
        });
    }

    /// The head of an interim response.
    pub(super) fn put_interim(&mut self, stream: u32, status: StatusCode, headers: &HeaderMap) {
        let resets_table = std::mem::take(&mut self.has_table_set);
        self.output.put_fields(stream, false, |out| {
            begin(out, resets_table, status);
            put_all(out, headers);
        });
    }

    pub(super) fn put_trailers(&mut self, stream: u32, mut trailers: HeaderMap) {
        head::sanitize(&mut trailers);
        let resets_table = std::mem::take(&mut self.has_table_set);
        self.output.put_fields(stream, true, |out| {
            out.extend(resets_table.then_some(hpack::NO_TABLE));
            put_all(out, &trailers);
        });
    }

    /// The payload size that a DATA frame can have now, given the stream's window `room`.
    pub(super) fn available(&self, room: SendWindow) -> usize {
        room.available().min(self.send_window.available()).min(self.quota).min(frame::PAYLOAD_MAX)
    }

    /// A frame of a response. `is_whole`: no window has cut it short.
    pub(super) fn put_data(&mut self, stream: u32, data: Bytes, ends: bool, is_whole: bool) {
        self.send_window.consume(data.len());
        self.quota = self.quota.saturating_sub(data.len());
        self.guard.sent_data(data.len(), is_whole);
        self.output.put_data(stream, data, ends);
    }
}

fn begin(out: &mut Vec<u8>, resets_table: bool, status: StatusCode) {
    if resets_table {
        out.push(hpack::NO_TABLE);
    }
    hpack::put_status(out, status);
}

fn put_all(out: &mut Vec<u8>, headers: &HeaderMap) {
    for (name, value) in headers {
        hpack::put_field(out, name, value.as_bytes());
    }
}
