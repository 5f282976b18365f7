//! Whatever gathers from all peers names those whose part it lacks.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::peers::{ALL, Peers, json};
use crate::support::running::eventually;

/// Method, path and status.
const ENDPOINTS: [(&str, &str, u16); 20] = [
    ("GET", "/api/requests", 200),
    ("GET", "/api/problems", 200),
    ("GET", "/api/sites", 200),
    ("GET", "/api/summary", 200),
    ("GET", "/api/servers", 200),
    ("GET", "/api/servers?service=app@cluster", 200),
    ("GET", "/api/traffic", 200),
    ("GET", "/api/traffic?of=peer", 200),
    ("GET", "/api/traffic?of=router&name=all@cluster", 200),
    ("GET", "/api/http/routers?sortBy=rate", 200),
    ("GET", "/api/http/services?sortBy=rate", 200),
    ("GET", "/api/explain?url=/cached", 200),
    ("GET", "/api/plugins", 200),
    ("GET", "/api/waf", 200),
    ("GET", "/api/waf/incidents/0", 404),
    ("GET", "/api/cache", 200),
    ("GET", "/api/ai", 200),
    ("GET", "/api/ai/cache", 200),
    ("DELETE", "/api/ai/cache", 200),
    ("DELETE", "/api/bans/192.0.2.1", 404),
];

const COMMANDS: [&[&str]; 4] =
    [&["tail", "--no-follow"], &["cache", "status"], &["waf", "status"], &["server", "list"]];

/// `/api/explain` gathers only for a cache.
pub(super) async fn add_cached_route(peers: &Peers) {
    let cache = json!({"plugin": {"httpCache": {}}});
    let router = json!({"rule": "Path(`/cached`)", "service": "app", "middlewares": ["cache"]});
    for (path, object) in [("middlewares/cache", cache), ("routers/cached", router)] {
        let response = peers.put(0, &format!("http/{path}?wait=all"), &object.to_string()).await;
        assert_eq!(response.status, 201, "{}", response.text());
    }
}

/// Some results are cached for a moment, and on a busy machine a healthy peer can be late.
pub(super) async fn expect_missing(peers: &Peers, peer: usize, missing: Option<&str>) {
    for (method, path, status) in ENDPOINTS {
        let response = eventually(format!("{method} {path} without {missing:?}"), || async {
            let response = peers.call(peer, method, path).await;
            (response.status == status
                && response.header("pontoon-missing-peers").as_deref() == missing)
                .then_some(response)
        })
        .await;
        let body = json(&response);
        if body.is_object() && !path.starts_with("/api/traffic") {
            assert_eq!(body["missingPeers"], json!(missing.map(|name| [name])), "{method} {path}");
        }
    }
}

#[tokio::test]
async fn endpoints_and_commands_name_a_silent_or_dead_peer() {
    let mut peers = Peers::serving("").await;
    add_cached_route(&peers).await;
    let leader = peers.wait_leader(&ALL).await;
    let (observer, victim) = ((leader + 1) % 3, (leader + 2) % 3);
    let name = peers.all[victim].name.clone();
    expect_missing(&peers, observer, None).await;

    peers.signal("STOP", &[victim]);
    expect_missing(&peers, observer, Some(&name)).await;
    peers.signal("CONT", &[victim]);
    expect_missing(&peers, observer, None).await;

    peers.kill(&[victim]).await;
    expect_missing(&peers, observer, Some(&name)).await;
    for command in COMMANDS {
        let output = peers.cli(observer, command).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        let is_named = errors.contains("incomplete") && errors.contains(&name);
        assert!(output.status.success() && is_named, "{command:?}: {errors}");
    }
    let mut watch = TcpStream::connect(peers.api(observer)).await.unwrap();
    let request = format!(
        "GET /api/requests/watch HTTP/1.1\r\nHost: a\r\nPontoon-Token: {}\r\n\r\n",
        peers.read
    );
    watch.write_all(request.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(watch).lines();
    let event = async {
        while lines.next_line().await.unwrap().unwrap() != "event: missingPeers" {}
        lines.next_line().await.unwrap().unwrap()
    };
    assert!(tokio::time::timeout(Duration::from_secs(30), event).await.unwrap().contains(&name));
}
