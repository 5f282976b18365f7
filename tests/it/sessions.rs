//! Learned sessions and drained servers at a peer that is alone.

use serde_json::Value;
use tokio::net::TcpStream;

use crate::support::binary;
use crate::support::h1::Reader;
use crate::support::running::{Answer, Running, echo, eventually, get, send};

const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  stream: {address: '127.0.0.1:0'}
  traefik: {address: '127.0.0.1:0'}
api: {insecure: true, writable: true, tokenFile: tokens}
metrics: {prometheus: {}}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
";

/// A service for each way to know a session, all with the same servers.
fn configuration(servers: &[String]) -> String {
    let urls: Vec<String> =
        servers.iter().map(|server| format!("{{url: 'http://{server}'}}")).collect();
    let urls = urls.join(", ");
    let mut services = String::new();
    let mut routers = String::new();
    for (name, learn) in [
        ("header", "header: X-User"),
        ("query", "query: user"),
        ("cookie", "cookie: user"),
        ("client", "clientIP: true"),
        ("short", "query: user, ttl: 1s"),
        ("few", "query: user, maxEntries: 2"),
    ] {
        routers.push_str(&format!(
            "    {name}: {{rule: 'PathPrefix(`/{name}`)', service: {name}, entryPoints: [web]}}\n"
        ));
        services.push_str(&format!(
            "    {name}: {{loadBalancer: {{servers: [{urls}], sticky: {{learn: {{{learn}}}}}}}}}\n"
        ));
    }
    let addresses: Vec<String> =
        servers.iter().map(|one| format!("{{address: '{one}'}}")).collect();
    format!(
        "http:\n  routers:\n{routers}  services:\n{services}tcp:\n  routers:\n    \
         raw: {{rule: 'HostSNI(`*`)', service: raw, entryPoints: [stream]}}\n  services:\n    \
         raw: {{loadBalancer: {{servers: [{}]}}}}\n",
        addresses.join(", ")
    )
}

fn backend(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.text());
    let told: Value = serde_json::from_slice(&answer.body).unwrap();
    told["backend"].as_str().unwrap().to_owned()
}

async fn rule(running: &Running, token: &str, service: &str, server: &str, state: &str) -> u16 {
    let stream = TcpStream::connect(running.address("traefik")).await.unwrap();
    let request = format!(
        "PUT /api/servers/{service}%40file/{server}/state HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\
         Content-Length: {}\r\n\r\n{state}",
        state.len()
    );
    send(&mut Reader::new(stream), request.as_bytes()).await.unwrap().status
}

#[tokio::test]
async fn sessions_are_known_by_what_clients_send_and_servers_can_be_drained() {
    let (mut held, mut servers) = (Vec::new(), Vec::new());
    for name in ["a", "b", "c", "d"] {
        let (server, address) = echo(name, "http").await;
        held.push(server);
        servers.push(address);
    }
    let told = std::process::Command::new(binary::path())
        .args(["token", "ops", "--role", "write"])
        .output()
        .unwrap();
    let told = String::from_utf8(told.stdout).unwrap();
    let after = |mark: &str| told.lines().find_map(|line| line.split_once(mark)).unwrap().1.trim();
    let folder = Running::prepare(STARTUP, &[("app.yml", &configuration(&servers))]);
    std::fs::write(folder.path().join("tokens"), after("api.tokenFile: ")).unwrap();
    let (running, token) = (Running::start_in(folder).await, after("token: "));
    let web = running.address("web");
    running.until("/header", |answer| answer.status == 200).await;

    let ask = async |path: String, header: String| {
        let mut reader = Reader::new(TcpStream::connect(web).await.unwrap());
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n{header}\r\n");
        backend(&send(&mut reader, request.as_bytes()).await.unwrap())
    };
    // A session's server is a hash of its value and of the servers' random ports, so equal values meet on one server in
    // all services. With 37 different values, fewer than three servers are used once in 10^10 runs.
    let mut used = std::collections::BTreeSet::new();
    for user in 0..12 {
        for (path, header) in [
            ("/header".to_owned(), format!("X-User: header-{user}\r\n")),
            (format!("/query?user={user}"), String::new()),
            ("/cookie".to_owned(), format!("Cookie: user=cookie-{user}\r\n")),
            ("/client".to_owned(), String::new()),
        ] {
            let first = ask(path.clone(), header.clone()).await;
            for _ in 0..3 {
                assert_eq!(ask(path.clone(), header.clone()).await, first, "{path} {header}");
            }
            used.insert(first);
        }
    }
    assert!(used.len() > 2, "clients are spread: {used:?}");
    // The session belongs to the server that began it.
    for number in 0..6 {
        let first =
            ask(format!("/cookie/__header/Set-Cookie/user=new{number}"), String::new()).await;
        assert_eq!(ask("/cookie".to_owned(), format!("Cookie: user=new{number}\r\n")).await, first);
    }
    limits_hold(&running).await;

    let home = ask("/query?user=1".to_owned(), String::new()).await;
    let place = ["a", "b", "c", "d"].iter().position(|name| *name == home).unwrap();
    let server = servers[place].as_str();
    assert_eq!(rule(&running, token, "query", server, "drain").await, 200);
    assert_eq!(ask("/query?user=1".to_owned(), String::new()).await, home);
    for user in 100..120 {
        assert_ne!(ask(format!("/query?user={user}"), String::new()).await, home);
    }
    assert_eq!(rule(&running, token, "query", server, "down").await, 200);
    assert_ne!(ask("/query?user=1".to_owned(), String::new()).await, home);
    connections_obey(&running, token, &servers).await;
}

async fn metric(running: &Running, name: &str) -> Option<f64> {
    let text = get(running.address("traefik"), "/metrics").await.unwrap().text();
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

async fn limits_hold(running: &Running) {
    let web = running.address("web");
    for user in 0..5 {
        backend(&get(web, &format!("/short?user={user}")).await.unwrap());
        backend(&get(web, &format!("/few?user={user}")).await.unwrap());
    }
    eventually("dropped ones", || async {
        (metric(running, "pontoon_sessions_dropped_total").await? >= 3.0).then_some(())
    })
    .await;
    assert_eq!(metric(running, r#"pontoon_sessions_learned{service="few@file"}"#).await, Some(2.0));
    eventually("expiry", || async {
        let left = metric(running, r#"pontoon_sessions_learned{service="short@file"}"#).await?;
        (left == 0.0).then_some(())
    })
    .await;
}

async fn connections_obey(running: &Running, token: &str, servers: &[String]) {
    for server in &servers[1..] {
        assert_eq!(rule(running, token, "raw", server, "drain").await, 200);
    }
    for _ in 0..4 {
        let answer = get(running.address("stream"), "/").await.unwrap();
        assert_eq!(backend(&answer), "a", "new connections go to the one that is ready");
    }
}
