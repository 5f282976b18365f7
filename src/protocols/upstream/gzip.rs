//! Decompresses the responses that the proxy reads itself: those to its own requests, and those that a middleware asks for.
//!
//! Differs: Traefik also asks for gzip on behalf of a client without `Accept-Encoding`, and decompresses the response. That
//! changes a stored gzip object under its `ETag`, and removes the `Content-Length` of other files.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use ::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, RANGE};
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderValue, Method};
use bytes::{Buf, Bytes};
use flate2::{Decompress, FlushDecompress, Status};
use http_body::{Body as HttpBody, Frame};
use pontoon_http::accept_encoding;
use pontoon_http::{Body, BodyError, Response};

/// The most that is decompressed at once, which bounds memory at any compression ratio.
const CHUNK_BYTES_MAX: usize = 16 * 1024;
/// The largest window that there is (RFC 1951: 32 KiB).
const WINDOW_BITS: u8 = 15;

/// Offers gzip in a request of the proxy itself. If this returns true, pass the response to [`decompressed`].
pub(super) fn offer(method: &Method, headers: &mut HeaderMap) -> bool {
    let is_offered = allows_decompression(method, headers);
    if is_offered {
        headers.append(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    }
    is_offered
}

/// Whether a middleware needs the response to a client's request [`decompressed`].
#[inline]
pub(super) fn is_decompression_requested(request: &Parts) -> bool {
    request.extensions.get::<accept_encoding::Decompress>().is_some()
        && allows_decompression(&request.method, &request.headers)
}

/// Whether the request names no encoding, and gets a whole body.
fn allows_decompression(method: &Method, headers: &HeaderMap) -> bool {
    let has = |name| headers.get(name).is_some_and(|value| !value.is_empty());
    !has(ACCEPT_ENCODING) && !has(RANGE) && *method != Method::HEAD
}

/// Decompresses `response` if it is encoded with gzip.
pub(super) fn decompressed(mut response: Response) -> Response {
    let encoding = response.headers().get(CONTENT_ENCODING);
    let is_packed = encoding.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"gzip"));
    if !is_packed || response.body().is_end_stream() {
        return response;
    }
    pontoon_http::access::remember_length(&mut response);
    response.headers_mut().remove(CONTENT_ENCODING);
    response.headers_mut().remove(CONTENT_LENGTH);
    response.map(|body| Body::stream(GzipBody::new(body)))
}

/// A gzip body that is decompressed as it streams.
struct GzipBody {
    body: Body,
    /// Came, not unpacked yet.
    packed: Bytes,
    unpacker: Decompress,
    /// Where it unpacks to.
    room: Box<[u8]>,
    /// The room was too small: there may be more without further input.
    is_full: bool,
    /// Between two members (RFC 1952, 2.2), or at the end.
    is_whole: bool,
}

impl GzipBody {
    fn new(body: Body) -> Self {
        Self {
            body,
            packed: Bytes::new(),
            unpacker: Decompress::new_gzip(WINDOW_BITS),
            room: vec![0; CHUNK_BYTES_MAX].into(),
            is_full: false,
            is_whole: true,
        }
    }

    /// The next decompressed chunk; `None` if more input is needed.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, BodyError> {
        while self.is_full || !self.packed.is_empty() {
            if self.is_whole && self.unpacker.total_in() > 0 {
                self.unpacker = Decompress::new_gzip(WINDOW_BITS);
            }
            let (taken, given) = (self.unpacker.total_in(), self.unpacker.total_out());
            let flush = FlushDecompress::None;
            let status = self.unpacker.decompress(&self.packed, &mut self.room, flush)?;
            let taken = usize::try_from(self.unpacker.total_in() - taken)?;
            let given = usize::try_from(self.unpacker.total_out() - given)?;
            self.packed.advance(taken);
            self.is_whole = status == Status::StreamEnd;
            self.is_full = !self.is_whole && given == self.room.len();
            if given > 0 {
                return Ok(self.room.get(..given).map(Bytes::copy_from_slice));
            }
            if taken == 0 && !self.is_whole && !self.packed.is_empty() {
                return Err("the compressed body produces no output".into());
            }
        }
        Ok(None)
    }
}

impl HttpBody for GzipBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            if let Some(data) = self.next_chunk()? {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.packed = data,
                _ if !self.is_whole => {
                    return Poll::Ready(Some(Err("the compressed body is truncated".into())));
                }
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use futures_util::stream;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn packed(text: &[u8]) -> Vec<u8> {
        let mut packer = GzEncoder::new(Vec::new(), Compression::default());
        packer.write_all(text).unwrap();
        packer.finish().unwrap()
    }

