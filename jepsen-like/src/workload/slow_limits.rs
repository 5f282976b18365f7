//! `slow-limits`: clients spend all or half of a rate limit that does not refill within a run, and return after crashes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{RunContext, Workload};
use crate::history::Span;
use crate::http::{Request, once};
use crate::journal::{SlowClient, SlowRequest};
use crate::peers::Peers;
use crate::random::Random;
use crate::{calm, client, output};

/// Half of this is still more than the one request for each peer by which a limit may be exceeded.
pub(crate) const BURST_PER_PEER: usize = 12;
const HOST: &str = "slow.test";
const HEADER: &str = "X-Client";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// After so many seconds under one leader, what was spent is in the log: 5 s each for leveling, a checkpoint and its commit.
const CHECKPOINT_SECONDS: usize = 15;
/// How long the cluster may take to keep one leader for that time.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_mins(2);
/// A peer that has just started has only a part of its share, which would hide what it has forgotten.
const WARM_UP: Duration = Duration::from_secs(3);
/// The longest pause between two requests at one peer during the faults.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The clients of one group, in the order of their numbers.
#[derive(Debug, Clone, Copy)]
enum Role {
    /// Spends its burst at one peer, so that the others have to remember what they lent.
    Borrower,
    /// Spends its burst at all peers in turn.
    Roamer,
    /// Spends half of it, and returns for the rest after one peer has crashed.
    AfterOne,
    /// Spends half of it, and returns for the rest after all peers have crashed.
    AfterAll,
}

const GROUP_SIZE: usize = 4;

impl Role {
    /// The number of this client in the newest group.
    fn newest(self, setting: &RunContext) -> Option<usize> {
        let clients = setting.journal.open().slow_limits.clients.len();
        Some(clients.checked_sub(GROUP_SIZE)? + self as usize)
    }
}

/// Puts the limit in force, and has a first group spend it before the faults begin.
pub(crate) async fn set_up(setting: &RunContext) -> anyhow::Result<()> {
    let middleware = json!({ "rateLimit": {
        "average": 1, "period": "24h", "burst": BURST_PER_PEER * setting.peers(),
        "sourceCriterion": { "requestHeaderName": HEADER },
    } });
    setting.client.put(0, "http/middlewares/slow", &middleware).await?;
    let rule = format!("Host(`{HOST}`)");
    let router = json!({ "rule": rule, "middlewares": ["slow"], "service": client::SERVICE });
    setting.client.put(1, "http/routers/slow", &router).await?;
    let mut releases = BTreeSet::new();
    for peer in 0..setting.peers() {
        let version = setting.client.json(peer, "/api/version").await?;
        releases.insert(version.get("Version").context("a peer has no version")?.to_string());
    }
    setting.journal.open().slow_limits.is_mixed = releases.len() > 1;
    // The first guest joins at once, and nothing that this group gets afterwards would be checked.
    let has_guests = setting.journal.open().plan.has(Workload::Members);
    if has_guests { Ok(()) } else { spend(setting).await }
}

/// Has a new group spend its limit, and waits until that must be in the log. There is no fault meanwhile.
pub(crate) async fn spend(setting: &RunContext) -> anyhow::Result<()> {
    sleep(WARM_UP).await;
    let first = setting.journal.open().slow_limits.clients.len();
    let start = |role: Role| Box::pin(first_visit(first + role as usize, role, setting));
    let group: [SlowClient; GROUP_SIZE] = tokio::join!(
        start(Role::Borrower),
        start(Role::Roamer),
        start(Role::AfterOne),
        start(Role::AfterAll),
    )
    .into();
    await_checkpoint(setting).await?;
    let saved = setting.clock.now();
    setting.journal.open().slow_limits.clients.extend(group.map(|one| SlowClient { saved, ..one }));
    Ok(())
}

async fn first_visit(number: usize, role: Role, setting: &RunContext) -> SlowClient {
    let (peers, burst) = (setting.peers(), BURST_PER_PEER * setting.peers());
    let mut requests = Vec::new();
    match role {
        Role::Borrower => {
            for _ in 0..burst {
                requests.push(request(number, (victim(setting) + 1) % peers, setting).await);
            }
            requests.extend(exhaust(number, setting).await);
        }
        Role::Roamer => requests.extend(exhaust(number, setting).await),
        Role::AfterOne | Role::AfterAll => {
            for turn in 0..burst / 2 {
                requests.push(request(number, turn % peers, setting).await);
            }
        }
    }
    let spent = requests.iter().filter(|one| one.status == 200).count();
    SlowClient { sent: requests.len(), spent, ..SlowClient::default() }
}

