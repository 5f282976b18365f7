//! Earlier releases as peers: `tests/previous` builds their binaries from the history of this repository.

use std::sync::Arc;

use crate::cluster::certificates::{acme_json, certificate};
use crate::cluster::limits::{LOGIN_LIMIT, LONG_TIMEOUT, limited, log_in};
use crate::cluster::missing_peers::{add_cached_route, expect_missing};
use crate::cluster::news::wait_ready;
use crate::cluster::peers::{ALL, Peers, text};
use crate::cluster::rolling::Balancer;
use crate::support::binary;
use crate::support::running::{eventually, input};

/// The variable that names a release's binary, and its feature level.
#[derive(Clone, Copy)]
struct Release {
    variable: &'static str,
    level: u64,
}

/// 0.4.0, commit 013e397.
const PREVIOUS: Release = Release { variable: "PONTOON_TEST_PREVIOUS", level: 6 };
/// 0.3.0, commit b62b4d8.
const LEVEL_5: Release = Release { variable: "PONTOON_TEST_0_3_0", level: 5 };
/// 0.2.0, commit 90f36d9.
const OLDER: Release = Release { variable: "PONTOON_TEST_OLDER", level: 4 };
/// 0.1.0, commit 6fac873.
const OLDEST: Release = Release { variable: "PONTOON_TEST_OLDEST", level: 3 };

async fn cluster_of(release: Release, more: &str) -> Peers {
    let mut peers = Peers::prepare(more).await;
    for peer in &mut peers.all {
        peer.program = input(release.variable);
    }
    peers.spawn(&ALL).await;
    peers.put_service(0).await;
    peers.keep(0, "all").await;
    eventually("the previous level", || async {
        (peers.status(0).await["level"] == release.level).then_some(())
    })
    .await;
    peers
}

fn upgrade(peers: &mut Peers, peer: usize) {
    peers.all[peer].program = binary::path().into();
}

/// Waits until the cluster has the level that every upgraded peer reports as its own.
async fn wait_new_level(peers: &Peers) {
    let level = eventually("the new level", || async {
        let status = peers.status(0).await;
        let is_reached =
            status["peers"].as_array()?.iter().all(|peer| peer["level"] == status["level"]);
        status["level"].as_u64().filter(|_| is_reached)
    })
    .await;
    assert!(level >= PREVIOUS.level, "the level is {level}");
}

async fn make_leader(peers: &Peers, peer: usize) {
    let name = &peers.all[peer].name;
    eventually(&format!("{name} as the leader"), || async {
        let transferred = peers.cli(peer, &["cluster", "transfer", name]).await.status.success();
        (transferred && peers.status(peer).await["leader"] == **name).then_some(())
    })
    .await;
}

