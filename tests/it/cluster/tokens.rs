//! API tokens that the cluster keeps, and what callers without a token see.

use super::peers::{ALL, Call, Peers, text};

async fn status_with(peers: &Peers, peer: usize, token: &str) -> u16 {
    let call =
        Call { method: "GET", path: "/api/tokens/self", token: Some(token), ..Call::default() };
    peers.send(peer, &call).await.status
}

#[tokio::test]
async fn a_token_holds_everywhere_from_its_creation_to_its_revocation() {
    let mut peers = Peers::serving("").await;
    let printed = text(&peers.cli(0, &["token", "create", "deploy", "--role=write"]).await);
    let token = printed.trim();
    for peer in ALL {
        assert_eq!(status_with(&peers, peer, token).await, 200);
    }
    assert!(!peers.cli(1, &["token", "create", "deploy"]).await.status.success(), "it exists");
    let (path, body) = ("/api/tokens", r#"{"name":"root","role":"admin"}"#);
    let raise = Call { method: "POST", path, body, token: Some(token), ..Call::default() };
    assert_eq!(peers.send(2, &raise).await.status, 403);
    let listed = text(&peers.cli(2, &["token", "list"]).await);
    assert!(listed.contains("deploy") && listed.contains("wim") && !listed.contains(token));

    peers.kill(&ALL).await;
    peers.spawn(&ALL).await;
    peers.wait_leader(&ALL).await;
    assert_eq!(status_with(&peers, 1, token).await, 200);
    text(&peers.cli(1, &["token", "revoke", "deploy"]).await);
    for peer in ALL {
        assert_eq!(status_with(&peers, peer, token).await, 401);
        assert_eq!(status_with(&peers, peer, &peers.read).await, 200, "the file still counts");
    }
}

#[tokio::test]
async fn written_credentials_are_masked_without_a_token() {
    let peers = Peers::serving("").await;
    for (object, body) in [
        ("middlewares/key", r#"{"headers":{"customRequestHeaders":{"Authorization":"hunter2"}}}"#),
        (
            "services/app",
            r#"{"loadBalancer":{"servers":[{"url":"http://a:hunter2@127.0.0.1:9"}]}}"#,
        ),
        ("routers/all", r#"{"rule":"Path(`/`)","service":"app","middlewares":["key"]}"#),
    ] {
        assert_eq!(peers.put(0, &format!("http/{object}?wait=all"), body).await.status / 100, 2);
    }
    for path in [
        "rawdata",
        "http/middlewares",
        "http/middlewares/key@cluster",
        "http/services",
        "http/services/app@cluster",
        "http/routers/all@cluster",
        "servers",
        "explain?url=http://a/",
        "problems",
    ] {
        let path = &format!("/api/{path}");
        let call = Call { method: "GET", path, token: Some(""), ..Call::default() };
        let answer = peers.send(1, &call).await;
        assert_eq!(answer.status, 200, "{path}");
        assert!(!answer.text().contains("hunter2"), "{path}: {}", answer.text());
    }
    let call =
        Call { method: "GET", path: "/api/support-dump", token: Some(""), ..Call::default() };
    let packed = peers.send(1, &call).await;
    assert_eq!(packed.status, 200);
    let dump = std::io::read_to_string(flate2::read::GzDecoder::new(&*packed.body)).unwrap();
    assert!(dump.contains("key@cluster") && !dump.contains("hunter2"), "{dump}");
    assert_eq!(peers.call(1, "GET", "/api/http/services?search=hunter").await.text().trim(), "[]");
    for (token, is_shown) in [(&peers.write, false), (&peers.admin, true)] {
        let call = Call {
            method: "GET",
            path: "/api/http/middlewares",
            token: Some(token),
            ..Call::default()
        };
        assert_eq!(peers.send(1, &call).await.text().contains("hunter2"), is_shown);
    }
}
