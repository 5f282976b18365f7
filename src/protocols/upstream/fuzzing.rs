//! Properties of this crate's private parsers, for `tests/properties`. Each panics where it fails.

use futures_util::FutureExt as _;

use crate::peer::frames;
use crate::spiffe::id::Id;
use crate::tls_records::RecordPosition;

/// The trust domain of a SPIFFE id is its host as a URI.
pub fn spiffe_id(text: &str) {
    let Some(id) = Id::parse(text) else { return };
    let uri: ::http::Uri = text.parse().expect("an id is a URI");
    assert_eq!(uri.host(), Some(id.trust_domain()));
}

/// Both readers of the relay's frames find the same ones.
pub fn relay_frames(bytes: &[u8]) {
    let (mut exact, mut buffered, mut reader) = (bytes, bytes, frames::Reader::default());
    loop {
        let expected = frames::read(&mut exact).now_or_never().and_then(Result::ok);
        let is_filled = matches!(reader.fill(&mut buffered).now_or_never(), Some(Ok(())));
        assert_eq!(reader.pop().as_deref(), expected.as_deref());
        if !is_filled {
            return;
        }
    }
}

/// A stream is at a boundary exactly if it consists of whole TLS records, however it is split.
pub fn tls_records(bytes: &[u8]) {
    let mut rest = bytes;
    while let [_, _, _, high, low, content @ ..] = rest
        && let Some(next) = content.get(usize::from(u16::from_be_bytes([*high, *low]))..)
    {
        rest = next;
    }
    for size in [1, 7, usize::MAX] {
        let mut position = RecordPosition::default();
        bytes.chunks(size).for_each(|piece| position.advance(piece));
        assert_eq!(position.header == 0, rest.is_empty());
    }
}
