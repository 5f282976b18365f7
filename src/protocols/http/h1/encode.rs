//! Serializes HTTP/1 heads and bodies.
//!
//! Header names use Go's canonical case (`Content-Type`), because some recipients compare them case-sensitively.

use std::io::Write;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, StatusCode, Version};
use http_body::{Body as _, Frame};

use super::chunked::may_be_trailer;
use super::common;
use super::wire::{COPIED_MAX, Wire};
use crate::socket::Socket;
use crate::{Body, BodyError, Piece, reason};

/// Room that is made for a head and a small body: a parked connection has no buffer, and this is one step to the size
/// of a usual head, not many.
pub const HEAD_WRITE: usize = 1024 + COPIED_MAX;

/// How the body being written says where it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyEncoder {
    /// All is written.
    Done,
    Length(u64),
    Chunked,
    UntilClose,
}

/// A body does not have the length that its head says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the body length does not match its headers")]
pub struct WrongLength;

impl BodyEncoder {
    /// Puts the next piece of `body`, or its end. A body of known length is spliced where both its ends can. False for the end.
    pub fn poll_put<IO: Socket>(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire<IO>,
        body: &mut Body,
    ) -> Poll<Result<bool, BodyError>> {
        let splices = matches!(self, Self::Length(_)) && wire.is_plain_tcp();
        match ready!(body.poll_next(cx, splices)).transpose()? {
            Some(Piece::Piped(piped)) if splices => {
                self.count(piped.len())?;
                wire.push_piped(piped);
            }
            Some(piece) => self.put(wire, piece.into_frame()?, body.is_end_stream())?,
            None => {
                self.end(wire)?;
                return Poll::Ready(Ok(false));
            }
        }
        Poll::Ready(Ok(true))
    }

    /// Takes `bytes` off the length that the head says.
    fn count(&mut self, bytes: usize) -> Result<(), WrongLength> {
        if let Self::Length(left) = self {
            *left = left.checked_sub(bytes as u64).ok_or(WrongLength)?;
            if *left == 0 {
                *self = Self::Done;
            }
        }
        Ok(())
    }

    /// Puts a frame; `last` where the body says that nothing follows.
    pub fn put<IO>(
        &mut self,
        wire: &mut Wire<IO>,
        frame: Frame<Bytes>,
        last: bool,
    ) -> Result<(), WrongLength> {
        match frame.into_data() {
            Ok(data) => self.put_data(wire, data, last),
            Err(frame) => {
                if let (Self::Chunked, Ok(trailers)) = (*self, frame.into_trailers()) {
                    put_trailers(wire.flat(), &trailers);
                    *self = Self::Done;
                }
                Ok(())
            }
        }
    }

    fn put_data<IO>(
        &mut self,
        wire: &mut Wire<IO>,
        data: Bytes,
        last: bool,
    ) -> Result<(), WrongLength> {
        match self {
            Self::Done if data.is_empty() => {}
            Self::Done => return Err(WrongLength),
            Self::Length(_) => {
                self.count(data.len())?;
                wire.push(data, Bytes::new());
            }
            // An empty chunk would end the body.
            Self::Chunked if data.is_empty() => {}
            Self::Chunked => {
                put_chunk_size(wire.flat(), data.len());
                let tail: &'static [u8] = if last { b"\r\n0\r\n\r\n" } else { b"\r\n" };
                wire.push(data, Bytes::from_static(tail));
                if last {
                    *self = Self::Done;
                }
            }
            Self::UntilClose => wire.push(data, Bytes::new()),
        }
        Ok(())
    }

    /// Puts the end of the body.
    pub fn end<IO>(&mut self, wire: &mut Wire<IO>) -> Result<(), WrongLength> {
        match self {
            Self::Length(1..) => return Err(WrongLength),
            Self::Chunked => wire.flat().extend_from_slice(b"0\r\n\r\n"),
            Self::Done | Self::Length(0) | Self::UntilClose => {}
        }
        *self = Self::Done;
        Ok(())
    }
}

