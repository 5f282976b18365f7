//! Files with harmless flaws, which Traefik accepts.

use std::fs;

use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::running::{Running, STARTUP, echo, get, send};

async fn status(running: &Running, user: &str) -> u16 {
    let mut client = Reader::new(TcpStream::connect(running.address("web")).await.unwrap());
    let head = format!("GET /staff HTTP/1.1\r\nHost: a\r\nAuthorization: Basic {user}\r\n\r\n");
    send(&mut client, head.as_bytes()).await.unwrap().status
}

#[tokio::test]
async fn ignored_keys_spaces_comments_and_latin_1_disable_nothing() {
    let (_backend, server) = echo("app", "http").await;
    let dynamic = format!(
        "
http:
  routers:
    all: {{rule: 'PathPrefix(`/`) /* the shop */', service: app, entryPoints: [' web']}}
    staff: {{rule: 'Path(`/staff`) // only', service: app, middlewares: ['guards ', \"auth\\u00a0\"], priority: 99}}
  middlewares:
    guards: {{chain: {{middlewares: [' auth']}}}}
    auth: {{basicAuth: {{usersFile: users}}}}
  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{server}', port: 1, scheme: https}}]}}}}
tcp:
  services:
    db: {{loadBalancer: {{servers: [{{address: '{server}', port: 1}}]}}}}
"
    );
    let folder = Running::prepare(STARTUP, &[]);
    fs::write(folder.path().join("dynamic/app.yml"), [b"# B\xfcro", dynamic.as_bytes()].concat())
        .unwrap();
    let hash: &[u8] = b":{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\n";
    fs::write(folder.path().join("users"), [b"# B\xfcro\nann", hash, b"j\xf6rg", hash].concat())
        .unwrap();
    let running = Running::start_in(folder).await;
    running.until("/", |answer| answer.status == 200).await;
    // `ann:test`, `j\u{f6}rg:test` in Latin-1 and in UTF-8, and `ann:x`
    for (user, expected) in
        [("YW5uOnRlc3Q=", 200), ("avZyZzp0ZXN0", 200), ("asO2cmc6dGVzdA==", 200), ("YW5uOng=", 401)]
    {
        assert_eq!(status(&running, user).await, expected, "{user}");
    }
    let checked = running.checked().await;
    assert!(checked.contains("0 errors, 3 warnings"), "{checked}");
    assert!(
        checked.contains("app.yml:10:") && checked.contains("write the port in `url`"),
        "{checked}"
    );
}

#[tokio::test]
async fn check_names_an_invisible_character_wherever_it_stands() {
    let running = Running::start_in(Running::prepare(STARTUP, &[])).await;
    for (text, expected) in [
        ("http:\n  routers:\n    a:\n      rule:\u{a0}x\n", "line 4 has a no-break space"),
        ("http:\n  routers:\n    a: {\u{200b}rule: x}\n", "line 3 has a zero-width space"),
        (
            "http:\n  routers:\n    a: {rule: 'Path(`/a\u{ad}`)', service: noop@internal}\n",
            "line 3 has a soft hyphen",
        ),
        ("http:\n\u{a0}\u{a0}routers: {a: {rule: x}}\n", "line 2 has a no-break space"),
    ] {
        fs::write(running.path("dynamic/app.yml"), text).unwrap();
        let checked = running.checked().await;
        assert!(checked.contains(expected), "{expected}: {checked}");
    }
}

#[tokio::test]
async fn another_programs_data_in_a_file_is_not_logged() {
    let text = "
jupyterhub: {routes: {a: 1}}
middlewares: {auth: {}}
http: {routers: {a: {rule: 'Path(`/`)', service: noop@internal}}}
";
    let running = Running::start(STARTUP, &[("app.yml", text)]).await;
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 418);
    running.logged("`middlewares` is not an option").await;
    assert!(!running.output().contains("jupyterhub"), "{}", running.output());
    assert!(running.checked().await.contains("`jupyterhub` is not an option"));
}
