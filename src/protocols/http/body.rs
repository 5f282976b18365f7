//! Request and response bodies. They stream in both directions, and are buffered only if a middleware requires it.
//!
//! A body yields frames or, to a reader that asks for it, bytes in a pipe (`splice.rs`). A wrapper
//! sees all bytes unless it uses [`Body::counted`], so middlewares need not know about splicing.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use ::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};

use super::splice::Piped;
use super::{fields, h1};

/// Why a body ended early. The text names the side.
pub type BodyError = Box<dyn Error + Send + Sync>;

/// The request body was not read within the read timeout. An upstream that reads nothing causes that too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the request body timed out, because the client sent it or the server read it too slowly: \
     raise `respondingTimeouts.readTimeout` to allow more time"
)]
pub struct ReadTimeout;

/// The first error of the type `T` among `error` and its sources.
pub fn find_cause<T: Error + 'static>(error: &BodyError) -> Option<&T> {
    let first: &(dyn Error + 'static) = &**error;
    std::iter::successors(Some(first), |&error| error.source()).find_map(|it| it.downcast_ref())
}

/// What a body gives to a reader that can splice.
pub enum Piece {
    Frame(Frame<Bytes>),
    Piped(Piped),
}

impl Piece {
    /// Bytes of data; trailers have none.
    #[expect(clippy::len_without_is_empty, reason = "callers only count bytes")]
    pub fn len(&self) -> u64 {
        match self {
            Self::Frame(frame) => frame.data_ref().map_or(0, |data| data.len() as u64),
            Self::Piped(piped) => piped.len() as u64,
        }
    }

    pub fn trailers(&self) -> Option<&HeaderMap> {
        match self {
            Self::Frame(frame) => frame.trailers_ref(),
            Self::Piped(_) => None,
        }
    }

    pub fn into_frame(self) -> Result<Frame<Bytes>, BodyError> {
        match self {
            Self::Frame(frame) => Ok(frame),
            Self::Piped(piped) => Ok(Frame::data(piped.into_bytes()?)),
        }
    }
}

/// Where a body that streams comes from. Any `http_body::Body` is one that never splices, so that whatever wraps a body
/// sees all its bytes unless it says otherwise.
pub trait Source: Send {
    /// The next piece. `splices`: the reader would like it in a pipe.
    fn poll_piece(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>>;

    fn has_ended(&self) -> bool;

    /// Bytes that are still to come.
    fn left(&self) -> SizeHint;
}

impl<B: HttpBody<Data = Bytes, Error = BodyError> + Send> Source for B {
    fn poll_piece(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        self.poll_frame(cx).map_ok(Piece::Frame)
    }

    fn has_ended(&self) -> bool {
        self.is_end_stream()
    }

    fn left(&self) -> SizeHint {
        self.size_hint()
    }
}

/// A body of a request or a response. The common kinds cost no allocation.
#[derive(Default)]
pub enum Body {
    #[default]
    Empty,
    /// All of it is here already.
    Full(Bytes),
    /// Comes from a client over HTTP/1.
    Client(h1::Incoming),
    /// Anything else that streams.
    Stream(Pin<Box<dyn Source>>),
}

impl Body {
    /// Wraps any body that streams.
    pub fn stream(body: impl Source + 'static) -> Self {
        Self::Stream(Box::pin(body))
    }

    /// The next piece: in a pipe where the reader `splices` and the source can.
    pub fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        match self {
            Self::Empty | Self::Full(_) => Pin::new(self).poll_piece(cx, splices),
            Self::Client(body) => Pin::new(body).poll_piece(cx, splices),
            Self::Stream(body) => body.as_mut().poll_piece(cx, splices),
        }
    }

    /// This body, which can still be spliced; `count` is shown each piece or error, and its end as `None`.
    #[must_use]
    pub fn counted(
        self,
        count: impl FnMut(Option<&Result<Piece, BodyError>>) + Send + Unpin + 'static,
    ) -> Self {
        Self::stream(Counted { body: self, count })
    }

    /// `body` as it is; `see` is shown each of its frames, its error, and its end as `None`. It is dropped with the body.
    pub fn watched<B, S>(body: B, see: S) -> Self
    where
        B: HttpBody<Data = Bytes, Error: Into<BodyError>> + Send + Unpin + 'static,
        S: FnMut(Option<&Result<Frame<Bytes>, BodyError>>) + Send + Unpin + 'static,
    {
        Self::stream(Inspected { body, see })
    }

