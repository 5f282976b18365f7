//! A request body that can be sent again: taken in before the first try, or kept for the next as it is read.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use pontoon_http::{Body, BodyError};

use crate::buffering::{self, Failure, Limits};

/// A body for several tries, one after the other.
pub(super) enum Replay {
    /// All of it is in memory already.
    Whole(Bytes),
    /// All of it was taken in. Servers are told its length where the client has told it.
    Read {
        whole: buffering::Whole,
        is_measured: bool,
    },
    Streamed(Arc<Mutex<Kept>>),
}

impl Replay {
    /// Of a body that streams, `keep` says whether to keep what is read of it.
    pub(super) fn new(body: Body, keep: bool) -> Self {
        match body {
            Body::Empty => Self::Whole(Bytes::new()),
            Body::Full(bytes) => Self::Whole(bytes),
            source => Self::Streamed(Arc::new(Mutex::new(Kept {
                source,
                frames: Vec::new(),
                keep,
                lost: false,
                ended: false,
                tries: 0,
                reader: None,
            }))),
        }
    }

    /// Takes in the whole body.
    pub(super) async fn read(body: Body, limits: Limits) -> Result<Self, Failure> {
        let is_measured = body.size_hint().exact().is_some();
        let whole = buffering::Whole::read(body, limits).await?;
        Ok(Self::Read { whole, is_measured })
    }

    /// The body for the next try. That of the try before ends with an error, should anybody still read it.
    pub(super) fn next(&self) -> Body {
        match self {
            Self::Whole(bytes) => Body::from(bytes.clone()),
            Self::Read { whole, is_measured: true } => whole.body(),
            Self::Read { whole, is_measured: false } => whole.body().unmeasured(),
            Self::Streamed(kept) => {
                let mut held = kept.lock();
                held.tries += 1;
                Body::stream(Try { kept: kept.clone(), number: held.tries, position: 0 })
            }
        }
    }

    /// Ends the body of the last try, which a server may still be reading although it has answered.
    pub(super) fn stop(&self) {
        if let Self::Streamed(kept) = self {
            let mut held = kept.lock();
            held.tries += 1;
            if let Some(reader) = held.reader.take() {
                reader.wake();
            }
        }
    }

    /// True while nothing was read that is not kept.
    pub(super) fn is_complete(&self) -> bool {
        match self {
            Self::Whole(_) | Self::Read { .. } => true,
            Self::Streamed(kept) => !kept.lock().lost,
        }
    }
}

pub(super) struct Kept {
    source: Body,
    frames: Vec<Part>,
    keep: bool,
    /// Something was read that is not kept.
    lost: bool,
    ended: bool,
    tries: u32,
    /// Waits for the source.
    reader: Option<Waker>,
}

#[derive(Clone)]
enum Part {
    Data(Bytes),
    Trailers(HeaderMap),
}

impl Kept {
    /// Reads on, and keeps what comes.
    fn read(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let Poll::Ready(read) = Pin::new(&mut self.source).poll_frame(context) else {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        match &read {
            Some(Ok(frame)) => self.keep(frame),
            Some(Err(_)) => self.lose(),
            None => self.ended = true,
        }
        Poll::Ready(read)
    }

    fn keep(&mut self, frame: &Frame<Bytes>) {
        if !self.keep {
            self.lose();
        } else if let Some(data) = frame.data_ref() {
            self.frames.push(Part::Data(data.clone()));
        } else if let Some(trailers) = frame.trailers_ref() {
            self.frames.push(Part::Trailers(trailers.clone()));
        }
    }

    fn lose(&mut self) {
        self.lost = true;
        self.frames = Vec::new();
    }
}

/// The body of one try.
struct Try {
    kept: Arc<Mutex<Kept>>,
    number: u32,
    position: usize,
}

impl HttpBody for Try {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        let mut kept = this.kept.lock();
        if kept.tries != this.number {
            return Poll::Ready(Some(Err("the request is being retried".into())));
        }
        if let Some(part) = kept.frames.get(this.position) {
            this.position += 1;
            return Poll::Ready(Some(Ok(match part.clone() {
                Part::Data(data) => Frame::data(data),
                Part::Trailers(trailers) => Frame::trailers(trailers),
            })));
        }
        let read = kept.read(context);
        this.position = kept.frames.len();
        read
    }

    fn is_end_stream(&self) -> bool {
        let kept = self.kept.lock();
        self.position >= kept.frames.len() && (kept.ended || kept.source.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let kept = self.kept.lock();
        let ahead: usize = kept
            .frames
            .iter()
            .skip(self.position)
            .map(|part| match part {
                Part::Data(data) => data.len(),
                Part::Trailers(_) => 0,
            })
            .sum();
        let ahead = u64::try_from(ahead).unwrap_or(u64::MAX);
        let rest = kept.source.size_hint();
        let mut hint = SizeHint::new();
        if let Some(upper) = rest.upper().and_then(|upper| upper.checked_add(ahead)) {
            hint.set_upper(upper);
        }
        hint.set_lower(rest.lower().saturating_add(ahead));
        hint
    }
}
