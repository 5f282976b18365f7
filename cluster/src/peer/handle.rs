//! The public handle of a running peer.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pontoon_state::command::{Command, Revision};
use tokio::sync::watch;
use tokio::time::Instant;

use super::call::{CallHandler, Callee, LeaderResponse, PeerCallError};
use super::platform::Platform;
use super::replica::Replica;
use super::start::{self, Error, Inner};
use crate::common::host::Work;
use crate::common::metrics::Metrics;
use crate::common::options::Options;
use crate::common::peer_clocks::ClockVerdict;
use crate::common::secret::Error as SecretError;
use crate::common::time_bounds::TimeBounds;
use crate::consensus::proposals::{Applied, ProposeError};
use crate::consensus::reads::ReadError;
use crate::membership::changes::{Change as MemberChange, ChangeError};
use crate::membership::retired::Retirement;
use crate::protocol::status::{
    Announcement, Leadership, PeerReport, Standing, Start, Status, Version,
};
use crate::storage::aside::{self, Repaired};
use crate::transport::invitation::JoinHandler;

/// Longest wait of a stopping leader for its successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the peer port to close and the files to be let go.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running peer. Clones are the same peer; when the last one is dropped, it stops at once.
#[derive(Clone)]
pub struct Cluster(pub(super) Arc<Inner>);

