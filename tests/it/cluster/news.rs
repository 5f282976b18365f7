//! A peer that does not have the news of its cluster says so, and hears them as soon as it can.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json as value};

use super::peers::{ALL, Call, Peers, exchange, json, router, text};
use crate::support::binary;
use crate::support::running::{Answer, eventually};

/// Routers of a document that takes a while to compile.
const MANY: usize = 2000;

async fn ready(peers: &Peers, peer: usize) -> Answer {
    exchange(peers.api(peer), "GET", "/ready", &[], b"").await.unwrap()
}

pub(crate) async fn wait_ready(peers: &Peers, peer: usize) {
    let is_ready = || async { (ready(peers, peer).await.status == 200).then_some(()) };
    eventually("the peer is ready", is_ready).await;
}

/// Waits until a peer is not ready, and `/ready` there names the reason.
pub(crate) async fn wait_trouble(peers: &Peers, peer: usize, reason: &str) {
    eventually(reason, || async {
        let answer = ready(peers, peer).await;
        (answer.status == 503 && answer.text().contains(reason)).then_some(())
    })
    .await;
}

/// What another peer knows of it, and its own metric.
async fn wait_for_trouble(peers: &Peers, asked: usize, peer: usize, trouble: Option<&str>) {
    eventually("the others know", || async {
        let status = peers.status(asked).await;
        let told = &status["peers"][peer];
        let same = match trouble {
            Some(trouble) => told["trouble"].as_str()?.contains(trouble) && told["ready"] == false,
            None => told["trouble"].is_null() && told["ready"] == true,
        };
        same.then_some(())
    })
    .await;
    let metrics = exchange(peers.api(peer), "GET", "/metrics", &[], b"").await.unwrap().text();
    let line = format!("pontoon_cluster_failed {}", u8::from(trouble.is_some()));
    assert!(metrics.lines().any(|found| found == line), "{metrics}");
}

/// Routers that had come while a peer was down answered 404 there for a while, though it said that it was ready.
#[tokio::test]
async fn a_restarted_peer_is_ready_when_it_has_what_is_newest() {
    let mut peers = Peers::serving("").await;
    peers.kill(&[2]).await;
    let one = |number: usize| {
        let rule = format!("PathPrefix(`/many-{number}/`)");
        (format!("many-{number}"), value!({"entryPoints": ["web"], "rule": rule, "service": "app"}))
    };
    let many: Value = (0..MANY).map(one).collect();
    let body = value!({"http": {"routers": many}}).to_string();
    let call = Call { method: "PATCH", path: "/api/config", body: &body, ..Call::default() };
    let answer = peers.send(0, &call).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    peers.spawn(&[2]).await;
    wait_ready(&peers, 2).await;
    assert_eq!(peers.proxied(2, &format!("/many-{}/", MANY - 1)).await, 200);
    // Alone it has nobody to ask, and serves.
    peers.kill(&ALL).await;
    peers.spawn(&[2]).await;
    assert_eq!(ready(&peers, 2).await.status, 503, "it looks for a leader first");
    wait_ready(&peers, 2).await;
}

/// Starts three peers, of which the last survives [`limit_file_size`].
pub(super) async fn peers_with_a_limitable_disk() -> Peers {
    let mut peers = Peers::prepare("metrics: {prometheus: {}}").await;
    let program = peers.folder.path().join("program");
    let lines = format!("#!/bin/sh\ntrap '' XFSZ\nexec '{}' \"$@\"\n", binary::path());
    std::fs::write(&program, lines).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    peers.all[2].program = program;
    peers.spawn(&ALL).await;
    peers.wait_formed().await;
    wait_ready(&peers, 2).await;
    peers
}

/// Limits the size of the last peer's files. With "0", its disk accepts no writes.
pub(super) fn limit_file_size(peers: &Peers, bytes: &str) {
    let mut limited = Command::new("prlimit");
    limited.arg(format!("--fsize={bytes}:"));
    limited.args(["--pid", &peers.all[2].process().to_string()]);
    assert!(limited.status().unwrap().success());
}

