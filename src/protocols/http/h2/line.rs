//! What the requests of a connection share of it: the way out, and the windows of the whole connection.

use ::http::header::{CONTENT_LENGTH, DATE};
use ::http::response::Parts;
use ::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use tokio::time::Instant;

use super::flow::{Allowance, Intake};
use super::frame;
use super::guard::Guard;
use super::head;
use super::hpack;
use super::output::Output;
use super::upload;
use crate::date;

/// With more unread bytes of uploads than this, the window of each stream shrinks to [`FIRST_WINDOW`]; at half of it, it grows again.
const UNREAD_MAX: u32 = 4 * upload::WINDOW_BYTES;
/// The connection's window holds a small one for so many streams, at most.
const SMALL_WINDOWS_MAX: u32 = 1000;
/// A client's windows before it has said anything (RFC 9113, 6.9.2).
pub(super) const FIRST_WINDOW: u32 = 65_535;

/// A connection as its requests see it.
pub(super) struct Line {
    pub(super) output: Output,
    /// What the client takes of all responses.
    pub(super) allowance: Allowance,
    /// Bytes of DATA that the stream that is being polled may send in this turn.
    pub(super) quota: usize,
    pub(super) intake: Intake,
    /// The initial window that the client was told last.
    upload_window: u32,
    pub(super) guard: Guard,
    /// The client has set the size of our table: it is to be told that there is none.
    pub(super) has_table_set: bool,
}

impl Line {
    pub(super) fn new(streams_max: u32, now: Instant) -> Self {
        // Twice the threshold, because more is in flight when the windows shrink.
        let window = 2 * UNREAD_MAX + streams_max.min(SMALL_WINDOWS_MAX) * FIRST_WINDOW;
        Self {
            output: Output::default(),
            allowance: Allowance(FIRST_WINDOW.into()),
            quota: 0,
            intake: Intake::new(window),
            upload_window: upload::WINDOW_BYTES,
            guard: Guard::new(streams_max, now),
            has_table_set: false,
        }
    }

    /// The client has room again for `bytes`, whatever the request.
    pub(super) fn give_back(&mut self, bytes: usize) {
        if let Some(room) = self.intake.give_back(bytes, upload::WINDOW_BYTES / 2) {
            self.output.put_window(0, room);
        }
    }

    /// A stream's window is updated by at least so much.
    pub(super) fn upload_step(&self) -> u32 {
        self.upload_window / 4
    }

    /// The initial window that the client has to be told, if it changes.
    pub(super) fn new_upload_window(&mut self) -> Option<u32> {
        let window = match self.intake.unread() {
            unread if unread > UNREAD_MAX => FIRST_WINDOW,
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
        let known = head::survey(headers);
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
                date::with_today(|today| hpack::put_field(out, &DATE, today.as_bytes()));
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
        head::survey(&mut trailers);
        let resets_table = std::mem::take(&mut self.has_table_set);
        self.output.put_fields(stream, true, |out| {
            out.extend(resets_table.then_some(hpack::NO_TABLE));
            put_all(out, &trailers);
        });
    }

    /// Bytes that a frame can carry now, for a stream that has `room`.
    pub(super) fn room(&self, room: Allowance) -> usize {
        room.room().min(self.allowance.room()).min(self.quota).min(frame::PAYLOAD_MAX)
    }

    /// A frame of a response. `is_whole`: no window has cut it short.
    pub(super) fn put_data(&mut self, stream: u32, data: Bytes, ends: bool, is_whole: bool) {
        self.allowance.spend(data.len());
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
