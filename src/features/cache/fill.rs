//! A body that is arriving: it is read at the upstream's pace, and any number of clients follow at their own.
//!
//! A body of unknown length can turn out too large to keep. It is then relayed through a window to the clients that have begun.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use pontoon_http::content::Content;
use pontoon_http::held::{self, Purpose};
use pontoon_http::{Body, BodyError};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::budget::Lease;
use crate::reason::{self, Reason};

/// Smaller chunks are copied, since each would keep a whole read buffer alive.
const COPIED_BELOW: usize = 8 << 10;
/// Counted for each chunk.
const CHUNK_BYTES: u64 = 64;
/// How far a relay reads ahead of its slowest client.
const WINDOW_BYTES: u64 = 256 << 10;
/// In total, a relay keeps its fastest client waiting for so long; then it drops the slowest.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A fetch without clients ends after so long without data.
const IDLE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
struct State {
    /// Each with its offset.
    chunks: VecDeque<(u64, Bytes)>,
    size: u64,
    /// Once the body has ended: its trailers, or the error.
    end: Option<Result<Option<HeaderMap>, String>>,
    is_relay: bool,
    /// The offset of each client, and who waits.
    readers: BTreeMap<u64, (u64, Option<Waker>)>,
    next_reader: u64,
}

pub(crate) struct Fill {
    state: Mutex<State>,
    /// As announced.
    pub(crate) size: Option<u64>,
    /// A client of a relay has advanced or left.
    progress: Notify,
    slow_client_timeout: Duration,
}

/// Why a body is not stored; `None` if it was truncated.
pub(crate) type Unstored = Option<Reason>;

impl Fill {
    pub(crate) fn new(size: Option<u64>) -> Arc<Self> {
        Self::with_timeout(size, SLOW_CLIENT_TIMEOUT)
    }

