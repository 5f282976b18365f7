//! `budgets`: whole and streamed completions through every peer, on the quota of one team until it is spent, then on the next one's.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Setting;
use crate::http::{Request, Response, once};
use crate::journal::{Completion, Delivery};
use crate::model::{self, Question};
use crate::peers::Peers;
use crate::random::Random;
use crate::server;

/// Tokens of each team: enough for some seconds, so that most quotas live through a fault.
pub(crate) const LIMIT: usize = 5000;
/// Within so long a time without faults, what was spent before it is in the log: two of the leader's intervals.
pub(crate) const CHECKPOINT_MAX: Duration = Duration::from_secs(10);
/// Once all peers deliver again after a fault, each has so long to learn what the others know.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);
/// The team that spends its quota after the last fault. Those of the load follow it.
const CALM_TEAM: usize = 0;
/// After so many refusals a user gives a team up: what a killed peer had reserved does not come back.
const REFUSALS_MAX: usize = 3;
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// Longest pause between two requests of a user.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Longest time that it takes to spend a quota while nothing is broken, and the pause between requests then.
const SPEND_MAX: Duration = Duration::from_mins(1);
const SPEND_PAUSE: Duration = Duration::from_millis(20);

/// Starts the model, and puts the quota before it.
pub(crate) async fn set_up(servers: &mut JoinSet<()>, setting: &Setting) -> anyhow::Result<()> {
    let url = format!("http://{}/v1", server::start(servers, model::answer).await?);
    let service = json!({ "ai": { "targets": [{ "provider": "compatible", "baseUrl": url }] } });
    let quota = json!({ "plugin": { "ai-quota": {
        "totalTokenLimit": { "limit": LIMIT, "period": "24h" },
        "sourceCriterion": { "requestHeaderName": "X-Team" },
        "onNoQuorum": "deny",
    } } });
    setting.client.route("budgets", &quota, &service).await
}

/// Starts a user of each peer.
pub(crate) fn start(tasks: &mut JoinSet<()>, setting: &Setting) {
    let newest = Arc::new(AtomicUsize::new(CALM_TEAM + 1));
    for peer in 0..setting.peers() {
        tasks.spawn(run(peer, newest.clone(), setting.clone()));
    }
}

async fn run(peer: usize, newest: Arc<AtomicUsize>, setting: Setting) {
    let mut random = Random::of(setting.seed, 9000 + u64::try_from(peer).unwrap_or(0));
    let mut refusals = 0;
    while setting.stop.run_until_cancelled(sleep(random.up_to(PAUSE_MAX))).await.is_some() {
        // The team before tries again now and then: what is spent has to stay so.
        let back = usize::from(random.percent(10));
        let team = (newest.load(Ordering::Relaxed) - back).max(CALM_TEAM + 1);
        let longest = if random.percent(10) { 400 } else { 60 };
        let (tokens, stream) = (1 + random.below(longest), random.percent(50));
        let max_tokens = (!stream || random.percent(50)).then(|| tokens + random.below(50));
        let question = Question { tokens, max_tokens, stream };
        let delivery = ask(peer, team, question, &setting).await;
        refusals = if delivery == Delivery::Reserved && back == 0 { refusals + 1 } else { 0 };
        if delivery == Delivery::Spent || refusals >= REFUSALS_MAX {
            refusals = 0;
            newest.fetch_max(team + 1, Ordering::Relaxed);
        }
    }
}

/// Spends one quota while each peer dies in turn and nothing else is broken, so that nothing may be forgotten; then waits for
/// a checkpoint. The faults of a schedule follow each other too closely for either.
pub(crate) async fn spend_calmly(peers: &mut Peers, setting: &Setting) -> anyhow::Result<()> {
    let deadline = Instant::now() + SPEND_MAX;
    for victim in 0..setting.peers() {
        for turn in 0..2 * setting.peers() {
            while !matches!(take_turn(turn, deadline, setting).await?, Delivery::Tokens(_)) {}
        }
        peers.pause(CATCH_UP).await?;
        peers.kill(&[victim]).await?;
        peers.spawn(victim).await?;
        peers.wait_up().await?;
    }
    spend_rest(setting).await?;
    peers.pause(CHECKPOINT_MAX).await
}

/// Takes all that is left of that quota, until each peer refuses.
pub(crate) async fn spend_rest(setting: &Setting) -> anyhow::Result<()> {
    let deadline = Instant::now() + SPEND_MAX;
    let (mut turn, mut refusals) = (0, 0);
    while refusals < setting.peers() {
        let last = take_turn(turn, deadline, setting).await?;
        refusals =
            if matches!(last, Delivery::Spent | Delivery::Reserved) { refusals + 1 } else { 0 };
        turn += 1;
    }
    Ok(())
}

async fn take_turn(turn: usize, deadline: Instant, setting: &Setting) -> anyhow::Result<Delivery> {
    let question = Question { tokens: 150, max_tokens: Some(150), stream: turn.is_multiple_of(2) };
    let last = ask(turn % setting.peers(), CALM_TEAM, question, setting).await;
    ensure!(Instant::now() < deadline, "a quota is not spent after {SPEND_MAX:?}: {last:?}");
    sleep(SPEND_PAUSE).await;
    Ok(last)
}

async fn ask(peer: usize, team: usize, question: Question, setting: &Setting) -> Delivery {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let request = Request {
        method: "POST",
        target: "/v1/chat/completions",
        host: "budgets.test",
        headers: &[("X-Team", format!("team-{team}"))],
        body: &question.body(),
    };
    let start = setting.clock.now();
    let response = once(address, &request, ANSWER_MAX).await;
    let delivery = response.map_or(Delivery::Lost, |response| read(question, &response));
    let (end, stream) = (setting.clock.now(), question.stream);
    let completion = Completion { team, peer, stream, start, end, delivery: delivery.clone() };
    setting.journal.open().completions.push(completion);
    delivery
}

fn read(question: Question, response: &Response) -> Delivery {
    match response.status {
        200 => question
            .delivered(&response.text())
            .map_or_else(|error| Delivery::Wrong(format!("{error:#}")), Delivery::Tokens),
        429 if response.header("x-should-retry") == Some("false") => Delivery::Spent,
        429 => Delivery::Reserved,
        503 => Delivery::NoQuorum,
        status => Delivery::Wrong(format!("answered {status} `{}`", response.text().trim_end())),
    }
}
