//! Servers that answer before they have read the request, or while they read it: all of the
//! body arrives, and no upload waits for its answer to be taken.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::h1::{Reader, Stream};
use crate::support::h2::{self, DATA, END_STREAM, Peer, frame};
use crate::support::http3::{Client, Trust};
use crate::support::running::{CERTIFICATE, Running, STARTUP, TIMEOUT, eventually};
use crate::support::tls::server_builder;

/// Longer than Go goes on sending after an answer, and than most machines need for anything.
const PAUSE: Duration = Duration::from_millis(200);
const BODY: usize = 20_000;

/// Paths of the bodies that came whole, with their lengths.
type Whole = Arc<Mutex<Vec<(String, usize)>>>;

/// Answers each request at once, and reads its body then.
async fn acknowledge<S: Stream>(stream: S, whole: Whole) {
    let mut reader = Reader::new(stream);
    while let Ok(Some(head)) = reader.head().await {
        let path = head.start.split(' ').nth(1).unwrap().to_owned();
        let answer = b"HTTP/1.1 202 Accepted\r\nContent-Length: 2\r\n\r\nok";
        drop(reader.stream.write_all(answer).await);
        let Ok(body) = reader.body(&head, false).await else { return };
        whole.lock().unwrap().push((path, body.bytes.len()));
    }
}

/// Servers that do so over HTTP, HTTPS and HTTP/2: their URLs.
async fn acknowledging(whole: &Whole) -> [String; 3] {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let config = server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let mut urls = [const { String::new() }; 3];
    for (url, kind) in urls.iter_mut().zip(["http", "https", "h2c"]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        *url = format!("{kind}://{}", listener.local_addr().unwrap());
        let (acceptor, whole) = (acceptor.clone(), whole.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, whole) = (acceptor.clone(), whole.clone());
                tokio::spawn(async move {
                    match kind {
                        "http" => acknowledge(stream, whole).await,
                        "https" => acknowledge(acceptor.accept(stream).await.unwrap(), whole).await,
                        _ => acknowledge_h2(stream, whole).await,
                    }
                });
            }
        });
    }
    urls
}

async fn acknowledge_h2(stream: TcpStream, whole: Whole) {
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let whole = whole.clone();
        tokio::spawn(async move {
            let path = request.uri().path().to_owned();
            if let Ok(body) = request.into_body().collect().await {
                whole.lock().unwrap().push((path, body.to_bytes().len()));
            }
        });
        let answer = Response::builder().status(202).body(Empty::<Bytes>::new());
        std::future::ready(answer)
    });
    let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    drop(builder.serve_connection(TokioIo::new(stream), service).await);
}

/// A service for each server, alone and behind middlewares that see requests and answers.
fn document([http, https, h2c]: &[String; 3]) -> String {
    let mut routers = String::new();
    for service in ["http", "https", "h2c"] {
        for (path, middlewares) in [("plain", ""), ("retry", "retry"), ("errors", "errors")] {
            let rule = format!("rule: 'PathPrefix(`/{service}/{path}`)', service: {service}");
            routers += &format!("    {service}-{path}: {{{rule}, middlewares: [{middlewares}]}}\n");
            routers += &format!("    {service}-{path}-tls: {{{rule}, tls: {{}}}}\n");
        }
    }
    format!(
        "
http:
  routers:
{routers}
  middlewares:
    retry: {{retry: {{attempts: 3}}}}
    errors: {{errors: {{status: ['500-599'], service: http, query: /}}}}
  services:
    http: {{loadBalancer: {{servers: [{{url: '{http}'}}]}}}}
    https: {{loadBalancer: {{serversTransport: any, servers: [{{url: '{https}'}}]}}}}
    h2c: {{loadBalancer: {{servers: [{{url: '{h2c}'}}]}}}}
  serversTransports:
    any: {{insecureSkipVerify: true}}
{CERTIFICATE}"
    )
}

async fn arrives(whole: &Whole, path: &str) {
    eventually(&format!("the whole body of {path}"), || async {
        let mut whole = whole.lock().unwrap();
        let place = whole.iter().position(|(known, length)| known == path && *length == BODY)?;
        Some(whole.remove(place))
    })
    .await;
}

