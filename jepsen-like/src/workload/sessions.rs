//! `sessions`: clients with a session header send requests through any peer, and must always reach the same server.
//!
//! Some sessions start before the first fault. The others start one at a time, and stay on their first peer until every peer
//! has learned them. Meanwhile other servers are added and removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::RunContext;
use crate::client;
use crate::history::Span;
use crate::http::{Request, once};
use crate::journal::{LearnedSession, SessionRequest};
use crate::random::Random;
use crate::server;

/// Clients that are known before the first fault.
pub(crate) const SESSIONS: usize = 60;
/// The servers that are never removed. Each session is bound to one of them.
const PERMANENT_SERVERS: usize = 4;
/// The servers that are added and removed during a run.
const TRANSIENT_SERVERS: usize = 3;
pub(crate) const TRANSIENT_PREFIX: &str = "passing";
/// What makes each peer tell how many sessions it has learned.
pub(crate) const STARTUP: &str = "metrics:\n  prometheus: {}\n";
const HOST: &str = "sessions.test";
const SERVICE: &str = "sessions";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may take until all peers have all sessions.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest pause between two visits, and between two changes of the servers.
const VISIT_MAX: Duration = Duration::from_millis(60);
const CHANGE_MAX: Duration = Duration::from_secs(3);
/// Longest pause before a new session, and the pause between its first requests.
const NEW_MAX: Duration = Duration::from_secs(2);
const NEW_PAUSE: Duration = Duration::from_millis(200);
/// One visit in four is by one of so many newest sessions.
const NEWEST: usize = 5;

/// Starts the servers; gives their addresses.
pub(crate) async fn servers(tasks: &mut JoinSet<()>) -> std::io::Result<Vec<String>> {
    let mut addresses = Vec::new();
    for number in 0..PERMANENT_SERVERS + TRANSIENT_SERVERS {
        let kind = if number < PERMANENT_SERVERS { "server" } else { TRANSIENT_PREFIX };
        let name = format!("{kind}-{number}").into_bytes();
        addresses.push(server::start(tasks, move |_| name.clone()).await?);
    }
    Ok(addresses)
}

fn service<'a>(addresses: impl Iterator<Item = &'a String>) -> Value {
    let servers: Vec<Value> =
        addresses.map(|address| json!({ "url": format!("http://{address}") })).collect();
    let sticky = json!({ "learn": { "header": "X-Session" } });
    json!({ "loadBalancer": { "servers": servers, "sticky": sticky } })
}

/// Puts the service in force, makes the first request of each session, and waits until all peers know of it.
pub(crate) async fn set_up(servers: &[String], setting: &RunContext) -> anyhow::Result<()> {
    let path = format!("http/services/{SERVICE}");
    setting.client.put(0, &path, &service(servers.iter().take(PERMANENT_SERVERS))).await?;
    let mut router = client::router(HOST, 1);
    if let Some(router) = router.as_object_mut() {
        router.insert("service".to_owned(), json!(SERVICE));
    }
    setting.client.put(1, "http/routers/sessions", &router).await?;
    for session in 0..SESSIONS {
        ensure!(
            visit(session, session % setting.peers(), setting).await,
            "a new session gets no response"
        );
    }
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    for peer in 0..setting.peers() {
        loop {
            let known = learned_count(peer, setting).await?;
            if known >= SESSIONS {
                break;
            }
            if Instant::now() > deadline {
                bail!("peer {} knows {known} of {SESSIONS} sessions", peer + 1);
            }
            sleep(VISIT_MAX).await;
        }
    }
    Ok(())
}

/// How many sessions a peer has learned from the log.
async fn learned_count(peer: usize, setting: &RunContext) -> anyhow::Result<usize> {
    let metrics = setting.client.call(peer, client::Call::new("GET", "/metrics", "")).await?.text();
    let line = metrics.lines().find(|line| line.starts_with("pontoon_sessions_learned{"));
    let count = line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0");
    count.parse().with_context(|| format!("`{count}` is not a number of sessions"))
}

/// One request of a session through a peer; true if it was answered.
async fn visit(session: usize, peer: usize, setting: &RunContext) -> bool {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let headers = [("X-Session", format!("client {session}")), ("Connection", "close".to_owned())];
    let request =
        Request { method: "GET", target: "/", host: HOST, headers: &headers, ..Request::default() };
    let start = setting.clock.now();
    let answer = once(address, &request, RESPONSE_TIMEOUT).await;
    let end = setting.clock.now();
    // What is lost is `traffic`'s business.
    let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else { return false };
    let server = answer.text();
    setting.journal.open().visits.push(SessionRequest { session, peer, start, end, server });
    true
}

/// Starts the visitors, the one who begins new sessions, and the one who changes the servers.
pub(crate) fn start(servers: &[String], tasks: &mut JoinSet<()>, setting: &RunContext) {
    let shared = Arc::new(AtomicUsize::new(SESSIONS));
    tasks.spawn(run(shared.clone(), setting.clone()));
    tasks.spawn(change(servers.to_vec(), setting.clone()));
    let setting = setting.clone();
    tasks.spawn(async move {
        let _stopped = setting.stop.run_until_cancelled(learn(&shared, &setting)).await;
    });
}

/// Visits the `shared` sessions, which every peer has learned, until told to stop.
async fn run(shared: Arc<AtomicUsize>, setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 6000);
    while !setting.stop.is_cancelled() {
        let shared = shared.load(Ordering::Relaxed);
        let among = if random.percent(25) { NEWEST } else { shared };
        visit(shared - 1 - random.below(among), random.below(setting.peers()), &setting).await;
        let pause = random.up_to(VISIT_MAX);
        let _stopped = setting.stop.run_until_cancelled(sleep(pause)).await;
    }
}

/// Begins one session at a time, so that a peer's count tells whether it has learned that one.
async fn learn(shared: &AtomicUsize, setting: &RunContext) {
    let mut random = Random::for_client(setting.seed, 6002);
    for session in SESSIONS..=usize::MAX {
        sleep(random.up_to(NEW_MAX)).await;
        let (peer, from) = (random.below(setting.peers()), setting.clock.now());
        for other in 0..setting.peers() {
            // Again and again, since its peer may die before it has told the others.
            while !learned_count(other, setting).await.is_ok_and(|known| known > session) {
                visit(session, peer, setting).await;
                sleep(NEW_PAUSE).await;
            }
        }
        let span = Span { from, to: setting.clock.now() };
        setting.journal.open().learned.push(LearnedSession { session, peer, span });
        shared.store(session + 1, Ordering::Relaxed);
    }
}

/// Lets servers come and go until told to stop.
async fn change(servers: Vec<String>, setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 6001);
    let target = format!("/api/config/http/services/{SERVICE}");
    while !setting.stop.is_cancelled() {
        // In an order of its own each time, since that must not matter either.
        let mut chosen = BTreeMap::new();
        for (number, server) in servers.iter().enumerate() {
            if number < PERMANENT_SERVERS || random.percent(50) {
                chosen.insert(random.next(), server);
            }
        }
        let body = service(chosen.into_values()).to_string();
        // Whether it comes or not, sessions must stay.
        drop(
            setting
                .client
                .call(random.below(setting.peers()), client::Call::new("PUT", &target, &body))
                .await,
        );
        let pause = random.up_to(CHANGE_MAX);
        let _stopped = setting.stop.run_until_cancelled(sleep(pause)).await;
    }
}
