//! `sessions`: clients that are known by a header ask any peer, and must come to the server that they had first.
//!
//! Their first requests are made while all is well; from then on servers come and go beside theirs. What two peers make of a
//! new session while they do not reach each other is not looked at.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Setting;
use crate::client;
use crate::http::{Request, once};
use crate::journal::Visit;
use crate::peers::PEERS;
use crate::random::Random;
use crate::server;

/// Clients that are known.
const SESSIONS: usize = 60;
/// Servers that stay; a session belongs to one of them.
const STAYING: usize = 4;
/// Servers that come and go.
const PASSING: usize = 3;
const HOST: &str = "sessions.test";
const SERVICE: &str = "sessions";
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Longest wait until all peers know all sessions.
const LEARNED_MAX: Duration = Duration::from_secs(30);
/// Longest pause between two visits, and between two changes of the servers.
const VISIT_MAX: Duration = Duration::from_millis(60);
const CHANGE_MAX: Duration = Duration::from_secs(3);

/// Starts the servers; gives their addresses.
pub(crate) async fn servers(tasks: &mut JoinSet<()>) -> std::io::Result<Vec<String>> {
    let mut addresses = Vec::new();
    for number in 0..STAYING + PASSING {
        let name = format!("server-{number}").into_bytes();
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
pub(crate) async fn set_up(servers: &[String], setting: &Setting) -> anyhow::Result<()> {
    let path = format!("http/services/{SERVICE}");
    setting.client.put(0, &path, &service(servers.iter().take(STAYING))).await?;
    let mut router = client::router(HOST, 1);
    if let Some(router) = router.as_object_mut() {
        router.insert("service".to_owned(), json!(SERVICE));
    }
    setting.client.put(1, "http/routers/sessions", &router).await?;
    for session in 0..SESSIONS {
        ensure!(visit(session, session % PEERS, setting).await, "a new session gets no answer");
    }
    let deadline = Instant::now() + LEARNED_MAX;
    for peer in 0..PEERS {
        loop {
            let known = known(peer, setting).await?;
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

/// Sessions that a peer has learned.
async fn known(peer: usize, setting: &Setting) -> anyhow::Result<usize> {
    let target = format!("/api/servers?service={SERVICE}%40cluster");
    let servers = setting.client.json(peer, &target).await?;
    let counts = servers.as_array().into_iter().flatten();
    let counts = counts.filter_map(|server| server.get("sessions")?.as_u64());
    Ok(usize::try_from(counts.sum::<u64>())?)
}

/// One request of a session through a peer; true if it was answered.
async fn visit(session: usize, peer: usize, setting: &Setting) -> bool {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let headers = [("X-Session", format!("client {session}")), ("Connection", "close".to_owned())];
    let request =
        Request { method: "GET", target: "/", host: HOST, headers: &headers, ..Request::default() };
    let start = setting.clock.now();
    let answer = once(address, &request, ANSWER_MAX).await;
    let end = setting.clock.now();
    // What is lost is `traffic`'s business.
    let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else { return false };
    let server = answer.text();
    setting.journal.open().visits.push(Visit { session, peer, start, end, server });
    true
}

/// Visits until told to stop.
pub(crate) async fn run(setting: Setting) {
    let mut random = Random::of(setting.seed, 6000);
    while !setting.stop.is_cancelled() {
        visit(random.below(SESSIONS), random.below(PEERS), &setting).await;
        let pause = random.up_to(VISIT_MAX);
        let _stopped = setting.stop.run_until_cancelled(sleep(pause)).await;
    }
}

/// Lets servers come and go until told to stop.
pub(crate) async fn change(servers: Vec<String>, setting: Setting) {
    let mut random = Random::of(setting.seed, 6001);
    let target = format!("/api/config/http/services/{SERVICE}");
    while !setting.stop.is_cancelled() {
        // In an order of its own each time, since that must not matter either.
        let mut chosen = BTreeMap::new();
        for (number, server) in servers.iter().enumerate() {
            if number < STAYING || random.percent(50) {
                chosen.insert(random.next(), server);
            }
        }
        let body = service(chosen.into_values()).to_string();
        // Whether it comes or not, sessions must stay.
        drop(
            setting
                .client
                .call(random.below(PEERS), client::Call::new("PUT", &target, &body))
                .await,
        );
        let pause = random.up_to(CHANGE_MAX);
        let _stopped = setting.stop.run_until_cancelled(sleep(pause)).await;
    }
}
