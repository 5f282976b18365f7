//! Answers of the proxy itself: that they reach clients which are still sending, and what the logs tell of them.

use std::time::Duration;

use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::backend::Backend;
use crate::support::running::{CERTIFICATE, Running, echo, eventually, free_address, get, raw};
use crate::support::tls::trusting_connector;

const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  secure: {address: '127.0.0.1:0'}
  strict: {address: '127.0.0.1:0', http: {encodedCharacters: {allowEncodedSlash: false}}}
accessLog: {filePath: access.log, format: json}
providers: {file: {directory: dynamic}}
";

async fn scene() -> ([Backend; 2], Running) {
    let (backend, address) = echo("app", "http").await;
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into();
    let (own, identity) = (free_address(), Some((vec![made.cert.der().clone()], key)));
    let unknown = Backend::start("own", "https", &own, identity, None).await;
    let dynamic = format!(
        "http:
  routers:
    app: {{rule: 'PathPrefix(`/`)', service: app}}
    user: {{rule: 'PathPrefix(`/user`)', service: app, middlewares: [password]}}
    user-tls: {{rule: 'PathPrefix(`/user`)', service: app, middlewares: [password], tls: {{}}}}
    small: {{rule: 'PathPrefix(`/small`)', service: app, middlewares: [small]}}
    elsewhere: {{rule: 'PathPrefix(`/elsewhere`)', service: app, middlewares: [elsewhere]}}
    own: {{rule: 'PathPrefix(`/own`)', service: own}}
  middlewares:
    password: {{basicAuth: {{users: ['a:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/']}}}}
    small: {{buffering: {{maxRequestBodyBytes: 10}}}}
    elsewhere: {{redirectScheme: {{scheme: https}}}}
  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{address}'}}]}}}}
    own: {{loadBalancer: {{servers: [{{url: 'https://{own}'}}]}}}}
{CERTIFICATE}"
    );
    let running = Running::start(STARTUP, &[("app.yml", &dynamic)]).await;
    running.until("/", |answer| answer.status == 200).await;
    ([backend, unknown], running)
}

/// Sends a whole upload, and only then looks at the answer, as many clients do.
async fn upload<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, path: &str) -> String {
    let length = 6_000_000;
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let piece = vec![b'x'; 60_000];
    for _ in 0..length / piece.len() {
        stream.write_all(&piece).await.unwrap();
    }
    let mut answer = vec![0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

/// RFC 9112, 9.6: the connection was cut off behind 256 KiB, and the answer was lost with it.
#[tokio::test]
async fn uploads_that_are_refused_at_once_get_their_answer() {
    let (_backend, running) = scene().await;
    let connector = trusting_connector();
    for (path, answer) in [("/user", 401), ("/small", 413), ("/elsewhere", 307)] {
        let stream = TcpStream::connect(running.address("web")).await.unwrap();
        assert_eq!(upload(stream, path).await, format!("HTTP/1.1 {answer}"), "{path}");
    }
    let stream = TcpStream::connect(running.address("secure")).await.unwrap();
    let name = "localhost".try_into().unwrap();
    let stream = connector.connect(name, stream).await.unwrap();
    assert_eq!(upload(stream, "/user").await, "HTTP/1.1 401");
}

/// A server with a certificate of its own is a matter for the operator, whose log has the default level; each request meets it.
#[tokio::test]
async fn causes_of_a_500_are_logged_once_in_a_while() {
    let (_backend, running) = scene().await;
    for _ in 0..20 {
        assert_eq!(get(running.address("web"), "/own").await.unwrap().status, 500);
    }
    let lines = || running.output().lines().filter(|line| line.contains("request failed")).count();
    eventually("the cause", || async { (lines() > 0).then_some(()) }).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let output = running.output();
    assert_eq!(lines(), 1, "{output}");
    assert!(output.contains("own@file") && output.contains("ERROR"), "{output}");
}

/// The access log names the router whose path was refused, and counts what was read of a body.
#[tokio::test]
async fn refused_requests_are_logged_as_they_were() {
    let (_backend, running) = scene().await;
    let refused = get(running.address("strict"), "/a%2Fb").await.unwrap();
    assert_eq!(refused.status, 400);
    let post = |path: &str| {
        let rest = "Host: a\r\nConnection: close\r\nContent-Length: 20\r\n\r\n01234567890123456789";
        format!("POST {path} HTTP/1.1\r\n{rest}").into_bytes()
    };
    raw(running.address("web"), &post("/small")).await;
    raw(running.address("web"), &post("/whole")).await;
    for (path, router, bytes) in
        [("/a%2Fb", "strict-app@file", 0), ("/small", "small@file", 0), ("/whole", "app@file", 20)]
    {
        let line = eventually(path, || async {
            let text = std::fs::read_to_string(running.path("access.log")).ok()?;
            let mut lines = text.lines().filter_map(|line| serde_json::from_str(line).ok());
            lines.find(|line: &Value| line["RequestPath"] == path)
        })
        .await;
        assert_eq!(line["RouterName"], router, "{line}");
        assert_eq!(line["RequestContentSize"], bytes, "{line}");
    }
}
