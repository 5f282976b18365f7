//! Every kind of record and document that 0.4.0 has written, in its data directories and in its backup.

use serde_json::{Value, json};

use super::every_kind::{KNOWN, wait_statuses};
use super::level_5::{check_retirements, open, restore};
use super::{ask, compare, proxied};
use crate::cluster::peers::{ALL, Call, Peers};
use crate::support::running::eventually;

const ARCHIVE: &str = "level-6.tar.gz";
const HOST: &str = "127.0.0.95";
/// The peer whose own application had the rule `/reserved`.
const RESERVING: usize = 0;

#[tokio::test]
async fn data_directories_open_with_every_kind_in_effect() {
    let mut peers = open(ARCHIVE, HOST).await;
    check_additions(&peers).await;
    for peer in ALL {
        let wanted =
            if peer == RESERVING { json!([]) } else { json!([{"name": "staging@docker"}]) };
        compare("a displaced router", &wanted, &containers(&peers, peer, "/reserved").await);
    }
    check_retirements(&mut peers, HOST).await;
}

#[tokio::test]
async fn a_backup_restores_every_kind_that_applies_to_a_new_cluster() {
    let peers = restore(ARCHIVE, HOST).await;
    check_additions(&peers).await;
    for peer in ALL {
        let wanted = json!([{"name": "staging@docker"}]);
        compare("a router without a rival", &wanted, &containers(&peers, peer, "/reserved").await);
    }
}

/// Checks what both the data directories and the backup hold, beyond the kinds of level 5.
async fn check_additions(peers: &Peers) {
    for peer in ALL {
        // Only the first request tells, because further ones would spend a refilled bucket.
        assert_eq!(proxied(peers, peer, "slow.test", "spent").await.0, 429);
        eventually("a request of another source", || async {
            (proxied(peers, peer, "slow.test", "other").await.0 == 200).then_some(())
        })
        .await;
        compare("a local container", &json!([]), &containers(peers, peer, "/local").await);
    }
    check_limited_set(peers).await;
}

/// Whoever writes it later, a set with the stored mark cannot use the API's port as a server.
async fn check_limited_set(peers: &Peers) {
    let url = format!("http://{}", peers.api(0));
    for (name, wanted) in [("limited", 502), ("unlimited", 200)] {
        let rule = format!("Host(`{name}.test`)");
        let set = json!({"http": {
            "routers": {name: {"entryPoints": ["web"], "rule": rule, "service": name}},
            "services": {name: {"loadBalancer": {"servers": [{"url": url}]}}},
        }});
        let call = Call {
            method: "PUT",
            path: &format!("/api/sets/{name}?wait=all"),
            body: &set.to_string(),
            token: Some(&peers.admin),
            ..Call::default()
        };
        let written = peers.send(0, &call).await;
        assert!(written.status < 300, "{}", written.text());
        for peer in ALL {
            wait_statuses(peers, peer, &[(name, "/ping", KNOWN, wanted)]).await;
        }
    }
}

/// The routers of containers that have `path` in their rule.
async fn containers(peers: &Peers, peer: usize, path: &str) -> Value {
    let request = format!("/api/http/routers?provider=docker&search={path}");
    ask(peers, peer, &peers.admin, &request).await
}
