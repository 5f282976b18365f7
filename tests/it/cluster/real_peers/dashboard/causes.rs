//! The dashboard names the cause of common faults, and its form makes a site that works.

use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::json;

use super::{open, sign_in};
use crate::cluster::peers::{ALL, Peers, exchange, run, text};
use crate::support::backend::Backend;
use crate::support::browser::Page;
use crate::support::name_server::{self, Reply};
use crate::support::running::{Running, free_address, get};

const STARTUP: &str = "
entryPoints: {web: {address: '127.0.0.1:0'}, traefik: {address: '127.0.0.1:0'}}
api: {insecure: true}
providers: {providersThrottleDuration: 10ms, file: {directory: dynamic}}
";

/// An HTTPS server with an expired certificate: the server, its address, and the certificate of its authority.
async fn expired_server() -> (Backend, String, String) {
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority =
        rcgen::CertifiedIssuer::self_signed(authority, rcgen::KeyPair::generate().unwrap())
            .unwrap();
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.signed_by(&key, &authority).unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let (identity, address) = (Some((vec![certificate.der().clone()], key)), free_address());
    (Backend::start("old", "https", &address, identity, None).await, address, authority.pem())
}

#[tokio::test]
#[ignore = "needs root"]
async fn faults_of_servers_and_authenticators_show_their_cause() {
    let process = std::process::id();
    let resolver = format!("127.{}.{}.253", 1 + process / 250 % 250, 1 + process % 250);
    name_server::start(&format!("{resolver}:53"), |_| Reply::NoSuchName).await;
    let (_server, expired, certificate) = expired_server().await;
    let closed = format!("http://{}", free_address());
    let service =
        |url: &str| json!({"loadBalancer": {"servers": [{"url": url}], "serversTransport": "own"}});
    let router = |name: &str| json!({"rule": format!("Path(`/{name}`)"), "service": name});
    let dynamic = json!({"http": {
        "serversTransports": {"own": {"rootCAs": [certificate]}},
        "middlewares": {"sso": {"forwardAuth": {"address": closed}}},
        "services": {"port": service(&closed), "old": service(&format!("https://{expired}")), "name": service("http://typo.test")},
        "routers": {
            "port": router("port"), "old": router("old"), "name": router("name"),
            "login": {"rule": "Path(`/login`)", "service": "noop@internal", "middlewares": ["sso"]},
        },
    }});
    let folder = Running::prepare(STARTUP, &[("app.yml", &dynamic.to_string())]);
    std::fs::write(folder.path().join("resolv.conf"), format!("nameserver {resolver}\n")).unwrap();
    let line = "exec unshare --mount /bin/sh -c 'mount --bind resolv.conf /etc/resolv.conf && exec \"$0\" \"$@\"' \"$0\" \"$@\"";
    let running = Running::start_after(folder, line).await;
    running.until("/port", |answer| answer.status == 502).await;
    let mut page = Page::open(&format!("http://{}/dashboard/", running.address("traefik"))).await;
    page.shows("main", "Nothing is wrong").await;
    for (path, cause) in [
        ("/port", "Connection refused"),
        ("/old", "certificate expired at 2020-01-01"),
        ("/name", "Check the spelling of the server's name"),
        ("/login", "The authentication server of sso@file fails"),
    ] {
        for _ in 0..5 {
            get(running.address("web"), path).await.unwrap();
        }
        page.go("problems").await;
        page.shows("main", cause).await;
        page.go("requests").await;
        page.shows(".request-table", path).await;
    }
    page.go("routers").await;
    page.until("document.querySelectorAll('main [aria-label=\"its requests fail\"]').length === 3")
        .await;
}

#[tokio::test]
async fn a_wrong_secret_shows_its_cause() {
    let mut peers = Peers::start("").await;
    let mut page = open(&peers, 0).await;
    peers.kill(&[2]).await;
    let secret = text(&run(&["cluster", "secret"]).await);
    std::fs::write(peers.folder.path().join("secret"), secret).unwrap();
    std::fs::remove_dir_all(peers.home(2).join("data")).unwrap();
    peers.spawn(&[2]).await;
    page.shows("main", "edge-3 has a different cluster secret").await;
    page.go("problems").await;
    page.shows(".problems", "edge-3 has a different cluster secret").await;
}

#[tokio::test]
async fn the_peers_page_creates_a_join_command() {
    let peers = Peers::start("").await;
    let mut page = open(&peers, 0).await;
    page.go("peers").await;
    page.press("main button", "Create a join command").await;
    sign_in(&mut page, &peers.admin).await;
    page.shows("pre.command", "pontoon join pj1_").await;
}

#[tokio::test]
async fn a_token_survives_a_reload_and_is_in_no_storage_of_the_origin() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    page.go("requests").await;
    page.press("main button", "Sign in").await;
    sign_in(&mut page, &peers.read).await;
    page.shows("main", "No requests yet").await;
    page.reload().await;
    page.shows("main", "No requests yet").await;
    assert_eq!(page.look("sessionStorage.length + localStorage.length").await, 0);
    page.press("#rail button", "Sign out").await;
    page.reload().await;
    page.shows("main", "This needs a token").await;
}

#[tokio::test]
async fn live_requests_of_other_peers_stay_text() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    page.go("requests").await;
    page.press("main button", "Sign in").await;
    sign_in(&mut page, &peers.read).await;
    page.shows("main", "No requests yet").await;
    exchange(peers.web(2), "GET", "/<img/src=x>?key=hunter2", &[], b"").await.unwrap();
    page.shows(".request-table", "/%3Cimg/src=x%3E?REDACTED").await;
    assert_eq!(peers.proxied(1, "/all").await, 200);
    page.shows(".request-table", "at edge-2").await;
    assert_eq!(page.look("document.images.length").await, 0);
}

#[tokio::test]
async fn a_domain_a_server_and_https_make_a_site_with_a_redirect() {
    let mut peers = Peers::prepare("").await;
    for peer in ALL {
        let file = peers.home(peer).join("pontoon.yml");
        let startup = std::fs::read_to_string(&file).unwrap();
        let both = "entryPoints:\n  websecure: {address: '127.0.0.1:0'}\n";
        std::fs::write(file, startup.replacen("entryPoints:\n", both, 1)).unwrap();
    }
    peers.spawn(&ALL).await;
    let mut page = open(&peers, 0).await;
    page.go("edit").await;
    page.fill("#domain", "localhost").await;
    page.fill("#service", peers.origin.trim_start_matches("http://")).await;
    page.look("document.querySelector('main input[type=checkbox]').click()").await;
    page.press("main button", "Apply").await;
    sign_in(&mut page, &peers.write).await;
    page.shows(".flow", "localhost").await;
    let redirect = exchange(peers.web(1), "GET", "/cart", &[], b"").await.unwrap();
    assert_eq!(redirect.header("location").as_deref(), Some("https://localhost/cart"));
    let url = format!("https://localhost:{}/cart", peers.entry_point(2, "websecure").port());
    let mut curl = crate::real_peers::program("curl", "curl");
    let curl = curl.args(["-sk", "-o/dev/null", "-w%{http_code}", &url]).output().await.unwrap();
    assert_eq!(text(&curl), "200");
}
