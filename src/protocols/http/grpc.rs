//! gRPC over HTTP/2 for the few calls that the proxy makes itself: request headers, message framing and status.

use ::http::header::{CONTENT_TYPE, TE};
use ::http::{HeaderMap, HeaderValue};
use bytes::{Buf as _, Bytes, BytesMut};

/// The header or trailer that holds the status code of a call.
pub const STATUS: &str = "grpc-status";
/// A framed message without fields.
pub const EMPTY_FRAME: &[u8] = &[0; PREFIX_BYTES];
/// The compression flag and the length that precede each message.
const PREFIX_BYTES: usize = 5;

/// Why a received frame is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("it is unexpectedly compressed")]
    Compressed,
    #[error("it has {0} bytes")]
    TooLarge(usize),
}

/// A status other than OK, as the server wrote it.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: String,
    pub message: String,
}

/// The status of a call. It is in the trailers, or in the headers of a response without messages.
#[derive(Clone, Copy)]
pub struct Status<'a> {
    headers: &'a HeaderMap,
    trailers: Option<&'a HeaderMap>,
}

impl<'a> Status<'a> {
    pub fn new(headers: &'a HeaderMap, trailers: Option<&'a HeaderMap>) -> Self {
        Self { headers, trailers }
    }

    pub fn code(self) -> Option<&'a HeaderValue> {
        self.field(STATUS)
    }

    pub fn message(self) -> Option<&'a HeaderValue> {
        self.field("grpc-message")
    }

    /// A `google.rpc.Status` in base64.
    pub fn details(self) -> Option<&'a HeaderValue> {
        self.field("grpc-status-details-bin")
    }

    /// `None` if the status is OK or has not been sent.
    pub fn failure(self) -> Option<Failure> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let code = self.code().filter(|code| *code != "0")?;
        Some(Failure { code: text(code), message: self.message().map_or_default(text) })
    }

    fn field(self, name: &str) -> Option<&'a HeaderValue> {
        self.trailers.and_then(|trailers| trailers.get(name)).or_else(|| self.headers.get(name))
    }
}

/// Sets the headers that make a request a gRPC call.
pub fn set_request_headers(headers: &mut HeaderMap) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
}

/// Frames an encoded message.
pub fn frame(message: &[u8], is_compressed: bool) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[u8::from(is_compressed)][..], &length.to_be_bytes(), message].concat()
}

/// Removes the first message from `received`; `None` while it is incomplete.
pub fn take_message(
    received: &mut BytesMut,
    bytes_max: usize,
) -> Result<Option<Bytes>, FrameError> {
    let Some([compressed, length @ ..]) = received.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    if *compressed != 0 {
        return Err(FrameError::Compressed);
    }
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > bytes_max {
        return Err(FrameError::TooLarge(length));
    }
    if received.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    received.advance(PREFIX_BYTES);
    Ok(Some(received.split_to(length).freeze()))
}

/// The message in the complete body of a unary response; empty if there is none. The prefix is not validated.
pub fn unary_message(body: &[u8]) -> &[u8] {
    body.get(PREFIX_BYTES..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_within_the_limit() {
        let take = |frame: &[u8], bytes_max| take_message(&mut BytesMut::from(frame), bytes_max);
        let plain = frame(b"abc", false);
        assert_eq!(plain, b"\0\0\0\0\x03abc");
        assert_eq!(unary_message(&plain), b"abc");
        assert_eq!(take(&plain, 3), Ok(Some(Bytes::from_static(b"abc"))));
        assert_eq!(take(&plain[..7], 3), Ok(None));
        assert_eq!(take(&plain, 2), Err(FrameError::TooLarge(3)));
        assert_eq!(take(&frame(b"abc", true), 3), Err(FrameError::Compressed));
    }

    #[test]
    fn the_status_in_trailers_overrides_that_in_headers() {
        let with = |code| {
            let mut fields = HeaderMap::new();
            fields.insert(STATUS, HeaderValue::from_static(code));
            fields
        };
        let (ok, denied) = (with("0"), with("7"));
        assert_eq!(Status::new(&HeaderMap::new(), None).failure(), None);
        assert_eq!(Status::new(&denied, Some(&ok)).failure(), None);
        assert_eq!(Status::new(&ok, Some(&denied)).failure().unwrap().code, "7");
        assert_eq!(Status::new(&denied, Some(&HeaderMap::new())).failure().unwrap().code, "7");
    }
}