/// Hook receivers acknowledge first. The client saw its 202, and the server never got the body.
#[tokio::test]
async fn a_body_that_is_read_after_the_answer_arrives() {
    let whole = Whole::default();
    let document = document(&acknowledging(&whole).await);
    let startup = STARTUP
        .replace("secure: {address: '127.0.0.1:0'}", "secure: {address: '127.0.0.1:0', http3: {}}");
    let running = Running::start_in(Running::prepare(&startup, &[("app.yml", &document)])).await;
    running.until("/http/plain", |answer| answer.status == 202).await;
    let trust = Trust::of(running.folder.path());
    let body = vec![b'x'; BODY];
    for service in ["http", "https", "h2c"] {
        let mut connections = VecDeque::new();
        for path in ["plain", "retry", "errors"] {
            for (number, more) in ["", "Connection: close\r\n"].iter().enumerate() {
                let path = format!("/{service}/{path}/{number}");
                let stream = TcpStream::connect(running.address("web")).await.unwrap();
                let mut reader = Reader::new(stream);
                let head = format!(
                    "POST {path} HTTP/1.1\r\nHost: a\r\n{more}Content-Length: {BODY}\r\n\r\n"
                );
                reader.stream.write_all(head.as_bytes()).await.unwrap();
                let answer = reader.head().await.unwrap().unwrap();
                assert!(answer.start.contains(" 202 "), "{path}: {answer:?}");
                reader.body(&answer, false).await.unwrap();
                // A client that is told of an end need not send on: so long, none is told.
                let pause = if more.is_empty() { PAUSE } else { PAUSE / 10 };
                tokio::time::sleep(pause).await;
                reader.stream.write_all(&body).await.unwrap();
                arrives(&whole, &path).await;
                if more.is_empty() {
                    connections.push_back(reader);
                }
            }
        }
        for mut reader in connections {
            let again = crate::support::running::ask(&mut reader, "/nowhere").await.unwrap();
            assert_eq!(again.status, 404, "the client's connection goes on");
        }
        let path = format!("/{service}/plain/2");
        let mut peer = Peer::connect(running.address("web")).await;
        peer.send(&h2::post(1, &path)).await;
        peer.until("the answer", |seen| seen.heads.contains_key(&1)).await;
        tokio::time::sleep(PAUSE).await;
        let (first, last) = body.split_at(BODY / 2);
        peer.send(&[frame(DATA, 0, 1, first), frame(DATA, END_STREAM, 1, last)].concat()).await;
        arrives(&whole, &path).await;
        let path = format!("/{service}/plain/3");
        let mut client =
            Client::connect(running.address("secure"), "localhost", &trust).await.unwrap();
        let request = Request::post(format!("https://localhost{path}")).body(()).unwrap();
        let answered = client.answered_first(request, Bytes::from(body.clone()));
        assert_eq!(answered.await.unwrap(), 202);
        arrives(&whole, &path).await;
    }
}

/// A server that packs or converts what comes answers while it reads. A client that sends all before it reads waited for
/// the server, which waited for the client.
#[tokio::test]
async fn an_upload_goes_on_while_nobody_reads_the_answer() {
    const LENGTH: usize = 32 << 20;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut reader = Reader::new(stream);
                let Ok(Some(head)) = reader.head().await else { return };
                let length = head.get("content-length").map_or(0, |text| text.parse().unwrap());
                let start = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n");
                let (mut read, mut write) = reader.stream.into_split();
                let (sender, mut pieces) = tokio::sync::mpsc::unbounded_channel();
                tokio::spawn(async move {
                    drop(write.write_all(start.as_bytes()).await);
                    while let Some(piece) = pieces.recv().await {
                        let piece: Vec<u8> = piece;
                        drop(write.write_all(&piece).await);
                    }
                });
                let mut left = length - reader.buffer.len();
                drop(sender.send(reader.buffer));
                let mut piece = vec![0; 65536];
                while left > 0 {
                    let Ok(count @ 1..) = read.read(&mut piece).await else { return };
                    drop(sender.send(piece[..count].to_vec()));
                    left -= count;
                }
            });
        }
    });
    let running = Running::before(&url).await;
    let stream = TcpStream::connect(running.address("web")).await.unwrap();
    let mut reader = Reader::new(stream);
    let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {LENGTH}\r\n\r\n");
    reader.stream.write_all(head.as_bytes()).await.unwrap();
    let body = vec![b'x'; LENGTH];
    let sent = tokio::time::timeout(TIMEOUT, reader.stream.write_all(&body)).await;
    sent.expect("the upload does not wait").unwrap();
    let answer = reader.head().await.unwrap().unwrap();
    assert_eq!(reader.body(&answer, false).await.unwrap().bytes.len(), LENGTH);
}