/// Counts seconds instead of reading the clock, so that a stall of the machine counts as only one.
async fn await_checkpoint(setting: &RunContext) -> anyhow::Result<()> {
    let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
    let (mut seconds, mut previous) = (0, common_term(setting).await);
    while seconds < CHECKPOINT_SECONDS {
        ensure!(
            Instant::now() < deadline,
            "no leader has lasted for {CHECKPOINT_SECONDS} s, although nothing is broken"
        );
        sleep(Duration::from_secs(1)).await;
        let term = common_term(setting).await;
        seconds = if term.is_some() && term == previous { seconds + 1 } else { 0 };
        previous = term;
    }
    Ok(())
}

/// The term in which all peers know a leader.
async fn common_term(setting: &RunContext) -> Option<u64> {
    let mut terms = BTreeSet::new();
    for peer in 0..setting.peers() {
        let status = setting.client.status(peer).await.ok()?;
        terms.insert(status.leader.is_some().then_some(status.term)?);
    }
    terms.first().copied().filter(|_| terms.len() == 1)
}

/// The clients that have nothing left keep asking one peer, also while it starts or has no quorum.
pub(crate) async fn run(peer: usize, setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 4300 + u64::try_from(peer).unwrap_or(0));
    while setting.stop.run_until_cancelled(sleep(random.up_to(PAUSE_MAX))).await.is_some() {
        let role = if random.percent(50) { Role::Borrower } else { Role::Roamer };
        if let Some(number) = role.newest(&setting) {
            record(number, &[request(number, peer, &setting).await], &setting);
        }
    }
}

/// Kills one peer and starts it again. Then clients ask for all that they can get.
pub(crate) async fn crash_one(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
    let victim = victim(setting);
    let text = format!("{} is killed, and clients return to their slow limit", peers.name(victim));
    output::progress(setting.clock.now(), &text);
    peers.kill(&[victim]).await?;
    peers.spawn(victim).await?;
    ensure!(calm::recover(peers, setting).await?, "{} has not recovered", peers.name(victim));
    return_with(Role::AfterOne, setting).await;
    Ok(())
}

/// Lets a client return for its rest after all peers were killed together, and have agreed again.
pub(crate) async fn return_after_all(setting: &RunContext) {
    return_with(Role::AfterAll, setting).await;
}

async fn return_with(half_spent: Role, setting: &RunContext) {
    sleep(WARM_UP).await;
    for role in [Role::Borrower, Role::Roamer, half_spent] {
        if let Some(number) = role.newest(setting) {
            record(number, &exhaust(number, setting).await, setting);
        }
    }
}

fn victim(setting: &RunContext) -> usize {
    Random::for_client(setting.seed, 4400).below(setting.peers())
}

/// Asks the peers in turn until each rejects the client, or for twice its burst.
async fn exhaust(number: usize, setting: &RunContext) -> Vec<SlowRequest> {
    let peers = setting.peers();
    let (mut requests, mut rejections) = (Vec::new(), 0);
    while rejections < peers && requests.len() < 2 * BURST_PER_PEER * peers {
        let one = request(number, requests.len() % peers, setting).await;
        rejections = if one.status == 429 { rejections + 1 } else { 0 };
        requests.push(one);
    }
    requests
}

async fn request(number: usize, peer: usize, setting: &RunContext) -> SlowRequest {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let headers = [(HEADER, format!("client-{number}"))];
    let request = Request { method: "GET", target: "/", host: HOST, headers: &headers, body: &[] };
    let from = setting.clock.now();
    let response = once(address, &request, RESPONSE_TIMEOUT).await;
    let span = Span { from, to: setting.clock.now() };
    SlowRequest { peer, span, status: response.map_or(0, |response| response.status) }
}

fn record(number: usize, requests: &[SlowRequest], setting: &RunContext) {
    if let Some(client) = setting.journal.open().slow_limits.clients.get_mut(number) {
        client.later.extend_from_slice(requests);
    }
}
