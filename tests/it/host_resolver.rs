//! `hostResolver`: rules match the name that a host is an alias of.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::name_server::{self, Reply};
use crate::support::running::{Answer, Running, STARTUP, echo, eventually, send};

/// A name server for `deep.test`, an alias of `shop.test`, which is one of `edge.real.test`; it has no other names. Counts the
/// questions.
async fn name_server() -> (std::net::SocketAddr, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let questions = count.clone();
    let reply = move |name: &str| {
        questions.fetch_add(1, Ordering::Relaxed);
        match name {
            "deep.test" => Reply::Alias("shop.test"),
            "shop.test" => Reply::Alias("edge.real.test"),
            _ => Reply::NoSuchName,
        }
    };
    (name_server::start("127.0.0.1:0", reply).await, count)
}

async fn get(running: &Running, host: &str) -> Answer {
    let stream = TcpStream::connect(running.address("web")).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
    send(&mut Reader::new(stream), request.as_bytes()).await.unwrap()
}

async fn start(options: &str) -> (Running, Arc<AtomicUsize>, crate::support::backend::Backend) {
    let (backend, address) = echo("app", "http").await;
    let (server, count) = name_server().await;
    let startup = format!("{STARTUP}\nhostResolver: {{{options}, resolvConfig: resolv.conf}}\n");
    let dynamic = format!(
        "
http:
  routers:
    exact: {{rule: 'Host(`edge.real.test`)', service: app}}
    pattern: {{rule: 'HostRegexp(`^edge[.].*$`) && PathPrefix(`/pattern`)', service: app}}
  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{address}'}}]}}}}
"
    );
    let folder = Running::prepare(&startup, &[("app.yml", &dynamic)]);
    let lines = format!("nameserver [{}]:{}\n", server.ip(), server.port());
    std::fs::write(folder.path().join("resolv.conf"), lines).unwrap();
    let running = Running::start_in(folder).await;
    eventually("the router", || async {
        (get(&running, "edge.real.test").await.status == 200).then_some(())
    })
    .await;
    (running, count, backend)
}

#[tokio::test]
async fn a_reload_turns_flattening_on_and_off() {
    let (running, _, _backend) = start("cnameFlattening: false").await;
    for (is_on, status) in [(true, 200), (false, 404)] {
        running
            .reload(&format!(
                "{STARTUP}\nhostResolver: {{cnameFlattening: {is_on}, resolvConfig: resolv.conf}}\n"
            ))
            .await;
        assert_eq!(get(&running, "shop.test").await.status, status);
    }
}

#[tokio::test]
async fn a_host_matches_by_the_name_behind_it_and_is_looked_up_once() {
    let (running, count, _backend) = start("cnameFlattening: true").await;
    assert_eq!(get(&running, "Shop.test:80").await.status, 200);
    let asked = count.load(Ordering::Relaxed);
    assert!(asked >= 2, "two aliases were asked for: {asked}");
    for _ in 0..3 {
        assert_eq!(get(&running, "shop.test").await.status, 200);
    }
    assert_eq!(count.load(Ordering::Relaxed), asked, "what is known is not asked again");
    assert_eq!(get(&running, "unknown.test").await.status, 404);
    let asked = count.load(Ordering::Relaxed);
    assert_eq!(get(&running, "127.0.0.1").await.status, 404);
    assert_eq!(count.load(Ordering::Relaxed), asked, "an address has no alias");
}

#[tokio::test]
async fn without_flattening_nothing_is_looked_up() {
    let (running, count, _backend) = start("cnameFlattening: false").await;
    assert_eq!(get(&running, "shop.test").await.status, 404);
    assert_eq!(count.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn aliases_are_followed_no_further_than_told() {
    let (running, _count, _backend) = start("cnameFlattening: true, resolvDepth: 1").await;
    assert_eq!(get(&running, "shop.test").await.status, 200);
    assert_eq!(get(&running, "deep.test").await.status, 404);
}
