//! Dense and sparse traffic on rate limits and `inFlightReq`, and their upper and lower bounds (docs/guides/CLUSTER.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::MemberChange;
use pontoon_cluster::platform::Host as _;
use pontoon_limits::rate::{self, Checkpoints, Settings};
use pontoon_replica::limits::{Decision, Flights, Identity, Rate, Rates, Timing};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::chaos::{self, Operators};
use crate::clients::Client;
use crate::ledger::{Failure, Verdict, require};
use crate::liveness::{converge, settling_time};
use crate::scenarios::{any_cut, calm, minority};
use crate::time::{ms, now, seconds};
use crate::world::World;

const AVERAGE: f64 = 40.0;
const BURST: f64 = 20.0;
const IN_FLIGHT: u32 = 20;
/// Requests per second that exceed the limits at a single peer.
const OVERLOAD: f64 = 2.0 * AVERAGE;
const MEASURED: Duration = seconds(8);
/// The limit of a login form: five attempts, and one more every two minutes.
const LOGIN: Rate = Rate { interval: 120.0, burst: 5.0, wait_max: 0.5 };
/// The visitor who logs in during a partition, and has not before.
const LATE_VISITOR: usize = 100;

/// A time in which peers may be cut off, and their shares are used twice unless the limit has `deny`.
struct Partition {
    from: Duration,
    to: Duration,
    /// The part of the rate that it adds.
    added: f64,
}

#[derive(Default)]
struct Traffic {
    /// Requests per second at each peer.
    demand: Vec<f64>,
    /// When a request passed, and where.
    admitted: Vec<(Duration, usize)>,
    /// When each of those had arrived.
    arrivals: Vec<Duration>,
    rejected: usize,
    /// When a peer got a new bucket: at its start, or with `deny` when it had a leader again.
    refills: Vec<Duration>,
    partitions: Vec<Partition>,
    /// Each request in flight holds a clone.
    in_flight: Arc<()>,
    in_flight_peak: usize,
    /// Each peer's limiter for [`LOGIN`].
    logins: BTreeMap<usize, Arc<Rates>>,
}

type Shared = Arc<Mutex<Traffic>>;

async fn serve(client: Client, traffic: Shared, denies: bool) {
    let (tasks, peers) = (Group::new(Handle::current()), traffic.lock().demand.len());
    let settings = Settings {
        timing: Timing::new(ms(50), ms(500)),
        peers: peers.try_into().unwrap_or(u32::MAX),
        is_joining: false,
        seed: client.dice.number(),
    };
    let limits = match rate::start(&client.cluster, settings, &tasks) {
        Ok(limits) => limits,
        Err(error) => {
            return client.ledger.lock().note(Err(Failure::new("starts", error.to_string())));
        }
    };
    let machine = client.machine.clone();
    let clock = Arc::new(move || ms(machine.wall_clock_ms()));
    Checkpoints::start(limits.clone(), client.cluster.replica(), clock, settings.seed, &tasks);
    let identity = |kind| Identity { kind, name: "limit", user: "router", options: b"" };
    let rate = Rate { interval: 1.0 / AVERAGE, burst: BURST, wait_max: 0.5 / AVERAGE };
    let (rates, flights) =
        (limits.rates(&identity("rate"), rate), limits.flights(&identity("flight"), IN_FLIGHT));
    if denies {
        rates.yield_without_quorum();
    }
    traffic.lock().logins.insert(client.peer, limits.rates(&identity("login"), LOGIN));
    let mut has_bucket = false;
    loop {
        let demand = traffic.lock().demand[client.peer];
        sleep(Duration::from_secs_f64(if demand > 0.0 { 1.0 / demand } else { 0.1 })).await;
        let serves = !denies || limits.has_quorum(Instant::now());
        if !std::mem::replace(&mut has_bucket, serves) && serves {
            traffic.lock().refills.push(now());
        }
        if demand == 0.0 {
            continue;
        }
        if serves {
            Handle::current().spawn(request(Arc::clone(&rates), client.peer, Arc::clone(&traffic)));
        } else {
            traffic.lock().rejected += 1;
        }
        let lasts = client.dice.ms(200..=1000);
        Handle::current().spawn(hold(Arc::clone(&flights), lasts, Arc::clone(&traffic)));
    }
}

