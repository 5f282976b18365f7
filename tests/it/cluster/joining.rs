//! `pontoon join` against running peers. `edge/first_site.py` follows the tutorial from `cluster init` on.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::process::Command;

use super::peers::{ALL, Peers, peer_addresses, run, text};
use crate::support::binary;
use crate::support::running::eventually;

async fn token(peers: &Peers, options: &[&str]) -> String {
    let printed = text(&peers.cli(0, &[&["cluster", "token"], options].concat()).await);
    printed.trim().strip_prefix("pontoon join ").unwrap().to_owned()
}

/// Returns the directory of the machine `name`, and the result of the command.
async fn join(peers: &Peers, name: &str, token: &str) -> (PathBuf, Output) {
    let (directory, address) = (peers.folder.path().join(name), peer_addresses(1).remove(0));
    let options = ["--name", name, "--advertise", &address, "--dir", directory.to_str().unwrap()];
    let output = run(&[&["join", token], &options[..]].concat()).await;
    (directory, output)
}

async fn assert_rejected(peers: &Peers, token: &str, reason: &str) {
    let (directory, output) = join(peers, "rejected", token).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    assert!(!directory.exists(), "nothing is written");
}

#[tokio::test]
async fn a_machine_joins_with_a_token_although_its_issuer_is_down() {
    let mut peers = Peers::serving("").await;
    let token = token(&peers, &[]).await;
    peers.kill(&[0]).await;
    peers.wait_leader(&[1, 2]).await;
    let (directory, output) = join(&peers, "edge-4", &token).await;
    assert!(text(&output).contains("pontoon --configFile="));
    for name in ["secret", "tokens", "pontoon.yml", "data"] {
        let mode = directory.join(name).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{name}");
    }
    peers.spawn(&[0]).await;
    let _joined = Command::new(binary::path())
        .arg(format!("--configFile={}/pontoon.yml", directory.display()))
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    peers.wait_voters(1, &["edge-1", "edge-2", "edge-3", "edge-4"]).await;
    assert_rejected(&peers, &token, "already been used, by edge-4").await;
}

#[tokio::test]
async fn of_machines_that_race_for_a_token_only_as_many_join_as_it_allows() {
    let peers = Peers::start("").await;
    let token = token(&peers, &["--uses=2"]).await;
    let results = join_all(["a", "b", "c", "d", "e"].map(|name| join(&peers, name, &token))).await;
    assert_eq!(results.iter().filter(|(_, output)| output.status.success()).count(), 2);
    assert_eq!(results.iter().filter(|(directory, _)| directory.exists()).count(), 2);
}

#[tokio::test]
async fn a_wrong_token_changes_nothing() {
    let peers = Peers::start("").await;
    let (good, short) = (token(&peers, &[]).await, token(&peers, &["--ttl=1s"]).await);
    assert_rejected(&peers, "hello", "join token").await;
    assert_rejected(&peers, &good[..good.len() / 2], "join token").await;

    // A token of another cluster, which names a peer of this one.
    let other = peers.folder.path().join("other").display().to_string();
    let init = ["cluster", "init", "--advertise", &peers.all[0].address, "--dir", &other];
    let printed = text(&run(&init).await);
    let foreign = printed.split_whitespace().find(|word| word.starts_with("pj1_")).unwrap();
    assert_rejected(&peers, foreign, &peers.all[0].address).await;

    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_rejected(&peers, &short, "has expired").await;
    text(&join(&peers, "edge-4", &good).await.1);
}

#[tokio::test]
async fn a_restore_makes_no_used_token_valid_again() {
    let peers = Peers::start("").await;
    let token = token(&peers, &["--uses=2"]).await;
    let backup = |name: &str| format!("{}/before-{name}", peers.folder.path().display());
    for name in ["a", "b"] {
        text(&peers.cli(0, &["cluster", "backup", &backup(name)]).await);
        text(&join(&peers, name, &token).await.1);
    }
    for name in ["a", "b"] {
        text(&peers.cli(0, &["cluster", "restore", "--force", &backup(name)]).await);
        assert_rejected(&peers, &token, "already been used, by a, b").await;
    }
}

#[tokio::test]
async fn a_join_brings_the_route_files_and_a_failed_one_keeps_its_token() {
    let mut peers = Peers::prepare("providers: {file: {directory: dynamic}}").await;
    let routes = "http: {middlewares: {staff: {basicAuth: {usersFile: users}}}}";
    for peer in ALL {
        std::fs::write(peers.home(peer).join("dynamic/site.yml"), routes).unwrap();
        std::fs::write(peers.home(peer).join("users"), "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n")
            .unwrap();
    }
    peers.spawn(&ALL).await;
    peers.put_service(0).await;
    let token = token(&peers, &[]).await;

    let blocked = peers.folder.path().join("blocked");
    std::fs::create_dir(&blocked).unwrap();
    std::fs::write(blocked.join("dynamic"), "not a directory").unwrap();
    let (_, failed) = join(&peers, "blocked", &token).await;
    assert!(
        String::from_utf8_lossy(&failed.stderr).contains("the token is still valid"),
        "{failed:?}"
    );

    let (directory, output) = join(&peers, "edge-4", &token).await;
    text(&output);
    for name in ["dynamic/site.yml", "users"] {
        assert_eq!(
            std::fs::read(directory.join(name)).unwrap(),
            std::fs::read(peers.home(0).join(name)).unwrap()
        );
    }
}

#[tokio::test]
async fn a_machine_with_the_address_of_a_lost_peer_replaces_it() {
    let mut peers = Peers::serving("").await;
    let token = token(&peers, &[]).await;
    peers.kill(&[2]).await;
    peers.wait_leader(&[0, 1]).await;
    eventually("the loss", || async {
        (peers.status(0).await["faultTolerance"] == 0).then_some(())
    })
    .await;
    let directory = peers.folder.path().join("rebuilt").display().to_string();
    let command = ["join", &token, "--advertise", &peers.all[2].address, "--dir", &directory];
    let renamed = run(&[&command[..], &["--name", "edge-4"]].concat()).await;
    assert!(String::from_utf8_lossy(&renamed.stderr).contains("--name edge-3"), "{renamed:?}");
    assert!(text(&run(&command).await).contains("It joins as edge-3,"));
}

#[tokio::test]
async fn a_peer_that_has_only_just_gone_silent_is_replaced() {
    let peers = Peers::serving("").await;
    let token = token(&peers, &[]).await;
    let victim = if peers.wait_leader(&ALL).await == 2 { 1 } else { 2 };
    let name = format!("edge-{}", victim + 1);
    let directory = peers.folder.path().join("rebuilt").display().to_string();
    let address = peer_addresses(1).remove(0);
    let command = ["join", &token, "--name", &name, "--advertise", &address, "--dir", &directory];
    let rejected = run(&command).await;
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("a running peer"), "{rejected:?}");
    peers.signal("STOP", &[victim]);
    let output = run(&command).await;
    assert!(text(&output).contains(&format!("It joins as {name},")), "{output:?}");
}
