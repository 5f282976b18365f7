//! Compresses a body while it streams.
//!
//! The encoder is flushed whenever the source has no data ready, so that compression never holds back an event.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use pontoon_http::{Body, BodyError};

use super::accept::Encoding;
use super::gzip::Gzip;

/// Bytes that are compressed in one go.
const SLICE: usize = 16 * 1024;
/// Bytes after which other tasks of the core have their turn.
const TURN: usize = 128 * 1024;
/// The size of an output chunk.
const OUTPUT: usize = 16 * 1024;

/// Half the memory and time of the next one, for about a percent of size.
const BROTLI_LEVEL: u32 = 5;
/// As the library's own default; windows stay below the 8 MiB of RFC 9659.
const ZSTD_LEVEL: i32 = 3;

/// Beyond this many concurrent responses, new ones get small encoders, because a slow client can hold its encoder indefinitely.
const PLENTY: usize = 64;
/// The window of the small encoders, which take a few hundred kB each and produce a tenth more output.
const THRIFTY_WINDOW: u32 = 14;
const THRIFTY_BROTLI_LEVEL: u32 = 2;
const THRIFTY_ZSTD_LEVEL: i32 = 1;

/// Encoders that there are.
static ENCODERS: AtomicUsize = AtomicUsize::new(0);

/// Counts an encoder until it is dropped.
struct Counted;

impl Counted {
    /// Also returns the previous count.
    fn new() -> (Self, usize) {
        (Self, ENCODERS.fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        ENCODERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Compresses into memory.
enum Encoder {
    Gzip(Box<Gzip>),
    Brotli(Box<brotli::CompressorWriter<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// `length`: of the whole body, where it is known.
    fn new(encoding: Encoding, length: Option<u64>, thrifty: bool) -> io::Result<Self> {
        let window = if thrifty { window(length).min(THRIFTY_WINDOW) } else { window(length) };
        Ok(match encoding {
            Encoding::Gzip => Self::Gzip(Box::default()),
            Encoding::Brotli => {
                let level = if thrifty { THRIFTY_BROTLI_LEVEL } else { BROTLI_LEVEL };
                let encoder = brotli::CompressorWriter::new(Vec::new(), OUTPUT, level, window);
                Self::Brotli(Box::new(encoder))
            }
            Encoding::Zstd => {
                let level = if thrifty { THRIFTY_ZSTD_LEVEL } else { ZSTD_LEVEL };
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), level)?;
                encoder.window_log(window)?;
                Self::Zstd(encoder)
            }
        })
    }

    fn write(&mut self, data: &[u8]) -> io::Result<()> {
        match self {
            Self::Gzip(encoder) => encoder.write(data),
            Self::Brotli(encoder) => encoder.write_all(data),
            Self::Zstd(encoder) => encoder.write_all(data),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Gzip(encoder) => encoder.flush(),
            Self::Brotli(encoder) => encoder.flush(),
            Self::Zstd(encoder) => encoder.flush(),
        }
    }

    /// The pending output.
    fn output(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Gzip(encoder) => encoder.output(),
            Self::Brotli(encoder) => encoder.get_mut(),
            Self::Zstd(encoder) => encoder.get_mut(),
        }
    }

    /// Ends the stream, and returns the remaining output.
    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.finish(),
            Self::Brotli(encoder) => Ok(encoder.into_inner()),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

/// The logarithm of the window. It is memory, of which more than the body is of no use; streams of unknown length live
/// long and may be many.
fn window(length: Option<u64>) -> u32 {
    let bits = length.map_or(17, u64::bit_width);
    bits.clamp(10, 20)
}

/// See the module.
pub(super) struct Compressed {
    source: Body,
    /// The input that has yet to be compressed.
    input: Bytes,
    state: State,
    /// Something went into the encoder since its last flush.
    unflushed: bool,
    trailers: Option<HeaderMap>,
    /// Bytes that were compressed since other tasks had their turn.
    worked: usize,
}

/// The progress of a body.
enum State {
    /// Not polled yet. The encoder is created lazily, so that a response that waits for its client needs no memory for it.
    Unpolled(Encoding),
    Encoding(Encoder, Counted),
    /// The last of the data has been taken.
    Ended,
}

impl Compressed {
    pub(super) fn new(source: Body, encoding: Encoding) -> Self {
        Self {
            source,
            input: Bytes::new(),
            state: State::Unpolled(encoding),
            unflushed: false,
            trailers: None,
            worked: 0,
        }
    }

    /// Returns the encoder, creating it on first use; `None` after the end.
    fn encoder(&mut self) -> io::Result<Option<(Encoder, Counted)>> {
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Unpolled(encoding) => {
                let (counted, others) = Counted::new();
                let length = self.source.size_hint().exact();
                Ok(Some((Encoder::new(encoding, length, others >= PLENTY)?, counted)))
            }
            State::Encoding(encoder, counted) => Ok(Some((encoder, counted))),
            State::Ended => Ok(None),
        }
    }

    /// Compresses pending input until it must yield. Returns the output once there is enough to send.
    fn work(&mut self, encoder: &mut Encoder, cx: &Context<'_>) -> io::Result<Work> {
        while !self.input.is_empty() {
            if self.worked >= TURN {
                self.worked = 0;
                cx.waker().wake_by_ref();
                return Ok(Work::Interrupted);
            }
            let slice = self.input.split_to(self.input.len().min(SLICE));
            encoder.write(&slice)?;
            self.worked += slice.len();
            self.unflushed = true;
            if encoder.output().len() >= OUTPUT {
                return Ok(Work::Output(std::mem::take(encoder.output()).into()));
            }
        }
        Ok(Work::Done)
    }
}

enum Work {
    Done,
    Interrupted,
    Output(Bytes),
}

/// The result of `poll_frame`.
type Polled = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

fn data(bytes: impl Into<Bytes>) -> Polled {
    Poll::Ready(Some(Ok(Frame::data(bytes.into()))))
}

impl Compressed {
    /// The next frame; `Ok(None)` at the end of the data.
    fn poll_data(&mut self, encoder: &mut Encoder, cx: &mut Context<'_>) -> io::Result<Next> {
        loop {
            match self.work(encoder, cx)? {
                Work::Done => {}
                Work::Interrupted => return Ok(Next::Frame(Poll::Pending)),
                Work::Output(bytes) => return Ok(Next::Frame(data(bytes))),
            }
            match Pin::new(&mut self.source).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(bytes) => self.input = bytes,
                    Err(frame) => self.trailers = frame.into_trailers().ok(),
                },
                Poll::Ready(Some(Err(error))) => {
                    return Ok(Next::Frame(Poll::Ready(Some(Err(error)))));
                }
                Poll::Ready(None) => return Ok(Next::End),
                Poll::Pending => {
                    self.worked = 0;
                    if std::mem::take(&mut self.unflushed) {
                        encoder.flush()?;
                    }
                    let bytes = std::mem::take(encoder.output());
                    let pending = bytes.is_empty();
                    return Ok(Next::Frame(if pending { Poll::Pending } else { data(bytes) }));
                }
            }
        }
    }
}

