//! A backup is complete and current or fails, and a restore undoes no revocation.

use std::fs;

use serde_json::{Value, json};

use super::peers::{ALL, Call, Peers, json as body, run, text};
use crate::support::running::eventually;

fn path(peers: &Peers, name: &str) -> String {
    peers.folder.path().join(name).display().to_string()
}

async fn inspect(peers: &Peers, file: &str) -> Value {
    let output =
        run(&["cluster", "inspect", file, "--json", "--secretFile", &path(peers, "secret")]).await;
    serde_json::from_str(&text(&output)).unwrap()
}

async fn create_token(peers: &Peers, name: &str) -> String {
    let wanted = json!({"name": name, "role": "admin"}).to_string();
    let call = Call {
        method: "POST",
        path: "/api/tokens",
        body: &wanted,
        token: Some(&peers.admin),
        ..Call::default()
    };
    body(&peers.send(0, &call).await)["token"].as_str().unwrap().to_owned()
}

async fn accepts(peers: &Peers, token: &str) -> bool {
    let call = Call { method: "GET", path: "/api/tokens", token: Some(token), ..Call::default() };
    peers.send(0, &call).await.status == 200
}

#[tokio::test]
async fn a_restore_keeps_revocations_and_lists_the_credentials_that_it_brings() {
    let mut peers = Peers::serving("").await;
    let (file, old) = (path(&peers, "backup"), create_token(&peers, "old").await);
    text(&peers.cli(0, &["ai", "key", "create", "leaked"]).await);
    text(&peers.cli(0, &["ban", "add", "203.0.113.7"]).await);
    text(&peers.cli(1, &["cluster", "backup", &file]).await);
    let new = create_token(&peers, "new").await;
    text(&peers.cli(0, &["token", "revoke", "old"]).await);
    text(&peers.cli(0, &["ai", "key", "revoke", "leaked"]).await);
    text(&peers.cli(0, &["ban", "add", "203.0.113.9"]).await);
    text(&peers.cli(0, &["ban", "remove", "203.0.113.7"]).await);
    peers.keep(0, "later").await;

    let preview = text(&peers.cli(0, &["cluster", "restore", &file, "--dry-run"]).await);
    for line in [
        "needs --force",
        "- http/routers/later@cluster",
        "stays revoked: API token old",
        "stays revoked: client key leaked",
    ] {
        assert!(preview.contains(line), "{preview}");
    }
    assert_eq!(peers.proxied(0, "/later").await, 200);
    // The first restore renews the cluster id.
    for _ in 0..2 {
        text(&peers.cli(0, &["cluster", "restore", &file, "--force"]).await);
        assert_eq!(peers.proxied(0, "/later").await, 404);
        assert!(accepts(&peers, &new).await && !accepts(&peers, &old).await);
        assert!(!text(&peers.cli(0, &["ai", "key", "list"]).await).contains("leaked"));
        let bans = text(&peers.cli(0, &["ban", "list"]).await);
        assert!(bans.contains("203.0.113.9") && !bans.contains("203.0.113.7"), "{bans}");
    }

    peers.kill(&ALL).await;
    for peer in ALL {
        fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
    }
    peers.spawn(&ALL).await;
    eventually("the cluster id", || async {
        peers.status(0).await["id"].is_string().then_some(())
    })
    .await;
    let own = create_token(&peers, "own").await;
    let restored = text(&peers.cli(0, &["cluster", "restore", &file]).await);
    assert!(
        restored.contains("+ API token old") && restored.contains("+ client key leaked"),
        "{restored}"
    );
    assert!(accepts(&peers, &old).await && accepts(&peers, &own).await);
    eventually("the backup's ban", || async {
        text(&peers.cli(0, &["ban", "list"]).await).contains("203.0.113.7").then_some(())
    })
    .await;
}

#[tokio::test]
async fn only_a_member_gives_a_backup_and_without_a_quorum_it_is_marked() {
    let mut peers = Peers::serving("").await;
    let (file, data) = (path(&peers, "backup"), peers.home(0).join("data"));
    text(&peers.cli(0, &["cluster", "backup", &file]).await);
    let current = inspect(&peers, &file).await;
    assert_eq!((&current["possiblyStale"], &current["objects"]), (&json!(false), &json!(3)));
    assert_eq!(current["clusterId"], peers.status(0).await["id"]);

    peers.kill(&[1, 2]).await;
    assert!(text(&peers.cli(0, &["cluster", "backup", &file]).await).contains("possibly stale"));
    assert_eq!(inspect(&peers, &file).await["possiblyStale"], true);

    peers.kill(&[0]).await;
    fs::remove_file(&file).unwrap();
    fs::write(data.join("written"), "").unwrap();
    let offline = ["--dataDir", data.to_str().unwrap(), "--secretFile", &path(&peers, "secret")];
    text(&run(&[&["cluster", "backup", &file], &offline[..]].concat()).await);
    assert_eq!(inspect(&peers, &file).await["objects"], 3);
    text(&run(&[&["cluster", "recover", "--yes"], &offline[..]].concat()).await);
    peers.spawn(&[0]).await;
    peers.wait_proxied(0, "/all").await;

    let good = fs::read(&file).unwrap();
    peers.kill(&[0]).await;
    fs::remove_dir_all(&data).unwrap();
    peers.spawn(&[0]).await;
    let refused = peers.cli(0, &["cluster", "backup", &file]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has not joined"), "{refused:?}");
    assert!(!refused.status.success() && fs::read(&file).unwrap() == good);
}

#[tokio::test]
async fn scheduled_backups_rotate_and_their_failure_is_a_problem() {
    let peers =
        Peers::serving("  backups: {directory: '{home}/backups', interval: 1s, keep: 2}").await;
    let (directory, status) = (peers.home(0).join("backups"), peers.status(0).await);
    let series = || {
        let paths = fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path().display().to_string());
        paths
            .filter(|path| {
                path.contains(status["id"].as_str().unwrap()) && path.ends_with("Z.backup")
            })
            .collect::<Vec<_>>()
    };
    let first = eventually("a backup", || async { series().into_iter().max() }).await;
    let copy = path(&peers, "copy");
    eventually("two later ones", || async {
        let kept = Some(series()).filter(|kept| kept.len() == 2 && !kept.contains(&first))?;
        fs::copy(kept.iter().max()?, &copy).ok()
    })
    .await;
    assert_eq!(inspect(&peers, &copy).await["objects"], 3);

    eventually("a file in the directory's place", || async {
        fs::remove_dir_all(&directory).and_then(|()| fs::write(&directory, "")).ok()
    })
    .await;
    eventually("the problem", || async {
        peers
            .call(0, "GET", "/api/problems")
            .await
            .text()
            .contains("scheduled backup of edge-1")
            .then_some(())
    })
    .await;
}
