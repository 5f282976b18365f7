//! Turns Amazon's binary event streams (`application/vnd.amazon.eventstream`) into server-sent events.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::failure::Failure;
use crate::json::{self, text};
use crate::sse::{self, EVENT_BYTES_MAX};

/// The total length, the length of the headers, and their checksum.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;

#[derive(Default)]
pub struct AmazonEvents {
    pending: Vec<u8>,
}

fn corrupt() -> Failure {
    Failure::broken("the provider's event stream is corrupt")
}

fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Whether the four bytes at `end` are the checksum of all before them.
fn is_intact(bytes: &[u8], end: usize) -> bool {
    bytes.get(..end).map(crc32fast::hash) == number(bytes, end)
}

impl AmazonEvents {
    /// Takes bytes that are cut anywhere, and returns the events that they complete.
    pub fn convert(&mut self, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
        self.pending.extend_from_slice(bytes);
        let (mut out, mut rest) = (Vec::new(), self.pending.as_slice());
        while let Some(length) = number(rest, 0).filter(|_| rest.len() >= PRELUDE_BYTES) {
            let length = length as usize;
            let is_bounded = (PRELUDE_BYTES + CHECKSUM_BYTES..=EVENT_BYTES_MAX).contains(&length);
            if !is_bounded || !is_intact(rest, PRELUDE_BYTES - CHECKSUM_BYTES) {
                return Err(corrupt());
            }
            let Some((frame, behind)) = rest.split_at_checked(length) else { break };
            write_event(frame, &mut out).ok_or_else(corrupt)?;
            rest = behind;
        }
        let used = self.pending.len() - rest.len();
        self.pending.drain(..used);
        Ok(out)
    }
}

fn write_event(frame: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let end = frame.len() - CHECKSUM_BYTES;
    let content = frame.get(PRELUDE_BYTES..end).filter(|_| is_intact(frame, end))?;
    let (headers, payload) = content.split_at_checked(number(frame, 4)? as usize)?;
    let payload = &json::parse(payload).unwrap_or_default();
    let event = match header(headers, ":event-type") {
        // A model's own format, wrapped.
        Some("chunk") => json::parse(&STANDARD.decode(text(&payload["bytes"])).ok()?).ok()?,
        Some(name) => json!({name: payload}),
        None => {
            let kind =
                header(headers, ":exception-type").or_else(|| header(headers, ":error-code"))?;
            let message = payload["message"].as_str().or_else(|| header(headers, ":error-message"));
            let kind = match kind {
                "throttlingException" => "rate_limit_error",
                "validationException" => "invalid_request_error",
                "modelTimeoutException" => "timeout_error",
                _ => "api_error",
            };
            json!({"type": "error", "error": {"type": kind, "message": message}})
        }
    };
    sse::write(out, &event);
    Some(())
}

/// The value of a header of type string.
fn header<'a>(mut headers: &'a [u8], wanted: &str) -> Option<&'a str> {
    loop {
        let (length, rest) = headers.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(*length))?;
        let (kind, mut rest) = rest.split_first()?;
        let length = match kind {
            0 | 1 => 0,
            2..=5 => 1 << (kind - 2),
            6 | 7 => {
                let length;
                (length, rest) = rest.split_first_chunk()?;
                usize::from(u16::from_be_bytes(*length))
            }
            8 => 8,
            9 => 16,
            _ => return None,
        };
        let value;
        (value, headers) = rest.split_at_checked(length)?;
        if name == wanted.as_bytes() {
            return str::from_utf8(value).ok();
        }
    }
}
