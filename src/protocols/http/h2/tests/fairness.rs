//! Streams share the connection fairly, and a client that does not read costs bounded memory.

use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::h2::frame::{END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, Head};
use crate::h2::fuzzing::frames;

fn get(stream: u32, path: &str) -> Vec<u8> {
    let length = u8::try_from(path.len()).unwrap();
    let block = [b"\x82\x86\x01\x01a\x04", &[length][..], path.as_bytes()].concat();
    let head = Head { length: block.len(), kind: HEADERS, flags: END_STREAM | END_HEADERS, stream };
    [&head.to_bytes()[..], &block].concat()
}

/// The stream of the next DATA frame.
async fn next_data(far: &mut DuplexStream) -> u32 {
    loop {
        let mut head = [0; HEAD_BYTES];
        far.read_exact(&mut head).await.unwrap();
        let head = Head::read(&head).unwrap();
        far.read_exact(&mut vec![0; head.length]).await.unwrap();
        if head.kind == frame::DATA {
            return head.stream;
        }
    }
}

/// Whether the socket or the connection's window is what the streams compete for.
#[tokio::test]
async fn responses_take_turns_and_a_new_one_does_not_wait_for_downloads() {
    for is_window_small in [false, true] {
        let (near, mut far) = tokio::io::duplex(4096);
        tokio::task::spawn(serving(near, settings(), &Arc::default(), &Drain::default()));
        let update = |bytes: u32| (frame::WINDOW_UPDATE, 0, 0, bytes.to_be_bytes().to_vec());
        let large_streams = (frame::SETTINGS, 0, 0, vec![0, 4, 0x40, 0, 0, 0]);
        let start = frames(&[large_streams, update(if is_window_small { 1 } else { 1 << 30 })]);
        let downloads = [1, 3, 5].map(|stream| get(stream, "/endless")).concat();
        far.write_all(&[PREFACE, &start, &downloads].concat()).await.unwrap();
        let mut order = Vec::new();
        for count in 0..120 {
            if count == 60 {
                far.write_all(&get(7, "/")).await.unwrap();
            }
            order.push(next_data(&mut far).await);
            far.write_all(&frames(&[update(16_384)])[HEAD_BYTES..]).await.unwrap();
        }
        for stream in [1, 3, 5] {
            let share = order.iter().filter(|it| **it == stream).count();
            assert!(share >= 30, "{order:?}");
        }
        assert!(order.iter().position(|it| *it == 7).is_some_and(|at| at < 75), "{order:?}");
    }
}

#[tokio::test]
async fn responses_that_are_not_read_keep_their_streams() {
    let (near, mut far) = tokio::io::duplex(4096);
    let served = Arc::new(AtomicUsize::new(0));
    let counter = served.clone();
    let service = move |_: Box<Parts>, _: Body, _: Option<Informational>| {
        counter.fetch_add(1, Ordering::Relaxed);
        let response = ::http::Response::builder().header("x", "y".repeat(10_000));
        std::future::ready(response.body(Body::Empty).unwrap())
    };
    tokio::task::spawn(serve(near, Arc::new(settings()), service, Drain::default()));
    far.write_all(&[PREFACE, &frames(&[])].concat()).await.unwrap();
    for stream in (1..3000).step_by(2) {
        far.write_all(&get(stream, "/")).await.unwrap();
        tokio::task::yield_now().await;
    }
    let served = served.load(Ordering::Relaxed);
    assert!((250..270).contains(&served), "{served}");
}

#[tokio::test]
async fn many_stalled_uploads_do_not_stop_another() {
    let mut fixture = fixture(settings()).await;
    let window = Bytes::from(vec![b'u'; 2 << 20]);
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let (held, mut send) =
            fixture.client.send_request(request(Method::POST, "/hold"), false).unwrap();
        send.send_data(window.clone(), false).unwrap();
        stalled.push((held, send));
        fixture.client = fixture.client.ready().await.unwrap();
    }
    // More than the connection's window, so that it outlasts all that the others may send.
    const SIZE: usize = 30 << 20;
    let (echoed, mut send) =
        fixture.client.send_request(request(Method::POST, "/echo"), false).unwrap();
    tokio::task::spawn(async move { upload(&mut send, SIZE).await });
    let (mut body, mut size) = (echoed.await.unwrap().into_body(), 0);
    while let Some(data) = tokio::time::timeout(Duration::from_mins(1), body.data()).await.unwrap()
    {
        let length = data.unwrap().len();
        body.flow_control().release_capacity(length).unwrap();
        size += length;
    }
    assert_eq!(size, SIZE);
}
