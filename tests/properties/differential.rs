//! Pontoon's HTTP/1 and HTTP/2 servers beside hyper's: what both accept means the same to both.

#![expect(clippy::disallowed_methods, reason = "tasks end with the runtime of their case")]

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pontoon_http::{Body, Drain, Informational, h1, h2};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

/// What a server has understood of a request, on one line.
async fn describe<B: hyper::body::Body<Data = Bytes>>(parts: &Parts, body: B) -> Bytes {
    let own = |fields: &HeaderMap| {
        let fields = fields.iter().filter(|(name, _)| name.as_str().starts_with("x-"));
        let mut fields: Vec<_> =
            fields.map(|(name, value)| (name.to_string(), value.clone())).collect();
        fields.sort_by(|one, other| one.0.cmp(&other.0));
        fields
    };
    let Ok(body) = body.collect().await else { return "broken\n".into() };
    let trailers = body.trailers().map_or_default(own);
    let seen =
        (&parts.method, parts.uri.path_and_query(), own(&parts.headers), body.to_bytes(), trailers);
    format!("seen {seen:?}\n").into()
}

async fn hyper_service(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (parts, body) = request.into_parts();
    Ok(Response::new(Full::new(describe(&parts, body).await)))
}

struct Describing;

impl h1::Service for Describing {
    async fn call(
        &self,
        parts: Box<Parts>,
        body: Body,
        _: Option<Informational>,
    ) -> Response<Body> {
        Response::new(describe(&parts, body).await.into())
    }
}

fn run<T>(case: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(case)
}

/// Sends `bytes` in pieces and closes; gives the requests that the server has seen.
async fn seen_over_http1(client: DuplexStream, bytes: &[u8], piece: usize) -> Vec<String> {
    let (mut read, mut write) = tokio::io::split(client);
    let mut responses = Vec::new();
    let sending = async {
        for piece in bytes.chunks(piece) {
            drop(write.write_all(piece).await);
            tokio::task::yield_now().await;
        }
        drop(write.shutdown().await);
    };
    drop(tokio::join!(sending, read.read_to_end(&mut responses)));
    let responses = String::from_utf8_lossy(&responses);
    responses.lines().filter(|line| line.starts_with("seen ")).map(str::to_owned).collect()
}

/// The requests that Pontoon and hyper see in the same bytes.
fn both_over_http1(bytes: &[u8], piece: usize) -> (Vec<String>, Vec<String>) {
    run(async {
        let ((ours, near), (theirs, far)) = (duplex(1 << 20), duplex(1 << 20));
        tokio::spawn(h1::serve(near, Bytes::new(), Arc::default(), Describing, Drain::default()));
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.half_close(true);
        tokio::spawn(builder.serve_connection(TokioIo::new(far), service_fn(hyper_service)));
        tokio::join!(seen_over_http1(ours, bytes, piece), seen_over_http1(theirs, bytes, piece))
    })
}

#[derive(Debug, Clone)]
struct Message {
    method: &'static str,
    target: String,
    headers: Vec<(String, String)>,
    chunks: Vec<Vec<u8>>,
    /// `None`: the body has a length.
    trailers: Option<Vec<(String, String)>>,
}

fn message(chunk_max: usize) -> impl Strategy<Value = Message> {
    let value = prop_oneof![9 => "([!-~]([ -~]{0,20}[!-~])?)?", 1 => "[a-z]{200,3000}"];
    let fields = vec(("x-[a-c]{1,2}", value), 0..5);
    let chunk = (1..chunk_max, any::<u8>()).prop_map(|(length, byte)| vec![byte; length]);
    let method = select(&["GET", "POST", "PUT", "DELETE", "PURGE"][..]);
    let target = "(/[a-z0-9%._~-]{0,8}){1,3}(\\?[a-z=&+]{1,12})?";
    (method, target, fields.clone(), vec(chunk, 0..4), proptest::option::of(fields)).prop_map(
        |(method, target, headers, chunks, trailers)| Message {
            method,
            target,
            headers,
            chunks,
            trailers,
        },
    )
}

