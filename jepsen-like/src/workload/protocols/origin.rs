//! Upstream servers that echo each message as it arrives: one for HTTP/2 without TLS and gRPC, and one for WebSocket.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const CONNECTIONS_MAX: usize = 4096;

pub(super) async fn start_h2c(tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    start(tasks, serve_h2c).await
}

pub(super) async fn start_websocket(tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    start(tasks, serve_websocket).await
}

/// A connection's error is dropped: if it matters, a client reports it.
async fn start<Served>(
    tasks: &mut JoinSet<()>,
    serve: fn(TcpStream) -> Served,
) -> io::Result<SocketAddr>
where
    Served: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            if connections.len() < CONNECTIONS_MAX && stream.set_nodelay(true).is_ok() {
                connections.spawn(serve(stream));
            }
        }
    });
    Ok(address)
}

async fn serve_h2c(stream: TcpStream) -> anyhow::Result<()> {
    let mut connection = h2::server::handshake(stream).await?;
    let mut streams = JoinSet::new();
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        while streams.try_join_next().is_some() {}
        streams.spawn(echo(request, respond));
    }
    Ok(())
}

async fn echo(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> anyhow::Result<()> {
    let (head, mut body) = request.into_parts();
    let grpc = head.headers.get(CONTENT_TYPE).filter(|value| *value == super::transport::GRPC);
    let mut response = Response::new(());
    response.headers_mut().extend(grpc.map(|value| (CONTENT_TYPE, value.clone())));
    let mut sender = respond.send_response(response, false)?;
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        if !data.is_empty() {
            sender.send_data(data, false)?;
        }
    }
    if grpc.is_none() {
        return Ok(sender.send_data(Bytes::new(), true)?);
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(0));
    Ok(sender.send_trailers(trailers)?)
}

async fn serve_websocket(stream: TcpStream) -> anyhow::Result<()> {
    let mut socket = tokio_tungstenite::accept_async(stream).await?;
    while let Some(message) = socket.next().await.transpose()? {
        if message.is_binary() {
            socket.send(message).await?;
        }
    }
    Ok(())
}