async fn decided<T>(decision: Decision<T>) -> Option<T> {
    match decision {
        Decision::Ready(decision) => Some(decision),
        Decision::Pending(pending) => pending.wait().await,
    }
}

async fn request(rates: Arc<Rates>, peer: usize, traffic: Shared) {
    let arrived = now();
    let taken = decided(rates.acquire(b"source", Instant::now())).await;
    let mut traffic = traffic.lock();
    if let Some(Ok(wait)) = taken {
        traffic.arrivals.push(arrived);
        traffic.admitted.push((now() + wait, peer));
    } else {
        traffic.rejected += 1;
    }
}

async fn hold(flights: Arc<Flights>, lasts: Duration, traffic: Shared) {
    let Some(Some(_turn)) = decided(flights.acquire(b"source", Instant::now())).await else {
        return;
    };
    let held = Arc::clone(&traffic.lock().in_flight);
    {
        let mut traffic = traffic.lock();
        traffic.in_flight_peak = traffic.in_flight_peak.max(Arc::strong_count(&held) - 1);
    }
    sleep(lasts).await;
}

/// Sends `count` concurrent requests of a visitor to the login limit. Returns how many pass.
fn log_in(
    world: &mut World,
    traffic: &Shared,
    peer: usize,
    visitor: usize,
    count: usize,
) -> Verdict<usize> {
    let rates = traffic.lock().logins.get(&peer).cloned();
    let rates = rates.ok_or_else(|| Failure::new("starts", format!("p{peer} has no limiter")))?;
    world.call(peer, seconds(6), move |_| async move {
        let mut decisions = Vec::new();
        for _ in 0..count {
            decisions.push(decided(rates.acquire(&visitor.to_le_bytes(), Instant::now())));
        }
        let decisions = join_all(decisions).await;
        decisions.into_iter().flatten().flatten().count()
    })
}

/// Each visitor gets exactly the burst of [`LOGIN`] while the leader changes: at one peer, in turn at all, and at once.
fn check_visitors(world: &mut World, traffic: &Shared) -> Verdict {
    traffic.lock().demand.fill(0.0);
    let peers = world.environment.peers;
    let habits: [(usize, &[usize]); 4] = [(0, &[1; 5]), (1, &[1; 5]), (1, &[2, 3]), (0, &[5])];
    for (visitor, (stride, counts)) in habits.into_iter().enumerate() {
        let mut peer = world.dice.below(peers);
        drop(world.spawn(peer, async |client| {
            let result =
                client.cluster.change_membership(MemberChange::Transfer(None), false).await;
            tracing::info!(?result, "operator has requested a transfer");
        }));
        for count in counts.iter().copied() {
            let passed = log_in(world, traffic, peer, visitor, count)?;
            require!(
                passed == count,
                "limit-unused",
                "visitor {visitor}: {passed} of {count} at p{peer}"
            );
            let pause = world.dice.ms(0..=500);
            world.advance(pause)?;
            peer = (peer + stride) % peers;
        }
        let passed = log_in(world, traffic, peer, visitor, 1)?;
        require!(passed == 0, "limit-exceeded", "visitor {visitor} had a sixth attempt at p{peer}");
    }
    Ok(())
}

/// The part of a limit that is added if only some links fail, and each peer counts itself in a smallest majority.
fn added_max(peers: usize) -> f64 {
    peers as f64 / (peers / 2 + 1) as f64 - 1.0
}

