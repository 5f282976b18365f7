//! DNS over TCP (RFC 7766). A resolver counts a refused connection against the whole server, but retries when a connection
//! that it reuses is closed. So at the limit, the oldest connection makes room for the new one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use pontoon_base::task::Group;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::zone::Transport;
use super::{Answerer, QUERY_BYTES_MAX, pause_after};

const CONNECTIONS_MAX: usize = 512;
/// Time for one query and its response, including the wait for the query.
const EXCHANGE_MAX: Duration = Duration::from_secs(5);
/// A connection has this long for its first query before it must make room.
const AGE_MIN: Duration = Duration::from_millis(250);

pub(super) async fn serve(mut listeners: Vec<TcpListener>, answerer: Arc<Answerer>, tasks: Group) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // Oldest first. Dropping a sender ends its connection.
    let mut open: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        let stream = match accept(&mut listeners).await {
            Ok(stream) => stream,
            Err(error) => {
                pause_after(&error).await;
                continue;
            }
        };
        if open.len() >= CONNECTIONS_MAX {
            open.retain(|connection| !connection.is_closed());
        }
        if open.len() >= CONNECTIONS_MAX {
            open.pop_front();
        }
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let (keep, evicted) = oneshot::channel();
        open.push_back(keep);
        let answerer = answerer.clone();
        tasks.spawn(async move {
            serve_connection(stream, &answerer, evicted).await;
            drop(slot);
        });
    }
}

async fn accept(listeners: &mut [TcpListener]) -> io::Result<TcpStream> {
    // A busy address must not starve the others.
    listeners.rotate_left(listeners.len().min(1));
    let accepted = poll_fn(|context| {
        let mut polls = listeners.iter().map(|listener| listener.poll_accept(context));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    });
    Ok(accepted.await?.0)
}

async fn serve_connection(
    mut stream: TcpStream,
    answerer: &Answerer,
    evicted: oneshot::Receiver<()>,
) {
    let protected_until = Instant::now() + AGE_MIN;
    let eviction = async {
        evicted.await.unwrap_or(());
        sleep_until(protected_until).await;
    };
    let exchanges = async {
        while let Ok(Some(())) = timeout(EXCHANGE_MAX, exchange(&mut stream, answerer)).await {}
    };
    tokio::select! {
        () = exchanges => {}
        () = eviction => {}
    }
}

/// `None` ends the connection.
async fn exchange(stream: &mut TcpStream, answerer: &Answerer) -> Option<()> {
    let length = usize::from(stream.read_u16().await.ok()?);
    let mut query = (length <= QUERY_BYTES_MAX).then(|| vec![0; length])?;
    stream.read_exact(&mut query).await.ok()?;
    let response = answerer.respond(&query, Transport::Tcp)?;
    let length = u16::try_from(response.len()).ok()?.to_be_bytes();
    stream.write_all(&[&length[..], &response].concat()).await.ok()
}
