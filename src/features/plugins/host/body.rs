//! Bodies as they enter and leave the host.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, mem};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use pontoon_http::held::{Lease, Recorder};

pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Stream = Pin<Box<dyn http_body::Body<Data = Bytes, Error = BodyError> + Send>>;
type Polled = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

/// The body of a request or a response.
pub enum Body {
    Full(Bytes),
    Stream(Stream),
}

impl Body {
    /// `data`, then `rest`, then `trailers` together with those of `rest`.
    pub(crate) fn chain(
        data: Bytes,
        rest: Option<Stream>,
        trailers: Option<Box<HeaderMap>>,
    ) -> Self {
        match (rest, trailers.filter(|trailers| !trailers.is_empty())) {
            (None, None) => Self::Full(data),
            (Some(rest), None) if data.is_empty() => Self::Stream(rest),
            (rest, trailers) => Self::Stream(Box::pin(Chain { data, rest, trailers })),
        }
    }

    /// Copies what streams through from now on, up to one byte more than `limit`, which shows that there was more.
    pub(crate) fn record(&mut self, limit: usize, lease: Lease) -> Arc<Mutex<Recording>> {
        let data = Recorder::new(&*self, limit.saturating_add(1), lease);
        let recording = Arc::new(Mutex::new(Recording { data, trailers: None }));
        let tee = Tee { body: mem::take(self), recording: Arc::downgrade(&recording) };
        *self = Self::Stream(Box::pin(tee));
        recording
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::Full(Bytes::new())
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full(data) => write!(out, "Full({} bytes)", data.len()),
            Self::Stream(_) => out.write_str("Stream"),
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Self::Full(data) if data.is_empty() => Poll::Ready(None),
            Self::Full(data) => Poll::Ready(Some(Ok(Frame::data(mem::take(data))))),
            Self::Stream(stream) => stream.as_mut().poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(data) => data.is_empty(),
            Self::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(data) => SizeHint::with_exact(data.len() as u64),
            Self::Stream(stream) => stream.size_hint(),
        }
    }
}

struct Chain {
    data: Bytes,
    rest: Option<Stream>,
    trailers: Option<Box<HeaderMap>>,
}

impl http_body::Body for Chain {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        if !self.data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.data)))));
        }
        if let Some(rest) = &mut self.rest {
            match ready!(rest.as_mut().poll_frame(context)).transpose()?.map(Frame::into_trailers) {
                Some(Err(data)) => return Poll::Ready(Some(Ok(data))),
                Some(Ok(trailers)) => append_all(self.trailers.get_or_insert_default(), &trailers)?,
                None => {}
            }
            self.rest = None;
        }
        Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(*trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty()
            && self.trailers.is_none()
            && self.rest.as_ref().is_none_or(Stream::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.as_ref().map_or(SizeHint::with_exact(0), Stream::size_hint);
        let length = self.data.len() as u64;
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower().saturating_add(length));
        // HTTP/1.1 sends a body of known length without chunks, and so without trailers.
        if let Some(upper) = rest.upper().filter(|_| self.trailers.is_none()) {
            hint.set_upper(upper.saturating_add(length));
        }
        hint
    }
}

/// What has passed of a body.
pub(crate) struct Recording {
    pub(crate) data: Recorder,
    pub(crate) trailers: Option<Box<HeaderMap>>,
}

struct Tee {
    body: Body,
    recording: std::sync::Weak<Mutex<Recording>>,
}

impl http_body::Body for Tee {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let (Some(Ok(frame)), Some(recording)) = (&polled, self.recording.upgrade()) {
            let mut recording = recording.lock();
            if let Some(data) = frame.data_ref() {
                recording.data.push(data);
            }
            recording.trailers = frame.trailers_ref().cloned().map(Box::new);
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Adds the fields of `more` behind those of `fields`.
pub(crate) fn append_all(fields: &mut HeaderMap, more: &HeaderMap) -> Result<(), BodyError> {
    for (name, value) in more {
        fields.try_append(name, value.clone())?;
    }
    Ok(())
}
