//! No stored document kills a peer: the budget rejects it, or the peer comes back with its last good plan.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::peers::{exchange, token};
use crate::support::running::{
    Answer, Running, STARTUP, eventually, free_address, get, poll, within,
};
use crate::support::waits::Wait;

/// For compiling large expressions in a debug build, and for a retry.
const LONG: Duration = Duration::from_mins(3);
const STALE: &str = "does not serve the current configuration";

/// A cluster of one, with the file provider and a writable API.
struct Peer {
    running: Running,
    token: String,
}

impl Peer {
    async fn start(plan: &str, routes: &Value) -> Self {
        Self::with_provider("file: {directory: dynamic}", plan, routes).await
    }

    async fn with_provider(provider: &str, plan: &str, routes: &Value) -> Self {
        let startup = format!(
            "
entryPoints: {{web: {{address: '127.0.0.1:0'}}, traefik: {{address: '127.0.0.1:0'}}}}
api: {{insecure: true, writable: true, tokenFile: tokens}}
ping: {{}}
providers: {{providersThrottleDuration: 20ms, {provider}, rest: {{insecure: true}}}}
cluster:
  dataDir: data
{plan}
"
        );
        let (token, line) = token("ann", "write").await;
        let folder = Running::prepare(&startup, &[("routes.yml", &routes.to_string())]);
        fs::write(folder.path().join("tokens"), line).unwrap();
        let peer = Self { running: Running::start_in(folder).await, token };
        peer.serves("/first").await;
        peer
    }

    /// Kills it, and starts it again.
    async fn crash(self) -> Self {
        let Self { mut running, token } = self;
        running.signal("KILL");
        running.ended().await;
        // Shortens the backoff, during which a test has to see the last good plan.
        let environment = [("PONTOON_TEST_WAIT_SECONDS_MAX", "5")];
        Self { running: Running::start_with(running.folder, &environment).await, token }
    }

    /// Acts as a memory limit that the next large compilation reaches.
    async fn run_out_of_memory(self) -> Self {
        let limit = self.running.memory() + (12 << 20);
        poll(Wait::frequent(LONG), "the limit", || async {
            (self.running.memory() > limit && self.is_marked()).then_some(())
        })
        .await;
        self.crash().await
    }

