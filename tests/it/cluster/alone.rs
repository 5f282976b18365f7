//! One peer without others: it takes the same writes, keeps them if it is told where, and grows into a cluster.

use std::fs;

use serde_json::Value;

use super::peers::{exchange, json, peer_addresses, token};
use crate::support::running::{Answer, Running, echo, eventually};

/// The program with the token of role `write` that its API takes.
struct One {
    running: Running,
    token: String,
}

impl One {
    /// `cluster`: what is said below that key, if it is there.
    async fn start(cluster: &str) -> Self {
        let (token, line) = token("ann", "write").await;
        let folder = Running::prepare(&startup(cluster), &[]);
        fs::write(folder.path().join("tokens"), line).unwrap();
        Self { running: Running::start_in(folder).await, token }
    }

    /// Ends the program without a warning, and starts it in the same folder with another configuration.
    async fn restart(self, cluster: &str) -> Self {
        let Self { mut running, token } = self;
        running.signal("KILL");
        running.ended().await;
        let folder = running.folder;
        fs::write(folder.path().join("pontoon.yml"), startup(cluster)).unwrap();
        Self { running: Running::start_in(folder).await, token }
    }

    async fn call(&self, method: &str, path: &str, more: &[(&str, &str)], body: &str) -> Answer {
        let mut headers = vec![
            ("Authorization", format!("Bearer {}", self.token)),
            ("Content-Type", "application/json".to_owned()),
        ];
        headers.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let address = self.running.address("traefik");
        exchange(address, method, path, &headers, body.as_bytes()).await.unwrap()
    }

    async fn put(&self, object: &str, body: &str) -> Answer {
        self.call("PUT", &format!("/api/config/http/{object}"), &[], body).await
    }

    async fn get(&self, path: &str) -> Value {
        json(&self.call("GET", path, &[], "").await)
    }

    /// Writes a service and a router to it.
    async fn route(&self, name: &str, server: &str) {
        let service =
            format!(r#"{{"loadBalancer": {{"servers": [{{"url": "http://{server}"}}]}}}}"#);
        assert_eq!(self.put("services/app", &service).await.status, 201);
        let router = format!(r#"{{"rule": "PathPrefix(`/{name}`)", "service": "app"}}"#);
        let answer = self.put(&format!("routers/{name}"), &router).await;
        assert_eq!(answer.status, 201, "{}", answer.text());
        assert_eq!(json(&answer)["applied"], true);
    }

    async fn serves(&self, path: &str) {
        self.running.until(path, |answer| answer.status == 200).await;
    }
}

fn startup(cluster: &str) -> String {
    let cluster =
        if cluster.is_empty() { String::new() } else { format!("cluster: {{{cluster}}}") };
    format!(
        "
entryPoints:
  web: {{address: '127.0.0.1:0'}}
  traefik: {{address: '127.0.0.1:0'}}
api: {{insecure: true, writable: true, tokenFile: tokens}}
log: {{level: INFO}}
{cluster}
"
    )
}

#[tokio::test]
async fn a_peer_without_a_cluster_takes_writes_and_goes_back() {
    let (_server, address) = echo("app", "http").await;
    let one = One::start("").await;
    one.running.logged("are lost when this process exits: set `cluster.dataDir`").await;
    one.route("shop", &address).await;
    one.serves("/shop").await;
    let before = one.get("/api/config/history?source=cluster").await[0]["revision"].clone();

    let stale = [("If-Match", "\"1\"")];
    let path = "/api/config/http/routers/shop";
    let refused = one.call("DELETE", path, &stale, "").await;
    assert_eq!(refused.status, 412, "{}", refused.text());
    assert_eq!(one.call("DELETE", path, &[], "").await.status, 204);
    one.running.until("/shop", |answer| answer.status == 404).await;

    let back = format!("/api/config/rollback?revision={before}");
    let answer = one.call("POST", &back, &[], "").await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    one.serves("/shop").await;
    let history = one.get("/api/config/history?source=cluster").await;
    assert_eq!(history.as_array().map(Vec::len), Some(4), "{history}");
    assert_eq!(history[0]["author"], "ann");

    let answer = one.call("GET", "/api/cluster", &[], "").await;
    assert_eq!(answer.status, 409, "{}", answer.text());
}

#[tokio::test]
async fn a_peer_keeps_what_was_written_and_others_join_it_later() {
    let (_server, address) = echo("app", "http").await;
    let one = One::start("dataDir: data").await;
    one.route("shop", &address).await;
    let one = one.restart("dataDir: data").await;
    one.serves("/shop").await;
    let history = one.get("/api/config/history?source=cluster").await;
    assert_eq!(history.as_array().map(Vec::len), Some(2), "{history}");

    let addresses = peer_addresses(3);
    let one = one.restart(&format!("dataDir: data, advertise: '{}'", addresses[0])).await;
    let secret = one.running.path("data/secret").display().to_string();
    let mut others = Vec::new();
    for (number, address) in addresses.iter().enumerate().skip(1) {
        let options = format!(
            "name: edge-{number}, dataDir: data, secretFile: '{secret}', advertise: '{address}', join: ['{}']",
            addresses[0]
        );
        others.push(One::start(&options).await);
    }
    for other in &others {
        other.serves("/shop").await;
    }
    let voters = || async {
        let status = one.get("/api/cluster").await;
        let peers = status["peers"].as_array()?;
        let voters = peers.iter().filter(|peer| peer["role"] == "voter").count();
        let known = peers.iter().all(|peer| {
            addresses.iter().any(|address| peer["address"].as_str() == Some(address.as_str()))
        });
        (voters == 3 && known).then_some(())
    };
    eventually("three voters at their addresses", voters).await;
    // What was one peer may go now.
    drop(one);
    let written = || async {
        let answer =
            others[0].put("routers/late", r#"{"rule": "Path(`/late`)", "service": "app"}"#);
        (answer.await.status == 201).then_some(())
    };
    eventually("a write without the first peer", written).await;
    others[1].serves("/late").await;
}