/// Writes a status line. Codes without a registered text get Go's.
pub(crate) fn put_status_line(out: &mut Vec<u8>, version: Version, status: StatusCode) {
    let protocol: &[u8] = if version == Version::HTTP_10 { b"HTTP/1.0 " } else { b"HTTP/1.1 " };
    out.extend_from_slice(protocol);
    out.extend_from_slice(status.as_str().as_bytes());
    out.push(b' ');
    if let Some(reason) = reason(status) {
        out.extend_from_slice(reason.as_bytes());
    } else {
        out.extend_from_slice(b"status code ");
        out.extend_from_slice(status.as_str().as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes one field.
pub fn put_field(out: &mut Vec<u8>, name: &HeaderName, value: &[u8]) {
    let name = name.as_str();
    if let Some(known) = common::line_start(name) {
        out.extend_from_slice(known.as_bytes());
    } else {
        put_name(out, name);
        out.extend_from_slice(b": ");
    }
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Writes `Content-Length`.
#[inline]
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    out.extend_from_slice(b"Content-Length: ");
    out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Go's canonical form, except that WebSocket's fields are written as their RFC does.
fn put_name(out: &mut Vec<u8>, name: &str) {
    const WEBSOCKET: &str = "sec-websocket-";
    let start = out.len();
    out.extend_from_slice(name.as_bytes());
    let mut upper = true;
    for byte in out.iter_mut().skip(start) {
        if upper {
            byte.make_ascii_uppercase();
        }
        upper = *byte == b'-';
    }
    if name.starts_with(WEBSOCKET)
        && let Some(byte) = out.get_mut(start + "sec-web".len())
    {
        byte.make_ascii_uppercase();
    }
}

/// Writes the line before a chunk. A size of 0 would end the body.
pub(crate) fn put_chunk_size(out: &mut Vec<u8>, size: usize) {
    write!(out, "{size:x}\r\n").expect("memory takes all that is written");
}

/// Writes the end of a chunked body, with trailers.
pub(crate) fn put_trailers(out: &mut Vec<u8>, trailers: &HeaderMap) {
    out.extend_from_slice(b"0\r\n");
    for (name, value) in trailers {
        if may_be_trailer(name) {
            put_field(out, name, value.as_bytes());
        }
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_written_as_go_writes_them() {
        for (name, written) in [
            ("content-type", "Content-Type"),
            ("etag", "Etag"),
            ("x-forwarded-for", "X-Forwarded-For"),
            ("sec-websocket-accept", "Sec-WebSocket-Accept"),
            ("sec-fetch-mode", "Sec-Fetch-Mode"),
            ("a--b_c", "A--B_c"),
        ] {
            let mut out = Vec::new();
            put_name(&mut out, name);
            assert_eq!(String::from_utf8(out).unwrap(), written);
        }
    }

    #[test]
    fn common_names_are_read_and_written_as_any_other() {
        for spelled in common::ALL {
            let name = HeaderName::from_bytes(spelled.as_bytes()).unwrap();
            assert_eq!(common::parse(spelled.as_bytes()).unwrap(), name);
            assert_eq!(common::parse(name.as_str().as_bytes()).unwrap(), name);
            let mut out = Vec::new();
            put_name(&mut out, name.as_str());
            out.extend_from_slice(b": ");
            assert_eq!(common::line_start(name.as_str()).unwrap().as_bytes(), out, "{name}");
        }
        assert_eq!((common::line_start("hosts"), common::parse(b"Hosts")), (None, None));
    }

    #[test]
    fn status_lines_have_gos_texts() {
        for (code, line) in [
            (413, "HTTP/1.1 413 Request Entity Too Large\r\n"),
            (499, "HTTP/1.1 499 status code 499\r\n"),
        ] {
            let mut out = Vec::new();
            put_status_line(&mut out, Version::HTTP_11, StatusCode::from_u16(code).unwrap());
            assert_eq!(String::from_utf8(out).unwrap(), line);
        }
    }

    #[test]
    fn a_body_of_another_length_is_an_error() {
        let mut wire = Wire::new((), Bytes::new());
        let data = || Frame::data(Bytes::from_static(b"abc"));
        let mut encoder = BodyEncoder::Length(2);
        assert_eq!(encoder.put(&mut wire, data(), false), Err(WrongLength));
        let mut encoder = BodyEncoder::Length(4);
        assert_eq!(encoder.put(&mut wire, data(), true), Ok(()));
        assert_eq!(encoder.end(&mut wire), Err(WrongLength));
    }
}
