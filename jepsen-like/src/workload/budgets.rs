//! `budgets`: whole and streamed completions through every peer, on the quota of one team until it is spent, then on the next one's.
//! The quotas of teams with even numbers have `onNoQuorum: deny`, and the others the default.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::RunContext;
use crate::http::{Request, Response, once_streamed};
use crate::journal::{Completion, Delivery, FaultPeriod};
use crate::model::{self, Prompt};
use crate::nemesis::Kind;
use crate::nemesis::partition::sever;
use crate::peers::Peers;
use crate::random::Random;
use crate::server;

/// Tokens of each team: enough for some seconds, so that most quotas live through a fault.
pub(crate) const LIMIT: usize = 5000;
/// Within so long a time without faults, what was spent before it is in the log: two of the leader's intervals.
pub(crate) const CHECKPOINT_MAX: Duration = Duration::from_secs(10);
/// Once all peers deliver again after a fault, each has so long to learn what the others know.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(500);
/// The teams that spend their quotas after the last fault: while each peer is killed in turn, and on both sides of a partition.
const CALM_TEAMS: [usize; 2] = [0, 1];
const SPLIT_TEAM: usize = 2;
/// The first team of the load.
const LOAD_TEAM: usize = 3;
/// How long the second side of the partition gets requests: long enough to elect a leader.
const SPLIT_DURATION: Duration = Duration::from_secs(6);
/// A client abandons a team after this many rejections, because a killed peer's reservations are never released.
const REJECTIONS_MAX: usize = 3;
/// A request may wait 20 s for tokens that others have reserved, and 10 s for a lease. A stream takes one lease after another,
/// so there it applies to each event.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);
/// Longest pause between two requests of a user.
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// How long using up a quota may take without faults.
const SPEND_TIMEOUT: Duration = Duration::from_mins(2);
const SPEND_PAUSE: Duration = Duration::from_millis(20);
/// Tokens of the last requests: five times five small ones take half a quota, and a few large ones the rest.
const SMALL: usize = 90;
const LARGE: usize = 290;

/// Whether a team's quota has `onNoQuorum: deny`.
pub(crate) fn denies(team: usize) -> bool {
    team.is_multiple_of(2)
}

/// Starts the model, and puts the quotas before it.
pub(crate) async fn set_up(servers: &mut JoinSet<()>, setting: &RunContext) -> anyhow::Result<()> {
    let url = format!("http://{}/v1", server::start(servers, model::respond).await?);
    let service = json!({ "ai": { "targets": [{ "provider": "compatible", "baseUrl": url }] } });
    let mut options = json!({
        "totalTokenLimit": { "limit": LIMIT, "period": "24h" },
        "sourceCriterion": { "requestHeaderName": "X-Team" },
    });
    let quota = |options: &Value| json!({ "plugin": { "ai-quota": options } });
    setting.client.route("budgets-share", &quota(&options), &service).await?;
    if let Some(options) = options.as_object_mut() {
        options.insert("onNoQuorum".to_owned(), json!("deny"));
    }
    setting.client.route("budgets-deny", &quota(&options), &service).await
}

/// Starts a user of each peer.
pub(crate) fn start(tasks: &mut JoinSet<()>, setting: &RunContext) {
    let newest = Arc::new(AtomicUsize::new(LOAD_TEAM));
    for peer in 0..setting.peers() {
        tasks.spawn(run(peer, newest.clone(), setting.clone()));
    }
}

async fn run(peer: usize, newest: Arc<AtomicUsize>, setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 9000 + u64::try_from(peer).unwrap_or(0));
    let mut refusals = 0;
    while setting.stop.run_until_cancelled(sleep(random.up_to(PAUSE_MAX))).await.is_some() {
        // The team before tries again now and then: what is spent has to stay so.
        let back = usize::from(random.percent(10));
        let team = (newest.load(Ordering::Relaxed) - back).max(LOAD_TEAM);
        let longest = if random.percent(10) { 400 } else { 60 };
        let (tokens, stream) = (1 + random.below(longest), random.percent(50));
        let max_tokens = (!stream || random.percent(50)).then(|| tokens + random.below(50));
        let question = Prompt { tokens, max_tokens, stream };
        let delivery = request_completion(peer, team, question, &setting).await;
        refusals = if delivery == Delivery::Reserved && back == 0 { refusals + 1 } else { 0 };
        if delivery == Delivery::Spent || refusals >= REJECTIONS_MAX {
            refusals = 0;
            newest.fetch_max(team + 1, Ordering::Relaxed);
        }
    }
}

/// Spends the quotas whose faults a schedule would hardly ever produce; then waits for a checkpoint.
pub(crate) async fn spend_last(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
    spend_while_each_dies(peers, setting).await?;
    spend_on_both_sides(peers, setting).await?;
    spend_rest(setting).await?;
    peers.pause(CHECKPOINT_MAX).await
}

