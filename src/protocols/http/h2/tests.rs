//! Tests the server with the `h2` crate's client over an in-memory pipe.

#![expect(clippy::disallowed_methods, reason = "tasks end with the runtime of their test")]

mod fairness;

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use ::h2::Reason;
use ::h2::client::{self, SendRequest};
use ::http::header::{CONTENT_LENGTH, EXPECT, HeaderValue};
use ::http::{HeaderMap, Method, Request, StatusCode};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;
use crate::{BodyError, ReadTimeout};

fn settings() -> Settings {
    Settings {
        streams_max: 250,
        decoder_table_bytes: 4096,
        head_bytes_max: 64 * 1024,
        header_values_max: 500,
        read_timeout: None,
        write_timeout: None,
        idle_timeout: None,
        requests_max: None,
        connection_time_max: None,
    }
}

/// What the service shares with the test.
#[derive(Default)]
struct Shared {
    /// `/gate` waits for it.
    gate: Notify,
    /// Requests to `/gate` that have been dropped.
    dropped: Mutex<usize>,
}

struct Counted(Arc<Shared>);

impl Drop for Counted {
    fn drop(&mut self) {
        *self.0.dropped.lock() += 1;
    }
}

async fn answer(
    parts: Box<Parts>,
    body: Body,
    interim: Option<Informational>,
    shared: Arc<Shared>,
) -> Response {
    match parts.uri.path() {
        "/early" => {
            let mut headers = HeaderMap::new();
            for (name, value) in [("link", "</a.css>"), ("connection", "x-y"), ("x-y", "1")] {
                headers.insert(name, HeaderValue::from_static(value));
            }
            let interim = interim.unwrap();
            for status in [StatusCode::CONTINUE, StatusCode::EARLY_HINTS] {
                interim.send(status, &headers);
            }
            shared.gate.notified().await;
            Response::new(Body::from("late"))
        }
        "/panic" => {
            let frames = futures_util::stream::poll_fn(
                |_| -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
                    panic!("a body of the test")
                },
            );
            Response::new(Body::stream(StreamBody::new(frames)))
        }
        "/gate" => {
            let _counted = Counted(shared.clone());
            shared.gate.notified().await;
            Response::new(Body::from("open"))
        }
        "/large" => Response::new(Body::from(vec![b'x'; 200_000].escape_ascii().to_string())),
        "/endless" => {
            let chunk = || Ok::<_, BodyError>(Frame::data(Bytes::from_static(&[b'e'; 16_384])));
            Response::new(Body::stream(StreamBody::new(futures_util::stream::repeat_with(chunk))))
        }
        "/echo" => Response::new(body),
        "/trailers" => {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            let frames = [Frame::data(Bytes::from_static(b"data")), Frame::trailers(trailers)];
            let frames = futures_util::stream::iter(frames.map(Ok::<_, BodyError>));
            Response::new(Body::stream(StreamBody::new(frames)))
        }
        "/broken" => {
            let frames = [Ok(Frame::data(Bytes::from_static(b"data"))), Err("broken".into())];
            let frames = futures_util::stream::iter(frames);
            Response::new(Body::stream(StreamBody::new(frames)))
        }
        "/hold" => {
            let (_counted, _body) = (Counted(shared.clone()), body);
            shared.gate.notified().await;
            Response::new(Body::from("held"))
        }
        _ => {
            let mut response = Response::new(Body::from("hello"));
            response.headers_mut().insert("connection", HeaderValue::from_static("close"));
            response
        }
    }
}

struct Fixture {
    client: SendRequest<Bytes>,
    connection: JoinHandle<Result<(), ::h2::Error>>,
    serving: JoinHandle<()>,
    drain: Drain,
    shared: Arc<Shared>,
}

async fn fixture(settings: Settings) -> Fixture {
    fixture_with(settings, &client::Builder::new()).await
}

async fn fixture_with(settings: Settings, builder: &client::Builder) -> Fixture {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let shared = Arc::new(Shared::default());
    let drain = Drain::default();
    let serving = tokio::task::spawn(serving(near, settings, &shared, &drain));
    let (client, connection) = builder.handshake(far).await.unwrap();
    Fixture { client, connection: tokio::task::spawn(connection), serving, drain, shared }
}

fn serving(
    near: DuplexStream,
    settings: Settings,
    shared: &Arc<Shared>,
    drain: &Drain,
) -> impl Future<Output = ()> + Send + use<> {
    let shared = shared.clone();
    let service = move |parts, body, interim| answer(parts, body, interim, shared.clone());
    serve(near, Arc::new(settings), service, drain.clone())
}