    fn with_timeout(size: Option<u64>, slow_client_timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            size,
            progress: Notify::new(),
            slow_client_timeout,
        })
    }

    /// Whether a client can still get all of it.
    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().is_open()
    }

    pub(crate) fn reader(self: &Arc<Self>) -> Option<Body> {
        let mut state = self.state.lock();
        let id = state.is_open().then_some(state.next_reader)?;
        state.next_reader += 1;
        state.readers.insert(id, (0, None));
        Some(Body::stream(Reader { fill: self.clone(), id, offset: 0, has_ended: false }))
    }

    /// Reads `body`. `keep` gets the whole before any client gets the last byte, so that its next request is a hit.
    pub(crate) async fn run(
        &self,
        mut body: Body,
        mut lease: Lease,
        bytes_max: u64,
        keep: impl FnOnce(Result<Content, Unstored>),
    ) {
        let _unfinished = Unfinished(self);
        // `lease` covers the stored copy, and this one the chunks that it is made of.
        let mut arriving = held::BUDGET.lease(Purpose::Optional);
        let (trailers, last) = loop {
            let data = match self.next(&mut body).await {
                Ok(Ok(data)) => data,
                Ok(Err(trailers)) => break (trailers, Bytes::new()),
                Err(error) => {
                    keep(Err(None));
                    return self.end(Err(error));
                }
            };
            let (size, chunks) = {
                let state = self.state.lock();
                (state.size + data.len() as u64, state.chunks.len() as u64)
            };
            if self.size == Some(size) {
                // The connection is reused only if the body is read to its end.
                match self.next(&mut body).await {
                    Ok(Err(trailers)) => break (trailers, data),
                    Ok(Ok(_)) | Err(_) => return keep(Err(None)),
                }
            }
            let has_room = self.size.is_some()
                || size <= bytes_max && lease.grow_to(size + chunks * CHUNK_BYTES);
            let has_room =
                has_room && usize::try_from(size).is_ok_and(|size| arriving.grow_to(size).is_ok());
            self.push(data, !has_room);
            if !has_room {
                keep(Err(Some(if size > bytes_max { reason::TOO_LARGE } else { reason::NO_ROOM })));
                return self.relay(body, lease, arriving).await;
            }
        };
        let chunks: Vec<Bytes> =
            self.state.lock().chunks.iter().map(|(_, chunk)| chunk.clone()).chain([last]).collect();
        let content = lease.hold(&chunks.iter().map(|chunk| &**chunk).collect::<Vec<_>>());
        let whole = content.bytes().clone();
        if self.size.is_some_and(|size| size != whole.len() as u64) {
            return keep(Err(None));
        }
        keep(Ok(content));
        let mut state = self.state.lock();
        (state.size, state.chunks) = (whole.len() as u64, [(0, whole)].into());
        drop(state);
        self.end(Ok(trailers));
    }

    /// Data, or at the end the trailers.
    async fn next(&self, body: &mut Body) -> Result<Result<Bytes, Option<HeaderMap>>, String> {
        loop {
            match timeout(IDLE_MAX, body.frame()).await {
                Ok(None) => return Ok(Err(None)),
                Ok(Some(Ok(frame))) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                Ok(Some(Ok(frame))) => {
                    return Ok(frame.into_data().map_err(|frame| frame.into_trailers().ok()));
                }
                Ok(Some(Err(error))) => return Err(error.to_string()),
                Err(_idle) if self.state.lock().readers.is_empty() => {
                    return Err("the upstream sends nothing".to_owned());
                }
                Err(_idle) => {}
            }
        }
    }

    fn push(&self, data: Bytes, is_relay: bool) {
        let data = if data.len() < COPIED_BELOW { Bytes::copy_from_slice(&data) } else { data };
        let mut state = self.state.lock();
        let offset = state.size;
        (state.size, state.is_relay) = (offset + data.len() as u64, is_relay);
        state.chunks.push_back((offset, data));
        state.wake();
    }

    fn end(&self, end: Result<Option<HeaderMap>, String>) {
        let mut state = self.state.lock();
        state.end.get_or_insert(end);
        state.wake();
    }

    async fn relay(&self, mut body: Body, lease: Lease, arriving: held::Lease) {
        let (mut lease, mut waited) = (Some((lease, arriving)), Duration::ZERO);
        // The grace is left after a drop, so that a client is not dropped only because it runs a moment after another.
        let (limit, grace) = (self.slow_client_timeout, self.slow_client_timeout / 10);
        loop {
            if waited >= limit && self.state.lock().drop_slow() {
                waited = limit.saturating_sub(grace);
            }
            let Some((is_full, is_wanted)) = self.state.lock().trim() else {
                return;
            };
            if is_full {
                let since = Instant::now();
                drop(
                    timeout(limit.saturating_sub(waited).max(grace), self.progress.notified())
                        .await,
                );
                waited += if is_wanted { since.elapsed() } else { Duration::ZERO };
                continue;
            }
            drop(lease.take());
            match self.next(&mut body).await {
                Ok(Ok(data)) => self.push(data, true),
                Ok(Err(trailers)) => return self.end(Ok(trailers)),
                Err(error) => return self.end(Err(error)),
            }
        }
    }
}

/// A fetch that is cancelled must not look complete.
struct Unfinished<'a>(&'a Fill);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.end(Err("the response is incomplete".to_owned()));
    }
}

impl State {
    fn is_open(&self) -> bool {
        !self.is_relay && !matches!(self.end, Some(Err(_)))
    }

    fn wake(&mut self) {
        self.readers.values_mut().filter_map(|(_, waker)| waker.take()).for_each(Waker::wake);
    }

    /// Whether a client has all that has arrived.
    fn is_wanted(&self) -> bool {
        self.readers.values().any(|(offset, _)| *offset == self.size)
    }

    /// Drops the clients that keep another waiting. False if none waits.
    fn drop_slow(&mut self) -> bool {
        let (size, is_wanted) = (self.size, self.is_wanted());
        if is_wanted {
            self.readers.retain(|_, (offset, _)| size - *offset < WINDOW_BYTES);
        }
        is_wanted
    }

    /// Drops what all clients have. Returns whether the window is full, and whether a client waits; `None` without clients.
    fn trim(&mut self) -> Option<(bool, bool)> {
        let (size, is_wanted) = (self.size, self.is_wanted());
        let slowest = self.readers.values().map(|(offset, _)| *offset).min()?;
        while self
            .chunks
            .front()
            .is_some_and(|(offset, chunk)| offset + chunk.len() as u64 <= slowest)
        {
            self.chunks.pop_front();
        }
        Some((
            size - slowest + self.chunks.len() as u64 * CHUNK_BYTES >= 2 * WINDOW_BYTES,
            is_wanted,
        ))
    }