/// Each peer dies in turn and nothing else is broken, so that nothing may be forgotten.
async fn spend_while_each_dies(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
    let all: Vec<usize> = (0..peers.count()).collect();
    for victim in 0..peers.count() {
        for team in CALM_TEAMS {
            let mut spender = Spender::new(team, &all, setting);
            for _ in 0..peers.count() {
                while !matches!(spender.take(SMALL).await?, Delivery::Tokens(_)) {}
            }
        }
        peers.pause(CATCH_UP).await?;
        peers.kill(&[victim]).await?;
        peers.spawn(victim).await?;
        peers.wait_up().await?;
    }
    for team in CALM_TEAMS {
        Spender::new(team, &all, setting).take_all().await?;
    }
    Ok(())
}

/// A majority spends a quota. One of its peers restarts and reaches only the others, which never heard of that.
async fn spend_on_both_sides(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<()> {
    let (pivot, from) = (peers.count() / 2, setting.clock.now());
    let (first, second): (Vec<_>, Vec<_>) =
        ((0..=pivot).collect(), (pivot..peers.count()).collect());
    sever(peers, |one, other| one <= pivot && other > pivot);
    Spender::new(SPLIT_TEAM, &first, setting).take_all().await?;
    peers.kill(&[pivot]).await?;
    peers.network().repair().await?;
    sever(peers, |one, other| one < pivot && other >= pivot);
    peers.spawn(pivot).await?;
    peers.wait_up().await?;
    let (mut spender, until) =
        (Spender::new(SPLIT_TEAM, &second, setting), Instant::now() + SPLIT_DURATION);
    while Instant::now() < until {
        spender.take(LARGE).await?;
    }
    peers.network().repair().await?;
    setting.journal.open().troubles.push(FaultPeriod {
        from,
        to: setting.clock.now(),
        fault: Kind::Partition.name().to_owned(),
        peers: (0..peers.count()).collect(),
        leader_alone: false,
        text: format!("{} restarts and changes the side of a partition", peers.name(pivot)),
    });
    Ok(())
}

/// Takes all that is left of those quotas.
pub(crate) async fn spend_rest(setting: &RunContext) -> anyhow::Result<()> {
    let all: Vec<usize> = (0..setting.peers()).collect();
    for team in 0..LOAD_TEAM {
        Spender::new(team, &all, setting).take_all().await?;
    }
    Ok(())
}

/// Asks some peers in turn for the tokens of one team.
struct Spender<'a> {
    team: usize,
    peers: &'a [usize],
    setting: &'a RunContext,
    turn: usize,
    deadline: Instant,
}

impl<'a> Spender<'a> {
    fn new(team: usize, peers: &'a [usize], setting: &'a RunContext) -> Self {
        Self { team, peers, setting, turn: 0, deadline: Instant::now() + SPEND_TIMEOUT }
    }

    async fn take(&mut self, tokens: usize) -> anyhow::Result<Delivery> {
        let question =
            Prompt { tokens, max_tokens: Some(tokens), stream: self.turn.is_multiple_of(2) };
        let peer = self.peers.get(self.turn % self.peers.len()).copied().unwrap_or(0);
        let last = request_completion(peer, self.team, question, self.setting).await;
        ensure!(
            Instant::now() < self.deadline,
            "a quota is not spent after {SPEND_TIMEOUT:?}: {last:?}"
        );
        self.turn += 1;
        sleep(SPEND_PAUSE).await;
        Ok(last)
    }

    /// Until each peer refuses.
    async fn take_all(&mut self) -> anyhow::Result<()> {
        let mut refusals = 0;
        while refusals < self.peers.len() {
            let refused = matches!(self.take(LARGE).await?, Delivery::Spent | Delivery::Reserved);
            refusals = if refused { refusals + 1 } else { 0 };
        }
        Ok(())
    }
}

async fn request_completion(
    peer: usize,
    team: usize,
    question: Prompt,
    setting: &RunContext,
) -> Delivery {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let request = Request {
        method: "POST",
        target: "/v1/chat/completions",
        host: if denies(team) { "budgets-deny.test" } else { "budgets-share.test" },
        headers: &[("X-Team", format!("team-{team}"))],
        body: &question.body(),
    };
    let start = setting.clock.now();
    let response = once_streamed(address, &request, RESPONSE_TIMEOUT).await;
    let delivery = response.map_or(Delivery::Lost, |response| read(question, &response));
    let (end, stream) = (setting.clock.now(), question.stream);
    let completion = Completion { team, peer, stream, start, end, delivery: delivery.clone() };
    setting.journal.open().completions.push(completion);
    delivery
}

fn read(question: Prompt, response: &Response) -> Delivery {
    match response.status {
        200 => question
            .delivered(&response.text())
            .map_or_else(|error| Delivery::Wrong(format!("{error:#}")), Delivery::Tokens),
        429 if response.header("x-should-retry") == Some("false") => Delivery::Spent,
        429 => Delivery::Reserved,
        503 => Delivery::NoQuorum,
        status => Delivery::Wrong(format!("returned {status} `{}`", response.text().trim_end())),
    }
}
