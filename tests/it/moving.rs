//! Servers that come and go: who takes no connection costs no request.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::support::full::Full;
use crate::support::h1::Reader;
use crate::support::h2::{self, DATA, END_STREAM, Peer, frame};
use crate::support::http3::{Client, Trust};
use crate::support::running::{
    CERTIFICATE, Running, SOONER_THAN_DEFAULTS, eventually, free_address, get, send,
};

/// Entry points for everything.
const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  secure: {address: '127.0.0.1:0', http3: {}}
  db: {address: '127.0.0.1:0'}
accessLog: {format: json, filePath: access.log}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
";

/// A server that answers with its address, upgrades whoever asks for it, and greets those who say no word of HTTP. Like a
/// container that is stopped, it ends between two requests.
struct Server {
    address: String,
    stop: CancellationToken,
}

impl Server {
    fn start(address: &str) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(address.parse().unwrap()).unwrap();
        let listener = socket.listen(1024).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stop = CancellationToken::new();
        let (own, name) = (stop.clone(), address.clone());
        tokio::spawn(async move {
            while let Some(Ok((stream, _))) = own.run_until_cancelled(listener.accept()).await {
                tokio::spawn(serve(stream, name.clone(), own.clone()));
            }
        });
        Self { address, stop }
    }
}

async fn serve(stream: TcpStream, name: String, stop: CancellationToken) {
    let mut reader = Reader::new(stream);
    while let Some(Ok(Some(head))) = stop.run_until_cancelled(reader.head()).await {
        if reader.body(&head, false).await.is_err() {
            return;
        }
        let answer = if head.get("upgrade").is_some() {
            format!(
                "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nX-Name: {name}\r\n\r\n"
            )
        } else {
            format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len())
        };
        drop(reader.stream.write_all(answer.as_bytes()).await);
    }
}

/// A service of these servers, for HTTP and for TCP.
fn document(servers: &[&str]) -> String {
    let list = |key: &str, scheme: &str| {
        let one = |address: &&str| format!("{{{key}: '{scheme}{address}'}}");
        servers.iter().map(one).collect::<Vec<_>>().join(", ")
    };
    format!(
        "
http:
  routers:
    plain: {{rule: 'PathPrefix(`/`)', service: app, entryPoints: [web]}}
    secure: {{rule: 'PathPrefix(`/`)', service: app, entryPoints: [secure], tls: {{}}}}
    sticky: {{rule: 'PathPrefix(`/sticky`)', service: sticky, entryPoints: [web]}}
  services:
    app: {{loadBalancer: {{servers: [{urls}]}}}}
    sticky: {{loadBalancer: {{sticky: {{cookie: {{name: s}}}}, servers: [{urls}]}}}}
tcp:
  routers:
    db: {{rule: 'HostSNI(`*`)', service: db, entryPoints: [db]}}
  services:
    db: {{loadBalancer: {{servers: [{addresses}]}}}}
{CERTIFICATE}",
        urls = list("url", "http://"),
        addresses = list("address", ""),
    )
}

const UPGRADE: &[u8] =
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
const POST: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc";

/// Every second request was answered 502, although nothing had been sent.
#[tokio::test]
async fn a_server_that_refuses_or_is_silent_costs_no_request() {
    let good = Server::start("127.0.0.1:0");
    let silent = Full::start().await;
    // A request that waited for the dial timeout of 30 s would outlast its client's deadline.
    for bad in [free_address(), silent.address.clone()] {
        // A bad server would be passed over after the first time: each has a service of its own.
        let document = document(&[&good.address, &bad]);
        let running = Running::start(STARTUP, &[("app.yml", &document)]).await;
        let web = running.address("web");
        for number in 0..10 {
            let stream = TcpStream::connect(web).await.unwrap();
            let answer = send(&mut Reader::new(stream), POST).await.unwrap();
            assert_eq!((answer.status, answer.text()), (200, good.address.clone()), "{number}");
        }
        let mut stream = TcpStream::connect(web).await.unwrap();
        stream.write_all(UPGRADE).await.unwrap();
        let head = Reader::new(stream).head().await.unwrap().unwrap();
        assert!(head.start.contains(" 101 "), "{head:?}");
        for _ in 0..4 {
            let stream = TcpStream::connect(running.address("db")).await.unwrap();
            let answer = send(&mut Reader::new(stream), POST).await.unwrap();
            assert_eq!(answer.text(), good.address);
        }
        let mut peer = Peer::connect(web).await;
        for stream in [1, 3, 5, 7] {
            peer.send(&[h2::post(stream, "/"), frame(DATA, END_STREAM, stream, b"abc")].concat())
                .await;
            assert!(
                peer.until("an answer", |seen| seen.heads.contains_key(&stream))
                    .await
                    .status(stream, 200)
            );
        }
        let trust = Trust::of(running.folder.path());
        let mut client =
            Client::connect(running.address("secure"), "localhost", &trust).await.unwrap();
        for _ in 0..4 {
            let request = Request::post("https://localhost/").body(()).unwrap();
            let sending = client.send(request, Bytes::from("abc"), None);
            let (answer, _) =
                timeout(SOONER_THAN_DEFAULTS, sending).await.expect("a response").unwrap();
            assert_eq!(answer.status, 200);
        }
        let log = eventually("all lines of the log", || async {
            let log = std::fs::read_to_string(running.path("access.log")).ok()?;
            (log.lines().filter(|line| line.contains("POST")).count() >= 18).then_some(log)
        })
        .await;
        for line in log.lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            if line["ServiceName"].is_null() {
                continue;
            }
            assert_eq!(line["ServiceAddr"], good.address, "{line}");
        }
    }
}

