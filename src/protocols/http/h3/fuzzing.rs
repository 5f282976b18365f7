//! Invariants that hold for any stream and field section from an HTTP/3 client (`pontoon_fuzzing`).

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use ::http::header::{CONTENT_LENGTH, HOST};
use ::http::{Method, Version};
use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use super::frames::{self, Chunks, Error, FrameReader, Section};
use super::{control, head, qpack};

const BYTES_MAX: u64 = 16 * 1024;

impl Chunks for std::slice::Chunks<'_, u8> {
    fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, quinn::ReadError>> {
        Poll::Ready(Ok(self.next().map(Bytes::copy_from_slice)))
    }
}

/// Each type of stream means the same however it is split, and the end of a critical one ends the connection.
pub fn streams(bytes: &[u8]) {
    let [whole, pieces, single] = [usize::MAX, 3, 1].map(|size| {
        let reader = || FrameReader::new(bytes.chunks(size));
        let critical = [
            control::control(&mut reader()).now_or_never(),
            control::encoder(&mut reader()).now_or_never(),
            control::decoder(&mut reader()).now_or_never(),
        ];
        assert!(critical.iter().all(|end| matches!(end, Some(Err(Error::Connection(..))))));
        let (budget, mut payloads) = (Arc::new(Semaphore::new(bytes.len())), Vec::new());
        let end = read_payloads(reader(), &budget, &mut payloads).now_or_never();
        assert_eq!(budget.available_permits(), bytes.len());
        (format!("{critical:?} {end:?}"), payloads)
    });
    assert_eq!([&pieces, &single], [&whole; 2]);
}

async fn read_payloads(
    mut reader: FrameReader<impl Chunks>,
    budget: &Arc<Semaphore>,
    payloads: &mut Vec<Bytes>,
) -> Result<(), Error> {
    while let Some(frame) = poll_fn(|cx| reader.poll_head(cx)).await? {
        if matches!(frame.kind, frames::DATA | frames::HEADERS) {
            let mut section = Section::new(budget.clone());
            let payload = poll_fn(|cx| reader.poll_section(cx, &mut section)).await?;
            assert_eq!(payload.len() as u64, frame.length);
            payloads.push(payload);
        }
    }
    Ok(())
}

/// A request's field section: what is taken names one host and one length, has nothing of HTTP/1's, and is the same
/// when it is written down and read again.
pub fn head(bytes: &[u8]) {
    let Ok(head::Request { parts, length }) = head::request(bytes, BYTES_MAX) else { return };
    assert_eq!(parts.version, Version::HTTP_3);
    for name in ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"] {
        assert!(!parts.headers.contains_key(name), "{name}");
    }
    for once in [HOST, CONTENT_LENGTH] {
        assert!(parts.headers.get_all(&once).iter().count() <= 1, "{once}");
    }
    assert_eq!(length.is_some(), parts.headers.contains_key(CONTENT_LENGTH));
    let connects = parts.method == Method::CONNECT;
    assert!(connects || matches!(parts.uri.path().as_bytes(), [b'/', ..] | b"*"));
    let named = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = parts.headers.get(HOST).map(::http::HeaderValue::as_bytes);
    match (named, host) {
        (Some(named), Some(host)) if !connects => assert!(named.eq_ignore_ascii_case(host)),
        (named, host) => assert!(named.or(host).is_some(), "no host"),
    }

    let mut section = Vec::new();
    qpack::begin(&mut section);
    let mut put = |name: &str, value: &[u8]| qpack::put(&mut section, name, value);
    put(":method", parts.method.as_str().as_bytes());
    if !connects {
        put(":scheme", b"https");
        let target = parts.uri.path_and_query().expect("a path is there");
        put(":path", target.as_str().as_bytes());
    }
    if let Some(named) = named {
        put(":authority", named);
    }
    for (name, value) in &parts.headers {
        put(name.as_str(), value.as_bytes());
    }
    let again = head::request(&section, u64::MAX).expect("what is taken can be written down");
    assert_eq!(again.parts.method, parts.method);
    assert_eq!(again.parts.uri.path_and_query(), parts.uri.path_and_query());
    assert_eq!(again.parts.uri.authority(), parts.uri.authority());
    assert_eq!(again.parts.headers, parts.headers);
    assert_eq!(again.length, length);
}

/// A field section as a client may write it.
#[cfg(test)]
pub fn section(fields: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut section = Vec::new();
    qpack::begin(&mut section);
    for (name, value) in fields {
        qpack::put(&mut section, name, value);
    }
    section
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn streams_of_http3_hold(bytes in prop::collection::vec(prop_oneof![4 => 0..8_u8, 1 => any::<u8>()], 0..40)) {
            super::streams(&bytes);
            super::streams(&[&[4, 0], &bytes[..]].concat());
        }

        #[test]
        fn heads_of_http3_hold(
            others in prop::collection::vec(
                ("(:(method|path|scheme|authority|status)|host|te|content-length|connection|[a-z-]{0,9}|X)", "(trailers|https|/[a-z?#%]{0,9}|[0-9a-z.:]{0,9}|.{0,9})"),
                0..6,
            ),
            begins_well: bool,
            tail in prop::collection::vec(any::<u8>(), 0..12),
            is_cut: bool,
        ) {
            let usual = [(":method", "GET"), (":scheme", "https"), (":authority", "a.test"), (":path", "/")];
            let usual = usual.map(|(name, value)| (name.to_owned(), value.as_bytes().to_vec()));
            let others = others.into_iter().map(|(name, value)| (name, value.into_bytes()));
            let fields: Vec<_> = usual.into_iter().filter(|_| begins_well).chain(others).collect();
            let mut section = super::section(&fields);
            super::head(&section);
            section.extend(tail);
            if is_cut {
                section.truncate(section.len() / 2);
            }
            super::head(&section);
        }
    }
}