    /// This body; `guard` is dropped with it, when what it counts is over.
    #[must_use]
    pub fn guarded<G: Send + Unpin + 'static>(self, guard: G) -> Self {
        self.counted(move |_| {
            let _kept = &guard;
        })
    }

    /// This body without the trailers that `withheld` names. A body that can have none costs nothing.
    #[must_use]
    pub fn without_trailers<W>(self, withheld: W) -> Self
    where
        W: Fn(&HeaderName) -> bool + Send + Unpin + 'static,
    {
        self.with_trailers(move |trailers| {
            fields::remove(trailers, &withheld);
            Ok(())
        })
    }

    /// This body; `treat` changes or refuses its trailers.
    #[must_use]
    pub fn with_trailers<T>(self, treat: T) -> Self
    where
        T: Fn(&mut HeaderMap) -> Result<(), BodyError> + Send + Unpin + 'static,
    {
        if self.may_have_trailers() {
            Self::stream(MapTrailers { body: self, treat })
        } else {
            self
        }
    }

    #[inline]
    pub fn may_have_trailers(&self) -> bool {
        match self {
            Self::Empty | Self::Full(_) => false,
            // Over HTTP/1, only what has no length has trailers.
            Self::Client(body) => body.left().exact().is_none(),
            Self::Stream(_) => true,
        }
    }

    /// This body with an unknown length, so that HTTP/1 sends it chunked.
    #[must_use]
    pub fn without_length(self) -> Self {
        Self::stream(UnknownLength(self))
    }

    /// This body with what has been read of it put back: `data`, and `trailers` for its end.
    #[must_use]
    pub fn behind(self, data: Bytes, trailers: Option<HeaderMap>) -> Self {
        let data = Some(data).filter(|data| !data.is_empty());
        Self::stream(Joined { data, rest: self, trailers })
    }
}

/// A body whose trailers a function may change or reject.
struct MapTrailers<T> {
    body: Body,
    treat: T,
}

impl<T> Source for MapTrailers<T>
where
    T: Fn(&mut HeaderMap) -> Result<(), BodyError> + Send + Unpin,
{
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        let frame = match ready!(self.body.poll_next(cx, splices)) {
            Some(Ok(Piece::Frame(frame))) if frame.is_trailers() => frame,
            other => return Poll::Ready(other),
        };
        let mut trailers = frame.into_trailers().unwrap_or_default();
        if let Err(refused) = (self.treat)(&mut trailers) {
            return Poll::Ready(Some(Err(refused)));
        }
        // Nothing follows trailers: without any, this is the end.
        Poll::Ready((!trailers.is_empty()).then(|| Ok(Piece::Frame(Frame::trailers(trailers)))))
    }

    fn has_ended(&self) -> bool {
        self.body.is_end_stream()
    }

    fn left(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A body that does not report its length.
struct UnknownLength(Body);

impl HttpBody for UnknownLength {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.0).poll_frame(cx)
    }
}

/// What has been read of a body, its rest, then trailers that were read.
struct Joined {
    data: Option<Bytes>,
    trailers: Option<HeaderMap>,
    rest: Body,
}

impl HttpBody for Joined {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(data) = self.data.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match Pin::new(&mut self.rest).poll_frame(cx) {
            Poll::Ready(None) => Poll::Ready(self.trailers.take().map(Frame::trailers).map(Ok)),
            other => other,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_none() && self.trailers.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let here = self.data.as_ref().map_or(0, |data| data.len() as u64);
        let rest = self.rest.size_hint();
        let mut hint = SizeHint::new();
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper.saturating_add(here));
        }
        hint.set_lower(rest.lower().saturating_add(here));
        hint
    }
}

/// A body and who is told how much of it passes.
struct Counted<C> {
    body: Body,
    count: C,
}

impl<C: FnMut(Option<&Result<Piece, BodyError>>) + Send + Unpin> Source for Counted<C> {
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        let given = ready!(self.body.poll_next(cx, splices));
        (self.count)(given.as_ref());
        Poll::Ready(given)
    }

    fn has_ended(&self) -> bool {
        self.body.is_end_stream()
    }

    fn left(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A body with a callback for each frame.
struct Inspected<B, S> {
    body: B,
    see: S,
}

impl<B, S> HttpBody for Inspected<B, S>
where
    B: HttpBody<Data = Bytes, Error: Into<BodyError>> + Unpin,
    S: FnMut(Option<&Result<Frame<Bytes>, BodyError>>) + Unpin,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let given = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let given = given.map(|frame| frame.map_err(Into::into));
        (self.see)(given.as_ref());
        Poll::Ready(given)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl From<&'static str> for Body {
    fn from(text: &'static str) -> Self {
        if text.is_empty() { Self::Empty } else { Self::Full(Bytes::from_static(text.as_bytes())) }
    }
}

impl From<String> for Body {
    fn from(text: String) -> Self {
        Self::from(Bytes::from(text))
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() { Self::Empty } else { Self::Full(bytes) }
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("Empty"),
            Self::Full(bytes) => write!(f, "Full({} bytes)", bytes.len()),
            Self::Client(body) => body.fmt(f),
            Self::Stream(_) => f.write_str("Stream"),
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match &mut *self {
            Self::Empty => Poll::Ready(None),
            Self::Full(bytes) => {
                let all = std::mem::take(bytes);
                *self = Self::Empty;
                Poll::Ready(Some(Ok(Frame::data(all))))
            }
            Self::Client(_) | Self::Stream(_) => {
                Poll::Ready(ready!(self.poll_next(cx, false)).map(|piece| piece?.into_frame()))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Full(bytes) => bytes.is_empty(),
            Self::Client(body) => body.has_ended(),
            Self::Stream(body) => (**body).has_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Client(body) => body.left(),
            Self::Stream(body) => (**body).left(),
        }
    }
}