/// Ends the last partition, and begins one if it adds anything.
fn set_partition(traffic: &Shared, added: f64) {
    let mut traffic = traffic.lock();
    if let Some(last) = traffic.partitions.last_mut() {
        last.to = last.to.min(now());
    }
    if added > 0.0 {
        traffic.partitions.push(Partition { from: now(), to: Duration::MAX, added });
    }
}

/// No window holds more requests than the documented bound. One that borrows counts from its arrival until it passes.
fn check_upper_bounds(traffic: &Traffic, peers: usize) -> Verdict {
    let mut times: Vec<Duration> = traffic.admitted.iter().map(|(at, _)| *at).collect();
    times.sort_unstable();
    let (n, mut lowest) = (peers as f64, (f64::MAX, Duration::ZERO));
    let mut arrivals = traffic.arrivals.clone();
    arrivals.sort_unstable();
    let mut arrivals = arrivals.into_iter().enumerate().peekable();
    let balance = |count: usize, at: Duration| {
        let refills = traffic.refills.partition_point(|refill| *refill < at) as f64;
        let added = |it: &Partition| it.added * at.min(it.to).saturating_sub(it.from).as_secs_f64();
        let elapsed = at.as_secs_f64() + traffic.partitions.iter().map(added).sum::<f64>();
        count as f64 - AVERAGE * elapsed - refills * (BURST / n).max(1.0)
    };
    // A partition adds to the burst of each window that overlaps it. Its links do not fail at the same moment.
    let bursts = |partitions: usize| partitions as f64 * added_max(peers) * BURST;
    let at_start = |count: usize, at: Duration| {
        balance(count, at) - bursts(traffic.partitions.partition_point(|it| it.to < at))
    };
    let at_end = |count: usize, at: Duration| {
        balance(count, at) - bursts(traffic.partitions.partition_point(|it| it.from <= at))
    };
    // The excess of a window is the difference between the balances at its ends.
    for (count, at) in times.into_iter().enumerate() {
        while let Some((earlier, arrived)) = arrivals.next_if(|(_, arrived)| *arrived <= at) {
            if at_start(earlier, arrived) < lowest.0 {
                lowest = (at_start(earlier, arrived), arrived);
            }
        }
        let excess = at_end(count, at) + 1.0 - lowest.0 - BURST - n;
        require!(
            excess <= 0.0,
            "limit-exceeded",
            "{excess:.1} too many from {:?} to {at:?}",
            lowest.1
        );
    }
    let peak = traffic.in_flight_peak;
    require!(peak <= 2 * IN_FLIGHT as usize + peers, "limit-exceeded", "{peak} requests in flight");
    Ok(())
}

/// What passed in [`MEASURED`] under a steady load.
struct Measurement {
    /// The share of the limit that each peer has used.
    used: Vec<f64>,
    /// The share of all requests.
    passed: f64,
    in_flight_peak: usize,
}

fn measure(
    world: &mut World,
    traffic: &Shared,
    demand: impl Fn(usize) -> f64,
) -> Verdict<Measurement> {
    traffic.lock().demand = world.all().into_iter().map(demand).collect();
    world.advance(seconds(3))?;
    let (first, rejected) = {
        let mut traffic = traffic.lock();
        check_upper_bounds(&traffic, world.environment.peers)?;
        traffic.in_flight_peak = 0;
        (traffic.admitted.len(), traffic.rejected)
    };
    world.advance(MEASURED)?;
    let traffic = traffic.lock();
    check_upper_bounds(&traffic, world.environment.peers)?;
    let admitted = &traffic.admitted[first..];
    let count = |peer| admitted.iter().filter(|(_, at)| *at == peer).count() as f64;
    Ok(Measurement {
        used: world
            .all()
            .into_iter()
            .map(|peer| count(peer) / AVERAGE / MEASURED.as_secs_f64())
            .collect(),
        passed: admitted.len() as f64 / (admitted.len() + traffic.rejected - rejected) as f64,
        in_flight_peak: traffic.in_flight_peak,
    })
}

