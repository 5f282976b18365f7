//! Between plain connections large bodies are spliced, and small messages sent in batches: every byte arrives, at its own client, and is counted.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::support::h1::Reader;
use crate::support::running::{Running, STARTUP, ask, everything_to, free_address, get, raw, send};

const MEGABYTE: usize = 1024 * 1024;

/// Bytes that differ with their number, and whose period is no size of a buffer.
fn content(length: usize) -> Vec<u8> {
    let period: Vec<u8> =
        (0..509).flat_map(|place: usize| ((place + 1) * (length + 1)).to_le_bytes()).collect();
    let mut all = period.repeat(length / period.len() + 1);
    all.truncate(length);
    all
}

/// `GET /…/N` gives N bytes, `/half/N` ends in their middle, and a POST gets its body back. After `stop` the connection ends with
/// its next response.
async fn answer(stream: TcpStream, stop: CancellationToken) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = Reader::new(stream);
    while let Some(head) = reader.head().await? {
        let path = head.start.split(' ').nth(1).unwrap();
        let sent = reader.body(&head, false).await?.bytes;
        let body = path.rsplit('/').next().unwrap().parse().map_or(sent, content);
        let close = if stop.is_cancelled() { "Connection: close\r\n" } else { "" };
        let start = format!("HTTP/1.1 200 OK\r\n{close}Content-Length: {}\r\n\r\n", body.len());
        let part = if path.starts_with("/half") { &body[..body.len() / 2] } else { &body };
        reader.stream.write_all(&[start.as_bytes(), part].concat()).await?;
        if part.len() < body.len() || !close.is_empty() {
            break;
        }
    }
    Ok(())
}

/// A server at `address` until the token is cancelled.
async fn server(address: &str) -> CancellationToken {
    let (listener, stop) = (TcpListener::bind(address).await.unwrap(), CancellationToken::new());
    let told = stop.clone();
    tokio::spawn(async move {
        while let Some(Ok((stream, _))) = told.run_until_cancelled(listener.accept()).await {
            tokio::spawn(answer(stream, told.clone()));
        }
    });
    stop
}

/// A proxy that may have so many open files, before a server.
async fn proxy(more: &str, files: usize) -> Running {
    let address = free_address();
    server(&address).await;
    let routes = everything_to(&format!("http://{address}"));
    let folder = Running::prepare(&format!("{STARTUP}{more}"), &[("app.yml", &routes)]);
    let proxy = Running::start_after(folder, &format!("ulimit -n {files}")).await;
    proxy.until("/", |answer| answer.status == 200).await;
    proxy
}

fn open_files(proxy: &Running) -> impl Iterator<Item = String> {
    let files = std::fs::read_dir(format!("/proc/{}/fd", proxy.pid())).unwrap();
    let files = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    files.map(|file| file.to_string_lossy().into_owned())
}

fn pipes(proxy: &Running) -> usize {
    open_files(proxy).filter(|file| file.starts_with("pipe:")).count()
}

fn post(path: &str, length: usize) -> Vec<u8> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: 1\r\nContent-Length: {length}\r\n\r\n"
    );
    [head.into_bytes(), content(length)].concat()
}

async fn client(address: SocketAddr) -> Reader<TcpStream> {
    Reader::new(TcpStream::connect(address).await.unwrap())
}

#[tokio::test]
async fn a_download_is_spliced_whole_and_counted() {
    let proxy = proxy("accessLog: {format: json}", 1024).await;
    let (before, mut client) = (pipes(&proxy), client(proxy.address("web")).await);
    for length in [16 * 1024, 32 * 1024 + 1, 100_000, 5, 9_000_001] {
        assert!(
            ask(&mut client, &format!("/{length}")).await.unwrap().body == content(length),
            "{length}"
        );
    }
    assert!(pipes(&proxy) > before);
    let line = proxy.logged("/9000001").await;
    assert!(line.contains("\"DownstreamContentSize\":9000001"), "{line}");
}

#[tokio::test]
async fn middlewares_that_do_not_read_a_body_leave_it_spliced() {
    let address = free_address();
    server(&address).await;
    let routes = serde_json::json!({"http": {
        "routers": {"app": {"rule": "PathPrefix(`/`)", "service": "app", "middlewares": ["mark", "limit"]}},
        "middlewares": {"mark": {"headers": {"customResponseHeaders": {"X-Mark": "1"}}}, "limit": {"responseTimeout": {"timeout": "1m"}}},
        "services": {"app": {"loadBalancer": {"servers": [{"url": format!("http://{address}")}]}}},
    }});
    let proxy = Running::start(STARTUP, &[("app.yml", &format!("{routes:#}"))]).await;
    proxy.until("/", |answer| answer.header("x-mark").is_some()).await;
    let before = pipes(&proxy);
    assert!(get(proxy.address("web"), "/3000000").await.unwrap().body == content(3_000_000));
    assert!(pipes(&proxy) > before);
}

#[tokio::test]
async fn an_upload_is_spliced_and_the_request_behind_it_is_no_part_of_it() {
    let proxy = proxy("accessLog: {format: json}", 1024).await;
    let (before, mut client) = (pipes(&proxy), client(proxy.address("web")).await);
    let two = [post("/first/7", 3_000_001), post("/second", 9)].concat();
    assert_eq!(send(&mut client, &two).await.unwrap().body, content(7));
    assert_eq!(send(&mut client, b"").await.unwrap().body, content(9));
    assert!(pipes(&proxy) > before);
    let line = proxy.logged("/first/7").await;
    assert!(line.contains("\"RequestContentSize\":3000001"), "{line}");
    proxy.logged("/second").await;
    assert!(send(&mut client, &post("/", MEGABYTE)).await.unwrap().body == content(MEGABYTE));
}

