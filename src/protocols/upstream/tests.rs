//! The client side against small servers on the loopback interface.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderMap, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pontoon_config::value::{Duration as Setting, FileOrContent};
use pontoon_http::{Body, Connection, Exchange, ProxyError, Request};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::fetch::FetchError;
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn server(scheme: &str, address: SocketAddr, options: &Options) -> Server {
    let transport = Transport::build(options).unwrap();
    Server::new(&format!("{scheme}://{address}"), false, true, transport).unwrap()
}

/// Reads one head.
async fn head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut read = Vec::new();
    while !read.ends_with(b"\r\n\r\n") {
        read.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(read).unwrap()
}

/// Sends a request over any connection.
async fn send(server: &Server, request: Request) -> Result<Response<Body>, ProxyError> {
    server.send(&mut Outgoing::new(request), ConnectionChoice::Any).await
}

async fn get(server: &Server, path: &str) -> Result<::http::Response<Bytes>, FetchError> {
    let request = ::http::Request::get(path).body(Bytes::new()).unwrap();
    server.fetch(request, true, SECOND * 10, 64).await
}

#[tokio::test]
async fn a_connection_is_used_again() {
    let (listener, address) = listen().await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut heads = Vec::new();
        for _ in 0..2 {
            heads.push(head(&mut stream).await);
            stream.write_all(OK).await.unwrap();
        }
        heads
    };
    let server = server("http", address, &Options::default());
    let ask = async {
        for path in ["/a?b=c", "/d"] {
            let response = get(&server, path).await.unwrap();
            assert_eq!(response.body().as_ref(), b"ok");
            tokio::task::yield_now().await;
        }
    };
    let (heads, ()) = tokio::join!(serve, ask);
    assert!(heads[0].starts_with("GET /a?b=c HTTP/1.1\r\n"), "{heads:?}");
    assert!(heads[0].to_lowercase().contains(&format!("\r\nhost: {address}\r\n")), "{heads:?}");
    assert!(heads[1].starts_with("GET /d HTTP/1.1\r\n"), "{heads:?}");
}

