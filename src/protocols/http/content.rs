//! Static content in memory or in a file, and response bodies for byte ranges of it.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::task::{JoinHandle, spawn_blocking};

pub use crate::pages::PageSize;
use crate::pages::Pages;
use crate::splice::Piped;
use crate::{Body, BodyError, Piece, Source};

/// From here on, content is cheaper to splice than to copy.
pub const PAGES_BYTES_MIN: usize = 48 << 10;
/// Large, since each read takes a trip to another thread.
const DISK_READ_BYTES: u64 = 256 << 10;

#[derive(Clone)]
pub enum Content {
    Heap(Bytes),
    Pages(Pages),
    /// Open for one request; `None` in a cache, which would otherwise keep deleted files on disk.
    Disk(Option<Arc<File>>),
}

impl Content {
    /// A copy of `parts`. `guard` is dropped when no response refers to it any more.
    pub fn in_memory<G: Send + 'static>(parts: &[&[u8]], page_size: PageSize, guard: G) -> Self {
        let is_large = parts.iter().map(|part| part.len()).sum::<usize>() >= PAGES_BYTES_MIN;
        let pages = if is_large { Pages::copy_from(parts, page_size, guard) } else { Err(guard) };
        pages.map_or_else(
            |guard| Self::Heap(Bytes::from_owner(Guarded(parts.concat(), guard))),
            Self::Pages,
        )
    }

    /// Empty for what is on disk.
    pub fn bytes(&self) -> &Bytes {
        static NONE: Bytes = Bytes::new();
        match self {
            Self::Heap(bytes) => bytes,
            Self::Pages(pages) => pages.bytes(),
            Self::Disk(_) => &NONE,
        }
    }
}

struct Guarded<G>(Vec<u8>, G);

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub(crate) enum Part {
    Text(Bytes),
    Range(Range<u64>),
}

pub fn body(content: &Content, range: Range<u64>) -> Body {
    match content {
        Content::Heap(bytes) => slice(bytes, &range).into(),
        Content::Pages(_) | Content::Disk(_) => {
            body_from_parts(content, [Part::Range(range)].into())
        }
    }
}

pub(crate) fn body_from_parts(content: &Content, parts: VecDeque<Part>) -> Body {
    Body::stream(Reader { content: content.clone(), parts, reading: None })
}

fn within(bytes: &Bytes, range: &Range<u64>) -> Range<usize> {
    let place = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
    place(range.start)..place(range.end)
}

fn slice(bytes: &Bytes, range: &Range<u64>) -> Bytes {
    bytes.slice(within(bytes, range))
}

fn read(file: &File, range: &Range<u64>) -> io::Result<Bytes> {
    let mut bytes = vec![
        0;
        usize::try_from(DISK_READ_BYTES.min(range.end - range.start))
            .map_err(io::Error::other)?
    ];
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
            Content::Pages(pages) => match splices
                .then(|| Piped::from_pages(pages, within(pages.bytes(), &range)))
                .flatten()
            {
                Some(piped) => return Poll::Ready(Ok(Piece::Piped(piped))),
                None => slice(pages.bytes(), &range),
            },
            Content::Disk(file) => {
                let file = file.clone().ok_or(io::ErrorKind::NotFound)?;
                let reading =
                    self.reading.get_or_insert_with(|| spawn_blocking(move || read(&file, &range)));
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
