//! What triggers a shutdown, and the order in which components stop.

use std::time::Duration;

use anyhow::{Context as _, Result};
use pontoon_api::ping::Draining;
use pontoon_base::task::Group;
use pontoon_control as control;
use pontoon_control::documents::Store;
use pontoon_presence::Presence;
use pontoon_relay::Relay;
use pontoon_startup::{self as startup, Startup};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::CONTROL_GRACE;
use super::components::Components;
use super::handover::Handover;
use super::running::Running;
use super::systemd::Manager;

/// Longest wait for the control plane's tasks where somebody has asked twice.
const CONTROL_GRACE_URGENT: Duration = Duration::from_millis(500);

/// What ends this peer.
pub(super) struct ShutdownTriggers {
    pub(super) ends: [Signal; 2],
    pub(super) leaving: CancellationToken,
    /// Of a pod whose `StatefulSet` has become smaller: it leaves without being told.
    pub(super) cluster: Option<startup::Cluster>,
    pub(super) presence: Option<Presence>,
    pub(super) handover: Handover,
}

/// Waits until this peer is told to end, and ends it in order: first `leave`, then clients, then the control plane. Who tells it
/// a second time does not wait for them.
pub(super) async fn serve_until(
    ShutdownTriggers { mut ends, leaving, cluster, presence, mut handover }: ShutdownTriggers,
    mut serving: Running<'_>,
    leave: impl FnOnce(),
    tasks: &Group,
    store: &Store,
) -> Result<()> {
    tokio::select! {
        () = wait_for_shutdown(&mut ends) => {
            if let Some(options) = &cluster
                && is_scaled_down(options).await
            {
                info!("the StatefulSet was scaled down: this pod leaves the cluster");
                leaving.cancel();
            }
        }
        () = leaving.cancelled() => {}
        mut successor = handover.serve(&mut serving) => {
            let signal = wait_for_shutdown(&mut ends);
            let is_served = handover.drain(&mut successor, &mut serving, signal).await;
            let grace = if is_served { CONTROL_GRACE } else { CONTROL_GRACE_URGENT };
            return end(tasks, store, &leaving, grace).await;
        }
    }
    serving.refuse_reloads();
    Box::pin(flush(&serving.components, store)).await;
    leave();
    let drain = async {
        if let Some(presence) = &presence {
            presence.withdraw().await;
        }
        let grace = serving.ports.grace();
        let accept_grace = serving.ports.accept_grace();
        let relayed = async {
            if let Some(relay) = Relay::current() {
                relay.announce_stop();
                sleep(accept_grace).await;
                drop(timeout(grace, relay.drain()).await);
            }
        };
        // The DNS responder keeps answering while the last requests finish.
        let unlisted = async {
            if let Some(presence) = &presence {
                sleep(accept_grace).await;
                presence.mark_ports_closed();
            }
        };
        tokio::join!(serving.ports.drain(), relayed, unlisted, handover.stop(grace));
    };
    let grace = tokio::select! {
        () = drain => CONTROL_GRACE,
        () = wait_for_shutdown(&mut ends) => {
            warn!("second shutdown signal: aborting requests in flight");
            CONTROL_GRACE_URGENT
        }
    };
    tokio::select! {
        ended = end(tasks, store, &leaving, grace) => ended,
        () = wait_for_shutdown(&mut ends) => Ok(()),
    }
}

/// Writes what waits for a log entry. A peer does so before it resigns: if all stop at once, none leads afterwards.
async fn flush(components: &Components, store: &Store) {
    if store.cluster().is_some() {
        let sessions = components.settings.borrow().sessions.clone();
        let sessions = control::sessions::flush(store.clone(), sessions);
        tokio::join!(sessions, components.rate_checkpoints.flush());
    }
}

/// Tells everybody that this peer takes no more requests.
pub(super) fn leave(manager: &Manager, draining: &Draining, store: &Store) {
    info!("shutting down");
    manager.stopping();
    draining.begin();
    if let Some(cluster) = store.cluster() {
        cluster.update_own_report(|report| report.ready = false);
        cluster.resign();
    }
}

/// Ends the control plane: tasks first, then the cluster that they use. A peer that was to leave the cluster and is still in
/// it ends with an error, so that a service manager starts it again.
async fn end(
    tasks: &Group,
    store: &Store,
    leaving: &CancellationToken,
    grace: Duration,
) -> Result<()> {
    let left = match store.cluster().filter(|_| leaving.is_cancelled()) {
        Some(cluster) => control::membership::cluster::leave(cluster).await,
        None => Ok(()),
    };
    if !tasks.end(grace).await {
        warn!("some control plane tasks did not stop in time");
    }
    if let Some(cluster) = store.cluster() {
        cluster.shutdown().await;
    }
    left.context("leaving the cluster")
}

/// Signals that end this peer, watched before all else: the first process of a container never gets one that it does
/// not watch.
pub(super) fn watch_signals(startup: &Startup) -> Result<[Signal; 2]> {
    // Who writes logs and who reads files wait for these. They must not end a peer that is not so far, and SIGHUP none
    // that reads no files since another one leads.
    drop(signal(SignalKind::user_defined1()).context("watching for SIGUSR1")?);
    // Nobody waits for these, and as in Traefik they end nothing.
    drop(signal(SignalKind::user_defined2()).context("watching for SIGUSR2")?);
    drop(signal(SignalKind::alarm()).context("watching for SIGALRM")?);
    if startup.providers.file.is_some() {
        drop(signal(SignalKind::hangup()).context("watching for SIGHUP")?);
    }
    Ok([
        signal(SignalKind::terminate()).context("watching for SIGTERM")?,
        signal(SignalKind::interrupt()).context("watching for SIGINT")?,
    ])
}

async fn wait_for_shutdown([terminate, interrupt]: &mut [Signal; 2]) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// Whether the `StatefulSet` of this pod has become smaller, so that the peer is to leave the cluster. Where nobody can say, it
/// stays a member: it may come back.
#[cfg(feature = "kubernetes")]
async fn is_scaled_down(options: &startup::Cluster) -> bool {
    let set = &options.stateful_set;
    if set.is_empty() {
        return false;
    }
    let asked = pontoon_kubernetes::stateful_set::has_dropped(set, &options.name).await;
    asked.unwrap_or_else(|error| {
        warn!(%error, set, "cannot determine whether this pod will return: it stays a member of the cluster");
        false
    })
}

#[cfg(not(feature = "kubernetes"))]
#[expect(clippy::unused_async, reason = "the caller awaits it in either build")]
async fn is_scaled_down(_: &startup::Cluster) -> bool {
    false
}
