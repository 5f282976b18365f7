//! Starts a fixture of `tests/compatibility/fixture.py`, and checks the kinds of records and documents that all of them have.
//!
//! `tests/fixtures/cluster/README.md` describes the fixtures.

use std::sync::Arc;

use pontoon_cluster::level;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::{ask, bind, by_name, chain, compare, proxied, serve, settled, unpack};
use crate::cluster::peers::{ALL, Peers, run, text};
use crate::support::h1::Reader;
use crate::support::running::{Answer, eventually, send};
use crate::support::tls::server_builder;

const SERVER_PORTS: [u16; 3] = [25911, 25912, 25913];
const CA_PORT: u16 = 25914;
pub(super) const PEER_PORTS: [u16; 3] = [25921, 25922, 25923];

/// The fixture's databases have a country and an autonomous system for the first address only.
pub(super) const KNOWN: &str = "203.0.113.8";
const UNKNOWN: &str = "10.0.0.1";
/// Router, path, client and status.
pub(super) type Probe = (&'static str, &'static str, &'static str, u16);
const REQUESTS: [Probe; 16] = [
    ("file", "/", KNOWN, 200),
    ("rest", "/", KNOWN, 200),
    ("closed", "/", KNOWN, 503),
    ("bans", "/", "203.0.113.7", 403),
    ("bans", "/", "2001:db8::1", 403),
    ("bans", "/", KNOWN, 200),
    ("crowdsec", "/", "198.51.100.9", 403),
    ("crowdsec", "/", KNOWN, 200),
    ("login", "/", KNOWN, 401),
    ("keys", "/", KNOWN, 401),
    ("firewall", "/?a=attack", KNOWN, 403),
    ("firewall", "/", KNOWN, 200),
    ("country", "/", KNOWN, 200),
    ("country", "/", UNKNOWN, 403),
    ("network", "/", KNOWN, 403),
    ("network", "/", UNKNOWN, 200),
];
const CHAT: &str = r#"{"model":"a","max_tokens":1,"messages":[{"role":"user","content":"a"}]}"#;

pub(super) async fn check_opened(peers: &Peers, expected: &Value) {
    check_cluster(peers, expected).await;
    for peer in ALL {
        check_reads(peers, peer, &expected["apiNotRestored"]).await;
        check_counts(peers, peer, expected, &["logins", "purges"]).await;
        assert_eq!(status_with_login(peers, peer, expected).await, 200);
        for (session, server) in expected["sessions"].as_object().unwrap() {
            assert_eq!(proxied(peers, peer, "shop.test", session).await.1, *server, "{session}");
        }
    }
}

pub(super) async fn check_restored(peers: &Peers, expected: &Value) {
    check_cluster(peers, expected).await;
    for peer in ALL {
        assert_eq!(status_with_login(peers, peer, expected).await, 401);
        let metrics = peers.call(peer, "GET", "/metrics").await.text();
        assert!(!metrics.contains("pontoon_records{kind=\"purges\"}"), "{metrics}");
    }
}

/// Peers that have not started, their upstreams, and their CA. Stored sessions, decisions and join tokens depend on the
/// addresses, so `host` is the one that the fixture was written with.
pub(super) async fn prepare(archive: &str, host: &str) -> (Peers, Value) {
    let (folder, expected) = unpack(archive);
    for port in SERVER_PORTS {
        serve(&format!("{host}:{port}")).await;
    }
    std::fs::write(folder.path().join("refusing-ca.pem"), serve_refusing_ca(host).await).unwrap();
    // The peers of the test that had these addresses may still be exiting.
    for port in PEER_PORTS {
        drop(bind(&format!("{host}:{port}")).await);
    }
    let peers = Peers::unpacked(folder).await;
    for peer in ALL {
        let path = peers.home(peer).join("pontoon.yml");
        let mut startup: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        startup["certificatesResolvers"]["le"]["acme"]["caCertificates"] =
            json!(["../refusing-ca.pem"]);
        std::fs::write(path, startup.to_string()).unwrap();
    }
    (peers, expected)
}

/// Refuses each request, and returns its certificate. Unlike an outage, a refusal counts against the name and delays no other order.
async fn serve_refusing_ca(host: &str) -> String {
    const PROBLEM: &str = r#"{"type":"urn:ietf:params:acme:error:rejectedIdentifier"}"#;
    let listener = bind(&format!("{host}:{CA_PORT}")).await;
    let identity = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let config = server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let Ok(stream) = handshake.await else { return };
                let mut reader = Reader::new(stream);
                let response = format!(
                    "HTTP/1.1 400 Bad Request\r\nContent-Length: {}\r\n\r\n{PROBLEM}",
                    PROBLEM.len()
                );
                while let Ok(Some(_)) = reader.head().await {
                    if reader.stream.write_all(response.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    identity.cert.pem()
}

/// The resolver is configured only afterwards: a leader that has one acts on each batch of records as it is restored, and can
/// overwrite an order before the rest has arrived.
pub(super) async fn restore_into_new_cluster(peers: &mut Peers) {
    let mut startups = Vec::new();
    for peer in ALL {
        std::fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
        let path = peers.home(peer).join("pontoon.yml");
        let original = std::fs::read(&path).unwrap();
        let mut startup: Value = serde_json::from_slice(&original).unwrap();
        startup.as_object_mut().unwrap().remove("certificatesResolvers").unwrap();
        std::fs::write(&path, startup.to_string()).unwrap();
        startups.push((path, original));
    }
    peers.spawn(&ALL).await;
    let running: &Peers = peers;
    eventually("a new cluster at this release's level", || async {
        settled(running).await?;
        running.status(0).await["level"]
            .as_u64()
            .filter(|level| *level == u64::from(level::CURRENT))
    })
    .await;
    text(&peers.cli(0, &["cluster", "restore", "--force", &path_of(peers, "backup")]).await);
    peers.kill(&ALL).await;
    for (path, original) in startups {
        std::fs::write(path, original).unwrap();
    }
    peers.spawn(&ALL).await;
}

/// Checks what both the data directories and the backup hold.
async fn check_cluster(peers: &Peers, expected: &Value) {
    eventually("all are ready, with one plan", || settled(peers)).await;
    check_acme_resumes(peers, expected).await;
    for peer in ALL {
        check_requests(peers, peer, expected).await;
        check_reads(peers, peer, &expected["api"]).await;
        check_counts(peers, peer, expected, &["bans", "ai_usage", "acme_operations"]).await;
        check_certificates(peers, peer, expected).await;
        let usage =
            ask(peers, peer, &peers.admin, "/api/ai/usage?from=2000-01-01&to=2200-01-01").await;
        compare("usage", &expected["usage"], &usage["rows"]);
        let token = expected["apiToken"].as_str().unwrap();
        assert_eq!(ask(peers, peer, token, "/api/tokens/self").await["role"], "write");
    }
    let (token, directory) = (expected["joinToken"].as_str().unwrap(), path_of(peers, "5"));
    let (home, data) = (format!("--dir={directory}"), format!("--data-dir={directory}/data"));
    let joined =
        run(&["join", token, "--name=edge-5", "--advertise=127.0.0.93:25925", &home, &data]).await;
    assert!(String::from_utf8_lossy(&joined.stderr).contains("used, by edge-4"), "{joined:?}");
}

/// The leader takes up the requested name, the revocation, and the renewal that has failed.
async fn check_acme_resumes(peers: &Peers, expected: &Value) {
    // The fixture of format 3 does not state its single failure.
    let failures = expected["renewalFailures"].as_u64().unwrap_or(1) + 1;
    let renewal = format!(r#"names=["secure.test"] failures={failures}"#);
    let logs = || ALL.map(|peer| peers.log(peer)).concat();
    for line in [
        r#"names=["requested.test"] failures=1"#,
        renewal.as_str(),
        "a revocation or key rollover failed",
    ] {
        eventually(line, || std::future::ready(logs().contains(line).then_some(()))).await;
    }
    assert!(!logs().contains(r#"names=["secure.test"] failures=1"#), "the order was forgotten");
}

async fn check_certificates(peers: &Peers, peer: usize, expected: &Value) {
    check_counts(peers, peer, expected, &["certificates", "chains", "allowed_names"]).await;
    let served = chain(peers, peer, "secure.test").await;
    assert_eq!(served.len(), 2, "the certificate and its issuer");
    assert_eq!(expected["served"], served[0]);
    let exported = ask(peers, peer, &peers.admin, "/api/certificates/export").await;
    compare("account and keys", &expected["export"], &exported);
    let names = ask(peers, peer, &peers.admin, "/api/resolvers/le/names").await;
    assert_eq!(by_name(&names, "name")["allowed.test"]["listed"], true, "{names}");
}

pub(super) async fn wait_statuses(peers: &Peers, peer: usize, requests: &[Probe]) {
    for &(router, path, client, wanted) in requests {
        let request = get_request(router, path, &format!("X-Forwarded-For: {client}"));
        // Installed files are loaded, and records indexed, in the background.
        eventually(format!("{wanted} from peer {peer} for {request}"), || async {
            (status(peers, peer, &request).await == wanted).then_some(())
        })
        .await;
    }
}

async fn check_requests(peers: &Peers, peer: usize, expected: &Value) {
    wait_statuses(peers, peer, &REQUESTS).await;
    let key = format!("Authorization: Bearer {}", expected["aiKey"].as_str().unwrap());
    assert_eq!(status(peers, peer, &get_request("keys", "/", &key)).await, 200);
    for router in ["quota-share", "quota-deny"] {
        let request = format!(
            "POST /v1/chat/completions HTTP/1.1\r\nHost: {router}.test\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{CHAT}",
            CHAT.len()
        );
        assert_eq!(status(peers, peer, &request).await, 429, "{router} is spent");
    }
    for number in 0..6 {
        let (_, server) = proxied(peers, peer, "shop.test", &format!("new-{peer}-{number}")).await;
        assert!(["25911", "25912"].contains(&server.as_str()), "the third is drained: {server}");
    }
}

async fn check_reads(peers: &Peers, peer: usize, responses: &Value) {
    for (path, wanted) in responses.as_object().unwrap() {
        let mut found = ask(peers, peer, &peers.admin, &format!("/api/{path}")).await;
        if path == "config" {
            // The old placeholder is a digest of the key, so a write accepts it only if the key has survived.
            let object = wanted["http"]["middlewares"]["crowdsec"].to_string();
            let written = peers.put(peer, "http/middlewares/crowdsec?dryRun=true", &object).await;
            assert_eq!(written.status, 200, "{}", written.text());
            let pointer = "/http/middlewares/crowdsec/plugin/bouncer/crowdsecLapiKey";
            let key = found.pointer_mut(pointer).unwrap();
            assert!(key.as_str().unwrap().starts_with("hidden:"), "{key}");
            key.clone_from(wanted.pointer(pointer).unwrap());
        }
        compare(path, wanted, &found);
    }
}

pub(super) async fn check_counts(peers: &Peers, peer: usize, expected: &Value, kinds: &[&str]) {
    let metrics = peers.call(peer, "GET", "/metrics").await.text();
    for &kind in kinds {
        let line = format!("pontoon_records{{kind=\"{kind}\"}} {}\n", expected["records"][kind]);
        assert!(metrics.contains(&line), "no {line}in {metrics}");
    }
}

async fn status_with_login(peers: &Peers, peer: usize, expected: &Value) -> u16 {
    let cookie = format!("Cookie: {}", expected["cookie"].as_str().unwrap());
    status(peers, peer, &get_request("login", "/", &cookie)).await
}

pub(super) async fn status(peers: &Peers, peer: usize, request: &str) -> u16 {
    response(peers, peer, request).await.status
}

pub(super) async fn response(peers: &Peers, peer: usize, request: &str) -> Answer {
    let mut reader = Reader::new(TcpStream::connect(peers.web(peer)).await.unwrap());
    send(&mut reader, request.as_bytes()).await.unwrap()
}

pub(super) fn get_request(router: &str, path: &str, header: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {router}.test\r\n{header}\r\n\r\n")
}

pub(super) fn path_of(peers: &Peers, file: &str) -> String {
    peers.folder.path().join(file).display().to_string()
}