/// A server that took no new connections was healthy as long as the one of the probes lasted.
#[tokio::test]
async fn a_server_apart_gets_a_new_connection_for_each_request() {
    let (listener, address) = listen().await;
    let serve = async {
        let mut open = Vec::new();
        for _ in 0..3 {
            let (mut stream, _) = listener.accept().await.unwrap();
            head(&mut stream).await;
            stream.write_all(OK).await.unwrap();
            open.push(stream);
        }
    };
    let server = server("http", address, &Options::default());
    let ask = async {
        get(&server, "/").await.unwrap();
        tokio::task::yield_now().await;
        let apart = server.unpooled();
        get(&apart, "/").await.unwrap();
        tokio::task::yield_now().await;
        get(&apart, "/").await.unwrap();
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn an_idle_connection_that_was_closed_is_replaced() {
    let (listener, address) = listen().await;
    let serve = async {
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().await.unwrap();
            head(&mut stream).await;
            stream.write_all(OK).await.unwrap();
        }
    };
    let server = server("http", address, &Options::default());
    let ask = async {
        get(&server, "/").await.unwrap();
        get(&server, "/").await.unwrap();
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn failures_are_told_apart() {
    let (listener, address) = listen().await;
    let options = Options {
        forwarding_timeouts: Some(ForwardingTimeouts {
            response_header_timeout: Setting::from_millis(20),
            ..ForwardingTimeouts::default()
        }),
        ..Options::default()
    };
    let late = get(&server("http", address, &options), "/").await.unwrap_err();
    assert!(matches!(&late, FetchError::Broken { reason, .. } if reason.contains("timed out")));
    drop(listener.accept().await.unwrap());
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
    };
    let server = server("http", address, &Options::default());
    let (broken, ()) = tokio::join!(get(&server, "/"), serve);
    assert!(matches!(broken, Err(FetchError::Broken { .. })), "{broken:?}");
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 65\r\n\r\n").await.unwrap();
        stream.write_all(&[b'x'; 65]).await.unwrap();
    };
    let (large, ()) = tokio::join!(get(&server, "/"), serve);
    assert!(matches!(large, Err(FetchError::TooLarge(64))), "{large:?}");
    drop(listener);
    let refused = get(&server, "/").await;
    assert!(matches!(refused, Err(FetchError::Connect { .. })), "{refused:?}");
}

#[tokio::test]
async fn redirects_are_followed_to_other_servers() {
    let (first, first_address) = listen().await;
    let (second, second_address) = listen().await;
    let serve = async {
        let (mut stream, _) = first.accept().await.unwrap();
        head(&mut stream).await;
        let answer = format!(
            "HTTP/1.1 302 Found\r\nlocation: http://{second_address}/there\r\ncontent-length: 0\r\n\r\n"
        );
        stream.write_all(answer.as_bytes()).await.unwrap();
        let (mut stream, _) = second.accept().await.unwrap();
        let head = head(&mut stream).await;
        stream.write_all(OK).await.unwrap();
        head
    };
    let server = server("http", first_address, &Options::default());
    let request = ::http::Request::get("/here")
        .header("authorization", "secret")
        .header("host", "a.test")
        .body(Bytes::new())
        .unwrap();
    let (head, response) = tokio::join!(serve, server.fetch(request, true, SECOND * 10, 64));
    assert_eq!(response.unwrap().status(), StatusCode::OK);
    assert!(head.starts_with("GET /there "), "{head}");
    assert!(!head.contains("secret") && !head.contains("a.test"), "{head}");
}

/// A stream that the server refused was answered 502, as the first requests were where a server takes few at a time.
#[tokio::test]
async fn what_the_server_has_not_looked_at_is_sent_again() {
    let (listener, address) = listen().await;
    let serve = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = ::h2::server::handshake(stream).await.unwrap();
        let (_, mut refused) = connection.accept().await.unwrap().unwrap();
        refused.send_reset(::h2::Reason::REFUSED_STREAM);
        let (_, mut taken) = connection.accept().await.unwrap().unwrap();
        taken.send_response(::http::Response::new(()), true).unwrap();
        while connection.accept().await.is_some() {}
    };
    let server = server("h2c", address, &Options::default());
    tokio::select! {
        response = get(&server, "/") => assert_eq!(response.unwrap().status(), StatusCode::OK),
        () = serve => panic!("the connection ended first"),
    }
}