fn request(method: Method, path: &str) -> Request<()> {
    Request::builder().method(method).uri(format!("http://a{path}")).body(()).unwrap()
}

impl Fixture {
    /// Sends a request with `body` and gives head, body and trailers of the response.
    async fn ask(
        &mut self,
        method: Method,
        path: &str,
        body: &'static str,
    ) -> Result<(::http::response::Parts, Vec<u8>, Option<HeaderMap>), ::h2::Error> {
        self.client = self.client.clone().ready().await?;
        let (response, mut send) =
            self.client.send_request(request(method, path), body.is_empty())?;
        if !body.is_empty() {
            send.send_data(Bytes::from_static(body.as_bytes()), true)?;
        }
        let (head, mut body) = response.await?.into_parts();
        let mut all = Vec::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            all.extend_from_slice(&data);
        }
        Ok((head, all, body.trailers().await?))
    }
}

#[tokio::test]
async fn a_response_gets_date_and_length_and_loses_what_is_for_http1() {
    let mut fixture = fixture(settings()).await;
    let (head, body, _) = fixture.ask(Method::GET, "/", "").await.unwrap();
    assert_eq!((head.status, &body[..]), (StatusCode::OK, &b"hello"[..]));
    assert_eq!(head.headers[CONTENT_LENGTH], "5");
    assert!(head.headers.contains_key("date") && !head.headers.contains_key("connection"));
    let (head, body, _) = fixture.ask(Method::HEAD, "/", "").await.unwrap();
    assert_eq!(head.headers[CONTENT_LENGTH], "5");
    assert_eq!(body, b"");
}

#[tokio::test]
async fn bodies_and_trailers_cross() {
    let mut fixture = fixture(settings()).await;
    let (_, body, _) = fixture.ask(Method::POST, "/echo", "to and fro").await.unwrap();
    assert_eq!(body, b"to and fro");
    let (_, body, trailers) = fixture.ask(Method::GET, "/trailers", "").await.unwrap();
    assert_eq!(body, b"data");
    assert_eq!(trailers.unwrap()["grpc-status"], "0");
    let (_, body, _) = fixture.ask(Method::GET, "/large", "").await.unwrap();
    assert_eq!(body.len(), 200_000);
}

#[tokio::test]
async fn a_body_that_breaks_off_resets_its_stream_alone() {
    let mut fixture = fixture(settings()).await;
    // What there is of it comes first.
    let (response, _) = fixture.client.send_request(request(Method::GET, "/broken"), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let mut body = response.into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "data");
    let error = body.data().await.unwrap().unwrap_err();
    assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
}

#[tokio::test]
async fn interim_responses_come_before_the_final_one() {
    let mut fixture = fixture(settings()).await;
    let (mut response, _) =
        fixture.client.send_request(request(Method::GET, "/early"), true).unwrap();
    let early = poll_fn(|cx| response.poll_informational(cx)).await.unwrap().unwrap();
    assert_eq!(early.status(), StatusCode::EARLY_HINTS);
    assert_eq!(early.headers()["link"], "</a.css>");
    assert_eq!(early.headers().len(), 1);
    fixture.shared.gate.notify_one();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "late");
}

#[tokio::test]
async fn a_hundred_is_sent_once_the_body_is_asked_for() {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let service = |parts: Box<Parts>, body: Body, _: Option<Informational>| async move {
        assert!(!parts.headers.contains_key(EXPECT), "servers are not to answer it again");
        if parts.uri.path() == "/refused" {
            return Response::new(Body::from("no"));
        }
        // As it is with servers of HTTP/2, another task reads it.
        let read = tokio::task::spawn(body.collect()).await.unwrap().unwrap();
        Response::new(Body::from(read.to_bytes()))
    };
    tokio::task::spawn(serve(near, Arc::new(settings()), service, Drain::default()));
    let (mut client, connection) = client::handshake(far).await.unwrap();
    tokio::task::spawn(connection);
    for (path, asked) in [("/", true), ("/refused", false)] {
        let mut request = request(Method::POST, path);
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        let (mut response, mut send) = client.send_request(request, false).unwrap();
        let interim = poll_fn(|cx| response.poll_informational(cx)).await;
        let interim = interim.map(|interim| interim.unwrap().status());
        assert_eq!(interim, asked.then_some(StatusCode::CONTINUE), "{path}");
        if asked {
            send.send_data(Bytes::from_static(b"body"), true).unwrap();
        }
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.data().await.unwrap().unwrap(), if asked { "body" } else { "no" });
    }
}