    fn is_marked(&self) -> bool {
        let marker = fs::read_to_string(self.running.path("data/plan-marker")).unwrap();
        !marker.contains(r#""crashes":0"#)
    }

    fn publish(&self, routes: &Value) {
        fs::write(self.running.path("new"), routes.to_string()).unwrap();
        fs::rename(self.running.path("new"), self.running.path("dynamic/routes.yml")).unwrap();
    }

    async fn put(&self, path: &str, body: &Value) -> Answer {
        let headers = [
            ("Authorization", format!("Bearer {}", self.token)),
            ("Content-Type", "application/json".to_owned()),
        ];
        exchange(
            self.running.address("traefik"),
            "PUT",
            path,
            &headers,
            body.to_string().as_bytes(),
        )
        .await
        .unwrap()
    }

    async fn status(&self, entry_point: &str, path: &str) -> u16 {
        get(self.running.address(entry_point), path).await.unwrap().status
    }

    async fn serves(&self, path: &str) {
        within(LONG, path, || async { (self.status("web", path).await == 200).then_some(()) })
            .await;
    }

    async fn lists(&self, problem: &str, is_listed: bool) {
        eventually(problem, || async {
            (self.running.api("/api/problems").await.to_string().contains(problem) == is_listed)
                .then_some(())
        })
        .await;
    }
}

/// A router for `path`, and `large` ones of a megabyte each.
fn routes(path: &str, large: usize) -> Value {
    let mut routers =
        json!({"site": {"rule": format!("Path(`{path}`)"), "service": "ping@internal"}});
    for n in 0..large {
        let rule = format!(r"HostRegexp(`^[\pL0-9-]{{1,20}}\.c{n}\.test$`)");
        routers[format!("large{n}")] = json!({"rule": rule, "service": "ping@internal"});
    }
    json!({"http": {"routers": routers}})
}

/// `path` leads through `levels` services, each of which names the next one `times` times.
fn nested(path: &str, levels: usize, times: usize) -> Value {
    let mut routes = routes(path, 0);
    for n in 2..=levels {
        let next = json!({"name": routes["http"]["routers"]["site"]["service"]});
        routes["http"]["services"][format!("n{n}")] =
            json!({"weighted": {"services": vec![next; times]}});
        routes["http"]["routers"]["site"]["service"] = json!(format!("n{n}"));
    }
    routes
}

#[tokio::test]
async fn each_limit_is_named_by_the_api_the_log_problems_and_check() {
    let peer =
        Peer::start("plan: {maxMemory: 1Mi, maxDepth: 5, maxFanOut: 20}", &routes("/first", 0))
            .await;
    for (limit, routes) in [
        ("`plan.maxDepth` (5)", nested("/deep", 6, 1)),
        ("`plan.maxFanOut` (20)", nested("/wide", 3, 5)),
        ("`plan.maxMemory` (1Mi)", routes("/rest", 50)),
    ] {
        let answer = peer.put("/api/config", &routes).await;
        assert!(answer.status == 422 && answer.text().contains(limit), "{}", answer.text());
        peer.publish(&routes);
        peer.running.logged(limit).await;
        peer.lists(limit, true).await;
        assert!(peer.running.checked().await.contains(limit), "{limit}");
    }
    peer.serves("/rest").await;
}

#[tokio::test]
async fn the_greatest_depth_fits_on_the_stack() {
    let peer = Peer::start("plan: {maxDepth: 128}", &nested("/first", 128, 1)).await;
    peer.publish(&routes("/second", 0));
    peer.serves("/second").await;
}

#[tokio::test]
async fn a_peer_that_runs_out_of_memory_serves_its_last_good_plan_until_the_provider_is_corrected()
{
    let mut peer = Peer::start("", &routes("/first", 0)).await;
    peer.publish(&routes("/large", 100));
    for outlook in ["will try again", "waits for a correction"] {
        peer = peer.run_out_of_memory().await;
        peer.running.logged(outlook).await;
        assert_eq!(peer.status("web", "/first").await, 200);
    }
    let unrelated = peer.put("/api/config?wait=all", &routes("/unrelated", 0)).await;
    assert!(unrelated.text().contains(r#""applied":false"#), "{}", unrelated.text());
    peer.lists("waits for a correction", true).await;
    eventually("readiness", || async {
        (peer.status("traefik", "/ready").await == 200).then_some(())
    })
    .await;

    peer.publish(&routes("/corrected", 0));
    peer.serves("/corrected").await;
    peer.serves("/unrelated").await;
    peer.lists(STALE, false).await;
}

#[tokio::test]
async fn routers_that_killed_a_peer_are_not_retained_when_their_source_drops_them() {
    let site = tempfile::tempdir().unwrap();
    let publish = |routes: Value| {
        fs::write(site.path().join("new"), routes.to_string()).unwrap();
        fs::rename(site.path().join("new"), site.path().join("routes.json")).unwrap();
    };
    publish(routes("/first", 0));
    fs::write(site.path().join("index.html"), "ready").unwrap();
    let files = json!({"http": {
        "routers": {"all": {"rule": "PathPrefix(`/`)", "service": "files"}},
        "services": {"files": {"files": {"root": site.path()}}},
    }});
    let source = Running::start(STARTUP, &[("routes.yml", &files.to_string())]).await;
    let address = source.address("web");
    let provider =
        format!("http: {{endpoint: 'http://{address}/routes.json', pollInterval: 100ms}}");
    let peer = Peer::with_provider(&provider, "", &json!({})).await;
    publish(routes("/large", 100));
    let peer = peer.run_out_of_memory().await;

    // The correction is the first update of the next term.
    peer.running.signal("STOP");
    publish(routes("/corrected", 0));
    source.until("/routes.json", |response| response.text().contains("/corrected")).await;
    let peer = peer.crash().await;
    peer.serves("/corrected").await;
    assert_eq!(peer.status("traefik", "/api/http/routers/large0@http").await, 404);
}

#[tokio::test]
async fn a_write_that_killed_a_peer_is_undone_through_the_api() {
    let peer = Peer::start("", &routes("/first", 0)).await;
    eventually("an idle peer", || async { (!peer.is_marked()).then_some(()) }).await;
    let large = routes("/large", 24).to_string();
    let request = format!(
        "PUT /api/config HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{large}",
        peer.token,
        large.len()
    );
    // The response is not read: on a busy machine, the validation outlasts the client's timeout.
    let mut connection = TcpStream::connect(peer.running.address("traefik")).await.unwrap();
    connection.write_all(request.as_bytes()).await.unwrap();
    poll(Wait::frequent(LONG), "the compilation", || async { peer.is_marked().then_some(()) })
        .await;
    let peer = peer.crash().await;
    peer.running.logged(STALE).await;
    assert_eq!(peer.status("web", "/first").await, 200);
    assert_eq!(peer.put("/api/config", &routes("/corrected", 0)).await.status, 200);
    peer.serves("/corrected").await;
    peer.lists(STALE, false).await;
}

#[tokio::test]
async fn after_an_unrelated_kill_the_change_applies_by_itself() {
    let peer = Peer::start("", &routes("/first", 0)).await;
    peer.publish(&routes("/large", 30));
    let peer = peer.run_out_of_memory().await;
    peer.running.logged(STALE).await;
    peer.serves("/large").await;
    peer.lists(STALE, false).await;
}

#[tokio::test]
async fn a_slow_compilation_does_not_block_the_start() {
    // Without a peer port, it would wait two seconds for its plan before it accepts connections.
    let (secret, address) = (pontoon_cluster::new_secret().unwrap(), free_address());
    let cluster =
        format!("  name: one\n  secret: '{secret}'\n  initialPeers: {{one: '{address}'}}");
    let peer =
        Peer::start(&format!("{cluster}\nplan: {{startupTimeout: 1ms}}"), &routes("/first", 60))
            .await;
    // A commit is marked on disk with the next write at the latest.
    assert_eq!(peer.put("/api/config", &routes("/next", 0)).await.status, 200);
    let peer = peer.crash().await;
    assert_eq!(peer.status("web", "/first").await, 503);
    assert_eq!(peer.status("traefik", "/ready").await, 503);
    assert_eq!(peer.status("traefik", "/api/version").await, 200);
    peer.running.logged("still compiling").await;
    peer.serves("/first").await;
    peer.lists(STALE, false).await;
}

#[tokio::test]
async fn a_marker_that_cannot_be_written_delays_nothing() {
    let peer = Peer::start("", &routes("/first", 0)).await;
    std::os::unix::fs::symlink("/dev/full", peer.running.path("full")).unwrap();
    fs::rename(peer.running.path("full"), peer.running.path("data/plan-marker")).unwrap();
    let peer = peer.crash().await;
    peer.publish(&routes("/second", 0));
    peer.serves("/second").await;
    assert!(!peer.running.output().contains(STALE));
}

#[tokio::test]
async fn the_last_good_plan_outlasts_the_history() {
    let peer = Peer::start("", &routes("/first", 0)).await;
    peer.publish(&routes("/large", 100));
    let peer = peer.run_out_of_memory().await.run_out_of_memory().await;
    let saved = peer.running.path("data/plan-last-good");
    assert!(!saved.exists());
    // These requests wait for a plan that does not come, so they are abandoned.
    let changes = std::cell::Cell::new(0);
    poll(Wait::frequent(LONG), "the copy", || async {
        let routes = routes(&format!("/{}", changes.replace(changes.get() + 1)), 0);
        drop(
            tokio::time::timeout(
                Duration::from_millis(10),
                peer.put("/api/providers/rest", &routes),
            )
            .await,
        );
        saved.exists().then_some(())
    })
    .await;
    let peer = peer.crash().await;
    peer.running.logged("serves its last good plan").await;
    assert_eq!(peer.status("web", "/first").await, 200);
    peer.publish(&routes("/corrected", 0));
    peer.serves("/corrected").await;
    eventually("no copy", || async { (!saved.exists()).then_some(()) }).await;
}
