//! `limits`: exceeds a cluster-wide rate limit, mostly through one peer. Calm phases add a load that stays below a second
//! limit, and the few requests of single people to a slow third one.

use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::RunContext;
use crate::client;
use crate::history::Span;
use crate::http::{Connection, Request, once};
use crate::journal::{Admission, OfferedLoad, SparseLoad};
use crate::random::Random;

/// Requests a second, and how many at once.
pub(crate) const AVERAGE: u32 = 100;
pub(crate) const BURST: u32 = 30;
const HOST: &str = "limited.test";
/// The timeout of one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a request that got no response.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);
/// The longest time for which a client keeps its request rate.
const RATE_PHASE_MAX: Duration = Duration::from_secs(3);
/// Pauses between two requests of a busy user, of one that is not, and of one that rests.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(1), Duration::from_millis(12), Duration::from_secs(1)];
/// Has a limit with an equal average, and a load below it.
const UNDER_LIMIT_HOST: &str = "modest.test";
/// Enough for leases alone where requests are spread at random.
const UNDER_LIMIT_BURST_PER_PEER: usize = 10;
/// Between two requests of that load: 60 % of the limit.
const UNDER_LIMIT_INTERVAL: Duration = Duration::from_micros(1_000_000 * 100 / 60 / AVERAGE as u64);
/// Of a hundred of them, so many go to one peer, which needs more than its even share for that.
const BUSIEST_PERCENT: usize = 75;
/// Shares have so long to follow that load.
const WARM_UP: Duration = Duration::from_secs(3);
/// A busy machine skips requests, so the load goes on until so many were sent after the warm-up.
const COUNTED_MIN: usize = 200;
/// Requests an hour, and at once, for each host below this domain.
pub(crate) const SPARSE_BURST: usize = 5;
const SPARSE_DOMAIN: &str = "sparse.test";
/// People in each calm phase, and the longest pause between two of a person's requests.
const SPARSE_CLIENTS: usize = 6;
const SPARSE_PAUSE_MAX: Duration = Duration::from_millis(200);
/// A silent peer is unreachable after 3 s, and a probe of it fails after 2.5 s at most.
const ABSENCE_NOTICED: Duration = Duration::from_secs(6);

/// Puts the limits in force at all peers.
pub(crate) async fn set_up(setting: &RunContext) -> anyhow::Result<()> {
    let modest_burst = UNDER_LIMIT_BURST_PER_PEER * setting.peers();
    for (name, host, burst) in
        [("limited", HOST, json!(BURST)), ("modest", UNDER_LIMIT_HOST, json!(modest_burst))]
    {
        let middleware = json!({ "rateLimit": {
            "average": AVERAGE, "burst": burst, "sourceCriterion": { "requestHost": true },
        } });
        setting.client.put(0, &format!("http/middlewares/{name}"), &middleware).await?;
        let mut router = client::router(host, 1);
        if let Some(router) = router.as_object_mut() {
            router.insert("middlewares".to_owned(), json!([name]));
        }
        setting.client.put(1, &format!("http/routers/{name}"), &router).await?;
    }
    let middleware = json!({ "rateLimit": {
        "average": SPARSE_BURST, "period": "1h", "burst": SPARSE_BURST,
        "sourceCriterion": { "requestHost": true },
    } });
    setting.client.put(0, "http/middlewares/sparse", &middleware).await?;
    let mut router = client::router(SPARSE_DOMAIN, 1);
    if let Some(router) = router.as_object_mut() {
        router.insert("rule".to_owned(), json!(format!("HostRegexp(`{SPARSE_DOMAIN}$`)")));
        router.insert("middlewares".to_owned(), json!(["sparse"]));
    }
    setting.client.put(1, "http/routers/sparse", &router).await?;
    Ok(())
}

/// People who stay at one peer, take the peers in turn, or pick any. Each sends one request more than the upper bound admits.
pub(crate) async fn offer_sparse(setting: &RunContext) {
    let mut random = Random::for_client(setting.seed, 4200);
    sleep(WARM_UP).await;
    let peers: Vec<usize> = (0..setting.peers()).collect();
    for person in 0..SPARSE_CLIENTS {
        visit(person, &peers, &mut random, setting).await;
    }
}

