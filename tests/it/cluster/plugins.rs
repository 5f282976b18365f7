//! Plugins and rule sets are downloaded once, run on all peers, and are there for a peer that starts alone.

use flate2::write::GzEncoder;
use serde_json::json;

use super::peers::{ALL, Call, Peers, json, text};
use crate::firewall::RULE;
use crate::plugins::{TELLS_OPTIONS, answering, routes, sha256};
use crate::support::recorder::Recorder;
use crate::support::running::{eventually, get};

const GONE: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";

async fn put_document(peers: &Peers, document: &serde_json::Value) {
    let body = &document.to_string();
    let answer = peers
        .send(0, &Call { method: "PUT", path: "/api/config?wait=all", body, ..Call::default() })
        .await;
    assert_eq!(answer.status / 100, 2, "{}", answer.text());
}

#[tokio::test]
async fn a_large_plugin_is_downloaded_once_and_runs_on_all_peers() {
    // A custom section of 2 MiB without a name.
    let wasm = [answering(TELLS_OPTIONS), vec![0, 0x80, 0x80, 0x80, 1], vec![0; 2 << 20]].concat();
    let server = Recorder::serving(&wasm).await;
    let plugin =
        json!({"source": format!("http://{}/p.wasm", server.address), "hash": sha256(&wasm)});
    let mut peers = Peers::start(&format!("experimental: {{plugins: {{p: {plugin}}}}}")).await;
    for round in [1, 2] {
        put_document(&peers, &routes(&["p"], &json!({"round": round}))).await;
    }
    for peer in ALL {
        assert_eq!(peers.proxied(peer, "/p").await, 200);
    }
    assert_eq!(server.bytes().concat().matches("GET /p.wasm").count(), 1);
    eventually("the instances of all peers", || async {
        (json(&peers.call(0, "GET", "/api/plugins").await)[0]["instances"] == 3).then_some(())
    })
    .await;
    server.answer_with(GONE);
    peers.kill(&ALL).await;
    peers.spawn(&[2]).await;
    assert_eq!(peers.proxied(2, "/p").await, 200);
}

#[tokio::test]
async fn a_backup_brings_a_plugin_whose_source_is_gone() {
    let wasm = answering(TELLS_OPTIONS);
    let server = Recorder::serving(&wasm).await;
    let plugin =
        json!({"source": format!("http://{}/p.wasm", server.address), "hash": sha256(&wasm)});
    let mut peers = Peers::start(&format!("experimental: {{plugins: {{p: {plugin}}}}}")).await;
    put_document(&peers, &routes(&["p"], &json!({}))).await;
    peers.wait_proxied(0, "/p").await;
    let file = peers.folder.path().join("backup").display().to_string();
    text(&peers.cli(0, &["cluster", "backup", &file]).await);

    server.answer_with(GONE);
    peers.kill(&ALL).await;
    for peer in ALL {
        std::fs::remove_dir_all(peers.home(peer).join("data")).unwrap();
    }
    peers.spawn(&ALL).await;
    eventually("the cluster id", || async {
        peers.status(0).await["id"].is_string().then_some(())
    })
    .await;
    text(&peers.cli(0, &["cluster", "restore", &file]).await);
    for peer in ALL {
        peers.wait_proxied(peer, "/p").await;
    }
}

/// A rule set of one rule, packed as a release is.
fn release() -> Vec<u8> {
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::fast()));
    for (path, content) in [
        ("set-1.0/crs-setup.conf.example", "# nothing to set"),
        ("set-1.0/rules/REQUEST-901-INITIALIZATION.conf", RULE),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, path, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap().finish().unwrap()
}

#[tokio::test]
async fn an_installed_rule_set_guards_all_peers_and_any_of_them_explains() {
    let (mut peers, archive) = (Peers::start("").await, release());
    put_document(&peers, &routes(&["coraza"], &json!({"mode": "block"}))).await;
    let server = Recorder::serving(&archive).await;
    let url = format!("http://{}/set.tar.gz", server.address);
    let forged = peers.cli(1, &["waf", "install", &url, "--sha256", &sha256(b"another")]).await;
    assert!(String::from_utf8_lossy(&forged.stderr).contains("invalid hash"), "{forged:?}");
    assert_eq!(peers.proxied(1, "/coraza").await, 503);
    let told = text(&peers.cli(1, &["waf", "install", &url, "--sha256", &sha256(&archive)]).await);
    assert!(told.ends_with("active\n"), "{told}");
    server.answer_with(GONE);
    let newcomer = peers.add("edge-4");
    peers.spawn(&[newcomer]).await;
    let attack = "/coraza?q=forbidden";
    for peer in 0..=newcomer {
        eventually("a refusal", || async {
            (peers.proxied(peer, attack).await == 403).then_some(())
        })
        .await;
        assert_eq!(peers.proxied(peer, "/coraza?q=fine").await, 418);
    }
    let id = get(peers.web(2), attack).await.unwrap().header("pontoon-id").unwrap();
    assert!(text(&peers.cli(0, &["waf", "explain", &id]).await).contains("A forbidden word"));
    put_document(&peers, &routes(&["coraza"], &json!({"mode": "detect"}))).await;
    for peer in ALL {
        assert_eq!(peers.proxied(peer, attack).await, 418);
    }
    peers.kill(&[0, 1, 2, newcomer]).await;
    peers.spawn(&[2]).await;
    assert!(text(&peers.cli(2, &["waf", "status"]).await).contains(&sha256(&archive)));
}
