//! The previous release as a peer: `tests/previous` builds its binary from the history of this repository.

use crate::cluster::peers::{ALL, Peers};
use crate::support::running::{eventually, input};

#[tokio::test]
#[ignore = "needs PONTOON_TEST_PREVIOUS"]
async fn a_cluster_is_updated_peer_by_peer_without_losing_anything() {
    let previous = input("PONTOON_TEST_PREVIOUS");
    let mut peers = Peers::prepare("").await;
    let new = std::mem::replace(&mut peers.all[0].program, previous.clone());
    peers.all[1].program.clone_from(&previous);
    peers.all[2].program.clone_from(&previous);
    peers.spawn(&ALL).await;
    peers.wait_leader(&ALL).await;
    let origin = peers.origin.clone();
    let service = format!(r#"{{"loadBalancer":{{"servers":[{{"url":"{origin}"}}]}}}}"#);
    assert_eq!(peers.put(0, "http/services/app", &service).await.status, 201);
    for updated in ALL {
        peers.kill(&[updated]).await;
        peers.all[updated].program.clone_from(&new);
        peers.spawn(&[updated]).await;
        // Through the one that is new, and through one that is old, or was the last.
        for peer in [updated, (updated + 1) % 3] {
            peers.write_until_accepted(peer, &format!("by-{updated}-{peer}")).await;
        }
        let status = peers.status(updated).await;
        if updated < 2 {
            assert_eq!(status["level"], 2, "{status}");
        }
    }
    eventually("the new level", || async { (peers.status(0).await["level"] == 3).then_some(()) })
        .await;
    for updated in ALL {
        for peer in [updated, (updated + 1) % 3] {
            for asked in ALL {
                peers.wait_proxied(asked, &format!("/by-{updated}-{peer}")).await;
            }
        }
    }
    // A new peer takes the place of one that began with the previous release.
    peers.kill(&[2]).await;
    std::fs::remove_dir_all(peers.home(2).join("data")).unwrap();
    peers.spawn(&[2]).await;
    peers.wait_voters(0, &["edge-1", "edge-2", "edge-3"]).await;
}