    fn from(&self, offset: u64) -> Option<Bytes> {
        let (start, chunk) = self
            .chunks
            .get(self.chunks.partition_point(|(start, _)| *start <= offset).checked_sub(1)?)?;
        let skipped =
            usize::try_from(offset - start).ok().filter(|skipped| *skipped < chunk.len())?;
        Some(chunk.slice(skipped..))
    }
}

struct Reader {
    fill: Arc<Fill>,
    id: u64,
    offset: u64,
    has_ended: bool,
}

impl http_body::Body for Reader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { fill, id, offset, has_ended } = self.get_mut();
        if *has_ended {
            return Poll::Ready(None);
        }
        let mut state = fill.state.lock();
        let (data, end, is_relay) = (state.from(*offset), state.end.clone(), state.is_relay);
        let Some(own) = state.readers.get_mut(id) else {
            return Poll::Ready(Some(Err(
                "the client is too slow for a response that it shares with others".into(),
            )));
        };
        match (data, end) {
            (Some(data), _) => {
                *offset += data.len() as u64;
                own.0 = *offset;
                if is_relay {
                    fill.progress.notify_one();
                }
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            (None, Some(Ok(trailers))) => {
                *has_ended = true;
                Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
            }
            (None, Some(Err(error))) => Poll::Ready(Some(Err(error.into()))),
            (None, None) => {
                own.1 = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.fill
            .size
            .map(|size| SizeHint::with_exact(size.saturating_sub(self.offset)))
            .unwrap_or_default()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.fill.state.lock().readers.remove(&self.id);
        self.fill.progress.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    /// So many chunks of 64 KiB, then an error if it `fails`.
    struct Chunks(usize, bool);

    impl http_body::Body for Chunks {
        type Data = Bytes;
        type Error = BodyError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
            let Some(left) = self.0.checked_sub(1) else {
                return Poll::Ready(self.1.then(|| Err("reset".into())));
            };
            self.0 = left;
            Poll::Ready(Some(Ok(Frame::data(vec![7; 64 << 10].into()))))
        }
    }

    async fn run(fill: &Fill, chunks: Chunks) -> Result<usize, Unstored> {
        let (lease, mut kept) = (Budget::new(1 << 30).lease(0).unwrap(), None);
        fill.run(Body::stream(chunks), lease, 1 << 20, |whole| kept = Some(whole)).await;
        kept.unwrap().map(|whole| whole.bytes().len())
    }

    async fn size(body: Body) -> Option<usize> {
        Some(body.collect().await.ok()?.to_bytes().len())
    }

    #[tokio::test]
    async fn a_client_that_reads_nothing_does_not_delay_the_fetch() {
        let fill = Fill::new(None);
        let idle = fill.reader().unwrap();
        assert_eq!(run(&fill, Chunks(16, false)).await, Ok(1 << 20));
        assert_eq!(size(idle).await, Some(1 << 20));
    }

    #[tokio::test]
    async fn a_broken_or_short_body_is_neither_stored_nor_complete() {
        for (announced, fails) in [(None, true), (Some(1 << 20), false)] {
            let fill = Fill::new(announced);
            let reader = fill.reader().unwrap();
            assert_eq!(run(&fill, Chunks(2, fails)).await, Err(None));
            assert_eq!(size(reader).await, None);
            assert!(fill.reader().is_none());
        }
    }

    #[tokio::test]
    async fn an_oversized_body_reaches_those_who_read_and_drops_one_who_does_not() {
        let limit = Duration::from_secs(2);
        let (fill, started) = (Fill::with_timeout(None, limit), Instant::now());
        let [one, two, idle] = [(); 3].map(|()| fill.reader().unwrap());
        let results = tokio::join!(run(&fill, Chunks(100, false)), size(one), size(two));
        assert_eq!(results, (Err(Some(reason::TOO_LARGE)), Some(100 << 16), Some(100 << 16)));
        assert!(started.elapsed() <= limit * 2);
        assert_eq!(size(idle).await, None);
    }
}
