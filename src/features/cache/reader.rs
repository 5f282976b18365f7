//! One client's response from a body that is on disk or still arriving. It holds one block at a time.
//!
//! If that source is damaged, stalls or leaves the client behind, the rest comes from the upstream (`resume.rs`).

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body::{Frame, SizeHint};
use pontoon_base::log_throttle;
use pontoon_http::content::Part;
use pontoon_http::{Body, BodyError, Response, ranges};
use tokio::time::Instant;
use tracing::warn;

use crate::blocks::{BlockFile, index};
use crate::entry::Head;
use crate::fill::{Cursor, Located};
use crate::origin::Origin;
use crate::resume::{self, Delivered, Resumed};
use crate::store::Store;

pub(crate) enum Source {
    /// With the time without data after which this client sends a request of its own.
    Fill(Cursor, Duration),
    Disk(Arc<BlockFile>, u64),
}

pub(crate) struct Reader {
    store: Arc<Store>,
    origin: Origin,
    head: Arc<Head>,
    size: Option<u64>,
}

impl Reader {
    pub(crate) fn new(
        store: &Arc<Store>,
        origin: &Origin,
        head: &Arc<Head>,
        size: Option<u64>,
    ) -> Self {
        Self { store: store.clone(), origin: origin.clone(), head: head.clone(), size }
    }

    /// The response to the method, conditions and ranges of the request.
    pub(crate) fn respond(self, source: Source, now: Instant) -> Response {
        let response = self.head.respond(self.origin.headers(), now, self.size, Body::default);
        if self.origin.head.method != Method::GET || response.status() == StatusCode::NOT_MODIFIED {
            return response;
        }
        match self.size.zip(self.ranges()) {
            Some((size, ranges)) => {
                let partial =
                    ranges::partial_with(response, size, &ranges, |parts| self.body(source, parts));
                uncacheable_if_unsatisfied(partial)
            }
            None => response.map(|_| self.whole_body(source)),
        }
    }

    /// `None` for the whole body.
    pub(crate) fn ranges(&self) -> Option<Vec<Range<u64>>> {
        let size =
            self.size.filter(|_| self.origin.has_range() && self.head.status == StatusCode::OK)?;
        ranges::requested(self.origin.headers(), &self.head.headers(), size)
    }

    pub(crate) fn whole_body(self, source: Source) -> Body {
        let whole = Part::Range(0..self.size.unwrap_or(u64::MAX));
        self.body(source, [whole].into())
    }

    fn body(self, source: Source, parts: VecDeque<Part>) -> Body {
        let left = self.size.map(|_| parts.iter().map(Part::size).fold(0, u64::saturating_add));
        let transfer = Box::new(Transfer {
            delivered: Delivered::unless_validated(&self.head),
            is_multipart: parts.len() > 1,
            is_whole: parts.len() == 1 && left == self.size,
            reader: self,
            source: Some(source),
            resumed: None,
            parts,
        });
        Body::stream(Frames { next: Some(transfer.step()), left })
    }
}

struct Transfer {
    reader: Reader,
    /// `None` once the upstream has taken its place.
    source: Option<Source>,
    resumed: Option<Resumed>,
    parts: VecDeque<Part>,
    delivered: Option<Delivered>,
    is_multipart: bool,
    is_whole: bool,
}

type NextFrame = Result<Option<Frame<Bytes>>, BodyError>;
type Step = Pin<Box<dyn Future<Output = (NextFrame, Box<Transfer>)> + Send>>;

impl Transfer {
    fn step(mut self: Box<Self>) -> Step {
        Box::pin(async move {
            let frame = self.next_frame().await;
            (frame, self)
        })
    }

