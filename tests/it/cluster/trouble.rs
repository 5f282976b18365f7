//! A cluster in trouble says why in the log, in `cluster status`, in the problems and in a metric.

use serde_json::{Value, json as value};

use super::peers::{ALL, Call, Peers, json, run, text};
use crate::support::running::{eventually, free_address};

const METRICS: &str = "metrics: {prometheus: {}}";

fn edit_startup(peers: &Peers, peer: usize, old: &str, new: &str) {
    let file = peers.home(peer).join("pontoon.yml");
    let startup = std::fs::read_to_string(&file).unwrap();
    assert!(startup.contains(old), "{startup}");
    std::fs::write(file, startup.replacen(old, new, 1)).unwrap();
}

/// Gives one peer its own version of a file that the peers share, and restarts it.
async fn restart_with_own(peers: &mut Peers, peer: usize, name: &str, content: &str) {
    peers.kill(&[peer]).await;
    let (shared, own) = (peers.folder.path().join(name), peers.home(peer).join(name));
    std::fs::write(&own, content).unwrap();
    edit_startup(peers, peer, shared.to_str().unwrap(), own.to_str().unwrap());
    if name == "secret" {
        std::fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
    }
    peers.spawn(&[peer]).await;
}

/// Waits until `peer` reports a problem in all four places. Returns whether `cluster status` has succeeded.
async fn reported(peers: &Peers, peer: usize, kind: &str, title: &str) -> bool {
    eventually(format!("`{title}` in the log and the problems"), || async {
        let problems = peers.call(peer, "GET", "/api/problems").await.text();
        (problems.contains(title) && peers.log(peer).contains(title)).then_some(())
    })
    .await;
    let series = format!("pontoon_cluster_problems{{kind=\"{kind}\"}}");
    assert!(peers.metric(peer, &series).await >= 1.0, "{series}");
    let status = peers.cli(peer, &["cluster", "status"]).await;
    assert!(String::from_utf8_lossy(&status.stdout).contains(title), "{status:?}");
    status.status.success()
}

#[tokio::test]
async fn a_lost_quorum() {
    let mut peers = Peers::start(METRICS).await;
    peers.kill(&[1, 2]).await;
    assert!(!reported(&peers, 0, "no_quorum", "The cluster has lost its quorum").await);
    peers.spawn(&[1]).await;
    eventually("the end of it", || async {
        let has_quorum = peers.cli(0, &["cluster", "status"]).await.status.success();
        (has_quorum && peers.log(0).contains("a problem of the cluster has ended")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_wrong_secret_on_both_sides() {
    let mut peers = Peers::start(METRICS).await;
    let secret = text(&run(&["cluster", "secret"]).await);
    restart_with_own(&mut peers, 2, "secret", &secret).await;
    peers.wait_leader(&[0, 1]).await;
    assert!(reported(&peers, 0, "secret", "edge-3 has a different cluster secret").await);
    assert!(!reported(&peers, 2, "not_member", "edge-3 is not in the cluster").await);
    assert!(peers.log(2).contains("different cluster secret"), "{}", peers.log(2));
}

#[tokio::test]
async fn peers_that_differ_in_entry_points_or_tokens() {
    let mut peers = Peers::start(METRICS).await;
    edit_startup(&peers, 2, "entryPoints:\n", "entryPoints:\n  extra: {address: '127.0.0.1:0'}\n");
    let tokens = std::fs::read_to_string(peers.folder.path().join("tokens")).unwrap();
    restart_with_own(&mut peers, 2, "tokens", tokens.lines().next().unwrap()).await;
    peers.wait_leader(&[0, 1]).await;
    assert!(reported(&peers, 0, "entry_points", "edge-3 has other entry points than edge-1").await);
    assert!(reported(&peers, 1, "tokens", "edge-3 accepts other API tokens than edge-2").await);
}

#[tokio::test]
async fn failures_at_one_peer_are_shown_by_the_others_to_holders_of_a_token() {
    let peers = Peers::serving("").await;
    let url = format!("http://{}", free_address());
    let service = value!({"loadBalancer": {"servers": [{"url": url}]}}).to_string();
    assert_eq!(peers.put(0, "http/services/app?wait=all", &service).await.status, 200);
    for _ in 0..5 {
        assert_eq!(peers.proxied(2, "/all").await, 502);
    }
    let path = "/api/requests?status=5xx&limit=2";
    let recent = json(&peers.call(0, "GET", path).await);
    assert_eq!(recent.as_array().unwrap().len(), 2);
    let fields = ["peer", "router", "reason"].map(|field| recent[0][field].as_str().unwrap());
    assert_eq!(fields, ["edge-3", "all@cluster", "connection_refused"]);
    let anonymous = Call { method: "GET", path, token: Some(""), ..Call::default() };
    assert_eq!(peers.send(0, &anonymous).await.status, 401);
    eventually("the problem at another peer", || async {
        peers.call(1, "GET", "/api/problems").await.text().contains("Seen on edge-3").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_history_lists_drains_and_members() {
    let peers = Peers::serving("").await;
    text(&peers.cli(0, &["server", "drain", "app@cluster", &peers.origin]).await);
    let follower = (peers.wait_leader(&ALL).await + 1) % 3;
    text(&peers.cli(0, &["cluster", "demote", &peers.all[follower].name]).await);
    let sources = eventually("the demotion in the history", || async {
        let history = json(&peers.call(1, "GET", "/api/config/history?limit=3").await);
        let sources: Value = history.as_array()?.iter().map(|it| it["source"].clone()).collect();
        (sources[0] == "members").then_some(sources)
    })
    .await;
    assert_eq!(sources, value!(["members", "servers", "cluster"]));
}
