//! Load on token quotas, and their upper and lower bounds (docs/ai/SPEND.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::platform::Host as _;
use pontoon_limits::quota::{Quota, Quotas, WallClock};
use pontoon_replica::limits::OnNoQuorum;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::chaos::{self, Operators};
use crate::clients::Client;
use crate::ledger::{Verdict, require};
use crate::liveness::{converge, repair};
use crate::network::Presence;
use crate::scenarios::{any_cut, calm, minority};
use crate::time::{ms, now, seconds};
use crate::world::World;

const LIMIT: u64 = 5000;
const TOKENS: u64 = LIMIT / 50;
/// Longer than any run.
const LONG: Duration = seconds(3600);

#[derive(Default)]
struct Traffic {
    /// What requests are charged to now.
    quotas: Vec<Quota<'static>>,
    /// When each request was admitted, by account.
    admitted: BTreeMap<&'static str, Vec<Duration>>,
}

type Shared = Arc<Mutex<Traffic>>;

async fn serve(client: Client, traffic: Shared) {
    let (tasks, machine) = (Group::new(Handle::current()), client.machine.clone());
    let clock: WallClock = Arc::new(move || ms(machine.wall_clock_ms()));
    let quotas = Quotas::start(&client.cluster, &clock, client.dice.number(), &tasks);
    loop {
        sleep(client.dice.ms(50..=600)).await;
        for quota in traffic.lock().quotas.clone() {
            let (quotas, traffic) = (quotas.clone(), Arc::clone(&traffic));
            Handle::current().spawn(async move {
                if quotas.spend(&quota, TOKENS).await.is_ok() {
                    traffic.lock().admitted.entry(quota.account).or_default().push(now());
                }
            });
        }
    }
}

fn start(world: &mut World) -> Verdict<Shared> {
    let traffic = Shared::default();
    let shared = Arc::clone(&traffic);
    world.run_everywhere(move |client| serve(client, Arc::clone(&shared)));
    converge(world)?;
    Ok(traffic)
}

/// The most tokens in any period, as a share of the limit.
fn spent(traffic: &Shared, quota: &Quota<'_>) -> f64 {
    let traffic = traffic.lock();
    let times = traffic.admitted.get(quota.account).map_or(&[][..], Vec::as_slice);
    let within = |(first, at): (usize, &Duration)| {
        times.partition_point(|later| *later < *at + quota.period) - first
    };
    times.iter().enumerate().map(within).max().unwrap_or(0) as f64 * TOKENS as f64 / LIMIT as f64
}

fn at_most(traffic: &Shared, quota: &Quota<'_>, share: f64) -> Verdict {
    let spent = spent(traffic, quota);
    require!(spent <= share, "quota-exceeded", "{spent:.2} of {quota:?}, not {share:.2}");
    Ok(())
}

/// Without faults, nearly all of a quota can be spent.
fn spend_all(world: &mut World, traffic: &Shared, quota: Quota<'static>) -> Verdict {
    traffic.lock().quotas.push(quota);
    let limit = seconds(20) + 10 * world.environment.election();
    let is_spent = world.until(limit, |_| spent(traffic, &quota) >= 0.95)?;
    require!(is_spent, "quota-unused", "{:.2} of {quota:?}", spent(traffic, &quota));
    Ok(())
}

/// With `deny`, no fault lets more than the quota through.
pub(crate) fn deny(world: &mut World) -> Verdict {
    let quota =
        |account, period| Quota { account, limit: LIMIT, period, on_no_quorum: OnNoQuorum::Deny };
    let quotas = [quota("long", LONG), quota("sliding", seconds(15)), quota("fresh", LONG)];
    let traffic = start(world)?;
    traffic.lock().quotas = quotas[..2].to_vec();
    chaos::run(world, Operators::NoRestore)?;
    calm(world)?;
    spend_all(world, &traffic, quotas[2])?;
    for peer in world.all() {
        world.crash(peer, Presence::Off);
    }
    repair(world);
    converge(world)?;
    world.advance(seconds(10))?;
    quotas.iter().try_for_each(|quota| at_most(&traffic, quota, 1.02))
}

/// With `share` and `allow`, each peer that is cut off adds a bounded amount.
pub(crate) fn lenient(world: &mut World) -> Verdict {
    let on_no_quorum = world.dice.pick(&[OnNoQuorum::Share, OnNoQuorum::Share, OnNoQuorum::Allow]);
    let quota = |account| Quota { account, limit: LIMIT, period: LONG, on_no_quorum };
    let traffic = start(world)?;
    chaos::run(world, Operators::All)?;
    calm(world)?;
    spend_all(world, &traffic, quota("calm"))?;
    world.advance(seconds(3))?;
    at_most(&traffic, &quota("calm"), 1.0)?;

    traffic.lock().quotas = vec![quota("cut")];
    world.advance(world.dice.ms(0..=4000))?;
    let isolated = minority(world)?;
    world.isolate(&isolated, any_cut(&world.dice));
    world.advance(seconds(25))?;
    world.repair_network();
    converge(world)?;
    let each = if on_no_quorum == OnNoQuorum::Share { world.environment.peers as f64 } else { 1.0 };
    at_most(&traffic, &quota("cut"), 1.0 + isolated.len() as f64 / each)?;
    let spent = spent(&traffic, &quota("cut"));
    require!(spent >= 0.5, "quota-unused", "{spent:.2} of {:?}", quota("cut"));
    Ok(())
}
