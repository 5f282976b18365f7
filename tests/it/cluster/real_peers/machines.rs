//! Peers on machines with a wrong clock (libfaketime) or a disk that hangs (strace).

use std::os::unix::fs::PermissionsExt;

use tokio::process::{Child, Command};

use crate::cluster::news::{wait_ready, wait_trouble};
use crate::cluster::peers::{ALL, Peers, json, router};
use crate::real_peers::acme_renewal::clock;
use crate::support::binary;
use crate::support::running::eventually;

#[tokio::test]
async fn a_peer_with_a_wrong_clock_reports_it_and_does_not_lead() {
    let mut peers = Peers::serving("metrics: {prometheus: {}}").await;
    let wrong = (peers.wait_leader(&ALL).await + 1) % 3;
    let (name, other) = (peers.all[wrong].name.clone(), (wrong + 1) % 3);
    let variables: Vec<String> =
        clock("+70d").iter().map(|(name, value)| format!("{name}='{value}'")).collect();
    let script = format!("#!/bin/sh\n{} exec '{}' \"$@\"\n", variables.join(" "), binary::path());
    let program = peers.folder.path().join("program");
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    peers.kill(&[wrong]).await;
    peers.all[wrong].program = program;
    peers.spawn(&[wrong]).await;

    eventually("the problem, at another peer", || async {
        let problems = json(&peers.call(other, "GET", "/api/problems").await).to_string();
        problems.contains(&format!("The clock of {name} is wrong")).then_some(())
    })
    .await;
    let days = peers.metric(wrong, "pontoon_cluster_clock_skew_seconds").await / 86_400.0;
    assert!((days - 70.0).abs() < 0.001, "{days}");
    assert!(peers.log(wrong).contains("this peer's clock differs from the other voters'"));
    wait_ready(&peers, wrong).await;
    let refused = peers.cli(other, &["cluster", "transfer", &name]).await;
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && reason.contains("cannot lead: its clock is"), "{reason}");

    // Only the peer with the wrong clock has the last write, so it has to be elected once.
    let leader = peers.wait_leader(&ALL).await;
    let third = 3 - leader - wrong;
    peers.kill(&[third]).await;
    peers.write_until_accepted(leader, "last").await;
    peers.kill(&[leader]).await;
    peers.spawn(&[third]).await;
    peers.write_until_accepted(third, "after").await;
    eventually("a leader with a right clock", || async {
        (peers.status(third).await["leader"] == *peers.all[third].name).then_some(())
    })
    .await;
    assert!(!peers.log(wrong).contains("starting the leader's work"), "{}", peers.log(wrong));
}

/// Every sync of the peer's log takes a minute while the result lives.
async fn hang_disk(peers: &Peers, peer: usize) -> Child {
    let id = peers.all[peer].process();
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-qq",
        "-o/dev/null",
        "-etrace=fdatasync",
        "-einject=fdatasync:delay_enter=60000000",
    ]);
    let strace = strace.arg(format!("-p{id}")).kill_on_drop(true).spawn().unwrap();
    eventually("all threads traced", || async {
        let mut threads = std::fs::read_dir(format!("/proc/{id}/task")).ok()?;
        let status =
            |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("status"));
        threads
            .all(|thread| thread.and_then(status).is_ok_and(|it| !it.contains("TracerPid:\t0\n")))
            .then_some(())
    })
    .await;
    strace
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_is_replaced_and_a_write_in_flight_follows() {
    let mut peers = Peers::prepare("").await;
    for peer in ALL {
        let file = peers.home(peer).join("pontoon.yml");
        let startup = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, startup.replace("requestTimeout: 3s", "requestTimeout: 30s")).unwrap();
    }
    peers.spawn(&ALL).await;
    peers.put_service(0).await;
    let leader = peers.wait_leader(&ALL).await;
    let follower = (leader + 1) % 3;
    let mut strace = hang_disk(&peers, leader).await;
    let written = peers.put(follower, "http/routers/moved", &router("/moved", 1)).await;
    assert_eq!(written.status, 201, "{}", written.text());
    assert_ne!(peers.status(follower).await["leader"], *peers.all[leader].name);
    wait_trouble(&peers, leader, "a write to its disk is stalled").await;

    strace.kill().await.unwrap();
    peers.wait_proxied(leader, "/moved").await;
    wait_ready(&peers, leader).await;
}
