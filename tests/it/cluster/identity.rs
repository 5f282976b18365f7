//! Clusters and histories are told apart, even where they share a secret, an address or a backup.

use super::news::wait_ready;
use super::peers::{ALL, Call, Peers, json, router, text};
use crate::support::running::eventually;

async fn cluster_id(peers: &Peers, peer: usize) -> String {
    eventually("a cluster id", || async {
        Some(peers.status(peer).await["id"].as_str()?.to_owned())
    })
    .await
}

/// Three peers that have not started yet, with the secret of `other`.
async fn with_secret_of(other: &Peers) -> Peers {
    let peers = Peers::prepare("").await;
    std::fs::copy(other.folder.path().join("secret"), peers.folder.path().join("secret")).unwrap();
    peers
}

/// Writes the router `all` more often than `revision` says, and checks that the revision never means anything.
async fn assert_never_matches(peers: &Peers, peer: usize, revision: u64) {
    let headers = vec![("If-Match", format!("\"{revision}\""))];
    let (path, body) = ("/api/config/http/routers/all", &router("/stale", 1));
    let stale = Call { method: "PUT", path, headers, body, ..Call::default() };
    for priority in 2..30 {
        let written = peers.put(peer, "http/routers/all", &router("/all", priority)).await;
        assert_eq!(written.status / 100, 2, "{}", written.text());
        assert_eq!(peers.send(peer, &stale).await.status, 412);
    }
    let watch = peers.call(peer, "GET", &format!("/api/config/watch?from={revision}")).await;
    assert_eq!(watch.status, 410, "{}", watch.text());
    let rollback =
        peers.call(peer, "POST", &format!("/api/config/rollback?revision={revision}")).await;
    assert_eq!(rollback.status, 404, "{}", rollback.text());
}

#[tokio::test]
async fn revisions_of_another_cluster_match_nothing_and_a_restore_continues_above_them() {
    let mut old = Peers::serving("").await;
    let old_id = cluster_id(&old, 0).await;
    let backup = old.folder.path().join("backup").display().to_string();
    text(&old.cli(0, &["cluster", "backup", &backup]).await);
    let lost = old.write_until_accepted(0, "all").await;
    old.kill(&ALL).await;

    let mut new = with_secret_of(&old).await;
    new.spawn(&ALL).await;
    let founded = cluster_id(&new, 0).await;
    assert_ne!(founded, old_id);
    new.put_service(0).await;
    assert_never_matches(&new, 0, lost).await;

    // A peer that misses the restore is still a member.
    new.kill(&[2]).await;
    new.write_until_accepted(0, "before").await;
    text(&new.cli(0, &["cluster", "restore", "--force", &backup]).await);
    let restored = cluster_id(&new, 0).await;
    assert_ne!(restored, founded);
    assert!(new.revision(0).await > lost);
    assert_never_matches(&new, 1, lost).await;
    new.spawn(&[2]).await;
    eventually("one id and one hash", || async {
        let (there, here) = (new.status(2).await, new.status(0).await);
        (there["id"] == *restored && there["hash"].is_string() && there["hash"] == here["hash"])
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn recover_renews_the_cluster_id_and_skips_the_revisions_that_were_lost() {
    let mut peers = Peers::serving("").await;
    let before = cluster_id(&peers, 0).await;
    peers.keep(0, "all").await;
    peers.kill(&[0]).await;
    peers.write_until_accepted(1, "other").await;
    let lost = peers.write_until_accepted(1, "all").await;
    peers.kill(&[1, 2]).await;
    let (data, secret) = (peers.home(0).join("data"), peers.folder.path().join("secret"));
    let (data, secret) =
        (format!("--dataDir={}", data.display()), format!("--secretFile={}", secret.display()));
    text(&super::peers::run(&["cluster", "recover", "--yes", &data, &secret]).await);
    peers.spawn(&[0]).await;
    peers.wait_leader(&[0]).await;
    assert_ne!(cluster_id(&peers, 0).await[..16], before[..16]);
    assert_never_matches(&peers, 0, lost).await;
}

#[tokio::test]
async fn another_cluster_with_the_same_secret_removes_nobody() {
    let mut peers = Peers::serving("").await;
    cluster_id(&peers, 0).await;
    peers.keep(0, "all").await;
    peers.kill(&[1, 2]).await;
    // One of its peers listens where a dead peer of the first cluster did.
    let mut other = with_secret_of(&peers).await;
    for peer in ALL {
        let file = other.home(peer).join("pontoon.yml");
        let startup = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, startup.replace(&other.all[2].address, &peers.all[2].address))
            .unwrap();
    }
    peers.kill(&[0]).await;
    other.spawn(&ALL).await;
    cluster_id(&other, 2).await;
    peers.spawn(&[0]).await;
    let told = "has the same secret, but belongs to another cluster";
    crate::support::running::within(std::time::Duration::from_mins(2), told, || async {
        peers.log(0).contains(told).then_some(())
    })
    .await;
    peers.spawn(&[1]).await;
    peers.write_until_accepted(0, "after").await;
    wait_ready(&peers, 0).await;
    let routers = json(&other.call(2, "GET", "/api/config").await);
    assert!(routers["http"]["routers"]["after"].is_null(), "{routers}");
}