#[tokio::test]
async fn clients_that_stall_and_leave_cost_others_no_byte() {
    let proxy = proxy("", 1024).await;
    let (before, web) = (pipes(&proxy), proxy.address("web"));
    let mut stalled = Vec::new();
    for _ in 0..6 {
        let mut one = TcpStream::connect(web).await.unwrap();
        one.write_all(b"GET /20000000 HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        one.read_exact(&mut vec![0; 200_000]).await.unwrap();
        stalled.push(one);
    }
    assert!(pipes(&proxy) <= before + 4, "two pipes for 1024 files");
    while let Some(leaves) = stalled.pop() {
        assert!(get(web, "/500000").await.unwrap().body == content(500_000));
        drop(leaves);
    }
}

#[tokio::test]
async fn a_server_that_breaks_off_ends_the_connection_of_its_client() {
    let proxy = proxy("", 1024).await;
    let got = raw(proxy.address("web"), b"GET /half/2000000 HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let body = &got[got.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4..];
    assert!(body.len() <= 1_000_000 && content(2_000_000).starts_with(body), "{}", body.len());
}

fn has_ring(proxy: &Running) -> bool {
    open_files(proxy).any(|file| file.contains("io_uring"))
}

#[tokio::test]
async fn small_messages_of_many_clients_reach_their_own_with_a_ring_and_without() {
    let address = free_address();
    server(&address).await;
    let routes = everything_to(&format!("http://{address}"));
    let ring = io_uring::IoUring::builder().setup_submit_all().build(2);
    let ring_is_allowed = ring.map(|_: io_uring::IoUring| ()).is_ok();
    for ring in ["true", "false"] {
        let folder = Running::prepare(STARTUP, &[("app.yml", &routes)]);
        let proxy = Running::start_with(folder, &[("PONTOON_IO_URING", ring)]).await;
        proxy.until("/", |answer| answer.status == 200).await;
        let web = proxy.address("web");
        let one = async |number: usize| {
            let mut client = client(web).await;
            for round in 0..6 {
                let length = number * 90 + round;
                let echo = send(&mut client, &post("/echo", length)).await.unwrap();
                assert!(echo.body == content(length), "{length} bytes, ring: {ring}");
            }
        };
        join_all((0..100).map(one)).await;
        assert_eq!(has_ring(&proxy), ring == "true" && ring_is_allowed);
    }
}

/// Downloads and uploads of mixed sizes on connections that come and go; says how many requests and bytes.
async fn traffic(web: SocketAddr, seed: usize, end: Instant) -> (usize, usize) {
    let (mut requests, mut bytes, mut connection) = (0, 0, client(web).await);
    while Instant::now() < end {
        requests += 1;
        let length = [0, 900, 17_000, 70_000, 300_000, 2 * MEGABYTE, 40][(requests + seed) % 7]
            + requests % 1000;
        let answer = match requests % 3 {
            0 => send(&mut connection, &post("/up", length)).await,
            _ => ask(&mut connection, &format!("/{length}")).await,
        };
        let answer = answer.unwrap();
        assert!(
            answer.status == 200 && answer.body == content(length),
            "{} for {length} bytes",
            answer.status
        );
        bytes += length;
        if requests % 50 == 0 {
            connection = client(web).await;
        }
    }
    (requests, bytes)
}

/// `PONTOON_TEST_SECONDS=600` makes a soak test of it.
#[tokio::test]
async fn no_byte_is_lost_while_routes_change_and_servers_end() {
    let seconds = std::env::var("PONTOON_TEST_SECONDS").map_or(3, |text| text.parse().unwrap());
    let [steady, ending] = [free_address(), free_address()];
    server(&steady).await;
    // A server that ends resets the connections that it has not accepted yet. An upload under way on one of them cannot be sent
    // again, so uploads go to the steady server.
    let routes = |round: usize| {
        format!(
            "
http:
  routers:
    down: {{rule: 'PathPrefix(`/`)', service: both}}
    up: {{rule: 'PathPrefix(`/up`)', service: steady, middlewares: [few]}}
  middlewares: {{few: {{inFlightReq: {{amount: 10{round}}}}}}}
  services:
    both: {{loadBalancer: {{servers: [{{url: 'http://{steady}', weight: 10{round}}}, {{url: 'http://{ending}', weight: 10{round}}}]}}}}
    steady: {{loadBalancer: {{servers: [{{url: 'http://{steady}'}}]}}}}
"
        )
    };
    let proxy = Running::start(STARTUP, &[("app.yml", &routes(0))]).await;
    let end = Instant::now() + Duration::from_secs(seconds);
    let changes = async {
        let mut tick = tokio::time::interval(Duration::from_millis(400));
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut rounds = 0;
        while tick.tick().await < end {
            rounds += 1;
            let stop = server(&ending).await;
            std::fs::write(proxy.path("next"), routes(rounds)).unwrap();
            std::fs::rename(proxy.path("next"), proxy.path("dynamic/app.yml")).unwrap();
            tick.tick().await;
            stop.cancel();
        }
        rounds
    };
    let clients = join_all((0..8).map(|seed| traffic(proxy.address("web"), seed, end)));
    let (rounds, done) = tokio::join!(changes, clients);
    let (requests, bytes) = done.iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    println!("{requests} requests, {bytes} bytes, {rounds} reloads and ends of a server");
    assert!(requests > 0 && rounds > 0);
}
