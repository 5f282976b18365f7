//! Every kind of record and document that 0.3.0 has written, in its data directories and in its backup.

use std::fs;
use std::future::ready;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::every_kind::{
    KNOWN, PEER_PORTS, Probe, check_counts, check_opened, check_restored, get_request, path_of,
    prepare, response, restore_into_new_cluster, status, wait_statuses,
};
use super::{ask, by_name, compare, proxied, serve_body};
use crate::cluster::peers::{ALL, Call, Peers, json as body};
use crate::support::running::eventually;

const ARCHIVE: &str = "level-5.tar.gz";
const HOST: &str = "127.0.0.94";
const FILES_PORT: u16 = 25915;
const ROUTES_PORT: u16 = 25916;
const DRAINED: usize = 1;
const DEMOTED: usize = 2;

const REQUESTS: [Probe; 6] = [
    ("bans", "/", "192.0.2.127", 403),
    ("bans", "/", "192.0.2.128", 200),
    ("passed", "/", KNOWN, 200),
    ("watched", "/", KNOWN, 200),
    ("reopened", "/", KNOWN, 200),
    ("login", "/shared", KNOWN, 401),
];
/// The key file has changed since the decisions were stored. A new cluster has an alias of its own, which a restore keeps.
const ALIAS_REQUESTS: [Probe; 2] =
    [("alias", "/", "198.51.100.9", 403), ("alias", "/", KNOWN, 200)];

#[tokio::test]
async fn data_directories_open_with_every_kind_in_effect() {
    let mut peers = open(ARCHIVE, HOST).await;
    check_retirements(&mut peers, HOST).await;
}

#[tokio::test]
async fn a_backup_restores_every_kind_that_applies_to_a_new_cluster() {
    restore(ARCHIVE, HOST).await;
}

/// Starts the peers from their data directories, and checks the kinds up to level 5, except retirements.
pub(super) async fn open(archive: &str, host: &str) -> Peers {
    let (mut peers, expected) = prepare(archive, host).await;
    backdate_pending_switch(&peers);
    peers.spawn(&ALL).await;
    // Only the stored end of a maintenance, which that peer has missed, voids its switch.
    eventually("a void switch", || {
        ready(peers.log(DEMOTED).contains("without a quorum is void").then_some(()))
    })
    .await;
    check_opened(&peers, &expected).await;
    check_additions(&peers, &expected, host).await;
    let cookie = format!("Cookie: {}", expected["cookie"].as_str().unwrap());
    for peer in ALL {
        wait_statuses(&peers, peer, &ALIAS_REQUESTS).await;
        assert_eq!(status(&peers, peer, &get_request("login", "/shared", &cookie)).await, 200);
    }
    wait_unavailable(&peers, DRAINED, "/ready/fit", "drained").await;
    peers
}

/// Restores the backup into a new cluster, and checks the kinds up to level 5.
pub(super) async fn restore(archive: &str, host: &str) -> Peers {
    let (mut peers, expected) = prepare(archive, host).await;
    restore_into_new_cluster(&mut peers).await;
    check_restored(&peers, &expected).await;
    check_additions(&peers, &expected, host).await;
    let fitness = peers.call(DRAINED, "GET", "/ready/fit").await.text();
    assert!(!fitness.contains("drained"), "{fitness}");
    peers
}

/// A peer discards a saved switch of maintenance whose time is a day away from its clock.
fn backdate_pending_switch(peers: &Peers) {
    let path = peers.home(DEMOTED).join("data/pending-maintenance");
    let mut switches: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    switches["reopened@cluster"]["madeMs"] = json!(UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000);
    fs::write(path, switches.to_string()).unwrap();
}

/// Checks what both the data directories and the backup hold, beyond the kinds of level 4.
async fn check_additions(peers: &Peers, expected: &Value, host: &str) {
    for peer in ALL {
        wait_statuses(peers, peer, &REQUESTS).await;
        check_tokens(peers, peer, expected).await;
        let sets = by_name(&ask(peers, peer, &peers.admin, "/api/sets").await, "name");
        for name in ["passed", "watched"] {
            let wanted = json!({"author": "admin", "objects": [format!("http.routers.{name}")]});
            compare(name, &wanted, &sets[name]);
        }
    }
    check_ai_objects(peers, expected, host).await;
    check_retained_routes(peers, host).await;
    check_containers(peers).await;
}