enum Next {
    Frame(Polled),
    End,
}

impl HttpBody for Compressed {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let this = &mut *self;
        let (mut encoder, counted) = match this.encoder() {
            Ok(Some(encoder)) => encoder,
            Ok(None) => return Poll::Ready(this.trailers.take().map(Frame::trailers).map(Ok)),
            Err(error) => return Poll::Ready(Some(Err(error.into()))),
        };
        match this.poll_data(&mut encoder, cx) {
            Ok(Next::Frame(frame)) => {
                this.state = State::Encoding(encoder, counted);
                frame
            }
            Ok(Next::End) => match encoder.finish() {
                Ok(bytes) => data(bytes),
                Err(error) => Poll::Ready(Some(Err(error.into()))),
            },
            Err(error) => Poll::Ready(Some(Err(error.into()))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, State::Ended) && self.trailers.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::task::Waker;

    use http_body_util::{BodyExt, StreamBody};
    use tokio::sync::mpsc;

    use super::*;

    const ALL: [Encoding; 3] = [Encoding::Gzip, Encoding::Brotli, Encoding::Zstd];

    /// Undoes an encoding; an end that is missing is no error here, so that parts can be read.
    fn undone(encoding: Encoding, bytes: &[u8]) -> Vec<u8> {
        let mut reader: Box<dyn Read + '_> = match encoding {
            Encoding::Gzip => Box::new(flate2::read::GzDecoder::new(bytes)),
            Encoding::Brotli => Box::new(brotli::Decompressor::new(bytes, 4096)),
            Encoding::Zstd => Box::new(zstd::stream::read::Decoder::new(bytes).unwrap()),
        };
        let mut out = Vec::new();
        let mut part = [0; 512];
        while let Ok(count @ 1..) = reader.read(&mut part) {
            out.extend_from_slice(&part[..count]);
        }
        out
    }

