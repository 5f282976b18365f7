//! The provider `file` on a cluster: only an edit changes the routes, and a file that differs is shown.

use std::fs;

use serde_json::Value;

use super::peers::{ALL, Peers, text};
use crate::support::running::eventually;

const FILES: &str = "
providers:
  providersThrottleDuration: 20ms
  file: {directory: '{home}/dynamic'}
";

fn write(peers: &Peers, peer: usize, path: &str) {
    let text = format!(
        "
http:
  routers:
    app: {{rule: 'PathPrefix(`{path}`)', service: app}}
  services:
    app: {{loadBalancer: {{servers: [{{url: '{}'}}]}}}}
",
        peers.origin
    );
    // Whole or not at all.
    let folder = peers.home(peer);
    fs::write(folder.join("new"), text).unwrap();
    fs::rename(folder.join("new"), folder.join("dynamic/app.yml")).unwrap();
}

/// The digests of the peers' files, as one of them knows them; none until all are known.
async fn digests(peers: &Peers, asked: usize) -> Option<Vec<String>> {
    let status = peers.status(asked).await;
    let listed = status["peers"].as_array().unwrap();
    let digest = |peer: &Value| Some(peer["files"]["file"].as_str()?.to_owned());
    listed.iter().map(digest).collect()
}

#[tokio::test]
async fn an_edit_is_active_everywhere_and_one_that_differs_is_shown() {
    let mut peers = Peers::start(FILES).await;
    for peer in ALL {
        write(&peers, peer, "/first");
    }
    for peer in ALL {
        peers.wait_proxied(peer, "/first").await;
    }
    let leader = peers.wait_leader(&ALL).await;
    let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
    eventually("equal digests", || async {
        let digests = digests(&peers, one).await?;
        digests.iter().all(|digest| *digest == digests[0]).then_some(())
    })
    .await;

    write(&peers, leader, "/second");
    for peer in ALL {
        peers.wait_proxied(peer, "/second").await;
        assert_eq!(peers.proxied(peer, "/first").await, 404);
    }
    write(&peers, one, "/second");
    write(&peers, other, "/differs");
    for asked in [leader, other] {
        eventually("the digest that differs", || async {
            let digests = digests(&peers, asked).await?;
            let same = digests[leader] == digests[one];
            (same && digests[other] != digests[leader]).then_some(())
        })
        .await;
    }
    assert_eq!(peers.proxied(other, "/differs").await, 404, "it did not have the active version");
    assert_eq!(peers.proxied(other, "/second").await, 200);

    // It asks each peer to read again, and must end none.
    peers.signal("HUP", &ALL);

    // An edit during an election applies once there is a leader.
    peers.kill(&[leader]).await;
    write(&peers, one, "/third");
    write(&peers, other, "/third");
    for peer in [one, other] {
        peers.wait_proxied(peer, "/third").await;
    }
    peers.spawn(&[leader]).await;
    peers.wait_proxied(leader, "/third").await;
    assert_ne!(
        peers.wait_leader(&ALL).await,
        leader,
        "it came back to a cluster that has a leader"
    );
    what_a_new_leader_cannot_read_stays(&mut peers, leader).await;
    a_backup_comes_into_a_cluster_that_has_only_files(&peers).await;
}

#[tokio::test]
async fn an_election_does_not_bring_back_a_replaced_file() {
    let peers = Peers::start(FILES).await;
    for peer in ALL {
        write(&peers, peer, "/old");
    }
    let leader = peers.wait_leader(&ALL).await;
    let stale = (leader + 1) % 3;
    eventually("equal digests", || async {
        let digests = digests(&peers, stale).await?;
        let is_active = peers.proxied(stale, "/old").await == 200;
        (is_active && digests.iter().all(|digest| *digest == digests[0])).then_some(())
    })
    .await;
    write(&peers, leader, "/new");
    write(&peers, 3 - leader - stale, "/new");
    peers.wait_proxied(stale, "/new").await;
    text(&peers.cli(stale, &["cluster", "transfer", &peers.all[stale].name]).await);
    wait_reported(&peers, stale).await;
    assert_eq!(peers.proxied(leader, "/new").await, 200);
    write(&peers, stale, "/newest");
    eventually("the settled difference", || async {
        text(&peers.cli(stale, &["cluster", "publish-files"]).await);
        (peers.proxied(leader, "/newest").await == 200).then_some(())
    })
    .await;
}

/// Waits for the problem, which is listed once the difference has lasted for some seconds.
async fn wait_reported(peers: &Peers, peer: usize) {
    let title = format!("The files of {} differ", peers.all[peer].name);
    eventually("the problem", || async {
        peers.call(peer, "GET", "/api/problems").await.text().contains(&title).then_some(())
    })
    .await;
}

/// Waits until a peer has recorded that its files are the active version.
async fn wait_current(peers: &Peers, peer: usize, path: &str) {
    peers.wait_proxied(peer, path).await;
    eventually("the recorded version", || async {
        let status = peers.status(peer).await;
        let history: Value =
            serde_json::from_slice(&fs::read(peers.home(peer).join("data/files.json")).ok()?)
                .ok()?;
        let differs = status["problems"].as_array()?.iter().any(|it| it["peer"] == status["name"]);
        let base = &history["base"][0];
        (!differs
            && base["isEmpty"] == false
            && base["digest"] == status["peers"][peer]["files"]["file"])
            .then_some(())
    })
    .await;
}

