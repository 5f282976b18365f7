//! Floating addresses: runs the election (`election.rs`) and passes its decisions to the helper process.
//!
//! A peer holds an address while a majority of the voters has promised it to that peer (`promises.rs`). It may renew the
//! address for [`RENEWAL_WINDOW`] after it asked for the promises, and the kernel removes the address at most
//! [`LIFETIME_MAX`] after a renewal. Both together are shorter than [`PROMISE`], so the address is gone before a majority
//! can promise it to another peer. Only the rates of monotonic clocks matter.
//!
//! With a hook, the cloud decides where packets go. A peer that gives such an address away lets it *linger* on its interface,
//! without a claim, until the successor's hook has succeeded.

mod damping;
pub(crate) mod election;
pub(crate) mod pacing;
mod placement;
mod promises;
pub(crate) mod report;
#[cfg(test)]
mod simulation;
mod slot;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::Shared;
use crate::helper::{Helper, Local, Order, hook};
use crate::peers::Report;

/// The lifetime of an address in the kernel; the shortest that Linux accepts.
pub(crate) const LIFETIME: Duration = Duration::from_secs(1);
/// Linux may look for expired addresses up to a second late.
pub(crate) const LIFETIME_MAX: Duration = Duration::from_secs(2);
const RENEWAL_WINDOW: Duration = Duration::from_millis(350);
const PROMISE: Duration = Duration::from_millis(2400);
const _: () = assert!(RENEWAL_WINDOW.as_millis() + LIFETIME_MAX.as_millis() < PROMISE.as_millis());

/// Enough for a takeover and one call of the successor's hook.
const LINGER_MAX: Duration = Duration::from_secs(hook::TIMEOUT.as_secs() + 3);

const STEP_INTERVAL: Duration = Duration::from_millis(100);
const STEP_INTERVAL_MIN: Duration = Duration::from_millis(2);

pub(crate) async fn run(shared: Arc<Shared>, helper: Helper) {
    let mut channel = helper.connect();
    let mut locals: Vec<Local> = shared.state.lock().election.locals().cloned().collect();
    loop {
        let orders = {
            let state = &mut *shared.state.lock();
            let before = state.peers.own.floating.clone();
            let orders = state.election.step(&mut state.peers, &locals, Instant::now());
            if state.peers.own.floating != before {
                shared.beat.notify_one();
            }
            orders
        };
        let reply = channel.exchange(&orders).await;
        shared.state.lock().helper_error = reply.as_ref().err().map(ToString::to_string);
        let newest = reply.unwrap_or_else(|_| vec![Local::default(); locals.len()]);
        log_changes(&shared, &orders, &locals, &newest);
        let is_settled = std::mem::replace(&mut locals, newest) == locals;
        sleep(STEP_INTERVAL_MIN).await;
        if is_settled {
            let _elapsed = timeout(STEP_INTERVAL, shared.step.notified()).await;
        }
    }
}

fn log_changes(shared: &Shared, orders: &[Order], before: &[Local], after: &[Local]) {
    for ((floating, order), (before, after)) in
        shared.floating.iter().zip(orders).zip(before.iter().zip(after))
    {
        let (address, interface) = (floating.ip, &floating.interface);
        match (before.held == Some(true), after.held) {
            (false, Some(true)) => info!(%address, interface, "took a floating address"),
            (true, Some(false)) => {
                let reason = release_reason(&shared.state.lock().peers.own, address, after, order);
                info!(%address, interface, reason, "released a floating address");
            }
            (true, None) => warn!(%address, interface, "a floating address is no longer renewed"),
            _ if after.lingering && !before.lingering => {
                info!(%address, interface, "keeping a floating address until a successor has it");
            }
            _ => {}
        }
    }
}

fn release_reason(own: &Report, address: IpAddr, local: &Local, order: &Order) -> &'static str {
    if !local.usable {
        "the interface has failed"
    } else if own.fitness.is_remote(address) {
        "the interface is not on its network"
    } else if !own.ready {
        "this peer is not ready"
    } else if order.renew_until.is_some() || order.probe || !own.floating.quorum {
        "no majority has responded to heartbeats in time"
    } else if own.floating.reserve.contains(&address) {
        "another peer is fitter"
    } else {
        "it is placed on another peer"
    }
}
