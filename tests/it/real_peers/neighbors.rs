//! Noisy neighbors with real programs: Chromium on a slow link, Node.js as the HTTP/2 upstream, and gRPC streams.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

use super::{output_within, program, python, server};
use crate::support::browser::Page;
use crate::support::running::{CERTIFICATE, Running, STARTUP, everything_to};

const LIMIT: Duration = Duration::from_mins(2);

const NODE_SERVER: &str = r"
const server = require('http2').createServer((request, response) => {
  const chunk = Buffer.alloc(16384, 'v');
  const pour = () => { while (response.write(chunk)); };
  response.setHeader('cache-control', 'no-store');
  response.setHeader('content-type', 'application/octet-stream');
  switch (request.url.split('?')[0]) {
    case '/video': response.on('drain', pour); return pour();
    case '/slow': return;
    case '/broken': response.write('half'); return setTimeout(() => response.destroy(), 200);
    case '/events': {
      response.setHeader('content-type', 'text/event-stream');
      const timer = setInterval(() => response.write('data: 1\n\n'), 50);
      return response.on('close', () => clearInterval(timer));
    }
    default: response.setHeader('content-type', 'text/html'); response.end('p'.repeat(2000));
  }
});
server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)));
";

async fn one_core(url: &str) -> Running {
    let folder = Running::prepare(STARTUP, &[("app.yml", &(everything_to(url) + CERTIFICATE))]);
    let running = Running::start_with(folder, &[("PONTOON_CORES", "1")]).await;
    running.until("/", |answer| answer.status != 404).await;
    running
}

/// A relay that passes at most 16 Mbit/s towards the client; gives its address.
async fn slow_link(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(65_536).unwrap();
            let (mut from_proxy, mut to_proxy) = socket.connect(to).await.unwrap().into_split();
            let (mut from_client, mut to_client) = client.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_proxy).await });
            tokio::spawn(async move {
                let mut buffer = vec![0; 20_000];
                while let Ok(count @ 1..) = from_proxy.read(&mut buffer).await
                    && to_client.write_all(&buffer[..count]).await.is_ok()
                {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn chromium_on_a_slow_link_is_served_beside_downloads_and_cancels() {
    let (_node, address) = server(program("node", "nodejs").args(["-e", NODE_SERVER])).await;
    let running = one_core(&format!("h2c://{address}")).await;
    let mut paused = Vec::new();
    for _ in 0..6 {
        let mut client = tokio::net::TcpStream::connect(running.address("web")).await.unwrap();
        client.write_all(b"GET /video HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        client.read_u8().await.unwrap();
        paused.push(client);
    }
    let link = slow_link(running.address("secure")).await;
    let mut page =
        Page::open_with(&format!("https://{link}/"), &["--ignore-certificate-errors"]).await;
    page.until("document.body?.innerText.length === 2000").await;
    let script = "(async () => {
        const pause = ms => new Promise(done => setTimeout(done, ms));
        const until = async holds => { while (!holds()) await pause(20); };
        const seen = {events: 0, bytes: 0, errors: 0};
        const events = new EventSource('/events');
        events.onmessage = () => seen.events++;
        events.onerror = () => seen.errors++;
        const sink = () => new WritableStream({write: chunk => { seen.bytes += chunk.length; }});
        for (const name of ['a', 'b'])
            fetch('/video?' + name).then(it => it.body.pipeTo(sink())).finally(() => seen.errors++);
        await until(() => seen.bytes > 2e6);
        const page = (await (await fetch('/page')).text()).length;
        for (let round = 0; round < 5; round++) {
            const gallery = new AbortController();
            for (let picture = 0; picture < 240; picture++)
                fetch(`/slow?${round}-${picture}`, {signal: gallery.signal}).catch(() => {});
            await pause(1000);
            gallery.abort();
        }
        const broken = await fetch('/broken').then(it => it.text()).then(() => false, () => true);
        const before = {...seen};
        await until(() => seen.errors > 0 || seen.events > before.events && seen.bytes > before.bytes);
        const protocol = performance.getEntriesByType('navigation')[0].nextHopProtocol;
        return {protocol, page, broken, errors: seen.errors};
    })()";
    let seen = tokio::time::timeout(LIMIT, page.look(script)).await.unwrap();
    assert_eq!(seen, json!({"protocol": "h2", "page": 2000, "broken": true, "errors": 0}));
}

#[tokio::test]
async fn a_grpc_stream_goes_on_beside_a_paused_reader_and_expiring_calls() {
    let (_server, address) = server(&mut python("grpc_server.py", "grpc", "python3-grpcio")).await;
    let running = one_core(&format!("h2c://{address}")).await;
    let mut client = python("grpc_neighbors.py", "grpc", "python3-grpcio");
    let text = output_within(LIMIT, client.arg(running.address("web").to_string())).await;
    assert_eq!(text, "the streams are complete\n");
}
