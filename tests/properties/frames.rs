//! Binary protocols.

use bytes::BytesMut;
use pontoon_ai_formats::{AmazonEvents, sse};
use pontoon_http::grpc;

/// A packet or a stream of frames; the first byte selects the parser.
pub fn binary_frames(bytes: &[u8]) {
    let Some((parser, bytes)) = bytes.split_first() else { return };
    match parser {
        b'a' => amazon_events(bytes),
        b'd' => pontoon_presence::fuzzing::dns(bytes),
        b'g' => grpc_messages(bytes),
        b'm' => pontoon_middleware::fuzzing::sniffing(bytes),
        b'n' => pontoon_presence::fuzzing::neighbor(bytes),
        b'q' => pontoon_entrypoint::fuzzing::connection_id(bytes),
        b'r' => pontoon_upstream::fuzzing::relay_frames(bytes),
        b't' => pontoon_upstream::fuzzing::tls_records(bytes),
        b'w' => pontoon_middleware::fuzzing::grpc_web(bytes),
        b'z' => pontoon_provider::kv::fuzzing::zookeeper(bytes),
        _ => {}
    }
}

/// The messages and the remainder are the stream, however it is split.
fn grpc_messages(bytes: &[u8]) {
    for size in [3, usize::MAX] {
        let (mut received, mut framed) = (BytesMut::new(), Vec::new());
        for piece in bytes.chunks(size) {
            received.extend_from_slice(piece);
            while let Ok(Some(message)) = grpc::take_message(&mut received, 100) {
                assert!(message.len() <= 100);
                framed.extend(grpc::frame(&message, false));
            }
        }
        assert_eq!([&framed[..], &received].concat(), bytes);
    }
}

/// A frame becomes one JSON event, however it is split. The input is the length of the headers, the headers and the payload,
/// because a fuzzer would not find the checksums.
fn amazon_events(bytes: &[u8]) {
    let Some((headers, content)) = bytes.split_first() else { return };
    let length = u32::try_from(content.len() + 16).expect("inputs are short");
    let with_checksum = |start: &[u8]| [start, &crc32fast::hash(start).to_be_bytes()].concat();
    let prelude = with_checksum([length, u32::from(*headers)].map(u32::to_be_bytes).as_flattened());
    let frame = with_checksum(&[&prelude, content].concat());
    let convert = |stream: &[u8], size| {
        let mut events = AmazonEvents::default();
        let pieces: Option<Vec<_>> =
            stream.chunks(size).map(|it| events.convert(it).ok()).collect();
        pieces.map(|pieces| pieces.concat())
    };
    assert_eq!(convert(bytes, 5), convert(bytes, usize::MAX));
    let whole = convert(&frame, usize::MAX);
    assert_eq!(convert(&frame, 5), whole);
    if let Some(event) = whole {
        assert!(crate::ai::is_json(&sse::data(&event)));
        assert_eq!(sse::Splitter::all(event.into()).count(), 1);
    }
}
