//! Tests of fills in memory. Those with a disk tier are in `tests/it/python/edge/cache_blocks.py`.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::Frame;
use pontoon_http::BodyError;

use super::*;
use crate::options::{Options, Settings};
use crate::store::Store;
use crate::{Caches, reason};

/// So many chunks of 64 KiB, then an error if the flag is set.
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

async fn run(fill: &Fill, chunks: Chunks) -> Result<u64, Unstored> {
    let mut settings = Settings::named("cache", &Options::default()).unwrap();
    settings.body_bytes_max = 1 << 20;
    let store = Arc::new(Store::new(
        "cache",
        settings,
        Caches::new(&pontoon_settings::Settings::default()),
    ));
    let (storage, mut kept) = (Storage::new(&store, fill, false).unwrap(), None);
    fill.run(Body::stream(chunks), storage, |whole| kept = Some(whole)).await;
    kept.unwrap().map(|whole| whole.size())
}

async fn size(cursor: Cursor) -> Option<u64> {
    let mut size = 0;
    loop {
        match cursor.locate(size, Duration::MAX).await {
            Located::Memory(data) => size += data.len() as u64,
            other => return matches!(other, Located::End).then_some(size),
        }
    }
}

#[tokio::test]
async fn a_client_that_reads_nothing_does_not_delay_the_fetch() {
    let fill = Fill::new(None);
    let idle = fill.cursor();
    assert_eq!(run(&fill, Chunks(16, false)).await, Ok(1 << 20));
    assert_eq!(size(idle).await, Some(1 << 20));
}

#[tokio::test]
async fn a_broken_short_or_long_body_is_neither_stored_nor_complete() {
    for (announced, fails) in [(None, true), (Some(1 << 20), false), (Some(100_000), false)] {
        let fill = Fill::new(announced);
        let cursor = fill.cursor();
        assert_eq!(run(&fill, Chunks(2, fails)).await, Err(None));
        assert_eq!(size(cursor).await, None);
        assert!(!fill.is_open());
    }
}

#[tokio::test]
async fn an_oversized_body_reaches_those_who_read_and_is_not_kept_for_one_who_does_not() {
    let fill = Fill::new(None);
    let [one, two, idle] = [(); 3].map(|()| fill.cursor());
    let results = tokio::join!(run(&fill, Chunks(100, false)), size(one), size(two));
    assert_eq!(results, (Err(Some(reason::TOO_LARGE)), Some(100 << 16), Some(100 << 16)));
    assert!(fill.state.lock().held_bytes() <= WINDOW_BYTES);
    assert!(matches!(idle.locate(0, Duration::MAX).await, Located::Dropped));
}