    /// A body that comes in pieces of `size`, and then trailers.
    fn body(packed: &[u8], size: usize) -> Body {
        let mut frames: Vec<Result<_, BodyError>> = packed
            .chunks(size)
            .map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece))))
            .collect();
        frames.push(Ok(Frame::trailers(HeaderMap::from_iter([(RANGE, "x".parse().unwrap())]))));
        Body::stream(StreamBody::new(stream::iter(frames)))
    }

    async fn read(packed: &[u8], size: usize) -> Result<Vec<u8>, String> {
        let response = ::http::Response::builder()
            .header(CONTENT_ENCODING, "GZip")
            .header(CONTENT_LENGTH, packed.len());
        let response = decompressed(response.body(body(packed, size)).unwrap());
        assert!(response.headers().is_empty());
        let read = response.into_body().collect().await.map_err(|error| error.to_string())?;
        assert!(read.trailers().unwrap().contains_key(RANGE));
        Ok(read.to_bytes().to_vec())
    }

    #[test]
    fn gzip_is_asked_for_where_the_client_says_nothing() {
        let asks = |method: Method, name: &'static str, value: &'static str| {
            let value = HeaderValue::from_static(value);
            let mut headers = HeaderMap::from_iter([(name.parse().unwrap(), value)]);
            let before = headers.clone();
            let asks = offer(&method, &mut headers);
            assert_eq!(asks, headers != before);
            assert_eq!(asks, headers.get_all(ACCEPT_ENCODING).iter().any(|value| value == "gzip"));
            asks
        };
        assert!(asks(Method::GET, "accept", "*/*"));
        assert!(asks(Method::POST, "accept-encoding", ""));
        assert!(!asks(Method::GET, "accept-encoding", "br"));
        assert!(!asks(Method::GET, "range", "bytes=0-5"));
        assert!(!asks(Method::HEAD, "accept", "*/*"));
    }

    #[tokio::test]
    async fn bodies_are_unpacked_however_they_come() {
        let text: Vec<u8> = (0..60_000_u32).flat_map(u32::to_le_bytes).collect();
        // Two members are one body.
        let all = [packed(&text), packed(b""), packed(b"end")].concat();
        for size in [1, 7, 4096, usize::MAX] {
            let read = read(&all, size).await.unwrap();
            assert!(read.starts_with(&text) && read.ends_with(b"end"), "{size}");
            assert_eq!(read.len(), text.len() + 3);
        }
        assert_eq!(read(b"", 1).await.unwrap(), b"");
    }

    /// What is flushed in the middle of a stream is there at once, as with server-sent events.
    #[tokio::test]
    async fn a_flushed_part_does_not_wait_for_the_next() {
        let mut packer = GzEncoder::new(Vec::new(), Compression::default());
        packer.write_all(b"data: 1\n\n").unwrap();
        packer.flush().unwrap();
        let part = Bytes::from(packer.get_ref().clone());
        let first = stream::iter([Ok::<_, BodyError>(Frame::data(part))]);
        let open = stream::StreamExt::chain(first, stream::pending());
        let mut body = GzipBody::new(Body::stream(StreamBody::new(open)));
        let frame = body.frame().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "data: 1\n\n");
    }

    /// A thousand times what came must not be held at once.
    #[tokio::test]
    async fn a_bomb_comes_in_small_pieces() {
        let bomb = packed(&vec![0; 10_000_000]);
        let mut body = GzipBody::new(body(&bomb, usize::MAX));
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.unwrap().into_data() else { break };
            assert!(data.len() <= CHUNK_BYTES_MAX);
            bytes += data.len();
        }
        assert_eq!(bytes, 10_000_000);
    }

    #[tokio::test]
    async fn what_is_cut_or_broken_is_an_error() {
        let whole = packed(b"some text");
        assert!(read(&whole[..whole.len() - 1], 5).await.unwrap_err().contains("is truncated"));
        assert!(read(b"no gzip at all", 100).await.is_err());
        assert!(read(&[&whole[..], b"more"].concat(), 100).await.is_err());
        let mut wrong_sum = whole.clone();
        wrong_sum[whole.len() - 6] ^= 1;
        assert!(read(&wrong_sum, 100).await.is_err());
    }
}
