//! Batches over real sockets, with this machine's sender and with the one that needs no `io_uring`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use socket2::SockRef;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::testing::{narrow_pair, start, start_with};
use super::*;

/// For a narrow socket, but not for a batch.
const TOO_MUCH: usize = BYTES_MAX - 1024;

fn queued(socket: TcpStream, bytes: impl AsRef<[u8]>) -> Batched<TcpStream> {
    let mut batched = Batched::new(socket);
    let cx = Context::from_waker(Waker::noop());
    assert!(batched.queue(&cx, &[IoSlice::new(bytes.as_ref())], false));
    batched
}

async fn rest_of(mut socket: TcpStream) -> Vec<u8> {
    let mut all = Vec::new();
    socket.read_to_end(&mut all).await.unwrap();
    all
}

async fn each_socket_gets_its_own_and_what_it_leaves_comes_back(sender: Sender) {
    start_with(sender).await;
    let ((full, slow), (shut, _far)) = (narrow_pair().await, narrow_pair().await);
    SockRef::from(&shut).shutdown(std::net::Shutdown::Write).unwrap();
    let mut pairs = Vec::new();
    for _ in 0..MESSAGES_MAX + 10 {
        pairs.push(narrow_pair().await);
    }
    let pairs: Vec<_> =
        (0_u8..).zip(pairs).map(|(n, (near, far))| (n, queued(near, [n]), far)).collect();
    let (mut full, mut shut) = (queued(full, vec![7; TOO_MUCH]), queued(shut, "late"));
    let unsent = poll_fn(|cx| full.unsent(cx).map_or(Poll::Pending, Poll::Ready)).await;
    assert!((1..TOO_MUCH).contains(&unsent.written) && unsent.bytes.len() == TOO_MUCH);
    drop(full);
    assert_eq!(rest_of(slow).await.len(), unsent.written);
    assert_eq!(shut.settle().unwrap().written, 0);
    for (number, mut near, mut far) in pairs {
        assert_eq!(far.read_u8().await.unwrap(), number);
        assert!(near.settle().is_none());
        drop(near);
        assert_eq!(rest_of(far).await, b"");
    }
}

#[tokio::test]
async fn a_batch_is_sent() {
    each_socket_gets_its_own_and_what_it_leaves_comes_back(Sender::new()).await;
}

#[tokio::test]
async fn a_batch_is_sent_without_a_ring() {
    each_socket_gets_its_own_and_what_it_leaves_comes_back(Sender::default()).await;
}

#[tokio::test]
async fn a_message_leaves_before_its_socket_is_closed_by_any_thread() {
    start().await;
    let ((one, far), (full, _slow)) = (narrow_pair().await, narrow_pair().await);
    let both = (queued(one, "last words"), queued(full, vec![7; TOO_MUCH]));
    std::thread::spawn(|| drop(both)).join().unwrap();
    QUEUE.with(|own| {
        let queue = own.get().unwrap().lock();
        assert_eq!((queue.messages.len(), queue.unsent.len()), (0, 0));
    });
    assert_eq!(rest_of(far).await, b"last words");
}

#[tokio::test]
async fn lone_messages_bypass_the_batch_for_a_while() {
    let (near, mut far) = narrow_pair().await;
    let mut near = Batched::new(near);
    let sending = async {
        let mut outcomes = Vec::new();
        for _ in 0..=SINGLETON_BATCHES_MAX + UNBATCHED_MESSAGES {
            let is_queued =
                near.queue(&Context::from_waker(Waker::noop()), &[IoSlice::new(b"x")], false);
            if is_queued {
                far.read_u8().await.unwrap();
                assert!(near.settle().is_none());
            }
            outcomes.push(is_queued);
        }
        outcomes
    };
    let expected =
        [vec![true; SINGLETON_BATCHES_MAX], vec![false; UNBATCHED_MESSAGES], vec![true]].concat();
    let tasks = pontoon_base::task::Group::new(tokio::runtime::Handle::current());
    tasks.spawn(run());
    tokio::task::yield_now().await;
    assert_eq!(sending.await, expected);
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn of_messages_that_are_sent_whole_only_a_last_one_wakes_its_task() {
    start().await;
    for is_last in [false, true] {
        let ((near, far), woken) = (narrow_pair().await, Arc::new(Woken::default()));
        let (mut near, waker) = (Batched::new(near), Waker::from(woken.clone()));
        assert!(near.queue(&Context::from_waker(&waker), &[IoSlice::new(b"all")], is_last));
        assert!(near.settle().is_none());
        assert_eq!(woken.0.load(Ordering::Relaxed), is_last);
        drop(near);
        assert_eq!(rest_of(far).await, b"all");
    }
}
