//! Servers that belong to one peer. Scenarios with separate networks are in `real_peers/relay.py`.

use serde_json::json;

use super::peers::{Peers, text};
use crate::support::running::eventually;

/// Adds the route `/owned`, to the test's server on the machine of `owner`.
pub(super) async fn add_owned_route(peers: &Peers, owner: usize) {
    let server = json!({"url": peers.origin, "owner": {"peers": [peers.all[owner].name]}});
    let service = json!({"loadBalancer": {"servers": [server]}});
    let router = json!({"entryPoints": ["web"], "rule": "Path(`/owned`)", "service": "owned"});
    for (path, object) in [("http/services/owned", service), ("http/routers/owned", router)] {
        eventually("an accepted write", || async {
            (peers.put(owner, path, &object.to_string()).await.status < 300).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn the_path_is_shown_and_a_removed_member_loses_it() {
    let peers = Peers::start("").await;
    add_owned_route(&peers, 0).await;
    peers.wait_proxied(2, "/owned").await;
    let path = format!("{}#edge-1 via edge-1", peers.origin);
    let url = "http://localhost/owned";
    let explained = text(&peers.cli(2, &["explain", url, "--entry-point=web"]).await);
    assert!(explained.contains(&path), "{explained}");
    let drained = eventually("the drain", || async {
        Some(peers.cli(0, &["cluster", "drain", "edge-1"]).await).filter(|it| it.status.success())
    })
    .await;
    let warning = String::from_utf8_lossy(&drained.stderr);
    assert!(warning.contains("is reached through it: owned@cluster"), "{warning}");

    eventually("the removal", || async {
        peers.cli(0, &["cluster", "remove", "edge-3"]).await.status.success().then_some(())
    })
    .await;
    eventually("a rejection", || async { (peers.proxied(2, "/owned").await == 503).then_some(()) })
        .await;
    peers.wait_proxied(1, "/owned").await;
}