#[tokio::test]
async fn a_session_whose_server_has_gone_begins_anew_on_another() {
    let (one, other) = (Server::start("127.0.0.1:0"), Server::start("127.0.0.1:0"));
    let document = document(&[&one.address, &other.address]);
    let running = Running::start(STARTUP, &[("app.yml", &document)]).await;
    let first = get(running.address("web"), "/sticky").await.unwrap();
    let cookie = |answer: &crate::support::running::Answer| {
        let set = answer.header("set-cookie")?;
        Some(set.split(';').next().unwrap().to_owned())
    };
    let (had, gone) = (cookie(&first).unwrap(), first.text());
    for server in [&one, &other] {
        if server.address == gone {
            server.stop.cancel();
        }
    }
    eventually("the end of the server", || async {
        TcpStream::connect(&gone).await.is_err().then_some(())
    })
    .await;
    let request = format!("GET /sticky HTTP/1.1\r\nHost: a\r\nCookie: {had}\r\n\r\n");
    let stream = TcpStream::connect(running.address("web")).await.unwrap();
    let answer = send(&mut Reader::new(stream), request.as_bytes()).await.unwrap();
    assert_eq!(answer.status, 200);
    assert_ne!(answer.text(), gone);
    assert!(cookie(&answer).is_some_and(|new| new != had), "{answer:?}");
}

/// Only when none takes a request is it refused, and a server that is only starting anew is waited for.
#[tokio::test]
async fn without_any_server_it_is_502() {
    let (one, other) = (free_address(), free_address());
    let running = Running::start(STARTUP, &[("app.yml", &document(&[&one, &other]))]).await;
    let answer = get(running.address("web"), "/").await.unwrap();
    assert_eq!((answer.status, answer.text()), (502, "Bad Gateway".to_owned()));
    let mut db = TcpStream::connect(running.address("db")).await.unwrap();
    assert_eq!(db.read(&mut [0]).await.unwrap_or(0), 0);

    let impossible = document(&["127.0.0.1:8989474"]).split("tcp:").next().unwrap().to_owned();
    let running = Running::start(STARTUP, &[("app.yml", &impossible)]).await;
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 502);

    let running = Running::start(STARTUP, &[("app.yml", &document(&[&one]))]).await;
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 502);
    // Whether the request comes before the server is chance: one of some rounds will do.
    for round in 0..10 {
        let (answer, server) = tokio::join!(get(running.address("web"), "/"), async {
            sleep(Duration::from_millis(5)).await;
            Server::start(&one)
        });
        server.stop.cancel();
        if answer.unwrap().status == 200 {
            break;
        }
        assert!(round < 9, "it is never waited for");
    }
}

/// An h2c server is asked over HTTP/1.1 for what HTTP/2 does not have; it was answered 500. The rest goes over HTTP/2.
#[tokio::test]
async fn an_h2c_server_is_asked_for_upgrades_over_http1() {
    let server = Server::start("127.0.0.1:0");
    let document = document(&[&server.address]).replace("http://", "h2c://");
    let running = Running::start(STARTUP, &[("app.yml", &document)]).await;
    for _ in 0..3 {
        let mut stream = TcpStream::connect(running.address("web")).await.unwrap();
        stream.write_all(UPGRADE).await.unwrap();
        let head = Reader::new(stream).head().await.unwrap().unwrap();
        assert!(head.start.contains(" 101 "), "{head:?}");
        // It does not speak HTTP/2.
        assert!(get(running.address("web"), "/").await.unwrap().status >= 500);
    }
}

/// Containers of one service are scaled up and down, and the configuration knows it only later: not one request is lost.
#[tokio::test]
async fn no_request_is_lost_while_servers_come_and_go() {
    let mut addresses = Vec::new();
    for _ in 0..4 {
        addresses.push(free_address());
    }
    let mut servers = Vec::new();
    for address in &addresses {
        servers.push(Server::start(address));
    }
    let document = document(&addresses.iter().map(String::as_str).collect::<Vec<_>>());
    let running = Running::start(STARTUP, &[("app.yml", &document)]).await;
    let over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..6)
        .map(|_| {
            let (web, over) = (running.address("web"), over.clone());
            tokio::spawn(async move {
                let (mut statuses, mut names, mut count) = (BTreeSet::new(), BTreeSet::new(), 0);
                while !over.load(Ordering::Relaxed) {
                    let answer = get(web, "/").await.unwrap();
                    statuses.insert(answer.status);
                    names.insert(answer.text());
                    count += 1;
                    sleep(Duration::from_millis(2)).await;
                }
                (statuses, names, count)
            })
        })
        .collect();
    for round in 0..24 {
        let place = round % 4;
        servers[place].stop.cancel();
        sleep(Duration::from_millis(60)).await;
        let address = &addresses[place];
        eventually("the end of the server", || async {
            TcpStream::connect(address).await.is_err().then_some(())
        })
        .await;
        sleep(Duration::from_millis(60)).await;
        servers[place] = Server::start(address);
    }
    over.store(true, Ordering::Relaxed);
    let mut seen = BTreeSet::new();
    for client in clients {
        let (statuses, names, count) = client.await.unwrap();
        assert_eq!(statuses, BTreeSet::from([200]), "of {count} requests: {}", running.output());
        seen.extend(names);
    }
    assert_eq!(seen.len(), 4, "all have their turn again");
}
