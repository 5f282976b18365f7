//! Ranges of a file as a response body.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use pontoon_http::splice::Piped;
use pontoon_http::{Body, BodyError, Piece, Source};
use tokio::task::{JoinHandle, spawn_blocking};

use super::store::Content;

const MEMORY_READ_BYTES: u64 = 64 << 10;
/// Larger, since each read takes a trip to another thread.
const DISK_READ_BYTES: u64 = 256 << 10;

pub(super) enum Part {
    Text(Bytes),
    Range(Range<u64>),
}

pub(super) fn of(content: &Content, range: Range<u64>) -> Body {
    match content {
        Content::Heap(bytes) => slice(bytes, &range).into(),
        Content::Memory(_) | Content::Disk(_) => of_parts(content, [Part::Range(range)].into()),
    }
}

pub(super) fn of_parts(content: &Content, parts: VecDeque<Part>) -> Body {
    Body::stream(Reader { content: content.clone(), parts, reading: None })
}

fn slice(bytes: &Bytes, range: &Range<u64>) -> Bytes {
    let place = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
    bytes.slice(place(range.start)..place(range.end))
}

fn read(file: &File, range: &Range<u64>, most: u64) -> io::Result<Bytes> {
    let mut bytes =
        vec![0; usize::try_from(most.min(range.end - range.start)).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes.into())
}

struct Reader {
    content: Content,
    parts: VecDeque<Part>,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Reader {
    /// The first bytes of `range`.
    fn poll_range(
        &mut self,
        cx: &mut Context<'_>,
        range: Range<u64>,
        splices: bool,
    ) -> Poll<io::Result<Piece>> {
        let bytes = match &self.content {
            Content::Heap(bytes) => slice(bytes, &range),
            Content::Memory(file) => match splices
                .then(|| Piped::of_file(file, range.start, range.end - range.start))
                .flatten()
            {
                Some(piped) => return Poll::Ready(Ok(Piece::Piped(piped))),
                None => read(file, &range, MEMORY_READ_BYTES)?,
            },
            Content::Disk(file) => {
                let file = file.clone().ok_or(io::ErrorKind::NotFound)?;
                let reading = self.reading.get_or_insert_with(|| {
                    spawn_blocking(move || read(&file, &range, DISK_READ_BYTES))
                });
                let bytes = ready!(Pin::new(reading).poll(cx));
                self.reading = None;
                bytes??
            }
        };
        Poll::Ready(Ok(Piece::Frame(Frame::data(bytes))))
    }
}

impl Source for Reader {
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        let (piece, rest) = match self.parts.front() {
            None => return Poll::Ready(None),
            Some(Part::Text(text)) => (Piece::Frame(Frame::data(text.clone())), 0..0),
            Some(Part::Range(range)) => {
                let range = range.clone();
                let piece = ready!(self.poll_range(cx, range.clone(), splices))
                    .map_err(|error| format!("reading the file: {error}"))?;
                let rest = range.start + piece.len()..range.end;
                (piece, rest)
            }
        };
        self.parts.pop_front();
        if !rest.is_empty() {
            self.parts.push_front(Part::Range(rest));
        }
        Poll::Ready(Some(Ok(piece)))
    }

    fn has_ended(&self) -> bool {
        self.parts.is_empty()
    }

    fn left(&self) -> SizeHint {
        let size = |part: &Part| match part {
            Part::Text(text) => text.len() as u64,
            Part::Range(range) => range.end - range.start,
        };
        SizeHint::with_exact(self.parts.iter().map(size).sum())
    }
}
