//! Certificates from pebble: orders, challenges and renewal as an authority sees them.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use x509_parser::public_key::PublicKey;

use super::pebble::{Pebble, PebbleOptions, port};
use crate::cluster::peers::exchange;
use crate::support::running::{Running, eventually, free_address};
use crate::support::tls::client_builder;

/// The certificate that `address` shows for `name`, if it is one of `root`; leaf first.
pub(crate) async fn shown(
    address: SocketAddr,
    name: &str,
    root: &CertificateDer<'static>,
) -> Option<Vec<CertificateDer<'static>>> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let config = client_builder().with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(address).await.ok()?;
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()?;
    stream.get_ref().1.peer_certificates().map(<[_]>::to_vec)
}

/// A startup configuration with a resolver `le`, whose challenge is `challenge`.
pub(super) fn startup(pebble: &Pebble, web: &str, secure: &str, challenge: &str) -> String {
    format!(
        "
entryPoints:
  web: {{address: '{web}', http: {{redirections: {{entryPoint: {{to: secure}}}}}}}}
  secure: {{address: '{secure}'}}
providers:
  providersThrottleDuration: 20ms
  file: {{directory: dynamic}}
certificatesResolvers:
  le:
    acme:
      email: ann@example.com
      caServer: {}
      caCertificates: [{}]
      keyType: EC256
      storage: acme.json
      {challenge}
",
        pebble.directory,
        pebble.authority().display(),
    )
}

/// Routers for these rules, which want certificates.
pub(super) fn routers(rules: &[&str]) -> String {
    let mut text = "http:\n  services: {s: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9'}]}}}\n  routers:\n".to_owned();
    for (number, rule) in rules.iter().enumerate() {
        text +=
            &format!("    r{number}: {{rule: '{rule}', service: s, tls: {{certResolver: le}}}}\n");
    }
    text
}

/// HTTP-01 ahead of a redirection, TLS-ALPN-01; `storage`; RFC 8555 §6.5: refused nonces are no failure.
#[tokio::test]
async fn certificates_come_by_http_and_by_tls_and_outlive_a_restart() {
    for challenge in ["httpChallenge: {entryPoint: web}", "tlsChallenge: {}"] {
        let (web, secure) = (free_address(), free_address());
        let (http_port, tls_port) = (port(&web), port(&secure));
        let pebble_options =
            PebbleOptions { http_port, tls_port, refused_nonces: 30, ..PebbleOptions::default() };
        let pebble = Pebble::start(pebble_options).await;
        let startup = startup(&pebble, &web, &secure, challenge);
        let startup = startup.replace("storage: acme.json", "storage: kept.json");
        let rules = routers(&["Host(`one.test`) || Host(`two.test`)", "Host(`three.test`)"]);
        let folder = Running::prepare(&startup, &[("app.yml", &rules)]);
        let mut running = Running::start_in(folder).await;
        let root = pebble.root_der();
        let mut leaves = Vec::new();
        for name in ["one.test", "two.test", "three.test"] {
            let chain = eventually(&format!("{name}: {}", running.output()), || {
                shown(running.address("secure"), name, &root)
            })
            .await;
            leaves.push(chain[0].clone());
        }
        assert_eq!(leaves[0], leaves[1], "one router, one certificate");
        assert_ne!(leaves[0], leaves[2]);
        assert_eq!(pebble.orders(), 2);
        let (_, leaf) = x509_parser::parse_x509_certificate(&leaves[0]).unwrap();
        let key = leaf.public_key().parsed().unwrap();
        assert!(matches!(key, PublicKey::EC(_)), "`keyType`: {key:?}");

        running.signal("TERM");
        running.ended().await;
        let stored = std::fs::read_to_string(running.path("kept.json")).unwrap();
        let stored: serde_json::Value = serde_json::from_str(&stored).unwrap();
        assert_eq!(stored["le"]["Certificates"].as_array().unwrap().len(), 2);
        let contact = &stored["le"]["Account"]["Registration"]["body"]["contact"];
        assert_eq!(contact[0], "mailto:ann@example.com");
        let folder = running.folder;
        let running = Running::start_in(folder).await;
        let chain = shown(running.address("secure"), "three.test", &root).await;
        assert_eq!(chain.unwrap()[0], leaves[2], "served from the first connection on");
        assert_eq!(pebble.orders(), 2, "nothing is ordered again");
    }
}

/// `eab`: pebble refuses accounts without it.
#[tokio::test]
async fn an_authority_may_want_an_external_account() {
    let (web, secure) = (free_address(), free_address());
    let key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let binding = Some(("kid-1", key));
    let pebble = Pebble::start(PebbleOptions {
        tls_port: port(&secure),
        binding,
        ..PebbleOptions::default()
    })
    .await;
    let challenge = format!("tlsChallenge: {{}}\n      eab: {{kid: kid-1, hmacEncoded: {key}}}");
    let startup = startup(&pebble, &web, &secure, &challenge);
    let folder = Running::prepare(&startup, &[("app.yml", &routers(&["Host(`one.test`)"]))]);
    let running = Running::start_in(folder).await;
    let root = pebble.root_der();
    eventually("a certificate", || shown(running.address("secure"), "one.test", &root)).await;
    assert!(!running.output().contains(key), "no log has it");
}

#[tokio::test]
async fn the_resolver_and_rate_limit_of_traefik_hub_work() {
    let (web, secure) = (free_address(), free_address());
    let pebble =
        Pebble::start(PebbleOptions { tls_port: port(&secure), ..PebbleOptions::default() }).await;
    let startup = startup(&pebble, &web, &secure, "tlsChallenge: {}")
        .replace("    acme:", "    distributedAcme:")
        .replace("storage: acme.json", "storage: {kubernetes: true}")
        .replace(", http: {redirections: {entryPoint: {to: secure}}}", "");
    let limited = "
http:
  routers: {limited: {rule: 'Path(`/`)', entryPoints: [web], service: noop@internal, middlewares: [hub]}}
  middlewares:
    hub:
      plugin:
        distributedRateLimit:
          {limit: 1, period: 1h, burst: 2, denyOnError: true, store: {redis: {endpoints: ['127.0.0.1:9']}}}
";
    let files = [("app.yml", &*routers(&["Host(`one.test`)"])), ("limited.yml", limited)];
    let running = Running::start_in(Running::prepare(&startup, &files)).await;
    let root = pebble.root_der();
    eventually("a certificate", || shown(running.address("secure"), "one.test", &root)).await;
    for status in [418, 418, 429] {
        let answer = exchange(running.address("web"), "GET", "/", &[], b"").await;
        assert_eq!(answer.unwrap().status, status);
    }
}