async fn check_tokens(peers: &Peers, peer: usize, expected: &Value) {
    let limited = expected["limitedToken"].as_str().unwrap();
    let revoked = fs::read_to_string(path_of(peers, "revoked.token")).unwrap();
    for (token, path, wanted) in [
        (limited, "/api/sets/passed", 200),
        (limited, "/api/config", 403),
        (revoked.as_str(), "/api/config", 401),
    ] {
        let call = Call { method: "GET", path, token: Some(token), ..Call::default() };
        assert_eq!(peers.send(peer, &call).await.status, wanted, "{path}");
    }
}

/// The list needs the record of the owner, and the sealed id needs the secret.
async fn check_ai_objects(peers: &Peers, expected: &Value, host: &str) {
    let files = ["file-a", "file-b"].map(|id| json!({"id": id, "object": "file"}));
    let list = json!({"object": "list", "data": files, "has_more": false});
    serve_body(&format!("{host}:{FILES_PORT}"), "application/json", &list.to_string()).await;
    let key = format!("Authorization: Bearer {}", expected["aiKey"].as_str().unwrap());
    let id = expected["fileId"].as_str().unwrap();
    for peer in ALL {
        check_counts(peers, peer, expected, &["ai_objects"]).await;
        let listed = response(peers, peer, &get_request("files", "/v1/files", &key)).await;
        compare("the key's files", &json!({"data": [{"id": id}]}), &body(&listed));
        let request = get_request("files", &format!("/v1/files/{id}/content"), &key);
        assert_eq!(status(peers, peer, &request).await, 200);
    }
}

/// The source returns with most of its routers, so only the stored deadline keeps the missing one.
async fn check_retained_routes(peers: &Peers, host: &str) {
    let router = |name| {
        (
            name,
            json!({"entryPoints": ["web"], "rule": format!("Host(`{name}.test`)"), "service": "app@cluster"}),
        )
    };
    let routers: Value = ["kept", "returned", "added"].into_iter().map(router).collect();
    let document = json!({"http": {"routers": routers}}).to_string();
    serve_body(&format!("{host}:{ROUTES_PORT}"), "application/json", &document).await;
    for peer in ALL {
        wait_statuses(peers, peer, &[("added", "/", KNOWN, 200)]).await;
        assert_eq!(proxied(peers, peer, "retained.test", "").await.0, 200);
    }
}

/// The engine is down, so the routers come from the stored inventories, and their names from the stored state.
async fn check_containers(peers: &Peers) {
    let wanted =
        json!([{"rule": "Host(`blog.test`)"}, {"name": "web@docker", "rule": "Host(`wiki.test`)"}]);
    for peer in ALL {
        let path = "/api/http/routers?provider=docker&search=.test";
        let mut routers = ask(peers, peer, &peers.admin, path).await;
        // The search also finds a router without a host, whose rule excludes the hosts that other routers name.
        routers.as_array_mut().unwrap().retain(|router| router["name"] != "staging@docker");
        compare("the routers of containers", &wanted, &routers);
    }
}

/// Without the record of its demotion or removal, a peer with an empty disk would become a voter.
pub(super) async fn check_retirements(peers: &mut Peers, host: &str) {
    peers.kill(&[DEMOTED]).await;
    fs::remove_dir_all(peers.home(DEMOTED).join("data")).unwrap();
    fs::copy(path_of(peers, "cluster.secret"), path_of(peers, "secret")).unwrap();
    for (peer, port) in peers.all.iter_mut().zip(PEER_PORTS) {
        peer.address = format!("{host}:{port}");
    }
    let removed = peers.add("edge-6");
    peers.spawn(&[DEMOTED, removed]).await;
    let peers: &Peers = peers;
    wait_unavailable(peers, removed, "/ready", "removed").await;
    let status = eventually("the admission of the demoted peer", || async {
        Some(peers.status(DEMOTED).await).filter(|status| status["quorum"] == true)
    })
    .await;
    assert_eq!(by_name(&status["peers"], "name")["edge-3"]["role"], "learner");
}

async fn wait_unavailable(peers: &Peers, peer: usize, path: &str, reason: &str) {
    eventually(reason, || async {
        let response = peers.call(peer, "GET", path).await;
        (response.status == 503 && response.text().contains(reason)).then_some(())
    })
    .await;
}
