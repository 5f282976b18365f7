//! Processes the frames that a client sends (RFC 9113, 5.1 and 6).

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};

use ::http::request::Parts;
use ::http::{HeaderMap, StatusCode};
use bytes::{Buf, Bytes, BytesMut};
use pontoon_base::timer::Timer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;
use tracing::{debug, error};

use super::connection::{
    ClosedStream, Connection, Error, HeadersInfo, PartialHeaders, SHUTDOWN_PING,
};
use super::flow::SendWindow;
use super::frame::{self, Code, HEAD_BYTES, Head, ProtocolError, WINDOW_MAX};
use super::guard::Flood;
use super::hpack::Malformed;
use super::request::{Fields, Rejection, Request};
use super::stream::Stream;
use super::upload::Upload;
use crate::validation::Name;
use crate::{Body, Informational, Response, h1, pinned};

/// Read at once while bodies come.
const BODY_READ: usize = 32 * 1024;
/// Read at once through the stack otherwise, so that a connection that waits holds no buffer.
const HEAD_READ: usize = 4096;
/// Bytes that are read before the streams are polled.
const READ_BUDGET_BYTES: usize = 256 * 1024;
/// A smaller header block fragment counts as an empty frame for flood protection.
const FRAGMENT_BYTES_MIN: usize = 512;
/// How many reset streams are remembered, since frames for them may still be in flight.
const RECENT_RESETS_MAX: usize = 256;

const fn protocol_error(reason: &'static str) -> ProtocolError {
    ProtocolError::Connection(Code::PROTOCOL_ERROR, reason)
}

const WRONG_SIZE: ProtocolError =
    ProtocolError::Connection(Code::FRAME_SIZE_ERROR, "invalid frame size");
const IDLE: ProtocolError = protocol_error("frame on an idle stream");

impl From<Flood> for ProtocolError {
    fn from(Flood: Flood) -> Self {
        Self::Connection(Code::ENHANCE_YOUR_CALM, "excessive load from the client")
    }
}

