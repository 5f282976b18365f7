//! The subset of the `ZooKeeper` protocol that a read-only client needs.
//!
//! Each message has its length before it; numbers are big-endian, texts and lists have their length before them.

use bytes::{Buf, BufMut as _, Bytes, BytesMut};

/// Reserved request numbers.
pub(super) const NOTICE: i32 = -1;
pub(super) const PING: i32 = -2;
pub(super) const AUTHENTICATION: i32 = -4;

/// The operation of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i32)]
pub(super) enum Kind {
    Exists = 3,
    Data = 4,
    Children = 8,
}

const KIND_PING: i32 = 11;
const KIND_AUTHENTICATE: i32 = 100;

/// Errors of the server that matter here.
pub(super) const NO_NODE: i32 = -101;
pub(super) const NO_AUTHENTICATION: i32 = -102;
pub(super) const AUTHENTICATION_FAILED: i32 = -115;

/// Puts a message into a frame.
fn framed(write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut frame = BytesMut::from(&[0; 4][..]);
    write(&mut frame);
    let length = u32::try_from(frame.len() - 4).expect("what we ask is short");
    if let Some(head) = frame.first_chunk_mut::<4>() {
        *head = length.to_be_bytes();
    }
    frame.freeze()
}

fn put(out: &mut BytesMut, bytes: &[u8]) {
    out.put_i32(i32::try_from(bytes.len()).expect("what we ask is short"));
    out.put_slice(bytes);
}

/// Begins a new session that ends after `timeout_ms` of silence. A server that does not know the change `seen` yet rejects
/// it.
pub(super) fn connect(timeout_ms: i32, seen: i64) -> Bytes {
    framed(|out| {
        out.put_i32(0); // version
        out.put_i64(seen);
        out.put_i32(timeout_ms);
        out.put_i64(0); // session
        put(out, &[0; 16]); // its password
        out.put_u8(0); // no server that can only read
    })
}

/// Encodes an authentication request.
pub(super) fn authenticate(username: &str, password: &str) -> Bytes {
    framed(|out| {
        out.put_i32(AUTHENTICATION);
        out.put_i32(KIND_AUTHENTICATE);
        out.put_i32(0);
        put(out, b"digest");
        put(out, format!("{username}:{password}").as_bytes());
    })
}

pub(super) fn ping() -> Bytes {
    framed(|out| {
        out.put_i32(PING);
        out.put_i32(KIND_PING);
    })
}

/// Encodes a read of a node that also sets a watch.
pub(super) fn watch(number: i32, kind: Kind, path: &str) -> Bytes {
    framed(|out| {
        out.put_i32(number);
        out.put_i32(kind as i32);
        put(out, path.as_bytes());
        out.put_u8(1);
    })
}

/// A response or a notification.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) number: i32,
    /// The server's latest transaction; negative if it is not reported.
    pub(super) change: i64,
    /// 0: none.
    pub(super) error: i32,
    pub(super) body: Bytes,
}

/// Removes one complete message from the receive buffer. Fails if it exceeds `bytes_max`.
pub(super) fn take(received: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, usize> {
    let Some(length) = received.first_chunk::<4>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > bytes_max {
        return Err(length);
    }
    if received.len() < 4 + length {
        return Ok(None);
    }
    received.advance(4);
    Ok(Some(received.split_to(length).freeze()))
}

impl Reply {
    pub(super) fn read(mut message: Bytes) -> Option<Self> {
        let number = message.try_get_i32().ok()?;
        let change = message.try_get_i64().ok()?;
        let error = message.try_get_i32().ok()?;
        Some(Self { number, change, error, body: message })
    }

    /// The data of a node; none are an empty text.
    pub(super) fn data(&self) -> Option<String> {
        text(&mut self.body.clone())
    }

    /// Names of the nodes below a node.
    pub(super) fn children(&self) -> Option<Vec<String>> {
        let mut body = self.body.clone();
        let count = body.try_get_i32().ok()?;
        (0..count).map(|_| text(&mut body)).collect()
    }

    /// The node that a notice is about; empty where it is about the session.
    pub(super) fn changed(&self) -> Option<String> {
        let mut body = self.body.clone();
        let _kind = body.try_get_i32().ok()?;
        let _state = body.try_get_i32().ok()?;
        text(&mut body)
    }
}

/// The time in ms that the server has agreed to; 0: the session has ended.
pub(super) fn agreed_timeout(mut message: Bytes) -> Option<i32> {
    let _version = message.try_get_i32().ok()?;
    message.try_get_i32().ok()
}

fn text(from: &mut Bytes) -> Option<String> {
    let length = usize::try_from(from.try_get_i32().ok()?).unwrap_or(0);
    if length > from.remaining() {
        return None;
    }
    Some(String::from_utf8_lossy(&from.split_to(length)).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(body: &[u8]) -> Reply {
        Reply { number: 1, change: 0, error: 0, body: Bytes::copy_from_slice(body) }
    }

    #[test]
    fn a_request_has_its_length_and_its_number() {
        assert_eq!(
            &watch(7, Kind::Data, "/a")[..],
            b"\0\0\0\x0f\0\0\0\x07\0\0\0\x04\0\0\0\x02/a\x01"
        );
        let opening = connect(1000, 258);
        assert_eq!((opening.len(), &opening[8..16]), (4 + 45, &b"\0\0\0\0\0\0\x01\x02"[..]));
    }

    #[test]
    fn answers_come_in_any_pieces_and_have_a_limit() {
        let whole = b"\0\0\0\x11\0\0\0\x07\0\0\0\0\0\0\0\x09\xff\xff\xff\x9bx";
        for end in 0..whole.len() {
            assert_eq!(take(&mut BytesMut::from(&whole[..end]), 100), Ok(None));
        }
        let message = take(&mut BytesMut::from(&whole[..]), 100).unwrap().unwrap();
        let read = Reply::read(message).unwrap();
        assert_eq!((read.number, read.change, read.error), (7, 9, NO_NODE));
        assert_eq!(&read.body[..], b"x");
        assert_eq!(take(&mut BytesMut::from(&whole[..]), 10), Err(17));
    }

    #[test]
    fn bodies_are_read_and_broken_ones_refused() {
        assert_eq!(reply(b"\0\0\0\x02hi and more").data().unwrap(), "hi");
        assert_eq!(reply(b"\xff\xff\xff\xff").data().unwrap(), "");
        assert_eq!(reply(b"\0\0\0\x02\0\0\0\x01a\0\0\0\x01b").children().unwrap(), ["a", "b"]);
        assert_eq!(reply(b"\0\0\0\x03\0\0\0\x03\0\0\0\x02/a").changed().unwrap(), "/a");
        assert!(reply(b"\0\0\0\x09hi").data().is_none());
        assert!(reply(b"\x7f\0\0\0").children().is_none());
        assert!(Reply::read(Bytes::from_static(b"short")).is_none());
    }
}
