//! The client's address: every part that names a client agrees on it, and a client cannot choose it.

use std::fs;

use serde_json::Value;
use tokio::net::TcpStream;

use crate::support::backend::Backend;
use crate::support::h1::Reader;
use crate::support::running::{Running, echo, eventually, send};

const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0', forwardedHeaders: {trustedIPs: [127.0.0.1, 10.0.0.0/8]}}
  direct: {address: '127.0.0.1:0'}
  insecure: {address: '127.0.0.1:0', forwardedHeaders: {insecure: true}}
  balanced:
    address: '127.0.0.1:0'
    proxyProtocol: {trustedIPs: [127.0.0.1]}
    forwardedHeaders: {trustedIPs: [10.0.0.0/8]}
accessLog: {filePath: access.log, format: json}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
";

const MIDDLEWARES: [(&str, &str); 7] = [
    ("list", "ipAllowList: {sourceRange: [203.0.113.9], ipStrategy: {address: client}}"),
    ("old", "ipWhiteList: {sourceRange: [203.0.113.9], ipStrategy: {address: client}}"),
    ("proxy", "ipAllowList: {sourceRange: [127.0.0.1]}"),
    (
        "rate",
        "rateLimit: {average: 1, period: 1h, sourceCriterion: {ipStrategy: {address: client}}}",
    ),
    ("shared", "rateLimit: {average: 1, period: 1h}"),
    ("flight", "inFlightReq: {amount: 1, sourceCriterion: {ipStrategy: {address: client}}}"),
    (
        "firewall",
        r#"plugin: {coraza: {crsEnabled: false, directives: [SecRuleEngine On,
            'SecRule REMOTE_ADDR "!@ipMatch 203.0.113.9" "id:1,phase:1,deny"']}}"#,
    ),
];

/// `/NAME` goes through the middleware of that name.
async fn start() -> (Backend, Running) {
    let (backend, server) = echo("app", "http").await;
    let (mut routers, mut middlewares) = (String::new(), String::new());
    for (name, options) in MIDDLEWARES {
        routers += &format!(
            "    {name}: {{rule: 'Path(`/{name}`) || Query(`{name}`)', service: app, middlewares: [{name}]}}\n"
        );
        middlewares += &format!("    {name}: {{{options}}}\n");
    }
    let dynamic = format!(
        "
http:
  routers:
    open: {{rule: 'PathPrefix(`/`)', service: app}}
{routers}  middlewares:
{middlewares}  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{server}'}}]}}}}
"
    );
    (backend, Running::start(STARTUP, &[("app.yml", &dynamic)]).await)
}

/// `via` is an entry point, and behind a space the source of a PROXY header.
async fn status(running: &Running, via: &str, path: &str, forwarded_for: &str) -> u16 {
    let (entry_point, header) = match via.split_once(' ') {
        Some((name, source)) => (name, format!("PROXY TCP4 {source} 192.0.2.1 4000 80\r\n")),
        None => (via, String::new()),
    };
    let mut client = Reader::new(TcpStream::connect(running.address(entry_point)).await.unwrap());
    let request = format!(
        "{header}GET {path} HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: {forwarded_for}\r\n\r\n"
    );
    send(&mut client, request.as_bytes()).await.unwrap().status
}

#[tokio::test]
async fn log_allow_lists_and_firewall_agree_on_the_client() {
    let (_backend, running) = start().await;
    for (number, (via, forwarded_for, client)) in [
        ("web", "203.0.113.9", "203.0.113.9"),
        ("web", "198.51.100.1, 203.0.113.9:5000, 10.0.0.2", "203.0.113.9"),
        ("web", "\u{e9}, ::ffff:203.0.113.9", "203.0.113.9"),
        ("web", "203.0.113.9, 198.51.100.1", "198.51.100.1"),
        ("web", "203.0.113.9\r\nX-Forwarded-For: 198.51.100.1", "198.51.100.1"),
        ("web", "203.0.113.9, unknown", "127.0.0.1"),
        ("web", "", "127.0.0.1"),
        ("direct", "203.0.113.9", "127.0.0.1"),
        ("insecure", "203.0.113.9, 198.51.100.1", "198.51.100.1"),
        ("balanced 203.0.113.9", "198.51.100.1", "203.0.113.9"),
        ("balanced 10.0.0.2", "198.51.100.1, 203.0.113.9", "203.0.113.9"),
        ("balanced 198.51.100.1", "203.0.113.9", "198.51.100.1"),
    ]
    .into_iter()
    .enumerate()
    {
        let expected = if client == "203.0.113.9" { 200 } else { 403 };
        for guard in ["/list", "/old", "/firewall"] {
            assert_eq!(
                status(&running, via, guard, forwarded_for).await,
                expected,
                "{guard} {via} {forwarded_for}"
            );
        }
        let path = format!("/logged/{number}");
        status(&running, via, &path, forwarded_for).await;
        let line = eventually("the line of the access log", || async {
            let log = fs::read_to_string(running.path("access.log")).ok()?;
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["RequestPath"] == *path)
        })
        .await;
        assert_eq!(line["ClientHost"], client, "{via} {forwarded_for}");
    }
}

#[tokio::test]
async fn limits_count_each_client_whatever_it_claims() {
    let (backend, running) = start().await;
    for (forwarded_for, expected) in
        [("203.0.113.9", 200), ("198.51.100.1, 203.0.113.9", 429), ("198.51.100.1", 200)]
    {
        assert_eq!(
            status(&running, "web", "/rate", forwarded_for).await,
            expected,
            "{forwarded_for}"
        );
    }
    let before = backend.count();
    let held = status(&running, "web", "/__hold?flight", "203.0.113.9");
    let others = async {
        eventually("the held request", || async { (backend.count() > before).then_some(()) }).await;
        assert_eq!(status(&running, "web", "/flight", "198.51.100.1, 203.0.113.9").await, 429);
        assert_eq!(status(&running, "web", "/flight", "198.51.100.1").await, 200);
        backend.release();
    };
    assert_eq!(tokio::join!(held, others).0, 200);
}

#[tokio::test]
async fn without_a_strategy_the_connection_counts_as_in_traefik() {
    let (_backend, running) = start().await;
    assert_eq!(status(&running, "web", "/proxy", "203.0.113.9").await, 200);
    assert_eq!(status(&running, "web", "/shared", "203.0.113.9").await, 200);
    assert_eq!(status(&running, "web", "/shared", "198.51.100.1").await, 429);
}
