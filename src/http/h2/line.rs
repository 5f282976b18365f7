//! What the requests of a connection share of it: the way out, and the windows of the whole connection.

use ::http::header::{CONTENT_LENGTH, DATE};
use ::http::response::Parts;
use ::http::{HeaderMap, StatusCode};
use bytes::Bytes;

use super::flow::{Allowance, Intake};
use super::frame;
use super::guard::Guard;
use super::head;
use super::hpack;
use super::output::Output;
use crate::date;

/// Bytes of requests' bodies that a client may send ahead for all its requests: more than for one, so that one that
/// stands still does not stop the others.
pub(super) const WINDOW_BYTES: u32 = 2 * super::upload::WINDOW_BYTES;
/// A client's windows before it has said anything (RFC 9113, 6.9.2).
pub(super) const FIRST_WINDOW: u32 = 65_535;

/// A connection as its requests see it.
pub(super) struct Line {
    pub(super) output: Output,
    /// What the client takes of all responses.
    pub(super) allowance: Allowance,
    pub(super) intake: Intake,
    pub(super) guard: Guard,
    /// The client has set the size of our table: it is to be told that there is none.
    pub(super) has_table_set: bool,
}

impl Line {
    pub(super) fn new(guard: Guard) -> Self {
        Self {
            output: Output::default(),
            allowance: Allowance(FIRST_WINDOW.into()),
            intake: Intake::new(WINDOW_BYTES),
            guard,
            has_table_set: false,
        }
    }

    /// The client has room again for `bytes`, whatever the request.
    pub(super) fn give_back(&mut self, bytes: usize) {
        if let Some(room) = self.intake.give_back(bytes) {
            self.output.put_window(0, room);
        }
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

    pub(super) fn put_trailers(&mut self, stream: u32, trailers: &HeaderMap) {
        self.output.put_fields(stream, true, |out| put_all(out, trailers));
    }

    /// Bytes that a frame can carry now, for a stream that has `room`.
    pub(super) fn room(&self, room: Allowance) -> usize {
        room.room().min(self.allowance.room()).min(frame::PAYLOAD_MAX)
    }

    /// A frame of a response. `is_whole`: no window has cut it short.
    pub(super) fn put_data(&mut self, stream: u32, data: Bytes, ends: bool, is_whole: bool) {
        self.allowance.spend(data.len());
        if is_whole {
            // The client may make room after each, for the stream and for the connection.
            self.guard.useful_frame(2);
        }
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
