//! Files with mistakes, and files as people save them: what is served of them.

use std::fs;

use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::running::{Answer, Running, STARTUP, echo, eventually, get, send};

async fn status(running: &Running, path: &str) -> u16 {
    get(running.address("web"), path).await.unwrap().status
}

/// A server for everything, and one router below that is guarded by `auth`.
fn guarded(address: &str, auth: &str, more: &str) -> String {
    format!(
        "http:
  routers:
    all: {{rule: 'PathPrefix(`/`)', service: app}}
    staff: {{rule: 'PathPrefix(`/staff`)', service: app, middlewares: [auth]}}
    {more}
  middlewares:
    auth: {{basicAuth: {{{auth}: ['ann:{{SHA}}qUqP5cyxm6YcTAhz05Hph5gvu9M=']}}}}
    old: {{forwardAuth: {{address: 'http://127.0.0.1:9', tls: {{caOptional: true}}}}}}
  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{address}'}}]}}}}
"
    )
}

/// One misspelt option took every router of every file away. A guard that cannot be read lets nobody in, on no way.
#[tokio::test]
async fn a_mistake_costs_its_object_and_who_names_it() {
    let (_backend, address) = echo("app", "http").await;
    let misspelt = guarded(&address, "user", "lost: {rul: 'PathPrefix(`/lost`)', service: app}");
    let startup = format!("{STARTUP}api: {{}}\n");
    let running = Running::start(&startup, &[("app.yml", &misspelt)]).await;
    assert_eq!(status(&running, "/open").await, 200);
    for path in ["/staff", "/lost/x"] {
        assert_eq!(
            status(&running, path).await,
            503,
            "{path} must not be served by a wider router"
        );
    }
    let output = running.output_with("did you mean `users`?").await;
    assert!(output.contains("app.yml:7:"), "{output}");
    assert!(!output.contains("{SHA}") && !output.contains("caOptional"), "{output}");

    fs::write(running.path("dynamic/app.yml"), guarded(&address, "users", "")).unwrap();
    running.until("/staff", |answer| answer.status == 401).await;
    running.until("/lost", |answer| answer.status == 200).await;

    // A new mistake: what was good stays, and others go live.
    let new = "new: {rule: 'PathPrefix(`/new`)', service: app, middlewares: [auth]}
    other: {rule: 'PathPrefix(`/other`)', service: app, middlewares: [old]}";
    let text = guarded(&address, "usrs", new);
    fs::write(running.path("dynamic/app.yml"), text).unwrap();
    running.until("/new", |answer| answer.status == 503).await;
    assert_eq!(status(&running, "/staff").await, 401);
    assert_eq!(status(&running, "/open").await, 200);
    assert_eq!(status(&running, "/other").await, 500, "its authenticator is not there");
}

/// What `PowerShell` writes with `>` was refused.
#[tokio::test]
async fn files_in_utf_16_are_read() {
    let (_backend, address) = echo("app", "http").await;
    let utf16 = |text: &str, order: fn(u16) -> [u8; 2]| -> Vec<u8> {
        let text = text.replace('\n', "\r\n");
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(order).collect()
    };
    let dynamic = guarded(&address, "users: [], usersFile: users, realm", "");
    let dynamic = dynamic.replace("realm: ['ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=']", "realm: a");
    let folder = Running::prepare("", &[]);
    let write = |name: &str, text: &str, order| {
        fs::write(folder.path().join(name), utf16(text, order)).unwrap();
    };
    write("pontoon.yml", STARTUP, u16::to_le_bytes);
    write("dynamic/app.yml", &dynamic, u16::to_be_bytes);
    write("users", "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\n", u16::to_le_bytes);
    let running = Running::start_in(folder).await;
    running.until("/", |answer| answer.status == 200).await;
    let web = running.address("web");
    let ask = |user: &'static str| async move {
        let stream = TcpStream::connect(web).await.unwrap();
        let head = format!("GET /staff HTTP/1.1\r\nHost: a\r\nAuthorization: Basic {user}\r\n\r\n");
        let answer: Answer = send(&mut Reader::new(stream), head.as_bytes()).await.unwrap();
        answer.status
    };
    // `ann:test` and `ann:x`
    assert_eq!((ask("YW5uOnRlc3Q=").await, ask("YW5uOng=").await), (200, 401));
}

#[tokio::test]
async fn the_access_log_has_the_order_of_the_responses() {
    let (_backend, address) = echo("app", "http").await;
    let startup = format!("{STARTUP}accessLog: {{filePath: access.log}}\n");
    let running = Running::start(&startup, &[("app.yml", &guarded(&address, "users", ""))]).await;
    for number in 0..50 {
        assert_eq!(status(&running, &format!("/line/{number}")).await, 200);
    }
    let numbers = eventually("all lines", || async {
        let text = fs::read_to_string(running.path("access.log")).ok()?;
        let lines = text.lines().filter_map(|line| line.split_once("/line/"));
        let numbers = lines.filter_map(|(_, rest)| rest.split(' ').next()?.parse().ok());
        let numbers: Vec<u32> = numbers.collect();
        (numbers.len() == 50).then_some(numbers)
    })
    .await;
    assert!(numbers.is_sorted(), "{numbers:?}");
}
