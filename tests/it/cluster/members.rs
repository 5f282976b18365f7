//! Peers that come, leave, lose their disks, and survive alone: with the commands that an operator has.

use std::cell::Cell;
use std::fs;

use super::peers::{ALL, Peers, json, router, run, text};
use crate::support::running::{eventually, get};

const THREE: [&str; 3] = ["edge-1", "edge-2", "edge-3"];

/// Writes one object after the other through all peers that are there at the moment, until told to stop. Each is sent until it
/// is accepted; the numbers of the written ones, and how many answers were no success.
async fn write_on(peers: &Peers, stop: &Cell<bool>) -> (u64, u64) {
    let (mut written, mut refused) = (0, 0);
    while !stop.get() {
        let path = format!("http/routers/w{written}");
        let answer = peers.put(0, &path, &router(&format!("/w{written}"), 1)).await;
        match answer.status {
            200 | 201 => written += 1,
            503 | 504 => refused += 1,
            other => panic!("{other} {}", answer.text()),
        }
    }
    (written, refused)
}

#[tokio::test]
async fn a_cluster_grows_to_five_and_shrinks_to_three_while_it_is_written_to() {
    let mut peers = Peers::serving("").await;
    let more = [peers.add("edge-4"), peers.add("edge-5")];
    peers.spawn(&more).await;
    let stop = Cell::new(false);
    let change = async {
        peers.wait_voters(0, &["edge-1", "edge-2", "edge-3", "edge-4", "edge-5"]).await;
        for peer in more {
            peers.wait_proxied(peer, "/all").await;
        }
        text(&peers.cli(3, &["cluster", "transfer", "edge-5"]).await);
        let leader = eventually("the new leader", || async {
            let status = peers.status(0).await;
            (status["leader"] == "edge-5").then_some(())
        });
        leader.await;
        // The leader itself goes, by a command to another peer; the other one leaves by its own.
        text(&peers.cli(1, &["cluster", "remove", "edge-5"]).await);
        let told = text(&peers.cli(3, &["cluster", "leave"]).await);
        assert!(told.contains("edge-4"), "{told}");
        peers.wait_voters(0, &THREE).await;
        stop.set(true);
    };
    let ((written, refused), ()) = tokio::join!(write_on(&peers, &stop), change);
    assert!(written >= 5, "{written}");
    // Only where none was elected for three seconds, which a busy machine may need once for each leader that went.
    assert!(refused <= 2, "{refused}, {written} accepted");
    for number in 0..written {
        let path = format!("/api/config/http/routers/w{number}?consistency=local");
        assert_eq!(peers.call(2, "GET", &path).await.status, 200, "w{number} is lost");
    }
    peers.wait_end(3).await;
    // The removed one serves what it had, and says to load balancers that it should not be asked.
    let removed = eventually("the removed one knows", || async {
        let answer = get(peers.api(4), "/api/ready").await.ok()?;
        (answer.status == 503).then_some(answer)
    });
    assert!(removed.await.text().contains("removed"));
    assert_eq!(peers.proxied(4, "/all").await, 200);
}

#[tokio::test]
async fn a_peer_without_its_disk_comes_back_and_the_last_quorum_stays() {
    let mut peers = Peers::serving("").await;
    peers.kill(&[2]).await;
    fs::remove_dir_all(peers.home(2).join("data")).unwrap();
    let refused = peers.cli(0, &["cluster", "remove", "edge-2"]).await;
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && told.contains("`edge-3`"), "{told}");

    peers.spawn(&[2]).await;
    peers.wait_voters(0, &THREE).await;
    peers.wait_proxied(2, "/all").await;

    // All but one are lost for good.
    peers.keep(2, "last").await;
    let data = peers.home(2).join("data").display().to_string();
    let secret = peers.folder.path().join("secret").display().to_string();
    let recover = ["cluster", "recover", "--dataDir", &data, "--secretFile", &secret];
    let refused = run(&recover).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("stop it first"), "{refused:?}");
    peers.kill(&ALL).await;
    let asked = run(&recover).await;
    let told = String::from_utf8_lossy(&asked.stdout).into_owned();
    assert!(!asked.status.success() && told.contains("edge-1, edge-2"), "{told}");
    assert!(told.contains("nothing was changed"), "{told}");
    text(&run(&[&recover[..], &["--yes"]].concat()).await);
    for peer in [0, 1] {
        fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
    }
    peers.spawn(&ALL).await;
    for peer in ALL {
        peers.wait_voters(peer, &THREE).await;
        peers.wait_proxied(peer, "/last").await;
    }
    let answer = peers.call(1, "GET", "/api/config/http/routers/last").await;
    assert_eq!(json(&answer)["rule"], "PathPrefix(`/last`)");
}

#[tokio::test]
async fn the_secret_is_changed_with_three_rolling_restarts() {
    let mut peers = Peers::serving("").await;
    let file = peers.folder.path().join("secret");
    let old = fs::read_to_string(&file).unwrap().trim().to_owned();
    let new = text(&run(&["cluster", "secret"]).await).trim().to_owned();
    let lines = [format!("{old}\n{new}\n"), format!("{new}\n{old}\n"), format!("{new}\n")];
    for (number, secrets) in lines.iter().enumerate() {
        fs::write(&file, secrets).unwrap();
        for peer in ALL {
            peers.kill(&[peer]).await;
            peers.spawn(&[peer]).await;
            peers.wait_voters((peer + 1) % 3, &THREE).await;
            peers.wait_proxied(peer, "/all").await;
        }
        peers.write_until_accepted(number, &format!("step-{number}")).await;
    }
    for peer in ALL {
        peers.wait_proxied(peer, "/step-0").await;
        assert!(!peers.log(peer).contains("rejected at the peer port"), "{}", peers.log(peer));
    }
}