async fn deployed(path: &str) -> Peers {
    let peers = Peers::start(FILES).await;
    for peer in ALL {
        write(&peers, peer, path);
    }
    for peer in ALL {
        wait_current(&peers, peer, path).await;
    }
    peers
}

#[tokio::test]
async fn an_edit_on_a_stopped_peer_counts_and_a_lagging_deploy_does_not() {
    let mut peers = deployed("/one").await;
    peers.kill(&[0]).await;
    write(&peers, 0, "/two");
    peers.spawn(&[0]).await;
    peers.wait_proxied(1, "/two").await;
    peers.wait_proxied(2, "/two").await;
    write(&peers, 0, "/three");
    peers.wait_proxied(1, "/three").await;

    write(&peers, 1, "/two");
    peers.kill(&[0, 1]).await;
    peers.spawn(&[1]).await;
    wait_reported(&peers, 1).await;
    assert_eq!(peers.proxied(1, "/three").await, 200);

    // The late deploy reaches all running peers, which know that it was replaced.
    write(&peers, 2, "/two");
    eventually("equal files", || async {
        let status = peers.status(2).await;
        (status["peers"][1]["files"] == status["peers"][2]["files"]).then_some(())
    })
    .await;
    wait_reported(&peers, 2).await;
    // Nothing signals that a change was not published. It would be within a second.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(peers.proxied(2, "/three").await, 200);

    let backup = peers.folder.path().join("backup").display().to_string();
    text(&peers.cli(1, &["cluster", "backup", &backup]).await);

    // The only peer with the active version is down, and a deploy still applies.
    write(&peers, 1, "/four");
    write(&peers, 2, "/four");
    peers.wait_proxied(1, "/four").await;
    let preview = text(&peers.cli(1, &["cluster", "restore", &backup, "--dry-run"]).await);
    assert!(preview.contains("`file` keeps its own routes: 1 of"), "{preview}");
}

#[tokio::test]
async fn an_emptied_directory_deletes_routes_only_if_all_peers_agree() {
    let peers = deployed("/one").await;
    let leader = peers.wait_leader(&ALL).await;
    let empty =
        |peer: usize| fs::remove_file(peers.home(peer % 3).join("dynamic/app.yml")).unwrap();
    empty(leader);
    wait_reported(&peers, leader).await;
    assert_eq!(peers.proxied(leader, "/one").await, 200);
    empty(leader + 1);
    empty(leader + 2);
    eventually("the deletion", || async {
        (peers.proxied(leader, "/one").await == 404).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_site_goes_with_the_only_copy_of_its_file() {
    let peers = Peers::start(FILES).await;
    for peer in ALL {
        write(&peers, peer, "/trial");
        wait_current(&peers, peer, "/trial").await;
        eventually("all digests", || digests(&peers, peer)).await;
        fs::remove_file(peers.home(peer).join("dynamic/app.yml")).unwrap();
        for asked in ALL {
            eventually("the deletion", || async {
                (peers.proxied(asked, "/trial").await == 404).then_some(())
            })
            .await;
        }
    }
}

/// A host with a mistake in its file, or without it, took the routes of all peers away once it led.
async fn what_a_new_leader_cannot_read_stays(peers: &mut Peers, bad: usize) {
    write(peers, bad, "/third");
    wait_current(peers, bad, "/third").await;
    peers.kill(&[bad]).await;
    let folder = peers.home(bad).join("dynamic");
    fs::write(folder.join("app.yml"), "http: [").unwrap();
    peers.spawn(&[bad]).await;
    let name = peers.all[bad].name.clone();
    eventually("the lead of the one with a mistake", || async {
        let asked = peers.cli(bad, &["cluster", "transfer", &name]).await;
        asked.status.success().then_some(())
    })
    .await;
    eventually("the leader's message", || async {
        peers.log(bad).contains("objects that keep their active version").then_some(())
    })
    .await;
    let other = "http: {routers: {other: {rule: 'PathPrefix(`/other`)', service: app@file}}}";
    fs::write(folder.join("other.yml"), other).unwrap();
    for peer in ALL {
        peers.wait_proxied(peer, "/other").await;
        assert_eq!(peers.proxied(peer, "/third").await, 200, "it stays as it was in force");
    }
    write(peers, bad, "/mended");
    for peer in ALL {
        peers.wait_proxied(peer, "/mended").await;
        assert_eq!(peers.proxied(peer, "/third").await, 404);
    }
}

/// Everybody had to force it, so that nobody was warned of anything.
async fn a_backup_comes_into_a_cluster_that_has_only_files(peers: &Peers) {
    let file = peers.folder.path().join("files.backup").display().to_string();
    text(&peers.cli(0, &["cluster", "backup", &file]).await);
    text(&peers.cli(1, &["cluster", "restore", &file]).await);
    let written = r#"{"stripPrefix":{"prefixes":["/x"]}}"#;
    assert_eq!(peers.put(2, "http/middlewares/written?wait=all", written).await.status, 201);
    let refused = peers.cli(1, &["cluster", "restore", &file]).await;
    assert_eq!(refused.status.code(), Some(1), "what was written would be lost");
}