#[tokio::test]
async fn a_body_that_panics_ends_its_stream_alone() {
    let mut fixture = fixture(settings()).await;
    assert!(fixture.ask(Method::GET, "/panic", "").await.is_err());
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
}

/// It opened a tunnel to the server of any router without a path, past all others.
#[tokio::test]
async fn connect_is_answered_in_front_of_the_service() {
    let mut fixture = fixture(settings()).await;
    let connect = Request::builder().method(Method::CONNECT).uri("a:80").body(()).unwrap();
    let (response, mut send) = fixture.client.send_request(connect, false).unwrap();
    assert_eq!(response.await.unwrap().status(), StatusCode::NOT_IMPLEMENTED);
    send.send_data(Bytes::from_static(b"ping"), true).unwrap();
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
}

/// Sends `size` bytes as fast as the server takes them.
async fn upload(send: &mut ::h2::SendStream<Bytes>, size: usize) -> Result<(), ::h2::Error> {
    let mut left = size;
    while left > 0 {
        send.reserve_capacity(left.min(16_384));
        while send.capacity() == 0 {
            poll_fn(|cx| send.poll_capacity(cx)).await.unwrap()?;
        }
        let piece = send.capacity().min(left);
        left -= piece;
        send.send_data(Bytes::from(vec![b'u'; piece]), left == 0)?;
    }
    Ok(())
}

/// A reset came in the same write as the answer, and curl 7.88 lost the answer.
#[tokio::test]
async fn an_answer_before_the_body_comes_whole_and_the_body_may_go_on() {
    let mut fixture = fixture(settings()).await;
    let (response, mut send) =
        fixture.client.send_request(request(Method::POST, "/"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "hello");
    assert!(body.data().await.is_none());
    upload(&mut send, 6_000_000).await.unwrap();
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    let reset = std::pin::pin!(poll_fn(|cx| send.poll_reset(cx)));
    assert!(futures_util::poll!(reset).is_pending());
}

#[tokio::test]
async fn who_neither_sends_nor_ends_the_body_is_told_that_nobody_wants_it() {
    let mut fixture = fixture(settings()).await;
    // The server's timeout begins before the client sees the response.
    let started = Instant::now();
    let (response, mut send) =
        fixture.client.send_request(request(Method::POST, "/"), false).unwrap();
    assert_eq!(response.await.unwrap().status(), StatusCode::OK);
    let reason = poll_fn(|cx| send.poll_reset(cx)).await.unwrap();
    assert_eq!(reason, Reason::NO_ERROR);
    assert!(started.elapsed() >= Duration::from_secs(5));
}

#[tokio::test]
async fn a_body_that_nobody_reads_does_not_stop_others() {
    let mut fixture = fixture(settings()).await;
    let (held, mut send) =
        fixture.client.send_request(request(Method::POST, "/hold"), false).unwrap();
    // All that its window takes.
    upload(&mut send, 2 * 1024 * 1024).await.unwrap();
    let (echoed, mut send) =
        fixture.client.send_request(request(Method::POST, "/echo"), false).unwrap();
    let sending = tokio::task::spawn(async move { upload(&mut send, 3_000_000).await });
    let mut body = echoed.await.unwrap().into_body();
    let mut size = 0;
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        size += data.len();
    }
    assert_eq!(size, 3_000_000);
    sending.await.unwrap().unwrap();
    fixture.shared.gate.notify_one();
    assert_eq!(held.await.unwrap().status(), StatusCode::OK);
}

/// Counts what it is written.
struct Counting(DuplexStream, Arc<AtomicUsize>);

#[expect(unsafe_code, reason = "`Socket` is an unsafe trait")]
// SAFETY: it returns no socket.
unsafe impl Socket for Counting {}

impl AsyncRead for Counting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        space: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, space)
    }
}

impl AsyncWrite for Counting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let all: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        self.poll_write(cx, &all)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Each response cost two writes, and over TLS two records.
#[tokio::test]
async fn responses_that_are_ready_leave_in_one_write() {
    let (near, far) = tokio::io::duplex(1024 * 1024);
    let writes = Arc::new(AtomicUsize::new(0));
    let service = |_: Box<Parts>, _: Body, _: Option<Informational>| async {
        Response::new(Body::from("r".repeat(3000)))
    };
    let near = Counting(near, writes.clone());
    tokio::task::spawn(serve(near, Arc::new(settings()), service, Drain::default()));
    let (mut client, connection) = client::handshake(far).await.unwrap();
    tokio::task::spawn(connection);
    let mut ask = || client.send_request(request(Method::GET, "/"), true).unwrap().0;
    ask().await.unwrap();
    let before = writes.load(Ordering::Relaxed);
    for response in [ask(), ask(), ask()] {
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.data().await.unwrap().unwrap().len(), 3000);
    }
    // One more, where the client has told of its window meanwhile.
    assert!(writes.load(Ordering::Relaxed) - before <= 2);
}

