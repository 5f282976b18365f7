//! One interface to clients of HTTP/1.1, HTTP/2 and HTTP/3, with bodies that are read only when the test reads them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Buf as _;
use futures_util::stream;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::upstream::{Body, full, streamed};
use crate::support::http3::{self, Trust};
use crate::support::running::Running;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    Http3,
}

/// Clones share the connection, except over HTTP/1.1, where each request has its own.
#[derive(Clone)]
pub(super) enum Client {
    Http1(SocketAddr),
    Http2(http2::SendRequest<Body>),
    Http3(Arc<http3::Client>),
}

async fn connect(address: SocketAddr) -> TokioIo<TcpStream> {
    let socket = TcpStream::connect(address).await.unwrap();
    socket.set_nodelay(true).unwrap();
    TokioIo::new(socket)
}

impl Client {
    pub(super) async fn connect(protocol: Protocol, running: &Running) -> Self {
        match protocol {
            Protocol::Http1 => Self::Http1(running.address("web")),
            Protocol::Http2 => {
                let mut builder = http2::Builder::new(TokioExecutor::new());
                builder.initial_stream_window_size(256 << 10);
                builder.initial_connection_window_size(1 << 30);
                let socket = connect(running.address("web")).await;
                let (sender, connection) = builder.handshake(socket).await.unwrap();
                tokio::spawn(connection);
                Self::Http2(sender)
            }
            Protocol::Http3 => {
                let (address, trust) =
                    (running.address("secure"), Trust::of(running.folder.path()));
                let client = http3::Client::connect(address, "localhost", &trust).await;
                Self::Http3(Arc::new(client.unwrap()))
            }
        }
    }

    pub(super) async fn get(&self, path: &str) -> io::Result<Body> {
        self.send(Method::GET, path, full("")).await
    }

    /// The body of a 200. Dropping it, or this future, cancels the request.
    pub(super) async fn send(&self, method: Method, path: &str, body: Body) -> io::Result<Body> {
        let request = Request::builder().method(method);
        let response = match self {
            Self::Http1(address) => {
                let (mut sender, connection) =
                    http1::handshake(connect(*address).await).await.unwrap();
                tokio::spawn(connection);
                let request = request.uri(path).header("host", "localhost");
                sender.send_request(request.body(body).unwrap()).await
            }
            Self::Http2(sender) => {
                let request = request.uri(format!("http://localhost{path}"));
                sender.clone().send_request(request.body(body).unwrap()).await
            }
            Self::Http3(client) => {
                let request = request.uri(format!("https://localhost{path}"));
                return send_http3(client, request.body(()).unwrap(), body).await;
            }
        };
        let response = response.map_err(io::Error::other)?;
        assert_eq!(response.status(), 200, "{path}");
        Ok(response.into_body().map_err(io::Error::other).boxed_unsync())
    }
}

async fn send_http3(client: &http3::Client, head: Request<()>, mut body: Body) -> io::Result<Body> {
    let stream = client.sender().send_request(head).await.map_err(io::Error::other)?;
    let (mut send, mut receive) = stream.split();
    let sending = AbortOnDropHandle::new(tokio::spawn(async move {
        while !body.is_end_stream()
            && let Some(Ok(frame)) = body.frame().await
        {
            send.send_data(frame.into_data().unwrap()).await?;
        }
        send.finish().await
    }));
    assert_eq!(receive.recv_response().await.map_err(io::Error::other)?.status(), 200);
    Ok(streamed(stream::try_unfold((receive, sending), |(mut receive, sending)| async move {
        let data = receive.recv_data().await.map_err(io::Error::other)?;
        let data = data.map(|mut data| data.copy_to_bytes(data.remaining()));
        Ok(data.map(|data| (data, (receive, sending))))
    })))
}