/// Serves HTTP/2 that answers with the request's authority and, as gRPC does, a trailer.
async fn serve_http2(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let service = service_fn(|request: ::http::Request<Incoming>| async move {
        let authority = request.uri().authority().unwrap().to_string();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let frames = [
            Ok::<_, Infallible>(Frame::data(Bytes::from(authority))),
            Ok(Frame::trailers(trailers)),
        ];
        let body = StreamBody::new(futures_util::stream::iter(frames));
        Ok::<_, Infallible>(Response::new(body))
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(io), service)
        .await
        .unwrap();
}

#[tokio::test]
async fn one_h2c_connection_carries_many_requests_and_trailers() {
    let (listener, address) = listen().await;
    let serve = async {
        let (stream, _) = listener.accept().await.unwrap();
        serve_http2(stream).await;
    };
    let ask = async {
        let server = server("h2c", address, &Options::default());
        let (first, second) = tokio::join!(get(&server, "/"), get(&server, "/"));
        for response in [first.unwrap(), second.unwrap()] {
            assert_eq!(response.body().as_ref(), address.to_string().as_bytes());
            assert_eq!(response.extensions().get::<Trailers>().unwrap().0["grpc-status"], "0");
        }
    };
    // Only one connection is accepted, and it ends when the server (and with it the pool) is dropped.
    tokio::join!(serve, ask);
}

/// TLS for a server on the loopback interface, and its certificate.
fn tls(protocols: &[&str]) -> (TlsAcceptor, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let names = vec!["127.0.0.1".to_owned()];
    let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let mut config =
        rustls::ServerConfig::builder_with_provider(pontoon_tls::certificate::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key)
            .unwrap();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    (TlsAcceptor::from(Arc::new(config)), certificate.pem())
}

/// Many servers close without TLS's `close_notify`, and their answers were lost.
#[tokio::test]
async fn an_answer_over_tls_may_end_with_the_connection_but_not_within_a_record() {
    let (acceptor, certificate) = tls(&[]);
    let (listener, address) = listen().await;
    let serve = async {
        for more in [&b""[..], b"\x17\x03\x03\x00\x20half"] {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            head(&mut stream).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nall of it").await.unwrap();
            stream.flush().await.unwrap();
            stream.into_inner().0.write_all(more).await.unwrap();
        }
    };
    let ask = async {
        let options = Options { root_cas: vec![FileOrContent(certificate)], ..Options::default() };
        let server = server("https", address, &options);
        assert_eq!(get(&server, "/").await.unwrap().body().as_ref(), b"all of it");
        let cut = get(&server, "/").await;
        assert!(matches!(cut, Err(FetchError::Broken { .. })), "{cut:?}");
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn https_speaks_http2_where_the_server_does_and_checks_its_certificate() {
    let (acceptor, certificate) = tls(&["h2"]);
    let (listener, address) = listen().await;
    let serve = async {
        let (stream, _) = listener.accept().await.unwrap();
        acceptor.accept(stream).await.unwrap_err();
        let (stream, _) = listener.accept().await.unwrap();
        serve_http2(acceptor.accept(stream).await.unwrap()).await;
    };
    let ask = async {
        let distrusting = server("https", address, &Options::default());
        let refused = get(&distrusting, "/").await.unwrap_err().to_string();
        assert!(refused.contains("certificate"), "{refused}");
        let options = Options { root_cas: vec![FileOrContent(certificate)], ..Options::default() };
        let server = server("https", address, &options);
        let response = get(&server, "/").await.unwrap();
        assert_eq!(response.body().as_ref(), address.to_string().as_bytes());
        // Once any server had asked a client for NTLM, those with HTTP/2 alone were out of its reach.
        let asked = request(::http::Request::get("/"), Body::Empty);
        asked.exchange().connection.own.begin();
        let response = send(&server, asked).await.unwrap();
        http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn a_server_that_goes_away_gets_no_more_requests() {
    let (listener, address) = listen().await;
    let serve = async {
        for _ in 0..2 {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service_fn(|_: ::http::Request<Incoming>| async {
                Ok::<_, Infallible>(Response::new(Body::from("ok")))
            });
            let mut connection = std::pin::pin!(
                hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service)
            );
            // One request each: the connection says at once that it goes away.
            connection.as_mut().graceful_shutdown();
            connection.await.unwrap();
        }
    };
    let ask = async {
        let server = server("h2c", address, &Options::default());
        for _ in 0..2 {
            assert_eq!(get(&server, "/").await.unwrap().body().as_ref(), b"ok");
        }
    };
    tokio::join!(serve, ask);
}

/// A request as it comes from a client at 9.9.9.9.
fn request(builder: ::http::request::Builder, body: Body) -> Request {
    let remote = "9.9.9.9:9".parse().unwrap();
    let connection = Connection::new(remote, "web".into(), None);
    request_of(&Arc::new(connection), builder, body)
}

fn request_of(client: &Arc<Connection>, builder: ::http::request::Builder, body: Body) -> Request {
    let exchange = Exchange::new(client.clone(), Instant::now());
    let parts = builder.body(()).unwrap().into_parts().0;
    Request::new(Box::new(parts), body, Arc::new(exchange))
}

#[tokio::test]
async fn requests_are_forwarded_and_recorded() {
    let (listener, address) = listen().await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = head(&mut stream).await;
        let mut body = [0; 3];
        stream.read_exact(&mut body).await.unwrap();
        stream
            .write_all(b"HTTP/1.1 404 Not Found\r\nconnection: x-a\r\nx-a: 1\r\nx-b: 2\r\ncontent-length: 0\r\n\r\n")
            .await
            .unwrap();
        (head, body)
    };
    let builder = ::http::Request::post("/path?x=1")
        .header("host", "public.test")
        .header("connection", "close, x-hop")
        .header("x-hop", "1")
        .header("x-forwarded-for", "1.1.1.1");
    let request = request(builder, Body::from("abc"));
    let exchange = request.exchange().clone();
    let server = server("http", address, &Options::default());
    let (response, (head, body)) = tokio::join!(send(&server, request), serve);
    let response = response.unwrap();
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    assert!(!response.headers().contains_key("x-a") && response.headers().contains_key("x-b"));
    assert_eq!(&body, b"abc");
    let head = head.to_lowercase();
    assert!(head.starts_with("post /path?x=1 http/1.1\r\nhost: public.test\r\n"), "{head}");
    assert!(head.contains("x-forwarded-for: 1.1.1.1, 9.9.9.9\r\n"), "{head}");
    assert!(head.contains("content-length: 3\r\n"), "{head}");
    assert!(!head.contains("x-hop") && !head.contains("connection"), "{head}");
    let record = exchange.record();
    assert_eq!(record.origin_status, 404);
    assert_eq!(record.server_address.as_deref(), Some(address.to_string().as_str()));
    assert_eq!(record.server_url.as_ref(), Some(server.url()));
}

#[tokio::test]
async fn a_switch_of_protocols_becomes_a_tunnel() {
    let (listener, address) = listen().await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = head(&mut stream).await;
        assert!(head.contains("Upgrade: websocket\r\n"), "{head}");
        assert!(head.contains("Sec-WebSocket-Key: k\r\n"), "{head}");
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: WebSocket\r\n\r\nhello ")
            .await
            .unwrap();
        let mut said = [0; 4];
        stream.read_exact(&mut said).await.unwrap();
        stream.write_all(&said).await.unwrap();
    };
    let ask = async {
        let builder = ::http::Request::get("/")
            .header("connection", "keep-alive, Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-key", "k");
        let mut request = request(builder, Body::Empty);
        let (sender, on_upgrade) = pontoon_http::upgrade::channel();
        request.extensions_mut().insert(on_upgrade);
        let server = server("http", address, &Options::default());
        let response = send(&server, request).await.unwrap();
        assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
        assert_eq!(response.headers()["connection"], "Upgrade");
        let (mut client, near) = tokio::io::duplex(64);
        sender.send(pontoon_http::Upgraded::new(near, Bytes::from_static(b"pi")));
        client.write_all(b"ng").await.unwrap();
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "hello ping");
    };
    tokio::join!(serve, ask);
}

#[tokio::test]
async fn a_switch_to_something_else_is_refused() {
    let (listener, address) = listen().await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: other\r\n\r\n")
            .await
            .unwrap();
    };
    let builder =
        ::http::Request::get("/").header("connection", "upgrade").header("upgrade", "websocket");
    let mut request = request(builder, Body::Empty);
    let (_sender, on_upgrade) = pontoon_http::upgrade::channel();
    request.extensions_mut().insert(on_upgrade);
    let server = server("http", address, &Options::default());
    let (response, ()) = tokio::join!(send(&server, request), serve);
    assert_eq!(response.unwrap_err().status(), StatusCode::INTERNAL_SERVER_ERROR);
}