/// After a full disk a peer heard no news until somebody restarted it, and said that it was ready all the time.
#[tokio::test]
async fn a_peer_without_room_says_so_and_catches_up_when_there_is_some() {
    let peers = peers_with_a_limitable_disk().await;
    limit_file_size(&peers, "0");
    let service = format!(r#"{{"loadBalancer":{{"servers":[{{"url":"{}"}}]}}}}"#, peers.origin);
    eventually("a write without it", || async {
        (peers.put(0, "http/services/app", &service).await.status / 100 == 2).then_some(())
    })
    .await;
    peers.write_until_accepted(0, "later").await;
    wait_trouble(&peers, 2, "no updates until there is free space on its disk").await;
    wait_for_trouble(&peers, 0, 2, Some("no updates until there is free space")).await;
    let shown = text(&peers.cli(1, &["cluster", "status"]).await);
    assert!(shown.contains("edge-3: it receives no updates until there is free space"), "{shown}");
    let own_view = || async { peers.status(2).await["leader"].is_null().then_some(()) };
    eventually("the failed peer knows no leader", own_view).await;
    // Longer than the grace period of `no_leader`.
    for _ in 0..10 {
        let problems = peers.call(0, "GET", "/api/problems").await.text();
        assert!(!problems.contains("The cluster has no leader"), "{problems}");
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    limit_file_size(&peers, "unlimited");
    peers.wait_proxied(2, "/later").await;
    wait_ready(&peers, 2).await;
    wait_for_trouble(&peers, 1, 2, None).await;
}

fn copy(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

/// Two peers were put back from old copies, and went on without the newer writes. The third one, which had them, broke: it said
/// that it was ready, and served the lost configuration.
#[tokio::test]
async fn a_peer_whose_writes_the_others_have_lost_says_so_and_keeps_them() {
    let mut peers = Peers::serving("metrics: {prometheus: {}}").await;
    for old in [0, 1] {
        peers.kill(&[old]).await;
        let home = peers.home(old).to_owned();
        copy(&home.join("data"), &home.join("old"));
        peers.spawn(&[old]).await;
        wait_ready(&peers, old).await;
    }
    for number in 0..20 {
        peers.write_until_accepted(0, &format!("lost-{number}")).await;
    }
    peers.wait_proxied(2, "/lost-19").await;
    peers.kill(&ALL).await;
    for old in [0, 1] {
        let home = peers.home(old).to_owned();
        copy(&home.join("old"), &home.join("data"));
    }
    peers.spawn(&[0, 1]).await;
    peers.write_until_accepted(0, "after").await;
    for _ in 0..2 {
        peers.spawn(&[2]).await;
        wait_trouble(&peers, 2, "writes that the cluster has lost").await;
        wait_for_trouble(&peers, 0, 2, Some("writes that the cluster has lost")).await;
        assert_eq!(
            (peers.proxied(2, "/lost-19").await, peers.proxied(2, "/after").await),
            (200, 404)
        );
        assert_eq!(
            (peers.proxied(0, "/lost-19").await, peers.proxied(0, "/after").await),
            (404, 200)
        );
        assert!(!peers.log(2).contains("panicked"), "{}", peers.log(2));
        peers.write_until_accepted(1, "after").await;
        peers.kill(&[2]).await;
    }
    // As it says: with an empty data directory it is one of them again.
    std::fs::remove_dir_all(peers.home(2).join("data")).unwrap();
    peers.spawn(&[2]).await;
    peers.wait_proxied(2, "/after").await;
    wait_ready(&peers, 2).await;
    assert_eq!(peers.proxied(2, "/lost-19").await, 404);
}

/// A thousand changes of any provider pushed out what people had written: nobody could go back any more.
#[tokio::test]
async fn people_can_go_back_whatever_providers_do() {
    let peers =
        Peers::serving("providers: {providersThrottleDuration: 1ms, rest: {insecure: true}}").await;
    let leader = peers.wait_leader(&ALL).await;
    let old = json(&peers.put(leader, "http/routers/mine", &router("/old", 1)).await);
    peers.put(leader, "http/routers/mine", &router("/new", 1)).await;
    for priority in 1..=1001 {
        let rule =
            value!({"rule": "Host(`r.test`)", "service": "app@cluster", "priority": priority});
        let body = value!({"http": {"routers": {"r": rule}}}).to_string();
        let path = "/api/providers/rest";
        let answer = exchange(peers.api(leader), "PUT", path, &[], body.as_bytes()).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    let history = json(&peers.call(leader, "GET", "/api/config/history?source=cluster").await);
    assert_eq!(history[1]["revision"], old["revision"], "{history}");
    let path = format!("/api/config/rollback?revision={}&wait=all", old["revision"]);
    let answer = peers.call(leader, "POST", &path).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(peers.proxied(leader, "/old").await, 200);
}

/// A large document that was put again and again, as it was, filled disk and memory.
#[tokio::test]
async fn the_same_document_again_costs_nothing() {
    let peers = Peers::serving("").await;
    let document = peers.call(0, "GET", "/api/config").await;
    let revision = document.header("etag");
    let committed = async || peers.status(0).await["committed"].as_u64().unwrap();
    let before = committed().await;
    for key in [None; 30].into_iter().chain([Some("again")]) {
        let headers = key.map(|key| ("Idempotency-Key", key.to_owned())).into_iter().collect();
        let body = document.text();
        let call = Call { method: "PUT", path: "/api/config", headers, body: &body, token: None };
        let answer = peers.send(0, &call).await;
        assert_eq!((answer.status, &json(&answer)["changes"]), (200, &value!([])));
        assert_eq!(answer.header("etag"), revision);
    }
    // The leader may have had something else to write.
    assert!(committed().await < before + 10, "the log heard nothing of it");
}
