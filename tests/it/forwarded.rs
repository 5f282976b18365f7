//! Forwarded headers are the same whether they are written as text or pass through the request's map.

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::support::h1::Reader;
use crate::support::running::{Running, STARTUP, get, send};

/// A server that answers with the fields that it got, sorted.
async fn mirror() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut reader = Reader::new(stream);
            let Ok(Some(mut head)) = reader.head().await else { continue };
            head.headers.sort();
            let answer = format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{:?}", head.headers);
            reader.stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    url
}

#[tokio::test]
async fn servers_get_the_same_whether_a_rule_a_middleware_or_nobody_reads_them() {
    let routes = format!(
        "
http:
  routers:
    nobody: {{rule: 'Path(`/`)', service: app, priority: 9}}
    middleware: {{rule: 'Path(`/middleware`)', service: app, middlewares: [prefix], priority: 8}}
    rule: {{rule: 'Path(`/rule`) && Header(`X-Forwarded-Proto`, `http`)', service: app, priority: 7}}
    negated: {{rule: '!Header(`X-Real-Ip`, `127.0.0.1`)', service: app, priority: 6}}
  middlewares: {{prefix: {{addPrefix: {{prefix: /a}}}}}}
  services: {{app: {{loadBalancer: {{servers: [{{url: '{}'}}]}}}}}}
",
        mirror().await
    );
    let proxy = Running::start(STARTUP, &[("app.yml", &routes)]).await;
    let mut client = Reader::new(TcpStream::connect(proxy.address("web")).await.unwrap());
    for fields in [
        "Host: a.test",
        "Host: a.test:8080\r\nConnection: keep-alive",
        "Host: [::1]",
        "Host: [::1]:81\r\nConnection: x-real-ip",
        "Host: a.test\r\nX-Forwarded-For: 192.0.2.1\r\nX_Real_Ip: 192.0.2.1",
        "Host:",
    ] {
        let mut ask = async |path: &str| {
            send(&mut client, format!("GET {path} HTTP/1.1\r\n{fields}\r\n\r\n").as_bytes())
                .await
                .unwrap()
        };
        let as_text = ask("/").await.text();
        assert!(
            as_text.to_lowercase().contains(r#"("x-forwarded-for", "127.0.0.1")"#),
            "{as_text}"
        );
        assert_eq!(ask("/middleware").await.text(), as_text);
        assert_eq!(ask("/rule").await.text(), as_text);
        assert_eq!(ask("/negated").await.status, 404);
    }
}

#[tokio::test]
async fn a_middleware_has_the_same_effect_whether_or_not_another_one_reads_them() {
    let middlewares = [
        "headers: {customRequestHeaders: {X-Tenant: blue}, frameDeny: true}",
        "headers: {customRequestHeaders: {Host: 'other.test:81'}}",
        "headers: {customRequestHeaders: {Host: ''}}",
        "headers: {customRequestHeaders: {X-Forwarded-Proto: https}}",
        "headers: {customRequestHeaders: {X-Forwarded-For: ''}}",
        "headers: {customRequestHeaders: {X_Real_Ip: ''}}",
        "headers: {customRequestHeaders: {Connection: x-real-ip}}",
        "headers: {customRequestHeaders: {X-Copy: $http_x_real_ip}, variables: true}",
        "rateLimit: {average: 100, burst: 100}",
        "ipAllowList: {sourceRange: [127.0.0.1]}",
    ];
    let url = mirror().await;
    for middleware in middlewares {
        let routes = format!(
            "
http:
  routers:
    alone: {{rule: 'Path(`/`)', service: app, middlewares: [tested]}}
    beside: {{rule: 'Path(`/beside`)', service: app, middlewares: [prefix, tested]}}
  middlewares: {{prefix: {{addPrefix: {{prefix: /a}}}}, tested: {{{middleware}}}}}
  services: {{app: {{loadBalancer: {{servers: [{{url: '{url}'}}]}}}}}}
"
        );
        let proxy = Running::start(STARTUP, &[("app.yml", &routes)]).await;
        let alone = get(proxy.address("web"), "/").await.unwrap();
        let beside = get(proxy.address("web"), "/beside").await.unwrap();
        assert_eq!((alone.status, alone.text()), (200, beside.text()), "{middleware}");
    }
}

#[tokio::test]
async fn a_rate_limit_can_count_by_one_of_them() {
    let routes = format!(
        "
http:
  routers: {{all: {{rule: 'Path(`/`)', service: app, middlewares: [limit]}}}}
  middlewares:
    limit: {{rateLimit: {{average: 1, period: 1h, sourceCriterion: {{requestHeaderName: X-Forwarded-Host}}}}}}
  services: {{app: {{loadBalancer: {{servers: [{{url: '{}'}}]}}}}}}
",
        mirror().await
    );
    let proxy = Running::start(STARTUP, &[("app.yml", &routes)]).await;
    let mut client = Reader::new(TcpStream::connect(proxy.address("web")).await.unwrap());
    for (host, status) in [("a.test", 200), ("b.test", 200), ("a.test", 429)] {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(send(&mut client, request.as_bytes()).await.unwrap().status, status, "{host}");
    }
}
