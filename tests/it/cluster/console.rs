//! What a console asks before it changes something, and what it shows when peers are gone.

use serde_json::{Value, json as value};

use super::peers::{Call, Peers, json, router};
use crate::support::running::eventually;

#[tokio::test]
async fn a_console_knows_its_token_each_change_and_what_is_wrong() {
    let mut peers = Peers::serving("").await;
    a_token_tells_its_role(&peers).await;
    changes_are_told_before_and_after(&peers).await;
    peers.kill(&[1, 2]).await;
    a_lost_quorum_is_a_problem(&peers).await;
}

async fn a_token_tells_its_role(peers: &Peers) {
    for (token, name, role, writable) in [
        (&peers.read, "rob", "read", false),
        (&peers.write, "wim", "write", true),
        (&peers.admin, "ann", "admin", true),
    ] {
        let path = "/api/tokens/self";
        let call = Call { method: "GET", path, token: Some(token), ..Call::default() };
        let own = value!({"name": name, "role": role, "writable": writable});
        assert_eq!(json(&peers.send(1, &call).await), own);
        let call = Call { method: "GET", path, token: Some("pontoon_0"), ..Call::default() };
        assert_eq!(peers.send(1, &call).await.status, 401);
    }
}

async fn changes_are_told_before_and_after(peers: &Peers) {
    let guard =
        |user: &str| format!(r#"{{"basicAuth":{{"users":["{user}:{{SHA}}x"],"realm":"{user}"}}}}"#);
    assert_eq!(peers.put(0, "http/middlewares/guard", &guard("ann")).await.status, 201);
    let change = |name: &str| value!({"basicAuth": {"users": ["xxxx"], "realm": name}});
    let expected = value!([{
        "path": "http.middlewares.guard", "change": "changed", "before": change("ann"), "after": change("bob"),
        "hiddenChanges": ["basicAuth.users"],
    }]);
    let tried = peers.put(2, "http/middlewares/guard?dryRun=true", &guard("bob")).await;
    assert_eq!(json(&tried)["changes"], expected);
    let written = json(&peers.put(2, "http/middlewares/guard?wait=all", &guard("bob")).await);
    let revision = written["revision"].as_u64().unwrap();
    let read = |path: String| async move { peers.call(0, "GET", &path).await };
    let told = json(&read(format!("/api/config/history/{revision}")).await);
    assert_eq!((&told["author"], &told["changes"]), (&value!("wim"), &expected));
    assert_eq!(read(format!("/api/config/history/{}", revision + 1000)).await.status, 404);
    assert_eq!(read("/api/config/history/x".to_owned()).await.status, 400);
    let path = format!("/api/config/rollback?revision={}&dryRun=true", revision - 1);
    let back = json(&peers.call(1, "POST", &path).await);
    assert_eq!(back["changes"][0]["after"], change("ann"));
    let deleted = peers.call(1, "DELETE", "/api/config/http/middlewares/guard?dryRun=true").await;
    assert_eq!(json(&deleted)["changes"][0]["after"], Value::Null);
    assert_eq!(peers.put(1, "http/routers/x", &router("/x", 1)).await.status, 201);
}

async fn a_lost_quorum_is_a_problem(peers: &Peers) {
    let what = "a lost quorum and two peers that are away";
    let problems = eventually(what, || async {
        let all = json(&peers.call(0, "GET", "/api/problems").await);
        let all = all.as_array()?.clone();
        let of_peers = all.iter().filter(|one| one["object"]["kind"] == "peers").count();
        let first = all.first()?["title"].clone();
        (first == "The cluster has lost its quorum" && of_peers == 3).then_some(all)
    })
    .await;
    assert_eq!(problems[0]["hint"], "Bring edge-2 or edge-3 back.");
    let status = peers.status(0).await;
    let ready: Vec<&Value> =
        status["peers"].as_array().unwrap().iter().map(|one| &one["ready"]).collect();
    assert_eq!(ready, [true, false, false], "nobody knows whether they proxy");
}
