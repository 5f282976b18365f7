//! API tokens that the cluster keeps, and what callers without a token see.

use serde_json::{Value, json};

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

async fn create(peers: &Peers, arguments: &str) -> String {
    let words: Vec<_> = ["token", "create"].into_iter().chain(arguments.split(' ')).collect();
    text(&peers.cli(0, &words).await).trim().to_owned()
}

async fn status_of(peers: &Peers, token: &str, request: &str, body: &Value) -> u16 {
    let ((method, path), body) = (request.split_once(' ').unwrap(), &body.to_string());
    peers.send(1, &Call { method, path, body, token: Some(token), ..Call::default() }).await.status
}

fn site(name: &str, host: &str, service: &str) -> Value {
    json!({"http": {
        "routers": {name: {"rule": format!("Host(`{host}`)"), "service": service}},
        "services": {name: {"respond": {"body": name}}},
    }})
}

#[tokio::test]
async fn a_limited_token_changes_only_its_own_sets_and_hosts() {
    let peers = Peers::serving("").await;
    let token = &create(&peers, "team --set=shop --host=shop.test").await;
    let (bank, shop) = (site("bank", "bank.test", "bank"), site("shop", "shop.test", "shop"));
    assert_eq!(status_of(&peers, &peers.write, "PUT /api/sets/bank", &bank).await / 100, 2);
    assert_eq!(status_of(&peers, token, "PUT /api/sets/shop", &shop).await / 100, 2);
    for (request, body) in [
        ("PUT /api/sets/shop", &site("shop", "bank.test", "shop")),
        ("PUT /api/sets/shop?dryRun=true", &site("shop", "shop.test", "bank")),
        ("PUT /api/sets/shop?takeOver=true", &site("bank", "shop.test", "bank")),
        ("PUT /api/sets/shop?watch=60s&probe=http://bank.test/", &shop),
        ("PUT /api/sets/bank", &shop),
        ("DELETE /api/sets/bank", &shop),
        ("PUT /api/config", &shop),
        ("GET /api/config", &shop),
        ("GET /api/requests", &shop),
        ("POST /api/config/rollback?revision=1", &shop),
        ("PUT /api/maintenance/bank", &json!({})),
        ("POST /api/cache/purge", &json!({"urls": ["http://shop.test/"]})),
    ] {
        assert_eq!(status_of(&peers, token, request, body).await, 403, "{request} {body}");
    }
    for path in ["/api/sets", "/api/config/history"] {
        let call = Call { method: "GET", path, token: Some(token), ..Call::default() };
        let list = peers.send(1, &call).await;
        assert!(list.text().contains("routers.shop") && !list.text().contains("bank"), "{path}");
    }
    // The bank's router now names a service that does not exist.
    assert_eq!(peers.call(1, "DELETE", "/api/config/http/services/bank").await.status / 100, 2);
    let capture = json!({"http": {"services": {"bank": {"respond": {}}}}});
    assert_eq!(status_of(&peers, token, "PUT /api/sets/shop", &capture).await, 403);
    assert_eq!(status_of(&peers, token, "DELETE /api/sets/shop", &json!({})).await / 100, 2);

    let token = &create(&peers, "cms --purge --host=shop.test").await;
    assert_eq!(status_of(&peers, token, "PUT /api/sets/shop", &shop).await, 403);
    for (purge, status) in [
        (json!({"prefixes": ["https://Shop.test"]}), 200),
        (json!({"urls": ["https://shop.test@bank.test/"]}), 403),
        (json!({"prefixes": ["/"]}), 403),
        (json!({"tags": ["a"]}), 403),
        (json!({"all": true}), 403),
    ] {
        assert_eq!(
            status_of(&peers, token, "POST /api/cache/purge", &purge).await,
            status,
            "{purge}"
        );
    }
}

#[tokio::test]
async fn tokens_end_and_the_history_names_who_did_what() {
    let peers = Peers::serving("").await;
    let (brief, lasting) =
        (create(&peers, "brief --expires=1s").await, create(&peers, "lasting --expires=2d").await);
    let ban = json!({"address": "203.0.113.9"});
    for (request, body) in [
        ("PUT /api/config", site("shop", "shop.test", "shop")),
        ("PUT /api/maintenance/shop", json!({})),
        ("POST /api/bans", ban),
        ("DELETE /api/bans/203.0.113.9", json!({})),
    ] {
        assert_eq!(status_of(&peers, &lasting, request, &body).await, 200, "{request}");
    }
    assert!(
        peers.call(1, "GET", "/api/explain?url=shop.test").await.text().contains("maintenance")
    );
    text(&peers.cli(1, &["token", "revoke", "wim"]).await);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    for peer in ALL {
        assert_eq!(status_with(&peers, peer, &brief).await, 401);
        assert_eq!(status_with(&peers, peer, &peers.write).await, 401);
    }
    let read = async |path: &str| {
        let call = Call { method: "GET", path, token: Some(&peers.read), ..Call::default() };
        serde_json::from_slice::<Value>(&peers.send(2, &call).await.body).unwrap()
    };
    let history = read("/api/config/history").await;
    for (path, change, author) in [
        ("state.maintenance.shop@cluster", "created", Some("lasting")),
        ("state.bans.203.0.113.9", "created", Some("lasting")),
        ("state.bans.203.0.113.9", "deleted", Some("lasting")),
        ("state.tokens.brief", "created", None),
        ("state.tokens.wim", "deleted", None),
    ] {
        let objects = json!([{"path": path, "change": change}]);
        let entry = history.as_array().unwrap().iter().find(|it| it["objects"] == objects);
        let entry = entry.unwrap_or_else(|| panic!("{objects} in {history}"));
        assert!(entry["author"] != "" && author.is_none_or(|it| entry["author"] == it), "{entry}");
        let details = read(&format!("/api/config/history/{}", entry["revision"])).await;
        assert_eq!(details["changes"][0]["path"], path);
        assert!(!details.to_string().contains("sha256"), "{details}");
    }
}
