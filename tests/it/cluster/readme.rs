//! The configuration in the cluster guide, with only paths and ports replaced. `edge/growth.py` runs the README's.

use super::peers::{is_member, json, peer_addresses, run, text, token};
use crate::support::running::{Running, eventually, get};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/CLUSTER.md");
/// What people have in their startup file already.
const ENTRY_POINTS: &str = "
entryPoints: {web: {address: '127.0.0.1:0'}, traefik: {address: '127.0.0.1:0'}}
";

/// The first YAML block of `page` that has this line.
fn block(page: &str, line: &str) -> String {
    let page = std::fs::read_to_string(page).unwrap();
    let mut blocks = page.split("```yaml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.find(|block| block.lines().any(|it| it == line)).expect("the block is there").to_owned()
}

#[tokio::test]
async fn the_file_for_three_peers_has_all_that_its_commands_need() {
    let shared = tempfile::tempdir().unwrap();
    let place = |name: &str| shared.path().join(name).display().to_string();
    std::fs::write(place("secret"), text(&run(&["cluster", "secret"]).await)).unwrap();
    let (token, line) = token("ann", "write").await;
    std::fs::write(place("tokens"), line).unwrap();
    let mut startup = ENTRY_POINTS.to_owned() + &block(GUIDE, "cluster:");
    for (number, address) in (1..).zip(peer_addresses(3)) {
        startup = startup.replace(&format!("10.0.0.{number}:7300"), &address);
    }
    startup = startup
        .replace("/etc/pontoon/cluster.secret", &place("secret"))
        .replace("/etc/pontoon/tokens", &place("tokens"));
    let mut peers = Vec::new();
    for name in ["edge-1", "edge-2", "edge-3"] {
        let own = startup
            .replace("name: edge-1", &format!("name: {name}"))
            .replace("/var/lib/pontoon", &place(name));
        peers.push(Running::start_in(Running::prepare(&own, &[])).await);
    }
    for peer in &peers {
        let api = peer.address("traefik");
        let ready = || async { get(api, "/ready").await.ok().filter(|it| it.status == 200) };
        eventually("a peer that is ready", ready).await;
        let as_member =
            || async { Some(json(&get(api, "/api/cluster").await.unwrap())).filter(is_member) };
        let shown = eventually("a member", as_member).await;
        assert_eq!(shown["peers"].as_array().unwrap().len(), 3, "{shown}");
        let status = run(&["cluster", "status", &format!("--api=http://{api}")]).await;
        assert!(text(&status).contains("edge-3"), "{status:?}");
    }
    let file = place("routes.yaml");
    std::fs::write(&file, "http: {routers: {a: {rule: Host(`a`), service: noop@internal}}}")
        .unwrap();
    let api = format!("--api=http://{}", peers[1].address("traefik"));
    let put = run(&["config", "put", &file, &api, &format!("--token={token}")]).await;
    assert!(text(&put).contains("+ http.routers.a"), "{put:?}");
}