impl<IO, S, F> Connection<IO, S, F>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Fn(Box<Parts>, Body, Option<Informational>) -> F,
    F: Future<Output = Response>,
{
    /// Reads what has come. True where there may be more.
    pub(super) fn receive(&mut self, cx: &mut Context<'_>) -> Result<bool, Error> {
        self.read_frames()?;
        let mut bytes = 0;
        // Who does not take our answers is not asked for more.
        while self.shared.output.allows_reading() && bytes < READ_BUDGET_BYTES {
            match self.poll_fill(cx)? {
                Poll::Pending => return Ok(false),
                Poll::Ready(0) => return Err(Error::Closed),
                Poll::Ready(count) => bytes += count,
            }
            self.read_frames()?;
        }
        Ok(true)
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Result<Poll<usize>, Error> {
        let io = std::pin::Pin::new(&mut self.io);
        let polled = if self.has_bodies || !self.input.is_empty() {
            self.input.reserve(if self.has_bodies { BODY_READ } else { HEAD_READ });
            poll_read_buf(io, cx, &mut self.input)
        } else {
            let mut space = [const { std::mem::MaybeUninit::<u8>::uninit() }; HEAD_READ];
            let mut space = ReadBuf::uninit(&mut space);
            io.poll_read(cx, &mut space).map_ok(|()| {
                self.input.extend_from_slice(space.filled());
                space.filled().len()
            })
        };
        Ok(polled?)
    }

    fn read_frames(&mut self) -> Result<(), Error> {
        let mut input = std::mem::take(&mut self.input);
        let read = self.read_frames_from(&mut input);
        self.input = input;
        read
    }

    fn read_frames_from(&mut self, input: &mut BytesMut) -> Result<(), Error> {
        while let Some(head) = Head::read(input) {
            if head.length > frame::PAYLOAD_MAX {
                return Err(Error::Client(Code::FRAME_SIZE_ERROR, "frame too large"));
            }
            if input.len() < HEAD_BYTES + head.length {
                break;
            }
            input.advance(HEAD_BYTES);
            let read = if head.kind == frame::DATA {
                let payload = input.split_to(head.length).freeze();
                self.check_sequence(head).and_then(|()| self.data(head, payload))
            } else {
                let payload = input.get(..head.length).unwrap_or_default();
                let read = self.check_sequence(head).and_then(|()| self.frame(head, payload));
                input.advance(head.length);
                read
            };
            match read {
                Ok(()) => {}
                Err(ProtocolError::Connection(code, reason)) => {
                    return Err(Error::Client(code, reason));
                }
                Err(ProtocolError::Stream(code, reason)) => {
                    self.on_stream_error(head.stream, code, reason)?;
                }
            }
        }
        Ok(())
    }

    /// Resets the stream on which the client has caused an error. The connection stays open.
    fn on_stream_error(&mut self, id: u32, code: Code, reason: &'static str) -> Result<(), Error> {
        debug!(stream = id, ?code, reason, "request reset");
        let cost = match self.remove(id) {
            Some(ClosedStream { begun, was_awaited: true }) => self.shared.guard.canceled(begun),
            _ => self.shared.guard.idle_frame(),
        };
        self.reset(id, code);
        cost.map_err(|flood| match ProtocolError::from(flood) {
            ProtocolError::Connection(code, reason) | ProtocolError::Stream(code, reason) => {
                Error::Client(code, reason)
            }
        })
    }

    /// Tells the client that a stream is over.
    pub(super) fn reset(&mut self, id: u32, code: Code) {
        self.shared.output.put_reset(id, code);
        self.remove(id);
        if self.resets.len() >= RECENT_RESETS_MAX {
            self.resets.pop_front();
        }
        self.resets.push_back(id);
    }

    /// Checks that the frame is allowed at this point of the connection.
    fn check_sequence(&mut self, head: Head) -> Result<(), ProtocolError> {
        if !std::mem::replace(&mut self.has_begun, true)
            && (head.kind != frame::SETTINGS || head.has(frame::ACK))
        {
            return Err(protocol_error("the first frame is not SETTINGS"));
        }
        let awaits = self.unfinished.as_ref().map(|unfinished| unfinished.opening.stream);
        match (awaits, head.kind) {
            (Some(stream), frame::CONTINUATION) if stream == head.stream => Ok(()),
            (None, kind) if kind != frame::CONTINUATION => Ok(()),
            _ => Err(protocol_error("expected a CONTINUATION frame")),
        }
    }

    fn frame(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        let (is_for_stream, size) = match head.kind {
            frame::HEADERS => return self.headers(head, payload),
            frame::CONTINUATION => return self.continuation(head, payload),
            frame::PRIORITY => return self.priority(head, payload),
            frame::SETTINGS => (Some(false), None),
            frame::PING => (Some(false), Some(8)),
            frame::GOAWAY => (Some(false), None),
            frame::RST_STREAM => (Some(true), Some(4)),
            frame::WINDOW_UPDATE => (None, Some(4)),
            frame::PUSH_PROMISE => return Err(protocol_error("PUSH_PROMISE from a client")),
            _ => return self.shared.guard.idle_frame().map_err(Into::into),
        };
        if is_for_stream.is_some_and(|wanted| wanted != (head.stream != 0)) {
            return Err(protocol_error("frame on an invalid stream"));
        }
        if size.is_some_and(|size| payload.len() != size) {
            return Err(WRONG_SIZE);
        }
        if head.stream != 0 && self.is_idle(head.stream) {
            return Err(IDLE);
        }
        match head.kind {
            frame::SETTINGS => self.settings(head, payload),
            frame::PING => self.ping(head, payload),
            frame::GOAWAY if payload.len() < 8 => Err(WRONG_SIZE),
            frame::GOAWAY => {
                debug!(code = frame::read_u32(payload, 4), "the client is closing the connection");
                self.end();
                Ok(())
            }
            frame::RST_STREAM => self.on_reset(head.stream),
            _ => self.window(head.stream, frame::read_u32(payload, 0) & 0x7fff_ffff),
        }
    }

    /// Whether a stream was never opened. Even ones would be ours to open.
    fn is_idle(&self, id: u32) -> bool {
        id > self.last || id.is_multiple_of(2)
    }

    fn data(&mut self, head: Head, mut payload: Bytes) -> Result<(), ProtocolError> {
        if head.stream == 0 {
            return Err(protocol_error("DATA on stream 0"));
        }
        if self.is_idle(head.stream) {
            return Err(IDLE);
        }
        let content = head.content(&payload)?;
        let ends = head.has(frame::END_STREAM);
        if content.is_empty() && !ends {
            self.shared.guard.idle_frame()?;
        } else {
            self.shared.guard.useful_frame(1);
        }
        let too_much =
            ProtocolError::Connection(Code::FLOW_CONTROL_ERROR, "flow control window exceeded");
        self.shared.receive_window.take(head.length).map_err(|_overflow| too_much)?;
        self.has_bodies = true;
        let Some(stream) = self.streams.get(head.stream).filter(|stream| stream.upload.is_open)
        else {
            self.shared.release_capacity(head.length);
            if self.resets.contains(&head.stream) {
                return Ok(());
            }
            return Err(ProtocolError::Stream(
                Code::STREAM_CLOSED,
                "DATA after the end of the stream",
            ));
        };
        payload.truncate(content.end);
        payload.advance(content.start);
        stream.upload.receive(head.stream, payload, head.length, &mut self.shared)?;
        if ends {
            stream.upload.end(None)?;
        }
        if stream.is_sent() {
            stream.on_upload_progress();
            if ends || stream.upload.exceeds_discard_limit() {
                self.streams.wake(head.stream);
            }
        }
        Ok(())
    }

    fn headers(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        if head.stream.is_multiple_of(2) {
            return Err(protocol_error("HEADERS on a server-initiated stream"));
        }
        let content = head.content(payload)?;
        let opening = HeadersInfo {
            stream: head.stream,
            ends: head.has(frame::END_STREAM),
            // The priority is the five bytes in front of the content.
            depends_on_itself: head.has(frame::PRIORITIZED)
                && frame::read_u32(payload, content.start - 5) & 0x7fff_ffff == head.stream,
        };
        let block = payload.get(content).unwrap_or_default();
        if head.has(frame::END_HEADERS) {
            return self.head(opening, block);
        }
        self.unfinished = Some(PartialHeaders { opening, block: block.to_vec() });
        Ok(())
    }

    fn continuation(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        if payload.len() < FRAGMENT_BYTES_MIN {
            self.shared.guard.idle_frame()?;
        }
        let Some(mut unfinished) = self.unfinished.take() else { return Ok(()) };
        // Fields count more than they are long. A head that is too long is read to its end, for the table; not for ever.
        let most = self.settings.head_bytes_max.saturating_mul(2);
        if unfinished.block.len() + payload.len() > usize::try_from(most).unwrap_or(usize::MAX) {
            return Err(ProtocolError::Connection(
                Code::ENHANCE_YOUR_CALM,
                "unterminated header block",
            ));
        }
        unfinished.block.extend_from_slice(payload);
        if head.has(frame::END_HEADERS) {
            return self.head(unfinished.opening, &unfinished.block);
        }
        self.unfinished = Some(unfinished);
        Ok(())
    }

    /// A head that is whole: of a new request, or behind a body.
    fn head(&mut self, opening: HeadersInfo, block: &[u8]) -> Result<(), ProtocolError> {
        let HeadersInfo { stream: id, ends, depends_on_itself } = opening;
        if id <= self.last {
            return self.trailers(id, ends, block);
        }
        if id > self.last + 2 {
            self.skipped = self.last + 1..id;
        }
        self.last = id;
        let mut fields = Fields::new();
        let is_whole = self.decode(block, |name, value| fields.take(name, value))?;
        if self.last_taken.is_some() || self.streams.len() >= self.streams_max {
            self.shared.guard.idle_frame()?;
            self.reset(id, Code::REFUSED_STREAM);
            return Ok(());
        }
        let is_head = fields.is_head();
        let request = if depends_on_itself {
            Err(Rejection::bad_request("the stream depends on itself"))
        } else if is_whole {
            fields.build(!ends, self.settings.header_values_max)
        } else {
            Err(Rejection::TOO_LARGE)
        };
        self.shared.guard.useful_frame(4);
        self.begin(id, request, !ends, is_head);
        Ok(())
    }

    fn trailers(&mut self, id: u32, ends: bool, block: &[u8]) -> Result<(), ProtocolError> {
        let mut trailers = HeaderMap::new();
        let mut is_valid = true;
        let is_whole = self.decode(block, |name, value| match (name, value) {
            (Name::Header(name), Some(value)) => {
                is_valid &= trailers.try_append(name, value).is_ok();
            }
            _ => is_valid = false,
        })?;
        let Some(stream) = self.streams.get(id) else {
            if self.resets.contains(&id) {
                return Ok(());
            }
            if self.skipped.contains(&id) {
                return Err(protocol_error("a stream id below that of an earlier stream"));
            }
            return Err(ProtocolError::Connection(
                Code::STREAM_CLOSED,
                "HEADERS on a closed stream",
            ));
        };
        if !stream.upload.is_open {
            return Err(ProtocolError::Stream(
                Code::STREAM_CLOSED,
                "HEADERS after the end of the stream",
            ));
        }
        if !ends || !is_valid || !is_whole {
            return Err(ProtocolError::Stream(
                Code::PROTOCOL_ERROR,
                "HEADERS in a body that are not trailers",
            ));
        }
        h1::clean_trailers(&mut trailers);
        stream.upload.end(Some(trailers).filter(|trailers| !trailers.is_empty()))?;
        if stream.is_sent() {
            self.streams.wake(id);
        }
        Ok(())
    }

    fn decode(
        &mut self,
        block: &[u8],
        take: impl FnMut(Name, Option<::http::HeaderValue>),
    ) -> Result<bool, ProtocolError> {
        let bytes_max = usize::try_from(self.settings.head_bytes_max).unwrap_or(usize::MAX);
        self.decoder.decode(block, bytes_max, take).map_err(|Malformed| {
            ProtocolError::Connection(Code::COMPRESSION_ERROR, "cannot decode the header block")
        })
    }

    fn begin(
        &mut self,
        id: u32,
        request: Result<Request, Rejection>,
        has_body: bool,
        is_head: bool,
    ) {
        self.begun += 1;
        let settings = &self.settings;
        let limit = settings.write_timeout;
        let (place, waker) = self.streams.reserve();
        let mut stream = match request {
            Ok(Request { parts, length, expects }) => {
                let interim = self.interims.for_stream(self.begun);
                let (upload, body) = if has_body {
                    let mut timer = Timer::default();
                    timer.set_after(settings.read_timeout);
                    let (upload, received) =
                        Upload::new(length, expects, timer, interim.clone(), &waker);
                    (upload, Body::stream(received))
                } else {
                    (Upload::none(), Body::Empty)
                };
                let informational = Some(Informational::Http2(interim.clone()));
                let service = &self.service;
                let begun = catch_unwind(AssertUnwindSafe(|| {
                    pinned(|| service(parts, body, informational))
                }));
                let stream = begun.map_or_else(
                    |_panic| {
                        error!("a request handler panicked");
                        let status = StatusCode::INTERNAL_SERVER_ERROR;
                        Stream::rejected(id, Rejection { status, reason: "panic" }, is_head, limit)
                    },
                    |response| Stream::new(id, response, interim, is_head, limit),
                );
                stream.with(upload)
            }
            Err(refusal) => {
                debug!(stream = id, status = %refusal.status, reason = refusal.reason, "request rejected");
                let upload = if has_body { Upload::unread() } else { Upload::none() };
                Stream::rejected(id, refusal, is_head, limit).with(upload)
            }
        };
        stream.send_window = self.first_allowance;
        self.streams.insert(place, stream);
        if self.settings.requests_max.is_some_and(|max| self.begun >= max) {
            self.end();
        }
    }

    /// Handles the client's cancellation of a stream.
    fn on_reset(&mut self, id: u32) -> Result<(), ProtocolError> {
        match self.remove(id) {
            Some(ClosedStream { begun, was_awaited: true }) => self.shared.guard.canceled(begun)?,
            Some(_) => self.shared.guard.responded(),
            None => self.shared.guard.idle_frame()?,
        }
        Ok(())
    }

    /// RFC 9113, 5.3: priorities are read and mean nothing.
    fn priority(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        self.shared.guard.idle_frame()?;
        if head.stream == 0 || frame::read_u32(payload, 0) & 0x7fff_ffff == head.stream {
            return Err(protocol_error("invalid PRIORITY frame"));
        }
        match payload.len() {
            5 => Ok(()),
            _ if head.stream > self.last => Err(WRONG_SIZE),
            _ => Err(ProtocolError::Stream(Code::FRAME_SIZE_ERROR, "invalid PRIORITY frame size")),
        }
    }

    fn settings(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        if head.has(frame::ACK) {
            return if payload.is_empty() { Ok(()) } else { Err(WRONG_SIZE) };
        }
        if !payload.len().is_multiple_of(6) {
            return Err(WRONG_SIZE);
        }
        self.shared.guard.idle_frame()?;
        let mut window = None;
        for (name, value) in frame::settings(payload) {
            match name {
                frame::HEADER_TABLE_SIZE => self.shared.has_table_set = true,
                frame::ENABLE_PUSH if value > 1 => return Err(protocol_error("ENABLE_PUSH")),
                frame::INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_MAX => {
                    let reason = "a window beyond all windows";
                    return Err(ProtocolError::Connection(Code::FLOW_CONTROL_ERROR, reason));
                }
                frame::INITIAL_WINDOW_SIZE => window = Some(i64::from(value)),
                frame::MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                    return Err(protocol_error("MAX_FRAME_SIZE"));
                }
                _ => {}
            }
        }
        if let Some(window) = window {
            let SendWindow(before) =
                std::mem::replace(&mut self.first_allowance, SendWindow(window));
            for stream in self.streams.iter_mut() {
                let changed = stream.send_window.change(window - before);
                changed.map_err(|_overflow| OVERFLOW)?;
            }
            self.streams.wake_all();
        }
        self.shared.output.put_ack(frame::SETTINGS, &[]);
        Ok(())
    }

    fn ping(&mut self, head: Head, payload: &[u8]) -> Result<(), ProtocolError> {
        self.shared.guard.idle_frame()?;
        if !head.has(frame::ACK) {
            self.shared.output.put_ack(frame::PING, payload);
        } else if payload == SHUTDOWN_PING {
            self.send_final_goaway();
        }
        Ok(())
    }

    fn window(&mut self, id: u32, by: u32) -> Result<(), ProtocolError> {
        self.shared.guard.window_update(by)?;
        if id == 0 {
            if by == 0 {
                return Err(protocol_error("WINDOW_UPDATE with an increment of 0"));
            }
            return self.shared.send_window.change(by.into()).map_err(|_overflow| OVERFLOW);
        }
        let Some(stream) = self.streams.get(id) else { return Ok(()) };
        if by == 0 {
            return Err(ProtocolError::Stream(
                Code::PROTOCOL_ERROR,
                "WINDOW_UPDATE with an increment of 0",
            ));
        }
        let had_room = stream.send_window.available() > 0;
        let too_much =
            ProtocolError::Stream(Code::FLOW_CONTROL_ERROR, "flow control window overflow");
        stream.send_window.change(by.into()).map_err(|_overflow| too_much)?;
        if !had_room {
            self.streams.wake(id);
        }
        Ok(())
    }
}

const OVERFLOW: ProtocolError =
    ProtocolError::Connection(Code::FLOW_CONTROL_ERROR, "flow control window overflow");