    /// A text that does not compress to nothing.
    fn sample(length: usize) -> Vec<u8> {
        let mut state = 1_u32;
        std::iter::repeat_with(|| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            b"abcdefghijklmnop"[(state >> 28) as usize]
        })
        .take(length)
        .collect()
    }

    #[tokio::test]
    async fn what_is_compressed_can_be_undone() {
        for encoding in ALL {
            for length in [0, 1, 1024, 1_000_000] {
                let text = sample(length);
                let source = Body::from(Bytes::from(text.clone()));
                let body = Compressed::new(source, encoding);
                let bytes = body.collect().await.unwrap().to_bytes();
                assert_eq!(undone(encoding, &bytes), text, "{encoding:?} {length}");
                assert!(length < 1024 || bytes.len() < length * 3 / 4, "{encoding:?} {length}");
            }
        }
    }

    type Frames = Result<Frame<Bytes>, BodyError>;

    /// A body that is fed through a channel.
    fn channel() -> (mpsc::Sender<Frames>, Body) {
        let (sender, mut receiver) = mpsc::channel(8);
        let stream = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx));
        (sender, Body::stream(StreamBody::new(stream)))
    }

    #[tokio::test]
    async fn what_is_there_is_sent_without_waiting_for_more() {
        for encoding in ALL {
            let (sender, source) = channel();
            let mut body = Compressed::new(source, encoding);
            let mut got = Vec::new();
            for event in ["data: 1\n\n", "data: 2\n\n"] {
                sender.send(Ok(Frame::data(event.into()))).await.unwrap();
                got.extend_from_slice(&body.frame().await.unwrap().unwrap().into_data().unwrap());
                assert!(undone(encoding, &got).ends_with(event.as_bytes()), "{encoding:?}");
                let mut cx = Context::from_waker(Waker::noop());
                assert!(Pin::new(&mut body).poll_frame(&mut cx).is_pending());
            }
            let mut trailers = HeaderMap::new();
            trailers.insert("x-sum", "1".parse().unwrap());
            sender.send(Ok(Frame::trailers(trailers.clone()))).await.unwrap();
            drop(sender);
            let rest = body.collect().await.unwrap();
            assert_eq!(rest.trailers(), Some(&trailers));
            got.extend_from_slice(&rest.to_bytes());
            assert_eq!(undone(encoding, &got), b"data: 1\n\ndata: 2\n\n");
        }
    }

    #[tokio::test]
    async fn a_source_that_breaks_breaks_the_body() {
        let (sender, source) = channel();
        let body = Compressed::new(source, Encoding::Gzip);
        sender.send(Ok(Frame::data("abc".into()))).await.unwrap();
        sender.send(Err("gone".into())).await.unwrap();
        assert_eq!(body.collect().await.unwrap_err().to_string(), "gone");
    }

    #[test]
    fn a_large_body_lets_others_have_their_turn() {
        let source = Body::from(Bytes::from(vec![b'a'; 4 * TURN]));
        let mut body = Compressed::new(source, Encoding::Gzip);
        let mut cx = Context::from_waker(Waker::noop());
        let mut turns = 0;
        while Pin::new(&mut body).poll_frame(&mut cx).is_pending() {
            turns += 1;
        }
        assert!(turns >= 3, "{turns}");
    }

    /// Each response took megabytes from its head on, also where its client read nothing (CVE-2026-147640).
    #[test]
    fn an_encoder_is_made_when_the_body_is_asked_for_and_is_small_among_many() {
        let waiting = Compressed::new(Body::from("abc"), Encoding::Brotli);
        assert!(matches!(waiting.state, State::Unpolled(Encoding::Brotli)));
        for encoding in ALL {
            let mut many = Vec::new();
            for _ in 0..=PLENTY {
                many.push(Counted::new());
            }
            let text = sample(100_000);
            let mut body = Compressed::new(Body::from(Bytes::from(text.clone())), encoding);
            let mut cx = Context::from_waker(Waker::noop());
            let mut got = Vec::new();
            while let Poll::Ready(Some(frame)) = Pin::new(&mut body).poll_frame(&mut cx) {
                got.extend_from_slice(&frame.unwrap().into_data().unwrap());
            }
            assert_eq!(undone(encoding, &got), text, "{encoding:?}");
            assert!(got.len() < text.len() * 3 / 4, "{encoding:?} {}", got.len());
        }
    }

    #[test]
    fn windows_fit_the_body() {
        for (length, wanted) in [(Some(1), 10), (Some(5000), 13), (Some(1 << 30), 20), (None, 17)] {
            assert_eq!(window(length), wanted, "{length:?}");
        }
    }
}
