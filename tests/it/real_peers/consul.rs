//! Consul itself: keys, the catalogue, and services in Connect.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;

use super::program;
use super::stores::{Store, is_followed, running, status, until};
use crate::support::h1::Reader;
use crate::support::running::{Answer, echo, eventually, free_address, send};
use crate::support::tls::{client_verifier, server_builder};

struct Consul {
    folder: tempfile::TempDir,
    address: String,
}

impl Consul {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), address: free_address() }
    }

    async fn ask(&self, method: &str, path: &str, body: &str) -> Answer {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        let mut reader = Reader::new(TcpStream::connect(&self.address).await.unwrap());
        send(&mut reader, request.as_bytes()).await.unwrap()
    }

    async fn register(&self, service: Value) {
        let answer = self.ask("PUT", "/v1/agent/service/register", &service.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

impl Store for Consul {
    async fn start(&self) -> Child {
        let port = |address: &str| address.rsplit_once(':').unwrap().1.to_owned();
        let other = || port(&free_address());
        let log = std::fs::File::create(self.folder.path().join("consul.out")).unwrap();
        let child = program("consul", "consul")
            .args(["agent", "-server", "-bootstrap", "-bind", "127.0.0.1", "-client", "127.0.0.1"])
            .args(["-node", "one", "-hcl", "connect { enabled = true }", "-data-dir"])
            .arg(self.folder.path().join("data"))
            .args([
                "-http-port",
                &port(&self.address),
                "-dns-port",
                &other(),
                "-server-port",
                &other(),
            ])
            .args(["-serf-lan-port", &other(), "-serf-wan-port", &other()])
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        eventually("consul", || async {
            TcpStream::connect(&self.address).await.ok()?;
            let leader = self.ask("GET", "/v1/status/leader", "").await;
            (leader.status == 200 && leader.text().len() > 4).then_some(())
        })
        .await;
        child
    }

    async fn put(&self, key: &str, value: &str) {
        eventually("a write", || async {
            (self.ask("PUT", &format!("/v1/kv/{key}"), value).await.status == 200).then_some(())
        })
        .await;
    }

    async fn delete(&self, key: &str) {
        self.ask("DELETE", &format!("/v1/kv/{key}"), "").await;
    }
}

#[tokio::test]
async fn keys_are_followed() {
    let store = Consul::new();
    is_followed(&store, &format!("consul: {{endpoints: ['{}']}}", store.address)).await;
}

/// As `consul kv delete -recurse traefik`. Consul marks what goes so by the name that was given, and wakes nobody who asks
/// for what is below it: the routes stayed for as long as a query waits.
#[tokio::test]
async fn a_root_that_is_deleted_with_its_tree_is_gone() {
    let store = Consul::new();
    let _child = store.start().await;
    for name in ["one", "two"] {
        store.put(&format!("traefik/http/routers/{name}/rule"), &format!("Path(`/{name}`)")).await;
        store.put(&format!("traefik/http/routers/{name}/service"), "noop@internal").await;
    }
    let running = running(&format!("consul: {{endpoints: ['{}']}}", store.address)).await;
    until(&running, "/one", 418).await;
    store.delete("traefik/http/routers/one?recurse").await;
    until(&running, "/one", 404).await;
    assert_eq!(status(&running, "/two").await, 418);
    store.delete("traefik?recurse").await;
    until(&running, "/two", 404).await;
}

#[tokio::test]
async fn services_are_followed() {
    let consul = Consul::new();
    let _child = consul.start().await;
    let (_backend, server) = echo("app", "http").await;
    let port: u16 = server.rsplit_once(':').unwrap().1.parse().unwrap();
    let service = |rule: &str| {
        json!({"Name": "web", "Address": "127.0.0.1", "Port": port,
            "Tags": [format!("traefik.http.routers.web.rule={rule}")],
            "Check": {"CheckID": "own", "TTL": "1h", "Status": "passing"}})
    };
    consul.register(service("Path(`/first`)")).await;
    let endpoint = format!("endpoint: {{address: '{}'}}", consul.address);
    let running = running(&format!("consulCatalog: {{{endpoint}, watch: true}}")).await;
    until(&running, "/first", 200).await;
    consul.register(service("Path(`/second`)")).await;
    until(&running, "/second", 200).await;
    consul.ask("PUT", "/v1/agent/check/fail/own", "").await;
    until(&running, "/second", 404).await;
    consul.ask("PUT", "/v1/agent/check/pass/own", "").await;
    until(&running, "/second", 200).await;
    consul.ask("PUT", "/v1/agent/service/deregister/web", "").await;
    until(&running, "/second", 404).await;
}

/// A service that speaks Connect itself: it takes those only whom Consul knows, and must be who it should be.
#[tokio::test]
async fn services_in_connect_are_reached() {
    let consul = Consul::new();
    let _child = consul.start().await;
    for (certified, answer) in [("web", 200), ("other", 500)] {
        let port = mutual(&consul, certified).await;
        consul
            .register(json!({"Name": "web", "Address": "127.0.0.1", "Port": port, "Connect": {"Native": true},
                "Tags": ["traefik.http.routers.web.rule=Path(`/`)", "traefik.consulcatalog.connect=true"]}))
            .await;
        let endpoint = format!("endpoint: {{address: '{}'}}", consul.address);
        let running = running(&format!("consulCatalog: {{{endpoint}, connectAware: true}}")).await;
        eventually("an answer", || async {
            let found = status(&running, "/").await;
            assert!([404, answer].contains(&found), "{certified}: {found} {}", running.output());
            (found == answer).then_some(())
        })
        .await;
    }
}

/// A server with the certificate of a service, for clients with one of Consul's.
async fn mutual(consul: &Consul, service: &str) -> u16 {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    let leaf = eventually("Consul's authority", || async {
        Some(consul.ask("GET", &path, "").await).filter(|answer| answer.status == 200)
    })
    .await;
    let leaf: Value = serde_json::from_slice(&leaf.body).unwrap();
    let roots = consul.ask("GET", "/v1/agent/connect/ca/roots", "").await;
    let roots: Value = serde_json::from_slice(&roots.body).unwrap();
    let pem = |value: &Value| value.as_str().unwrap().as_bytes().to_vec();
    let mut trusted = rustls::RootCertStore::empty();
    let root = pem(&roots["Roots"][0]["RootCert"]);
    trusted.add(CertificateDer::from_pem_slice(&root).unwrap()).unwrap();
    let verifier = client_verifier(trusted).build().unwrap();
    let chain =
        CertificateDer::pem_slice_iter(&pem(&leaf["CertPEM"])).map(Result::unwrap).collect();
    let key = PrivateKeyDer::from_pem_slice(&pem(&leaf["PrivateKeyPEM"])).unwrap();
    let config =
        server_builder().with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let mut reader = Reader::new(stream);
            while let Ok(Some(_)) = reader.head().await {
                drop(
                    reader.stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await,
                );
            }
        }
    });
    port
}
