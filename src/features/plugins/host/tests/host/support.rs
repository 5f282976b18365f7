//! Pools of small guests, and messages to send through them.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt as _;
use pontoon_wasm::{Body, BodyError, Failure, Limits, Module, Pool, Session, Settings, Verdict};
use tokio::sync::mpsc;

use crate::text::{expand, guest};

/// Ends `handle_request` with the guest's own answer.
pub(crate) const ANSWER: &str = "(return (i64.const 0))";
pub(crate) const BUFFER: &str = "(drop (call $enable_features #3))";

/// `$is` and `$are` trap unless a result, or the two halves of one, are as expected. `$say` writes the first bytes of
/// the memory to the response.
const HELPERS: &str = "
    (global $count (mut i32) #0)
    (func $count (result i32) (global.set $count (i32.add (global.get $count) #1)) (global.get $count))
    (func $is (param i32 i32) (if (i32.ne (local.get 0) (local.get 1)) (then unreachable)))
    (func $are (param i32 i32 i64)
      (call $is (local.get 0) (i32.wrap_i64 (i64.shr_u (local.get 2) (i64.const 32))))
      (call $is (local.get 1) (i32.wrap_i64 (local.get 2))))
    (func $say (param i32) (call $write_body #1 #0 (local.get 0)))";

pub(crate) fn settings() -> Settings {
    let limits = Limits {
        call_time: Duration::from_secs(20),
        memory_bytes: 1 << 20,
        instances: 4,
        queue: 0,
        queue_time: Duration::from_secs(20),
        body_bytes: 1000,
    };
    let (name, config) = ("test@file".into(), br#"{"a":"1"}"#.into());
    Settings { name, config, envs: Vec::new(), mounts: Vec::new(), limits, restores: true }
}

/// A guest with this code in its two handlers and `more` beside them. It goes on unless it returns early.
pub(crate) fn module(on_request: &str, on_response: &str, more: &str) -> Module {
    let body = format!(
        r#"{HELPERS} {more}
        (func (export "handle_request") (result i64) {on_request} (i64.const 1))
        (func (export "handle_response") (param i32 i32) {on_response})"#
    );
    Module::compile(&guest(&expand(&body))).unwrap()
}

pub(crate) fn pool(on_request: &str, on_response: &str) -> Pool {
    Pool::new(&module(on_request, on_response, ""), settings())
}

pub(crate) fn request() -> Request<Body> {
    let head =
        Request::post("/a%20b?c=d").header("host", "example.test").header("content-length", 5);
    let head = head.header("b", "1").header("b", "2").extension(7_u8);
    head.body(Body::Full("hello".into())).unwrap()
}

pub(crate) fn response() -> Response<Body> {
    let head = Response::builder().status(201).header("content-length", 6).header("from", "server");
    head.extension(8_u8).body(Body::Full("served".into())).unwrap()
}

pub(crate) async fn offer(pool: &Pool, request: &mut Request<Body>) -> Result<Verdict, Failure> {
    let (mut parts, mut body) = std::mem::take(request).into_parts();
    let verdict = pool
        .handle_request(&mut parts, &mut body, "[::1]:4321".parse().unwrap(), Default::default())
        .await;
    *request = Request::from_parts(parts, body);
    verdict
}

pub(crate) async fn session(pool: &Pool, request: &mut Request<Body>) -> Session {
    let Verdict::Next(session) = offer(pool, request).await.unwrap() else { panic!("an answer") };
    session
}

/// What the client gets, if the server would answer with `response`.
pub(crate) async fn exchange(
    pool: &Pool,
    mut request: Request<Body>,
    mut response: Response<Body>,
) -> Result<Response<Body>, Failure> {
    match offer(pool, &mut request).await? {
        Verdict::Answer(answer) => Ok(answer),
        Verdict::Next(session) => {
            text(request.body_mut()).await;
            session.handle_response(&mut response).await.map(|()| response)
        }
    }
}

pub(crate) async fn run(pool: &Pool) -> Response<Body> {
    exchange(pool, request(), response()).await.unwrap()
}

/// The body of the answer of a guest that runs `code`.
pub(crate) async fn said(code: &str) -> String {
    text(run(&pool(&format!("{code} {ANSWER}"), "")).await.body_mut()).await
}

pub(crate) async fn assert_traps(pool: &Pool, wanted: &str) {
    match exchange(pool, request(), response()).await {
        Err(Failure::Trap(trap)) => assert!(trap.to_string().contains(wanted), "{wanted}: {trap}"),
        other => panic!("{wanted}: {other:?}"),
    }
}

/// The data, and behind it the trailers in brackets.
pub(crate) async fn text(body: &mut Body) -> String {
    let all = body.collect().await.unwrap();
    let trailers = all.trailers().map(|trailers| format!("[{}]", fields(trailers)));
    String::from_utf8_lossy(&all.to_bytes()).into_owned() + &trailers.unwrap_or_default()
}

pub(crate) fn fields(fields: &HeaderMap) -> String {
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|(name, _)| name.as_str());
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap()));
    fields.collect::<Vec<_>>().join(" ")
}

/// Status, headers and body in one line.
pub(crate) async fn shown(mut response: Response<Body>) -> String {
    let body = text(response.body_mut()).await;
    format!("{}|{}|{body}", response.status().as_u16(), fields(response.headers()))
}

type Item = Result<Frame<Bytes>, BodyError>;

struct Channel(mpsc::Receiver<Item>);

impl http_body::Body for Channel {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Item>> {
        self.0.poll_recv(context)
    }
}

/// A body that begins with `pieces` and ends when the sender is dropped.
pub(crate) fn open_stream(pieces: &[&str]) -> (mpsc::Sender<Item>, Body) {
    let (sender, receiver) = mpsc::channel(16);
    for piece in pieces {
        sender.try_send(Ok(Frame::data(Bytes::copy_from_slice(piece.as_bytes())))).unwrap();
    }
    (sender, Body::Stream(Box::pin(Channel(receiver))))
}

/// A body of `pieces` with the trailer `sum=1`.
pub(crate) fn stream(pieces: &[&str]) -> Body {
    let (sender, body) = open_stream(pieces);
    let trailers = HeaderMap::from_iter([("sum".parse().unwrap(), 1.into())]);
    sender.try_send(Ok(Frame::trailers(trailers))).unwrap();
    body
}