impl Message {
    fn written(&self) -> Vec<u8> {
        let lines = |fields: &[(String, String)]| {
            fields.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect::<String>()
        };
        let head = format!(
            "{} {} HTTP/1.1\r\nHost: a\r\n{}",
            self.method,
            self.target,
            lines(&self.headers)
        );
        let Some(trailers) = &self.trailers else {
            let body = self.chunks.concat();
            return [format!("{head}Content-Length: {}\r\n\r\n", body.len()).into_bytes(), body]
                .concat();
        };
        let mut bytes = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
        for chunk in &self.chunks {
            bytes.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        // hyper keeps only the last of repeated trailers.
        bytes.extend(format!("0\r\n{}\r\n", lines(trailers.get(..1).unwrap_or_default())).bytes());
        bytes
    }

    async fn send(&self, client: ::h2::client::SendRequest<Bytes>) -> Vec<u8> {
        let map = |fields: &[(String, String)]| -> HeaderMap {
            let parsed = |(name, value): &(String, String)| {
                (HeaderName::try_from(name).unwrap(), HeaderValue::try_from(value).unwrap())
            };
            fields.iter().map(parsed).collect()
        };
        let request = Request::builder().method(Method::try_from(self.method).unwrap());
        let mut request = request.uri(format!("http://a{}", self.target)).body(()).unwrap();
        *request.headers_mut() = map(&self.headers);
        let (response, mut body) =
            client.ready().await.unwrap().send_request(request, false).unwrap();
        for chunk in &self.chunks {
            body.send_data(chunk.clone().into(), false).unwrap();
            tokio::task::yield_now().await;
        }
        match &self.trailers {
            Some(trailers) => body.send_trailers(map(trailers)).unwrap(),
            None => body.send_data(Bytes::new(), true).unwrap(),
        }
        let (mut body, mut all) = (response.await.unwrap().into_body(), Vec::new());
        while let Some(data) = poll_fn(|cx| body.poll_data(cx)).await.transpose().unwrap() {
            body.flow_control().release_capacity(data.len()).unwrap();
            all.extend(data);
        }
        all
    }
}

/// Sends all messages at once from a client of h2 with this stream window; gives what the server has seen of each.
async fn seen_over_http2(io: DuplexStream, messages: &[Message], window: u32) -> Vec<Vec<u8>> {
    let mut builder = ::h2::client::Builder::new();
    builder.initial_window_size(window).data_frame_budget(usize::MAX);
    let (client, connection) = builder.handshake(io).await.unwrap();
    tokio::spawn(connection);
    join_all(messages.iter().map(|message| message.send(client.clone()))).await
}

/// Where readers of HTTP/1 are known to disagree.
const INSERTIONS: &[&str] = &[
    "\r",
    "\n",
    "\r\n",
    " ",
    "\t",
    "0",
    ";a",
    ":",
    "\0",
    "+",
    "\r\nContent-Length: 3",
    "\r\nTransfer-Encoding: chunked",
    "\r\n x",
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(9113), cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn valid_http1_requests_mean_what_they_mean_to_hyper(messages in vec(message(300), 1..4), piece in 7_usize..500) {
        let bytes: Vec<u8> = messages.iter().flat_map(Message::written).collect();
        let (ours, theirs) = both_over_http1(&bytes, piece);
        prop_assert_eq!(ours.len(), messages.len());
        prop_assert_eq!(ours, theirs);
    }

    /// Either may reject more than the other, but never find a different request.
    #[test]
    fn damaged_http1_requests_are_never_read_differently(
        messages in vec(message(20), 2..4),
        damage in vec((any::<prop::sample::Index>(), select(INSERTIONS), 0_usize..2), 16),
    ) {
        let whole: Vec<u8> = messages.iter().flat_map(Message::written).collect();
        let line_ends: Vec<usize> = (0..whole.len()).filter(|at| matches!(whole[*at], b'\r' | b'\n' | b':')).collect();
        for (at, insertion, removed) in damage {
            let (mut bytes, at) = (whole.clone(), *at.get(&line_ends));
            bytes.splice(at..at + removed, insertion.bytes());
            let (ours, theirs) = both_over_http1(&bytes, bytes.len());
            for (ours, theirs) in ours.iter().zip(&theirs) {
                prop_assert_eq!(ours, theirs, "{}", bytes.escape_ascii());
            }
        }
    }

    #[test]
    fn concurrent_http2_requests_mean_what_they_mean_to_hyper(
        messages in vec(message(20_000), 1..5),
        window in 1000_u32..100_000,
        pipe in 500_usize..50_000,
    ) {
        let settings = h2::Settings {
            streams_max: 100,
            decoder_table_bytes: 4096,
            head_bytes_max: 1 << 20,
            header_values_max: 100,
            read_timeout: None,
            write_timeout: None,
            idle_timeout: None,
            requests_max: None,
            connection_time_max: None,
        };
        let (ours, theirs) = run(async {
            let ((ours, near), (theirs, far)) = (duplex(pipe), duplex(1 << 20));
            let service = |parts: Box<Parts>, body: Body, _| async move {
                Response::new(Body::from(describe(&parts, body).await))
            };
            tokio::spawn(h2::serve(near, Arc::new(settings), service, Drain::default()));
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(far), service_fn(hyper_service)));
            tokio::join!(seen_over_http2(ours, &messages, window), seen_over_http2(theirs, &messages, window))
        });
        prop_assert!(ours.iter().all(|seen| seen.starts_with(b"seen ")));
        prop_assert!(ours == theirs);
    }
}
