//! `GET /api/summary` and `GET /api/traffic`: each peer tells of the traffic of all, and sees soon who is gone.

use serde_json::Value;

use super::peers::{ALL, Peers, json};
use crate::support::running::{eventually, get};

async fn told(peers: &Peers, peer: usize, path: &str) -> Value {
    let answer = peers.call(peer, "GET", path).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    json(&answer)
}

/// Requests a second at this moment.
fn rate(series: &Value) -> f64 {
    series["rate"].as_array().and_then(|rate| rate.last()?.as_f64()).unwrap_or_default()
}

#[tokio::test]
async fn any_peer_tells_the_traffic_of_all_and_who_is_gone() {
    let mut peers = Peers::serving("").await;
    for peer in ALL {
        for _ in 0..20 {
            assert_eq!(get(peers.web(peer), "/all").await.unwrap().status, 200);
        }
        assert_eq!(get(peers.web(peer), "/nothing").await.unwrap().status, 404);
    }
    let origin = peers.origin.clone();
    for (of, name, requests) in [
        ("router", "all@cluster", 60.0),
        ("service", "app@cluster", 60.0),
        ("server", &*origin, 60.0),
        ("entryPoint", "web", 63.0),
        ("all", "all", 63.0),
    ] {
        eventually(format!("the traffic of {name}"), || async {
            let path = format!("/api/traffic?of={of}&name={name}&points=60");
            let traffic = told(&peers, 2, &path).await;
            assert!(traffic[name]["p99"].is_number(), "{traffic}");
            // Of the last eight seconds, or of fewer: no less than this once all have been counted.
            (rate(&traffic[name]) > requests / 8.0 - 0.1).then_some(())
        })
        .await;
    }
    eventually("the traffic of each peer", || async {
        let by_peer = told(&peers, 1, "/api/traffic?of=peer").await;
        ["edge-1", "edge-2", "edge-3"].iter().all(|name| rate(&by_peer[name]) > 0.0).then_some(())
    })
    .await;
    let none = told(&peers, 1, "/api/traffic?of=router&name=none").await;
    assert!(rate(&none["none"]).abs() < f64::EPSILON, "{none}");
    for (path, expected) in [("?of=host", 400), ("?of=router", 400), ("?points=1", 400)] {
        let answer = peers.call(0, "GET", &format!("/api/traffic{path}")).await;
        assert_eq!(answer.status, expected, "{path}");
    }

    let summary = told(&peers, 0, "/api/summary").await;
    assert_eq!(
        (summary["name"].as_str(), summary["quorum"].as_bool()),
        (Some("edge-1"), Some(true))
    );
    assert_eq!(summary["counts"]["services"], 1, "{summary}");
    peers.kill(&[2]).await;
    eventually("a peer that is gone", || async {
        let summary = told(&peers, 0, "/api/summary").await;
        (summary["peers"][2]["reachable"] == false).then_some(())
    })
    .await;
    peers.kill(&[1]).await;
    eventually("a lost quorum", || async {
        let summary = told(&peers, 0, "/api/summary").await;
        (summary["quorum"] == false && summary["leader"].is_null()).then_some(())
    })
    .await;
}