/// Asks a server that answers with `answer`, and then closes; gives the request's head, too.
async fn answered(
    answer: &[u8],
    builder: ::http::request::Builder,
) -> (String, Result<Response<Body>, ProxyError>) {
    let (listener, address) = listen().await;
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = head(&mut stream).await;
        stream.write_all(answer).await.unwrap();
        head
    };
    let server = server("http", address, &Options::default());
    tokio::join!(serve, send(&server, request(builder, Body::Empty)))
}

/// 502 where the server says nothing, 500 where it says something else than HTTP.
#[tokio::test]
async fn what_is_no_http_is_told_from_silence() {
    for (answer, status) in [
        ("", 502),
        ("SSH-2.0-x\r\n", 500),
        ("HTTP/1.1 200 OK\r\ncontent-le", 500),
        ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n", 500),
    ] {
        let (_, response) = answered(answer.as_bytes(), ::http::Request::get("/")).await;
        assert_eq!(response.unwrap_err().status().as_u16(), status, "{answer:?}");
    }
}

#[tokio::test]
async fn gzip_is_never_offered_and_decompressed_only_for_a_middleware() {
    use std::io::Write as _;

    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    packer.write_all(b"some text").unwrap();
    let packed = packer.finish().unwrap();
    let length = packed.len();
    let head =
        format!("HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: {length}\r\n\r\n");
    let answer = [head.as_bytes(), &packed].concat();
    for (encoding, is_read) in [(None, false), (None, true), (Some("br, gzip"), true)] {
        let mut builder = ::http::Request::get("/");
        if let Some(encoding) = encoding {
            builder = builder.header("accept-encoding", encoding);
        }
        if is_read {
            builder = builder.extension(pontoon_http::accept_encoding::Decompress);
        }
        let (head, response) = answered(&answer, builder).await;
        assert_eq!(head.lines().find_map(|line| line.strip_prefix("Accept-Encoding: ")), encoding);
        let (parts, body) = response.unwrap().into_parts();
        let is_plain = is_read && encoding.is_none();
        assert_eq!(parts.headers.contains_key("content-encoding"), !is_plain);
        let expected = if is_plain { b"some text".as_slice() } else { &packed };
        let body = http_body_util::BodyExt::collect(body).await.unwrap().to_bytes();
        assert_eq!(body, expected);
    }
}

