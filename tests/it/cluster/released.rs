//! Data that a release has written opens whole in this one and in each later one.
//!
//! `tests/fixtures/cluster/format-1.tar.gz` holds three peers of commit c36cccf: two have a snapshot, one was killed.
//! `format-2.tar.gz` holds the same peers after commit 6fac873 has raised their level, and has taken more writes and snapshots.
//! `expected.json` in each says what they held. The certificates in them end in December 2031.

mod every_kind;
mod format_3;
mod level_5;
mod level_6;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::peers::{ALL, Call, Peers, exchange, json as body};
use crate::support::client::tls_config;
use crate::support::h1::Reader;
use crate::support::running::{eventually, within};

/// The servers in those documents. Learned sessions know them by their addresses, so the system cannot choose those.
const SERVERS: [&str; 3] = ["127.0.0.91:25911", "127.0.0.91:25912", "127.0.0.91:25913"];

async fn bind(address: &str) -> TcpListener {
    // Another test may have it.
    let bound = || async { TcpListener::bind(address).await.ok() };
    within(Duration::from_mins(5), "the address of a server", bound).await
}

/// Answers each request with the port of `address`.
async fn serve(address: &str) {
    serve_body(address, "text/plain", &address[address.len() - 5..]).await;
}

async fn serve_body(address: &str, media_type: &str, body: &str) {
    let listener = bind(address).await;
    let answer = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {media_type}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let answer = answer.clone();
            tokio::spawn(async move {
                let mut reader = Reader::new(stream);
                while let Ok(Some(_)) = reader.head().await {
                    if reader.stream.write_all(answer.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
}

/// Where `found` lacks or differs from what `wanted` has; later releases may say more.
fn missing(wanted: &Value, found: &Value, path: &str) -> Vec<String> {
    match (wanted, found) {
        (Value::Object(wanted), Value::Object(found)) => {
            let one = |(key, value): (&String, &Value)| {
                missing(value, found.get(key).unwrap_or(&Value::Null), &format!("{path}/{key}"))
            };
            wanted.iter().flat_map(one).collect()
        }
        (Value::Array(wanted), Value::Array(found)) if wanted.len() == found.len() => {
            let pairs = wanted.iter().zip(found).enumerate();
            pairs
                .flat_map(|(at, (one, other))| missing(one, other, &format!("{path}/{at}")))
                .collect()
        }
        _ if wanted == found => Vec::new(),
        _ => vec![format!("{path}: {found} instead of {wanted}")],
    }
}

fn compare(what: &str, wanted: &Value, found: &Value) {
    let missing = missing(wanted, found, "");
    assert!(missing.is_empty(), "{what}: {}", missing.join("\n"));
}

async fn ask(peers: &Peers, peer: usize, token: &str, path: &str) -> Value {
    let call = Call { method: "GET", path, token: Some(token), ..Call::default() };
    let answer = peers.send(peer, &call).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    body(&answer)
}

/// Status and body of a proxied request.
async fn proxied(peers: &Peers, peer: usize, host: &str, session: &str) -> (u16, String) {
    let mut reader = Reader::new(TcpStream::connect(peers.web(peer)).await.unwrap());
    let head = format!("GET / HTTP/1.1\r\nHost: {host}\r\nX-Session: {session}\r\n\r\n");
    let answer = crate::support::running::send(&mut reader, head.as_bytes()).await.unwrap();
    (answer.status, answer.text())
}

/// SHA-256 of the certificate that a peer shows for a name.
async fn certificate(peers: &Peers, peer: usize, name: &str) -> String {
    chain(peers, peer, name).await.remove(0)
}

/// SHA-256 of each certificate that a peer sends for a name.
async fn chain(peers: &Peers, peer: usize, name: &str) -> Vec<String> {
    let stream = TcpStream::connect(peers.entry_point(peer, "secure")).await.unwrap();
    let config = Arc::new(tls_config(&json!({}), Vec::new(), None));
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let stream = TlsConnector::from(config).connect(name, stream).await.unwrap();
    let digests = stream.get_ref().1.peer_certificates().unwrap().iter().map(Sha256::digest);
    digests.map(|digest| pontoon_base::hex::lower(&digest)).collect()
}

fn by_name(list: &Value, key: &str) -> Value {
    let all = list.as_array().unwrap().iter();
    all.map(|one| (one[key].as_str().unwrap().to_owned(), one.clone())).collect()
}

async fn check_peer(peers: &Peers, peer: usize, expected: &Value) {
    let name = &peers.all[peer].name;
    let read = |path| ask(peers, peer, &peers.read, path);
    let document = ask(peers, peer, &peers.admin, "/api/config").await;
    compare(&format!("{name}: document"), &expected["document"], &document);
    let history = read("/api/config/history?limit=1000").await;
    let known = expected["history"].as_array().unwrap().len();
    let history = history.as_array().unwrap();
    let oldest = json!(history[history.len() - known..]);
    compare(&format!("{name}: history"), &expected["history"], &oldest);
    let members = by_name(&read("/api/cluster").await["peers"], "name");
    compare(&format!("{name}: members"), &expected["members"], &members);
    let certificates = read("/api/certificates").await;
    for wanted in expected["certificates"].as_array().unwrap() {
        let held = certificates.as_array().unwrap().iter();
        let held = held.filter(|one| missing(wanted, one, "").is_empty()).count();
        assert_eq!(held, 1, "{name} has not {wanted} in {certificates}");
    }
    for (host, digest) in expected["served"].as_object().unwrap() {
        assert_eq!(certificate(peers, peer, host).await, *digest, "{name}: {host}");
    }
    let servers = by_name(&read("/api/servers?service=shop@cluster").await, "server");
    compare(&format!("{name}: servers"), &expected["servers"], &servers);
    for (session, server) in expected["sessions"].as_object().unwrap() {
        let (_, answered) = proxied(peers, peer, "shop.test", session).await;
        assert_eq!(answered, *server, "{name}: {session}");
    }
    for (host, status) in expected["requests"].as_object().unwrap() {
        assert_eq!(proxied(peers, peer, host, "").await.0, *status, "{name}: {host}");
    }
}

/// Each answers, and all have one plan.
async fn settled(peers: &Peers) -> Option<()> {
    for peer in ALL {
        let ready = exchange(peers.api(peer), "GET", "/ready", &[], b"").await.ok()?;
        (ready.status == 200).then_some(())?;
    }
    let status = peers.status(0).await;
    let all = status["peers"].as_array()?;
    let first = &all.first()?["planDigest"];
    let there = |one: &Value| one["ready"] == true && one["planDigest"] == *first;
    (all.len() == ALL.len() && all.iter().all(there)).then_some(())
}

#[tokio::test]
async fn data_of_format_1_opens_whole() {
    opens_whole("format-1.tar.gz").await;
}

#[tokio::test]
async fn data_of_format_2_opens_whole() {
    opens_whole("format-2.tar.gz").await;
}

/// The content of a fixture, and its `expected.json`.
fn unpack(archive: &str) -> (tempfile::TempDir, Value) {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/cluster").join(archive);
    let folder = tempfile::tempdir().unwrap();
    let mut unpack = Command::new("tar");
    unpack.args(["--strip-components=1", "-xzf"]).arg(archive).arg("-C").arg(folder.path());
    assert!(unpack.status().unwrap().success());
    let expected = std::fs::read(folder.path().join("expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    (folder, expected)
}

async fn opens_whole(archive: &str) {
    let (folder, expected) = unpack(archive);
    for server in SERVERS {
        serve(server).await;
    }
    let mut peers = Peers::unpacked(folder).await;
    peers.spawn(&ALL).await;
    eventually("all are ready, with one plan", || settled(&peers)).await;
    for peer in ALL {
        check_peer(&peers, peer, &expected).await;
    }
    let exported = ask(&peers, 0, &peers.admin, "/api/certificates/export").await;
    compare("the account of the authority", &expected["account"], &exported);
    // Four in an hour, all peers together, and one more for each.
    let mut admitted = 0;
    for peer in [ALL, ALL, ALL, ALL, ALL].concat() {
        admitted += usize::from(proxied(&peers, peer, "limited.test", "").await.0 == 200);
    }
    assert!((1..=7).contains(&admitted), "{admitted}");
    // What was changed then can be taken back now.
    let path = format!("/api/config/rollback?revision={}&wait=all", expected["revision"]);
    let answer = peers.call(2, "POST", &path).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let document = ask(&peers, 0, &peers.admin, "/api/config").await;
    compare("the document of then", &expected["before"], &document);
    eventually("this release's level", || async {
        (peers.status(0).await["level"] == 7).then_some(())
    })
    .await;
}
