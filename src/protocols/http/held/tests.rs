//! However a body is held or copied, and whether or not memory suffices, it arrives intact and its memory returns.

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};

use super::*;
use crate::{Body, BodyError};

const FRAME: usize = 100_000;
const LENGTH: usize = 10 * FRAME;
const AMPLE: usize = 10 * LENGTH;
const SCARCE: usize = LENGTH / 2;

fn budget(bytes: usize) -> &'static Budget {
    Box::leak(Box::new(Budget::new(bytes)))
}

fn upload() -> Body {
    let mut trailers = HeaderMap::new();
    trailers.insert("x-sum", 1.into());
    let data = (0..10_u8).map(|byte| Frame::data(Bytes::from(vec![byte; FRAME])));
    let frames = data.chain([Frame::trailers(trailers)]).map(Ok::<_, BodyError>);
    Body::stream(StreamBody::new(futures_util::stream::iter(frames)))
}

async fn is_intact(body: Body) -> bool {
    assert_eq!(body.size_hint().exact(), None);
    let Ok(body) = body.collect().await else { return false };
    assert!(body.trailers().is_some());
    assert_eq!(body.to_bytes(), upload().collect().await.unwrap().to_bytes());
    true
}

#[tokio::test]
async fn a_body_that_is_read_stays_whole_and_counted_until_it_is_sent() {
    for (bytes, limit, is_cut) in [
        (AMPLE, LENGTH, Some(false)),
        (AMPLE, LENGTH - 1, Some(true)),
        (AMPLE, FRAME, Some(true)),
        (SCARCE, LENGTH, None),
    ] {
        let (budget, mut body) = (budget(bytes), upload());
        let prefix = read(&mut body, limit, budget.lease(Purpose::Required)).await.ok();
        assert_eq!(prefix.map(|it| (it.bytes.len(), it.is_cut)), is_cut.map(|it| (limit, it)));
        assert!((FRAME..=bytes).contains(&budget.held_bytes()));
        assert!(is_intact(body).await);
        assert_eq!(budget.held_bytes(), 0);
    }
}

#[tokio::test]
async fn a_replay_aborts_the_attempt_before_it_wherever_that_is() {
    let (budget, mut body) = (budget(AMPLE), upload());
    let replay = Replay::new(&mut body, LENGTH, || budget.lease(Purpose::Optional));
    for frames in [0, 3, 1, 5, 20] {
        for _ in 0..frames {
            body.frame().await.transpose().unwrap();
        }
        assert!(!is_intact(std::mem::replace(&mut body, replay.rewind().unwrap())).await);
    }
    drop(replay);
    assert!(is_intact(body).await);
    assert_eq!(budget.held_bytes(), 0);
}

#[tokio::test]
async fn copies_are_given_up_at_their_limit_or_the_budget() {
    for (bytes, limit, fits) in
        [(AMPLE, LENGTH, true), (AMPLE, LENGTH - 1, false), (SCARCE, LENGTH, false)]
    {
        let (budget, mut body) = (budget(bytes), upload());
        let replay = Replay::new(&mut body, limit, || budget.lease(Purpose::Optional));
        let copy = tee(&mut body, limit, budget.lease(Purpose::Optional));
        assert!(is_intact(body).await);
        assert_eq!(budget.held_bytes() > 0, fits);
        assert_eq!((replay.rewind().is_some(), is_intact(copy).await), (fits, fits));
    }
}

#[tokio::test]
async fn a_copy_that_keeps_up_holds_nothing() {
    let (budget, mut body) = (budget(SCARCE), upload());
    let mut copy = tee(&mut body, LENGTH, budget.lease(Purpose::Optional));
    while let Some(frame) = body.frame().await {
        assert_eq!(frame.unwrap().data_ref(), copy.frame().await.unwrap().unwrap().data_ref());
        assert_eq!(budget.held_bytes(), 0);
    }
    assert!(copy.is_end_stream());
}

#[tokio::test]
async fn copies_are_complete_although_nobody_reads_the_original() {
    let mut body = upload();
    let [one, other] = [(); 2].map(|()| tee(&mut body, LENGTH, Lease::default()));
    drop(body);
    assert!(is_intact(one).await && is_intact(other).await);
}

#[tokio::test]
async fn only_a_body_that_announces_a_small_size_is_read_ahead() {
    let sized = |length| Body::Empty.behind(vec![0; length].into(), None);
    for (mut body, is_read) in
        [(sized(64 << 10), true), (sized(FRAME), false), (sized(1).without_length(), false)]
    {
        read_if_small(&mut body).await.unwrap();
        assert_eq!(matches!(body, Body::Full(_)), is_read);
    }
}
