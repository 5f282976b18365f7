//! HTTP/3 in a cluster: connections whose packets reach another peer, and clients of a peer that has not joined.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::json;

use super::peers::{ALL, Peers};
use crate::support::http3::{Client, Switch, Trust};
use crate::support::running::{eventually, write_certificate};

/// Three peers that have HTTP/3 and a certificate, but no site. They are not started yet.
async fn prepare_peers() -> (Peers, Trust) {
    let peers = Peers::prepare(
        "metrics: {prometheus: {}}\nproviders: {file: {directory: '{home}/dynamic'}}",
    )
    .await;
    let root = peers.folder.path().to_owned();
    write_certificate(&root);
    let pair = json!({"certFile": root.join("tls/cert.pem"), "keyFile": root.join("tls/key.pem")});
    for peer in ALL {
        let file = peers.home(peer).join("pontoon.yml");
        let startup = fs::read_to_string(&file).unwrap().replace("web: {", "web: {http3: {}, ");
        fs::write(file, startup).unwrap();
        let dynamic = json!({"tls": {"certificates": [pair]}}).to_string();
        fs::write(peers.home(peer).join("dynamic/tls.yml"), dynamic).unwrap();
    }
    (peers, Trust::of(&root))
}

#[tokio::test]
async fn a_peer_that_has_not_joined_ignores_clients_for_five_seconds_and_then_refuses_them() {
    let (mut peers, trust) = prepare_peers().await;
    let started = Instant::now();
    peers.spawn(&[0]).await;
    let error = Client::connect(peers.web(0), "localhost", &trust).await.err().expect("a refusal");
    assert!(error.contains("refused"), "{error}");
    // This is a lower bound, so a slow machine cannot fail it.
    assert!(started.elapsed() >= Duration::from_secs(5), "refused after {:?}", started.elapsed());

    peers.spawn(&[1, 2]).await;
    eventually("a connection", || async {
        Client::connect(peers.web(0), "localhost", &trust).await.ok()
    })
    .await;
}

#[tokio::test]
async fn a_peer_resets_the_clients_of_another_only_after_that_has_crashed() {
    let (mut peers, trust) = prepare_peers().await;
    peers.spawn(&ALL).await;
    peers.wait_leader(&ALL).await;
    let first = peers.web(0);
    let connect = async || {
        let switch = Switch::to(first).await;
        let mut client = eventually("the certificate", || async {
            Client::connect(switch.address, "localhost", &trust).await.ok()
        })
        .await;
        client.get("https://localhost/").await.unwrap();
        (switch, client)
    };
    let (mut moved, mut late, mut same) = (connect().await, connect().await, connect().await);

    moved.0.point_at(peers.web(1));
    let series = r#"pontoon_datagrams_dropped_total{entrypoint="web",reason="unknown_connection"}"#;
    let detour = async {
        eventually("retransmissions", || async {
            (peers.metric(1, series).await >= 4.0).then_some(())
        })
        .await;
        moved.0.point_at(first);
    };
    tokio::join!(moved.1.get("https://localhost/"), detour).0.expect("the connection is alive");

    peers.kill(&[0]).await;
    moved.0.point_at(peers.web(1));
    moved.1.expect_reset().await;

    peers.spawn(&[0]).await;
    late.0.point_at(peers.web(2));
    same.0.point_at(peers.web(0));
    tokio::join!(late.1.expect_reset(), same.1.expect_reset());
}