/// Servers with NTLM know the connection. Others were served as whoever had signed in on it.
#[tokio::test]
async fn who_signs_in_by_connection_keeps_it_and_nobody_else_gets_it() {
    let (listener, address) = listen().await;
    // Each connection counts its requests, and asks for a sign-in until it has seen one.
    let connections = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let count = connections.clone();
    let runtime = tokio::runtime::Handle::current();
    let serving = runtime.clone().spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let number = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            runtime.spawn(async move {
                let mut user = false;
                loop {
                    let head = head(&mut stream).await;
                    user |= head.contains("NTLM");
                    let answer = if user {
                        format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}")
                    } else {
                        "HTTP/1.1 401 Unauthorized\r\nwww-authenticate: NTLM\r\ncontent-length: 1\r\n\r\n-".to_owned()
                    };
                    stream.write_all(answer.as_bytes()).await.unwrap();
                }
            });
        }
    });
    let server = server("http", address, &Options::default());
    let client = || {
        let remote = SocketAddr::from(([127, 0, 0, 1], 9));
        Arc::new(Connection::new(remote, "web".into(), None))
    };
    let ask = async |client: &Arc<Connection>, signs_in: bool| {
        let mut request = request_of(client, ::http::Request::get("/"), Body::Empty);
        if signs_in {
            request.headers_mut().insert("authorization", HeaderValue::from_static("NTLM TlRM"));
        }
        let response = send(&server, request).await.unwrap();
        let (head, body) = response.into_parts();
        let body = http_body_util::BodyExt::collect(body).await.unwrap().to_bytes();
        (head.status.as_u16(), body)
    };
    let (ann, bob) = (client(), client());
    assert_eq!(ask(&ann, false).await.0, 401);
    let (status, connection) = ask(&ann, true).await;
    assert_eq!(status, 200);
    for _ in 0..3 {
        assert_eq!(ask(&bob, false).await.0, 401, "nobody has signed in for Bob");
        assert_eq!(ask(&ann, false).await, (200, connection.clone()), "she goes on with hers");
    }
    serving.abort();
}