pub(crate) fn run(world: &mut World) -> Verdict {
    let (peers, denies) = (world.environment.peers, world.dice.chance(0.4));
    let demand = (0..peers).map(|_| world.dice.pick(&[0.0, AVERAGE / 2.0, OVERLOAD])).collect();
    let traffic = Arc::new(Mutex::new(Traffic { demand, ..Traffic::default() }));
    let shared = Arc::clone(&traffic);
    world.run_everywhere(move |client| serve(client, Arc::clone(&shared), denies));
    converge(world)?;
    set_partition(&traffic, if denies { 0.0 } else { added_max(peers) });
    chaos::run(world, Operators::OnlyTransfer)?;
    calm(world)?;
    set_partition(&traffic, 0.0);

    let (busy, n) = (world.dice.pick(&world.all()), peers as f64);
    let is_spread = world.dice.chance(0.5);
    let share_of = |peer| if is_spread { 1.0 / n } else { f64::from(u8::from(peer == busy)) };
    let Measurement { passed, .. } =
        measure(world, &traffic, |peer| 0.8 * AVERAGE * share_of(peer))?;
    require!(passed >= 0.95, "limit-unused", "{passed:.2} of a load below the limit passed");

    let overload = measure(world, &traffic, |peer| OVERLOAD * share_of(peer))?;
    let (used, peak, amount) =
        (overload.used.iter().sum::<f64>(), overload.in_flight_peak, IN_FLIGHT as usize);
    require!(used >= 0.9, "limit-unused", "an overload used {used:.2} of the limit");
    require!(peak <= amount + peers, "limit-exceeded", "{peak} in flight without a fault");
    require!(4 * peak >= 3 * amount, "limit-unused", "only {peak} in flight under an overload");

    check_visitors(world, &traffic)?;
    calm(world)?;
    converge(world)?;
    check_partition(world, &traffic, denies)
}

/// The majority has the whole limit, and the minority keeps its shares unless the limit has `deny`.
fn check_partition(world: &mut World, traffic: &Shared, denies: bool) -> Verdict {
    let peers = world.environment.peers;
    let kept = if denies { 0.0 } else { 1.0 / peers as f64 };
    let isolated = minority(world)?;
    traffic.lock().demand.fill(OVERLOAD);
    set_partition(traffic, kept * isolated.len() as f64);
    world.isolate(&isolated, any_cut(&world.dice));
    world.advance(settling_time(world))?;
    let Measurement { used, .. } = measure(world, traffic, |_| OVERLOAD)?;
    let of_majority: f64 = world.all_but(&isolated).into_iter().map(|peer| used[peer]).sum();
    // The peers on one side borrow from each other.
    let of_minority: f64 = isolated.iter().map(|peer| used[*peer]).sum();
    require!(
        of_majority >= 0.9
            && of_minority >= 0.9 * kept * isolated.len() as f64
            && isolated.iter().all(|peer| used[*peer] >= 0.5 * kept),
        "limit-unused",
        "with {isolated:?} cut off, peers used {used:.2?} of the limit"
    );
    let is_denied = isolated.iter().all(|peer| used[*peer] == 0.0);
    require!(is_denied || !denies, "limit-exceeded", "`deny` without a leader: {used:.2?}");
    let peer = world.dice.pick(&world.all_but(&isolated));
    let passed = log_in(world, traffic, peer, LATE_VISITOR, 5)?;
    require!(passed == 5, "limit-unused", "{passed} of 5 at p{peer}, with {isolated:?} cut off");
    let passed = log_in(world, traffic, peer, LATE_VISITOR, 1)?;
    require!(
        passed == 0,
        "limit-exceeded",
        "a sixth attempt at p{peer}, with {isolated:?} cut off"
    );
    set_partition(traffic, if denies { 0.0 } else { added_max(peers) });
    world.repair_network();
    converge(world)?;
    check_upper_bounds(&traffic.lock(), peers)
}
