//! An upstream that speaks HTTP/1.1 and cleartext HTTP/2 with hyper's default windows, and streams without end.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpSocket;
use tokio::time::sleep;

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Bytes that endless bodies have produced, in both directions.
pub(super) type Produced = Arc<AtomicUsize>;

pub(super) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(io::Error::other).boxed_unsync()
}

pub(super) fn streamed(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))).boxed_unsync()
}

/// Frames of `size` bytes, for as long as they are taken.
pub(super) fn endless(size: usize, produced: &Produced) -> Body {
    let (chunk, produced) = (Bytes::from(vec![b'e'; size]), produced.clone());
    streamed(stream::repeat(chunk).then(move |chunk| {
        produced.fetch_add(chunk.len(), Relaxed);
        async {
            tokio::task::coop::consume_budget().await;
            Ok(chunk)
        }
    }))
}

/// Bytes in which a lost or misplaced piece shows.
pub(super) fn pattern(length: usize) -> Vec<u8> {
    (0_u32..).flat_map(u32::to_be_bytes).take(length).collect()
}

async fn respond(request: Request<Incoming>, produced: Produced) -> io::Result<Response<Body>> {
    let path = request.uri().path().to_owned();
    let (kind, size) = path[1..].split_once('/').unwrap_or((&path[1..], "0"));
    let size: usize = size.parse().unwrap();
    Ok(Response::new(match kind {
        "endless" => endless(size, &produced),
        "bytes" => full(pattern(size)),
        "echo" => request.into_body().map_err(io::Error::other).boxed_unsync(),
        "ticks" => streamed(stream::repeat(()).then(|()| async {
            sleep(Duration::from_millis(50)).await;
            Ok(Bytes::from_static(b"tick\n"))
        })),
        // Neither reads the request nor responds.
        "hold" => {
            std::future::pending::<()>().await;
            drop(request);
            unreachable!()
        }
        // Over HTTP/2 the stream is reset with the code `size`.
        "broken" => {
            let failure = stream::once(async move {
                sleep(Duration::from_millis(200)).await;
                Err(::h2::Error::from(::h2::Reason::from(u32::try_from(size).unwrap())))
            });
            let chunks = stream::iter([Ok(Bytes::from_static(b"half"))]).chain(failure);
            // hyper looks for the code among the sources, in which `io::Error` skips its inner error.
            let wrapped = |reset| io::Error::other(anyhow::Error::new(reset).context("reset"));
            streamed(chunks.map(move |chunk| chunk.map_err(wrapped)))
        }
        _ => full("hello"),
    }))
}

/// Starts the server, and gives its address.
pub(super) fn start(produced: &Produced) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    // So that an upload that is not read stalls soon.
    socket.set_recv_buffer_size(128 * 1024).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1024).unwrap();
    let (address, produced) = (listener.local_addr().unwrap(), produced.clone());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.set_nodelay(true).unwrap();
            let produced = produced.clone();
            let service = hyper::service::service_fn(move |it| respond(it, produced.clone()));
            tokio::spawn(async move {
                let mut builder = Builder::new(TokioExecutor::new());
                builder.http2().max_send_buf_size(16 * 1024);
                // By default, 21 cancels that arrive with their requests close the connection, as they do on a busy machine.
                builder.http2().max_pending_accept_reset_streams(1000);
                drop(builder.serve_connection(TokioIo::new(socket), service).await);
            });
        }
    });
    address.to_string()
}