/// One such person, who visits a majority whose other peers have just become absent.
pub(crate) async fn offer_to_majority(majority: &[usize], setting: &RunContext) {
    let round = setting.journal.open().rounds.len();
    sleep(ABSENCE_NOTICED).await;
    visit(round, majority, &mut Random::for_client(setting.seed, 4250), setting).await;
}

async fn visit(person: usize, peers: &[usize], random: &mut Random, setting: &RunContext) {
    let (from, home) = (setting.clock.now(), random.below(peers.len()));
    let host = format!("p{}.{SPARSE_DOMAIN}", from.0);
    let request = Request { method: "GET", target: "/", host: &host, ..Request::default() };
    let mut responses = Vec::new();
    for number in 0..=SPARSE_BURST + setting.peers() {
        let place = match person % 3 {
            0 => home,
            1 => (home + number) % peers.len(),
            _ => random.below(peers.len()),
        };
        let Some(&peer) = peers.get(place) else { continue };
        let Some(address) = setting.client.peers.get(peer) else { continue };
        let response = once(&address.web, &request, RESPONSE_TIMEOUT).await;
        responses.push((peer, response.map_or(0, |response| response.status)));
        sleep(random.up_to(SPARSE_PAUSE_MAX)).await;
    }
    let span = Span { from, to: setting.clock.now() };
    setting.journal.open().sparse_loads.push(SparseLoad { span, responses });
}

/// Offers a load below the limit for `length` or more. No request waits for the one before it, which would hide a slow limiter.
pub(crate) async fn offer(length: Duration, setting: &RunContext) {
    let turn = setting.journal.open().offers.len();
    let mut random = Random::for_client(setting.seed, 4100);
    let start = setting.clock.now();
    let (from, mut counted) = (start.after(WARM_UP), 0);
    let mut ticks = interval(UNDER_LIMIT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut requests = JoinSet::new();
    while setting.clock.now() < start.after(length) || counted < COUNTED_MIN {
        ticks.tick().await;
        let peer = if random.percent(BUSIEST_PERCENT) {
            turn
        } else {
            turn + 1 + random.below(setting.peers() - 1)
        };
        let Some(address) = setting.client.peers.get(peer % setting.peers()) else { continue };
        let (address, counts) = (address.web.clone(), setting.clock.now() >= from);
        counted += usize::from(counts);
        requests.spawn(async move {
            let request = Request {
                method: "GET",
                target: "/",
                host: UNDER_LIMIT_HOST,
                ..Request::default()
            };
            let response = once(&address, &request, RESPONSE_TIMEOUT).await;
            counts.then(|| response.is_ok_and(|response| response.status == 200))
        });
    }
    let span = Span { from, to: setting.clock.now() };
    let outcomes: Vec<bool> = requests.join_all().await.into_iter().flatten().collect();
    let passed = outcomes.iter().filter(|passed| **passed).count();
    setting.journal.open().offers.push(OfferedLoad { span, sent: outcomes.len(), passed });
}

/// Makes requests through one peer until told to stop. What is lost is `traffic`'s business.
pub(crate) async fn run(peer: usize, setting: RunContext) {
    let address = setting.client.peers.get(peer).map_or("", |address| address.web.as_str());
    let mut random = Random::for_client(setting.seed, 4000 + u64::try_from(peer).unwrap_or(0));
    let request = Request { method: "GET", target: "/limited", host: HOST, ..Request::default() };
    let mut connection: Option<Connection> = None;
    let (mut pause, mut mood) = (PAUSES[0], Instant::now());
    while !setting.stop.is_cancelled() {
        if Instant::now() >= mood {
            pause = PAUSES.get(random.below(PAUSES.len())).copied().unwrap_or_default();
            mood = Instant::now() + random.up_to(RATE_PHASE_MAX);
        }
        let start = setting.clock.now();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let answer = async {
            let mut open = match connection.take().filter(Connection::reusable) {
                Some(open) => open,
                None => Connection::open(address, deadline).await?,
            };
            let answer = open.send(&request, deadline).await?;
            connection = Some(open);
            Ok::<_, crate::http::Error>(answer.status)
        };
        let wait = match answer.await {
            Ok(200) => {
                let end = setting.clock.now();
                setting.journal.open().passed.push(Admission { peer, start, end });
                pause
            }
            Ok(_) => pause,
            Err(_lost) => ERROR_BACKOFF,
        };
        let left = mood.saturating_duration_since(Instant::now());
        let _stopped = setting.stop.run_until_cancelled(sleep(wait.min(left))).await;
    }
}