#[tokio::test]
async fn a_request_that_is_taken_back_is_dropped() {
    let mut fixture = fixture(settings()).await;
    let (response, _) = fixture.client.send_request(request(Method::GET, "/gate"), true).unwrap();
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    drop(response);
    let deadline = Instant::now() + Duration::from_secs(30);
    while *fixture.shared.dropped.lock() == 0 {
        assert!(Instant::now() < deadline, "the request was not dropped");
        assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    }
}

#[tokio::test]
async fn who_takes_back_request_after_request_is_cut_off() {
    let fixture = fixture(settings()).await;
    let mut taken_back = 0;
    let error = loop {
        let sent = match fixture.client.clone().ready().await {
            Ok(mut client) => client.send_request(request(Method::GET, "/gate"), true),
            Err(error) => break error,
        };
        match sent {
            Ok((response, _)) => drop(response),
            Err(error) => break error,
        }
        taken_back += 1;
        assert!(taken_back < 100_000, "nobody stopped it");
        tokio::task::yield_now().await;
    };
    assert_eq!(error.reason(), Some(Reason::ENHANCE_YOUR_CALM), "{error}");
    fixture.serving.await.unwrap();
}

#[tokio::test]
async fn a_drain_lets_requests_end_and_takes_no_more() {
    let mut fixture = fixture(settings()).await;
    let (response, _) = fixture.client.send_request(request(Method::GET, "/gate"), true).unwrap();
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    fixture.drain.begin();
    while fixture.ask(Method::GET, "/", "").await.is_ok() {}
    fixture.shared.gate.notify_one();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "open");
    fixture.serving.await.unwrap();
    fixture.connection.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_last_request_of_a_connection_ends_it() {
    let mut fixture = fixture(Settings { requests_max: Some(2), ..settings() }).await;
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
    fixture.serving.await.unwrap();
}

#[tokio::test]
async fn idle_and_old_connections_end() {
    // The first request must arrive within this time, on a busy machine too.
    let limit = Duration::from_secs(1);
    for settings in [
        Settings { idle_timeout: Some(limit), ..settings() },
        Settings { connection_time_max: Some(limit), ..settings() },
    ] {
        let started = Instant::now();
        let mut fixture = fixture(settings).await;
        assert!(fixture.ask(Method::GET, "/", "").await.is_ok());
        fixture.serving.await.unwrap();
        assert!(started.elapsed() >= limit);
    }
}

#[tokio::test]
async fn a_response_that_is_not_taken_in_time_is_given_up() {
    let mut builder = client::Builder::new();
    builder.initial_window_size(10);
    let limited = Settings { write_timeout: Some(Duration::from_millis(100)), ..settings() };
    let mut fixture = fixture_with(limited, &builder).await;
    let (response, _) = fixture.client.send_request(request(Method::GET, "/large"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap().len(), 10);
    let error = body.data().await.unwrap().unwrap_err();
    assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
    let (response, _) = fixture.client.send_request(request(Method::GET, "/gate"), true).unwrap();
    assert_eq!(response.await.unwrap_err().reason(), Some(Reason::INTERNAL_ERROR));
}

#[tokio::test]
async fn a_body_that_does_not_come_in_time_fails() {
    let limited = Settings { read_timeout: Some(Duration::from_millis(100)), ..settings() };
    let (near, far) = tokio::io::duplex(64 * 1024);
    let service = |_: Box<Parts>, body: Body, _: Option<Informational>| async {
        let error = body.collect().await.err().map(|error| error.to_string());
        Response::new(Body::from(error.unwrap_or_default()))
    };
    tokio::task::spawn(serve(near, Arc::new(limited), service, Drain::default()));
    let (mut client, connection) = client::handshake(far).await.unwrap();
    tokio::task::spawn(connection);
    let (response, mut send) = client.send_request(request(Method::POST, "/"), false).unwrap();
    send.send_data(Bytes::from_static(b"half"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), ReadTimeout.to_string());
}