/// Kills a peer that the balancer has taken out, and starts it again once the others have written without it.
async fn crash(peers: &mut Peers, balancer: &Arc<Balancer>, peer: usize) {
    balancer.take_out(peer).await;
    peers.kill(&[peer]).await;
    balancer.wait_for_routes(8).await;
    peers.spawn(&[peer]).await;
    wait_ready(peers, peer).await;
    balancer.put_back(peers, peer);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PONTOON_TEST_OLDEST"]
async fn a_rolling_upgrade_with_crashing_leaders_loses_no_write_and_no_request() {
    upgrade_with_crashing_leaders(OLDEST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PONTOON_TEST_OLDER"]
async fn a_rolling_upgrade_from_level_4_loses_no_write_and_no_request() {
    upgrade_with_crashing_leaders(OLDER).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PONTOON_TEST_0_3_0"]
async fn a_rolling_upgrade_from_level_5_loses_no_write_and_no_request() {
    upgrade_with_crashing_leaders(LEVEL_5).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PONTOON_TEST_PREVIOUS"]
async fn a_rolling_upgrade_from_the_previous_release_loses_no_write_and_no_request() {
    upgrade_with_crashing_leaders(PREVIOUS).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_PREVIOUS"]
async fn peers_of_the_previous_release_are_not_missing() {
    let mut peers = cluster_of(PREVIOUS, "").await;
    add_cached_route(&peers).await;
    peers.kill(&[0]).await;
    upgrade(&mut peers, 0);
    peers.spawn(&[0]).await;
    wait_ready(&peers, 0).await;
    expect_missing(&peers, 0, None).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_OLDER"]
async fn no_release_stores_a_placeholder_of_the_other_as_a_secret() {
    let mut peers = cluster_of(OLDER, "").await;
    let headers = r#"{"headers":{"customRequestHeaders":{"X-Key":"hush"}}}"#;
    let token = r#"{"plugin":{"chat-completion":{"token":"hush"}}}"#;
    for (path, body) in [("http/middlewares/a", headers), ("http/middlewares/b", token)] {
        assert_eq!(peers.put(1, path, body).await.status, 201);
    }
    peers.kill(&[0]).await;
    upgrade(&mut peers, 0);
    peers.spawn(&[0]).await;
    peers.write_until_accepted(0, "new").await;
    for (name, from, to, status) in [("a", 0, 1, 422), ("a", 0, 0, 200), ("b", 1, 0, 200)] {
        let path = format!("http/middlewares/{name}");
        let response = eventually("a leader", || async {
            let shown = peers.call(from, "GET", &format!("/api/config/{path}")).await.text();
            shown.contains("hidden:").then_some(())?;
            Some(peers.put(to, &path, &shown).await).filter(|response| response.status < 500)
        })
        .await;
        assert_eq!(response.status, status, "{}", response.text());
        assert!(status != 200 || response.text().contains(r#""changes":[]"#));
    }
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_PREVIOUS"]
async fn a_slow_limit_keeps_its_upper_bound_at_each_step_of_an_upgrade() {
    upgrade_with_a_slow_limit(PREVIOUS).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_0_3_0"]
async fn a_slow_limit_keeps_its_upper_bound_beside_peers_without_checkpoints() {
    upgrade_with_a_slow_limit(LEVEL_5).await;
}

async fn upgrade_with_a_slow_limit(release: Release) {
    let mut peers = cluster_of(release, LONG_TIMEOUT).await;
    limited(&peers, "login", LOGIN_LIMIT, "app").await;
    for upgraded in ALL {
        peers.kill(&[upgraded]).await;
        upgrade(&mut peers, upgraded);
        peers.spawn(&[upgraded]).await;
        wait_ready(&peers, upgraded).await;
        let user = format!("user-{upgraded}");
        let requests = (0..18).map(|number| log_in(&peers, number % 3, &user));
        let responses = futures_util::future::join_all(requests).await;
        let passed = responses.iter().filter(|(status, _)| *status == 200).count();
        assert!((1..=5 + ALL.len()).contains(&passed), "{user}: {responses:?}");
    }
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_OLDER"]
async fn new_peers_relay_beside_one_that_cannot() {
    let mut peers = Peers::prepare("").await;
    peers.all[2].program = input(OLDER.variable);
    peers.spawn(&ALL).await;
    peers.put_service(0).await;
    crate::cluster::owned_servers::add_owned_route(&peers, 0).await;
    peers.keep(0, "all").await;
    peers.wait_proxied(1, "/owned").await;
    for peer in ALL {
        peers.wait_proxied(peer, "/all").await;
    }
}

async fn upgrade_with_crashing_leaders(release: Release) {
    // So few that a peer which was down needs a snapshot, from either release.
    let mut peers = cluster_of(release, "  snapshotThreshold: 3").await;
    let (balancer, _load) = Balancer::start(&peers);
    for upgraded in ALL {
        assert_eq!(peers.status(upgraded).await["level"], release.level);
        make_leader(&peers, upgraded).await;
        upgrade(&mut peers, upgraded);
        crash(&mut peers, &balancer, upgraded).await;
        make_leader(&peers, upgraded).await;
        // First a follower, which is of the earlier release until the last round; then the new leader.
        crash(&mut peers, &balancer, (upgraded + 1) % 3).await;
        crash(&mut peers, &balancer, upgraded).await;
    }
    wait_new_level(&peers).await;
    balancer.wait_for_routes(3).await;
    balancer.assert_nothing_lost(&peers).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_OLDEST"]
async fn a_peer_can_be_downgraded_until_the_level_rises_and_replaced_after_that() {
    downgrade_and_replace(OLDEST).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_PREVIOUS"]
async fn a_peer_can_return_to_the_previous_release_during_an_upgrade() {
    downgrade_and_replace(PREVIOUS).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_0_3_0"]
async fn a_peer_can_return_to_level_5_during_an_upgrade() {
    downgrade_and_replace(LEVEL_5).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_OLDER"]
async fn a_peer_can_return_to_level_4_during_an_upgrade() {
    downgrade_and_replace(OLDER).await;
}

async fn downgrade_and_replace(release: Release) {
    let mut peers = cluster_of(release, "  snapshotThreshold: 3").await;
    let backup = peers.folder.path().join("backup").display().to_string();
    text(&peers.cli(0, &["cluster", "backup", &backup]).await);
    let old_revision = peers.revision(0).await;
    peers.kill(&[0]).await;
    upgrade(&mut peers, 0);
    peers.spawn(&[0]).await;
    for number in 0..8 {
        peers.write_until_accepted(0, &format!("new-{number}")).await;
    }
    peers.kill(&[0]).await;
    peers.all[0].program = input(release.variable);
    peers.spawn(&[0]).await;
    peers.write_until_accepted(0, "back").await;
    peers.wait_proxied(0, "/new-7").await;

    peers.kill(&ALL).await;
    for peer in ALL {
        upgrade(&mut peers, peer);
    }
    peers.spawn(&ALL).await;
    wait_new_level(&peers).await;
    let rollback =
        peers.call(0, "POST", &format!("/api/config/rollback?revision={old_revision}")).await;
    assert_eq!(
        rollback.status,
        200,
        "a revision from before the upgrade stays valid: {}",
        rollback.text()
    );
    text(&peers.cli(0, &["cluster", "restore", "--force", &backup]).await);

    peers.kill(&[2]).await;
    std::fs::remove_dir_all(peers.home(2).join("data")).unwrap();
    peers.spawn(&[2]).await;
    peers.wait_voters(0, &["edge-1", "edge-2", "edge-3"]).await;
    peers.wait_proxied(2, "/all").await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_OLDEST"]
async fn certificates_move_from_documents_to_records_once_all_peers_are_upgraded() {
    let mut peers = cluster_of(OLDEST, "metrics: {prometheus: {}}").await;
    let (file, backup) =
        ["acme.json", "backup"].map(|it| peers.folder.path().join(it).display().to_string()).into();
    let mut served = Vec::new();
    // Through the older release, then through this one in a mixed cluster.
    for (peer, name) in [(0, "old.test"), (0, "mixed.test")] {
        std::fs::write(&file, acme_json(name, 2090)).unwrap();
        text(&peers.cli(peer, &["certificate", "import", &file]).await);
        let one = eventually(name, || certificate(&peers, 2, name)).await;
        served.push((name, one["certFingerprint"].clone()));
        text(&peers.cli(2, &["cluster", "backup", &backup]).await);
        peers.kill(&[peer]).await;
        upgrade(&mut peers, peer);
        peers.spawn(&[peer]).await;
        peers.write_until_accepted(peer, "upgraded").await;
    }
    peers.kill(&[1, 2]).await;
    upgrade(&mut peers, 1);
    upgrade(&mut peers, 2);
    peers.spawn(&[1, 2]).await;
    for is_restored in [false, true] {
        if is_restored {
            text(&peers.cli(0, &["cluster", "restore", "--force", &backup]).await);
        }
        for peer in ALL {
            eventually("two records", || async {
                let metrics = peers.call(peer, "GET", "/metrics").await.text();
                metrics.contains("pontoon_records{kind=\"certificates\"} 2\n").then_some(())
            })
            .await;
            for (name, fingerprint) in &served {
                assert_eq!(
                    certificate(&peers, peer, name).await.unwrap()["certFingerprint"],
                    *fingerprint
                );
            }
        }
    }
}
