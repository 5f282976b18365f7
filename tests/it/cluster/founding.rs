//! What a machine is to its cluster does not change when it loses its disk.

use std::fs;

use super::peers::{ALL, Peers, run, text};
use crate::support::running::eventually;

const NAMES: [&str; 3] = ["edge-1", "edge-2", "edge-3"];

/// Replaces `initialPeers` or `join`, with which the startup configuration ends.
fn set_peers(peers: &Peers, peer: usize, option: &str) -> String {
    let path = peers.home(peer).join("pontoon.yml");
    let startup = fs::read_to_string(&path).unwrap();
    let end = startup.find("initialPeers:").or_else(|| startup.find("join:")).unwrap();
    fs::write(&path, format!("{}{option}\n", &startup[..end])).unwrap();
    path.display().to_string()
}

async fn lose_disk(peers: &mut Peers, peer: usize) {
    peers.kill(&[peer]).await;
    fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
    peers.spawn(&[peer]).await;
}

async fn wait_unready(peers: &Peers, peer: usize, reason: &str) {
    eventually(reason, || async {
        let response = peers.call(peer, "GET", "/ready").await;
        (response.status == 503 && response.text().contains(reason)).then_some(())
    })
    .await;
}

async fn wait_level(peers: &Peers, level: u32) {
    eventually("the feature level", || async {
        (peers.status(0).await["level"] == level).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_founder_rejoins_after_losing_its_disk_and_founds_again_only_when_told() {
    let mut peers = Peers::serving("").await;
    // As `pontoon cluster init` writes it.
    let startup = set_peers(&peers, 0, &format!("join: ['{}']", peers.all[0].address));
    lose_disk(&mut peers, 0).await;
    peers.wait_proxied(0, "/all").await;
    peers.wait_voters(1, &NAMES).await;

    peers.kill(&[1, 2]).await;
    lose_disk(&mut peers, 0).await;
    wait_unready(&peers, 0, "pontoon cluster found").await;
    text(&run(&["cluster", "found", "--configFile", &startup]).await);
    peers.wait_voters(0, &["edge-1"]).await;
    eventually("the end of the permission", || async {
        (!peers.home(0).join("data/found").exists()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_peer_that_has_founded_a_second_cluster_says_how_to_rejoin() {
    let mut peers = Peers::serving("").await;
    set_peers(&peers, 0, &format!("initialPeers: {{edge-1: '{}'}}", peers.all[0].address));
    lose_disk(&mut peers, 0).await;
    wait_unready(&peers, 0, "founded a second cluster").await;
    let advice = peers.call(0, "GET", "/ready").await.text();
    set_peers(&peers, 0, advice.split('`').find(|part| part.starts_with("join:")).unwrap());
    lose_disk(&mut peers, 0).await;
    peers.wait_proxied(0, "/all").await;
}

#[tokio::test]
async fn demotion_and_removal_outlast_the_disk() {
    let mut peers = Peers::serving("").await;
    wait_level(&peers, pontoon_cluster::level::CURRENT).await;
    text(&peers.cli(0, &["cluster", "demote", "edge-3"]).await);
    lose_disk(&mut peers, 2).await;
    let status = eventually("its admission", || async {
        Some(peers.status(2).await).filter(|status| status["quorum"] == true)
    })
    .await;
    assert_eq!(
        (&status["peers"][2]["role"], &status["faultTolerance"]),
        (&"learner".into(), &0.into())
    );

    text(&peers.cli(0, &["cluster", "remove", "edge-3"]).await);
    wait_unready(&peers, 2, "removed").await;
    assert!(!peers.cli(2, &["cluster", "token"]).await.status.success());
    lose_disk(&mut peers, 2).await;
    wait_unready(&peers, 2, "removed").await;
    text(&peers.cli(2, &["cluster", "join"]).await);
    peers.wait_voters(0, &NAMES).await;
}

#[tokio::test]
async fn one_peer_can_hold_the_feature_level() {
    let mut peers = Peers::prepare("").await;
    let path = peers.home(1).join("pontoon.yml");
    let startup = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{startup}  holdLevel: 4\n")).unwrap();
    peers.spawn(&ALL).await;
    wait_level(&peers, 4).await;
    peers.put_service(0).await;
    peers.wait_formed().await;
    let status = text(&peers.cli(1, &["cluster", "status"]).await);
    assert!(status.contains("feature level 4, held at 4 by edge-2"), "{status}");
    let refused = peers.call(0, "PUT", "/api/sets/shop").await;
    assert!(refused.text().contains("sets need feature level 5"), "{}", refused.text());

    peers.kill(&[1]).await;
    fs::write(&path, startup).unwrap();
    peers.spawn(&[1]).await;
    wait_level(&peers, pontoon_cluster::level::CURRENT).await;
}