    async fn next_frame(&mut self) -> NextFrame {
        let mut range = match self.parts.pop_front() {
            None => return Ok(self.trailers()),
            Some(Part::Text(text)) => {
                self.resumed = None;
                return Ok(Some(Frame::data(text)));
            }
            Some(Part::Range(range)) => range,
        };
        let Some(mut data) = self.read(&range).await? else {
            return match self.reader.size {
                Some(_) => Err("the response is incomplete".into()),
                None => Ok(self.trailers()),
            };
        };
        data.truncate(index(range.end - range.start));
        range.start += data.len() as u64;
        if !range.is_empty() {
            self.parts.push_front(Part::Range(range));
            if let Some(delivered) = &mut self.delivered {
                delivered.add(&data);
            }
        } else if let Some(resumed) =
            self.resumed.as_mut().filter(|_| Some(range.end) == self.reader.size)
            && resumed.read(1).await?.is_some()
        {
            // A response without a length shows only now that it has grown.
            return Err(resume::Error::Changed.into());
        }
        Ok(Some(Frame::data(data)))
    }

    fn trailers(&mut self) -> Option<Frame<Bytes>> {
        let trailers = match &self.source {
            Some(Source::Fill(cursor, _)) => cursor.trailers(),
            Some(Source::Disk(..)) | None => self.resumed.take()?.trailers,
        };
        trailers.filter(|_| self.is_whole).map(Frame::trailers)
    }

    /// The bytes at the start of `range`; `None` at the end of the body.
    async fn read(&mut self, range: &Range<u64>) -> Result<Option<Bytes>, BodyError> {
        let mut failure: Option<resume::Error> = None;
        loop {
            if let Some(resumed) = &mut self.resumed {
                return Ok(resumed.read(range.end - range.start).await?);
            }
            let located = match &self.source {
                Some(Source::Fill(cursor, timeout)) => cursor.locate(range.start, *timeout).await,
                Some(Source::Disk(file, size)) => Located::Disk(file.clone(), *size),
                None => Located::Dropped,
            };
            let Reader { store, head, .. } = &self.reader;
            match located {
                Located::Memory(data) => return Ok(Some(data)),
                Located::End => return Ok(None),
                Located::Failed(error) => return Err(error.into()),
                Located::Disk(file, size) => {
                    let offset = range.start;
                    if let Some(disk) = &store.caches.disk
                        && let Some(data) = disk
                            .access(&head.label, &file, move |file| file.read(offset, size))
                            .await
                    {
                        return Ok(Some(data));
                    }
                }
                Located::Stalled if log_throttle::due(&store.name, "stalled").is_some() => {
                    warn!(middleware = %store.name, "an upstream has stalled in the middle of a body");
                }
                Located::Stalled | Located::Dropped => {}
            }
            // If the upstream cannot take over, the source gets one more chance: it may only have paused.
            if let Some(error) = failure {
                return Err(error.into());
            }
            failure = Box::pin(self.resume(range.clone())).await.err();
        }
    }

    async fn resume(&mut self, rest: Range<u64>) -> Result<(), resume::Error> {
        // The checksum cannot vouch for other ranges than the current one.
        if self.is_multipart && self.delivered.is_some() {
            return Err(resume::Error::Unverifiable);
        }
        let Reader { origin, head, size, .. } = &self.reader;
        let resumed = Resumed::open(origin, head, *size, rest, self.delivered.clone()).await?;
        (self.resumed, self.source, self.delivered) = (Some(resumed), None, None);
        Ok(())
    }
}

struct Frames {
    next: Option<Step>,
    left: Option<u64>,
}

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let (frame, transfer) = ready!(next.as_mut().poll(cx));
        self.next = None;
        if let Ok(Some(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
            self.next = Some(transfer.step());
        }
        Poll::Ready(frame.transpose())
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_default(SizeHint::with_exact)
    }
}

/// With the stored response's lifetime, a cache in front could serve a 416 to requests for the whole body.
pub(crate) fn uncacheable_if_unsatisfied(mut response: Response) -> Response {
    if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
        for name in ["cache-control", "cdn-cache-control", "expires", "surrogate-control"] {
            response.headers_mut().remove(name);
        }
    }
    response
}