impl Cluster {
    /// Starts a peer. It does not wait for the others.
    ///
    /// The future is boxed so that all of Raft is compiled here, and not again in each crate that awaits it.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async { start::start(options, None).await.map(|inner| Self(Arc::new(inner))) })
    }

    /// Starts a peer on the current runtime, with a simulated machine. `options.address` is not used.
    pub fn start_on(
        options: Options,
        platform: Platform,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async {
            start::start_on(options, platform).await.map(|inner| Self(Arc::new(inner)))
        })
    }

    /// Runs on the peer's own threads, so that a busy caller stalls no election. It is not an `async fn`, which would nest
    /// `call` in the future of every caller, beyond the compiler's recursion limit. Public methods box their futures, because
    /// each crate that awaits an `async fn` compiles it again.
    pub(super) fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Option<T>> {
        let is_running = !self.0.stop.is_cancelled() || self.0.succession.is_forwarding();
        let task = is_running.then(|| self.0.handle.spawn(call));
        async move { task?.await.ok() }
    }

    /// Writes. Answered when a majority has it on disk and this peer has applied it.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            let Some(_local) = self.0.succession.begin_local_call() else {
                return self.0.succession.propose(command).await;
            };
            let core = Arc::clone(&self.0.core);
            let result = self.run(async move { core.proposals.propose(command).await }).await;
            result.unwrap_or(Err(ProposeError::Shutdown))
        })
    }

    /// Waits until [`Replica::documents`] holds all that was written before this call, anywhere.
    pub fn linearizable(&self) -> BoxFuture<'_, Result<Revision, ReadError>> {
        Box::pin(async move {
            let Some(_local) = self.0.succession.begin_local_call() else {
                return self.0.succession.linearizable().await;
            };
            let core = Arc::clone(&self.0.core);
            let result = self.run(async move { core.reads.linearizable().await }).await;
            result.unwrap_or(Err(ReadError::Shutdown))
        })
    }

    /// What the commands so far have made, as this peer has applied them.
    pub fn replica(&self) -> Replica {
        self.clone().into()
    }

    /// Calls the leader, which may be this peer, without retries. The call bypasses the log, so its effect is lost with that leader.
    pub fn send_to_leader(
        &self,
        topic: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<LeaderResponse, PeerCallError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.0.core);
            let result = self
                .run(async move { core.dispatcher.send_to_leader(topic, request, timeout).await })
                .await;
            result.unwrap_or(Err(PeerCallError::Shutdown))
        })
    }

    /// Handles calls on `topic` while this peer leads. Of several handlers, the first that responds counts.
    pub fn handle_leader_calls(&self, topic: &'static str, handler: CallHandler) {
        self.0.core.dispatcher.register(Callee::Leader, topic, handler);
    }

    /// Calls all other reachable peers concurrently. Returns the name and response of each that responds within `timeout`.
    pub fn call_others(
        &self,
        topic: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<(String, Vec<u8>)>> {
        Box::pin(async move {
            let core = Arc::clone(&self.0.core);
            let call =
                async move { core.dispatcher.call_others(topic, &request.into(), timeout).await };
            self.run(call).await.unwrap_or_default()
        })
    }

    /// Calls one other peer. The request is sent even if the future is dropped.
    pub fn call_peer(
        &self,
        name: String,
        topic: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + use<> {
        let core = Arc::clone(&self.0.core);
        let call = self.0.handle.spawn(async move {
            core.dispatcher.call_peer(&name, topic, request.into(), timeout).await
        });
        async move { call.await.ok()? }
    }

    /// Handles other peers' calls on `topic`, in any role. Of several handlers, the first that responds counts.
    pub fn handle_peer_calls(&self, topic: &'static str, handler: CallHandler) {
        self.0.core.dispatcher.register(Callee::Each, topic, handler);
    }

    /// Lets machines with a join token call this peer. Only the first counts.
    pub fn set_join_handler(&self, handler: JoinHandler) {
        self.0.join_endpoint.handler.get_or_init(|| handler);
    }

    /// The relay's share of the peer port. A simulated peer has none.
    pub fn relay_port(&self) -> Option<Arc<crate::transport::relay::RelayPort>> {
        self.0.relay_port.clone()
    }

    /// A key for `purpose`, the same at all peers whose first secret is the same.
    pub fn derived_key(&self, purpose: &str) -> Result<[u8; 32], SecretError> {
        self.0.keyring.derive(purpose)
    }

    /// Who leads.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.core.base.lead.subscribe()
    }

    /// Changes what this peer tells the others about itself. They hear it at once.
    pub fn report(&self, change: impl FnOnce(&mut PeerReport)) {
        self.0.core.health.change_report(change);
    }

    /// Waits until every reachable peer has applied a revision, to its plan if it reports one;
    /// says which have.
    pub fn wait_all(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<(String, bool)>> {
        Box::pin(self.wait(revision, timeout, false))
    }

    /// As [`Self::wait_all`], without the peers that report that they receive no updates: they take no traffic.
    pub fn wait_serving(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Vec<(String, bool)>> {
        Box::pin(self.wait(revision, timeout, true))
    }

    pub(super) async fn wait(
        &self,
        revision: Revision,
        timeout: Duration,
        skip_troubled: bool,
    ) -> Vec<(String, bool)> {
        let Some(_local) = self.0.succession.begin_local_call() else {
            let peers = self.0.succession.wait(revision, timeout, skip_troubled).await;
            return peers.unwrap_or_else(|| vec![(self.0.core.base.identity.name.clone(), false)]);
        };
        let core = Arc::clone(&self.0.core);
        let waited = async move { core.reports.wait_all(revision, timeout, skip_troubled).await };
        self.run(waited).await.unwrap_or_default()
    }

    /// The cluster as this peer sees it.
    pub fn status(&self) -> Status {
        let released = self.0.succession.last_status.lock().clone();
        released.unwrap_or_else(|| self.0.core.reports.status())
    }

    /// Changes when [`Self::status`] does, apart from revisions and measurements.
    pub fn status_changes(&self) -> watch::Receiver<()> {
        self.0.core.reports.status_changes()
    }

    /// The next multiple of `period` since the start. Timers that use it expire together, and so share a wake-up.
    pub fn next_tick(&self, period: Duration) -> Instant {
        self.0.core.base.timing.next_tick(period)
    }

    /// Tells the other peers at once that this peer's response on `topic` has changed.
    pub fn announce(&self, topic: &'static str) {
        let version = self.0.core.base.host.random();
        self.report(|report| _ = report.versions.insert(topic, version));
    }

    /// What the other members have announced about `topic`, by name. Those that were never heard are left out.
    pub fn announcements(&self, topic: &str) -> BTreeMap<String, Announcement> {
        let Some(Status { name, peers, .. }) = self.0.succession.last_status.lock().clone() else {
            return self.0.core.reports.announcements(topic);
        };
        // Only a call can show a released process who is reachable.
        let unknown =
            Announcement { version: Version::Unknown, is_reachable: true, heard: Instant::now() };
        peers
            .into_iter()
            .filter(|peer| peer.name != name)
            .map(|peer| (peer.name, unknown))
            .collect()
    }

    /// Changes with [`Self::status_changes`], and with the announcements of other peers on any topic.
    pub fn announcement_changes(&self) -> watch::Receiver<()> {
        self.0.core.reports.announcement_changes()
    }

    /// The feature level: all members understand what came with it. It rises during an upgrade and never falls. What
    /// comes with which level stands in `level.rs`.
    pub fn level(&self) -> u32 {
        self.0.core.base.shared.level()
    }

    /// Changes who is in the cluster, through any peer. Idempotent. `dry` only asks whether it would be done.
    pub fn change(
        &self,
        change: MemberChange,
        dry: bool,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.0.core);
            let result = self.run(async move { core.changes.change(change, dry).await }).await;
            result.unwrap_or(Err(ChangeError::Unknown))
        })
    }

    /// Asks to be added to a cluster, by the peers at these addresses and those that are configured, and waits for at most
    /// the time of a write. It is asked on after that.
    pub fn join(&self, addresses: Vec<String>) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.0.core);
            let result = self.run(async move { core.joiner.join(addresses).await }).await;
            result.unwrap_or(Err(ChangeError::Unknown))
        })
    }

    /// Asks the others how they are without waiting for the next second, so that who watches the status sees a loss sooner.
    pub fn probe(&self) {
        self.0.core.reports.probe();
    }

    /// Whether this peer is in a cluster.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.0.core.joiner.standing()
    }

    /// How far this peer is since its start.
    pub fn start_state(&self) -> Start {
        self.0.core.catch_up.start()
    }

    /// Changes whenever this peer has something new to say of how it is.
    pub fn condition(&self) -> watch::Receiver<()> {
        self.0.core.health.condition()
    }

    /// Why this peer no longer applies the cluster's log, if that is so.
    pub fn trouble(&self) -> Option<String> {
        self.0.succession.trouble_or(|| self.0.core.health.trouble())
    }

    /// Why this peer must not take traffic: its trouble, unless no quorum exists that could offer newer state.
    pub fn unready(&self) -> Option<String> {
        self.0.succession.trouble_or(|| self.0.core.health.unready())
    }

    /// The last damage that this peer has repaired, unless the operator has deleted the damaged files. It blocks.
    pub fn last_repair(&self) -> Option<Repaired> {
        let rewritten = self.0.core.rewritten.lock().clone();
        rewritten.or_else(|| aside::last(self.data_dir()))
    }

    /// The shortest recent round trip to the farthest peer that this one reaches.
    pub fn round_trip(&self) -> Duration {
        self.0.core.reports.distance()
    }

    /// How this peer's wall clock compares with the other voters'. [`Self::condition`] changes with it.
    pub fn clock(&self) -> ClockVerdict {
        self.0.core.health.findings().borrow().clock
    }

    /// Bounds on the time that hold while a minority of the voters has a wrong clock. None until enough of them have answered.
    pub fn time_bounds(&self) -> Option<TimeBounds> {
        self.0.core.base.clocks.bounds()
    }

    /// Says that this peer is about to stop: it hands leadership over, and leaves elections to the others.
    pub fn resign(&self) {
        self.0.core.health.change_findings(|findings| findings.stopping = true);
    }

    /// Figures of this peer.
    pub fn metrics(&self) -> Metrics {
        self.0.core.metrics()
    }

    /// The members that keep the feature level below what they support, each with its limit.
    pub fn level_holds(&self) -> Vec<(String, u32)> {
        self.0.core.reports.level_holds()
    }

    /// See [`Options::learner`].
    pub fn joins_as_learner(&self) -> bool {
        self.0.core.base.options.learner
    }

    /// Whether an operator has removed the peer of this name, and not readmitted it.
    pub fn was_removed(&self, name: &str) -> bool {
        self.0.core.changes.retired.get(name) == Some(Retirement::Removed)
    }

    /// Lets a removed peer join again with an empty data directory.
    pub fn readmit(&self, name: String) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let core = Arc::clone(&self.0.core);
            let result = self.run(async move { core.changes.retired.set(&name, None).await }).await;
            result.unwrap_or(Err(ProposeError::Shutdown))
        })
    }

    /// Where this peer stores its data.
    pub fn data_dir(&self) -> &Path {
        &self.0.core.base.options.data_dir
    }

    /// Hands leadership over, stops the peer, and lets go of its port and files. Every later call says so.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if !self.0.stop.is_cancelled() {
                self.transfer_leadership().await;
                self.close().await;
            }
            if let Some(runtime) = self.0.runtime.lock().take() {
                runtime.shutdown_background();
            }
        })
    }

    pub(super) async fn transfer_leadership(&self) {
        self.resign();
        let transfer = Arc::clone(&self.0.core.transfer);
        drop(
            tokio::time::timeout(
                HANDOVER_TIMEOUT,
                self.run(async move { transfer.resign().await }),
            )
            .await,
        );
    }

    /// Stops Raft, and closes the peer port and the store. Calls to other peers still work.
    pub(super) async fn close(&self) {
        let inner = Arc::clone(&self.0);
        self.0.stop.cancel();
        drop(self.0.listener.lock().take());
        let core = Arc::clone(&self.0.core);
        let close = move || inner.backend.close();
        let acceptor = self.0.acceptor.lock().take();
        let stop = async move {
            if let Some(acceptor) = acceptor {
                drop(acceptor.await);
            }
            if core.base.log.has_trouble() {
                // What waits for room would wait for ever.
                drop(core.base.host.run(Work::Compute, close.clone()).await);
            } else if let Err(error) = core.base.log.flush().await {
                tracing::warn!(%error, "cannot store the commit index");
            }
            if let Err(error) = core.base.raft.shutdown().await {
                tracing::warn!(%error, "raft did not stop cleanly");
            }
            if let Err(error) = core.base.host.run(Work::Compute, close).await {
                tracing::warn!(%error, "the store did not close");
            }
        };
        let stopped = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.0.handle.spawn(stop)).await;
        if stopped.is_err() {
            tracing::warn!("shutdown timed out");
        }
    }
}
