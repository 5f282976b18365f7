//! A batch queue and sockets with small buffers, for tests in this and other crates.
//!
//! It is compiled in every build, because a cargo feature would compile this crate and its dependents twice. The linker drops it.

#![expect(clippy::unwrap_used, reason = "a helper of a test fails the test")]
#![expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};

use super::{QUEUE, Sender, run_with};

/// Gives the test's thread a queue, which batches even a lone message.
pub async fn start() {
    start_with(Sender::new()).await;
}

pub(super) async fn start_with(sender: Sender) {
    drop(tokio::spawn(run_with(sender, 0)));
    while QUEUE.with(|own| own.get().is_none()) {
        tokio::task::yield_now().await;
    }
}

/// The two ends of a connection; the first takes little at once.
pub async fn narrow_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    SockRef::from(&listener).set_recv_buffer_size(4096).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    SockRef::from(&near).set_send_buffer_size(4096).unwrap();
    (near, listener.accept().await.unwrap().0)
}
