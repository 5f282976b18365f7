//! The new process's side of an upgrade.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use pontoon_api::ping::Readiness;
use pontoon_base::task::Group;
use pontoon_cluster::{Conversion, Inheritance, Replica};
use pontoon_control::documents::Store;
use pontoon_control::membership;
use pontoon_control::providers::orphaned_documents::provider_of;
use pontoon_entrypoint::registry::{self, SocketSet};
use pontoon_presence::Service;
use pontoon_presence::helper::Helper;
use pontoon_provider::Entries;
use pontoon_startup::{Cluster, Loaded, Origin, Startup};
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::baseline;
use super::protocol::{Channel, Message, Offer, VARIABLE, VERSION};
use crate::app::components::Components;
use crate::app::trial::{Baseline, Trial};

const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long this process tries to become ready, if it may take over without that.
const READINESS_WAIT: Duration = Duration::from_secs(5);
/// How long it waits for its first health checks, so that it sends nothing to servers that the old process avoids.
const HEALTH_WAIT: Duration = Duration::from_secs(2);
/// The ports of gateways are opened after the start.
const CLAIM_TIME: Duration = Duration::from_secs(2);

/// What the old process has passed to this one. Until [`Self::open_store`], a failure here does not affect it.
pub(crate) struct Inherited {
    offer: Box<Offer>,
    link: OwnedFd,
    helper: Option<OwnedFd>,
    peer_listener: Option<OwnedFd>,
}

impl Inherited {
    /// `None` unless an upgrade has started this process. It starts no thread.
    pub(crate) fn receive() -> Result<Option<Self>> {
        let received = predecessor().map(|_| block_on(Self::negotiate()));
        received.transpose().context("taking over from the running process")
    }

    async fn negotiate() -> Result<Self> {
        let (mut channel, release) = (channel()?, env!("CARGO_PKG_VERSION").to_owned());
        channel.send(&Message::Hello { versions: vec![VERSION], release }).await?;
        let Message::Offer(mut offer) = channel.receive().await? else { bail!("no offer") };
        let link = channel.receive_descriptor().await?;
        for (label, count) in std::mem::take(&mut offer.sockets) {
            let mut descriptors = Vec::new();
            for _ in 0..count {
                descriptors.push(channel.receive_descriptor().await?);
            }
            registry::adopt(SocketSet { label, descriptors });
        }
        let (mut helper, mut peer_listener) = (None, None);
        if offer.helper.is_some() {
            helper = Some(channel.receive_descriptor().await?);
        }
        if offer.data_dir.is_some() {
            peer_listener = Some(channel.receive_descriptor().await?);
        }
        if let Some(name) = offer.executable.file_name() {
            // `ps` would call a fallback `exe`.
            drop(std::fs::write("/proc/self/comm", name.as_bytes()));
        }
        Ok(Self { offer, link, helper, peer_listener })
    }

    /// The startup configuration to use instead of the file's, after a failed upgrade.
    pub(crate) fn fallback(&self) -> Option<Result<Loaded>> {
        let fallback = self.offer.fallback.as_ref()?;
        let loaded = |startup| Loaded {
            startup,
            origin: Origin::File(fallback.file.clone()),
            deprecated: Vec::new(),
            warnings: Vec::new(),
            unserved: Vec::new(),
            ignored_names: BTreeSet::new(),
        };
        Some(
            serde_json::from_str(&fallback.startup)
                .map(loaded)
                .context("reading the running configuration"),
        )
    }

    /// This process lacks the capabilities to start a helper of its own.
    pub(crate) fn adopt_helper(&mut self, startup: &Startup) -> Result<Option<Helper>> {
        let Some(options) = &startup.cluster else { return Ok(None) };
        Ok(Helper::adopt(options, self.helper.take().zip(self.offer.helper.take()))?)
    }

    /// Has the old process release the store, and opens it.
    pub(crate) async fn open_store(
        self,
        startup: &Startup,
        tasks: &Group,
    ) -> Result<(Store, Predecessor)> {
        let Offer {
            executable, is_fallback, data_dir, level, must_be_ready, must_have_leader, ..
        } = *self.offer;
        ensure!(
            startup.cluster.as_ref().map(|it| Path::new(&it.data_dir)) == data_dir.as_deref(),
            "`cluster.dataDir` has changed, which needs a restart"
        );
        ensure!(
            is_fallback || data_dir.as_deref().and_then(Conversion::pending).is_none(),
            "`pontoon cluster init` or `pontoon join` has been run, which needs a restart"
        );
        check_files(startup)?;
        let baseline = if is_fallback {
            None
        } else {
            baseline::receive().await.context("learning which routers work")?
        };
        let mut rotations = signal(SignalKind::user_defined1())?;
        tasks.spawn_until_stopped(async move {
            while rotations.recv().await.is_some() {
                reopen_old_logs();
            }
        });
        let mut channel = channel()?;
        channel.send(&Message::Prepared).await?;
        let state = channel.receive_frame().await.context("waiting for the store")?;
        let store: Store = match startup.cluster.as_ref().zip(self.peer_listener) {
            Some((options, listener)) => {
                membership::cluster::start(options, Some(Inheritance { listener, level }))
                    .await?
                    .into()
            }
            None => Store::new(Replica::import(&state).context("reading the state")?),
        };
        tasks.spawn_until_stopped(store.replica().serve_predecessor(Channel::new(self.link)?.0));
        Ok((
            store,
            Predecessor {
                channel,
                executable,
                is_fallback,
                must_be_ready,
                must_have_leader,
                baseline,
            },
        ))
    }
}

/// The old process, from when it has released the store.
pub(crate) struct Predecessor {
    channel: Channel,
    pub(super) executable: PathBuf,
    pub(super) is_fallback: bool,
    must_be_ready: bool,
    must_have_leader: bool,
    baseline: Option<Baseline>,
}

impl Predecessor {
    /// Fails if this process would lose working routers by an error. Providers must not run yet, because they write.
    pub(in crate::app) async fn compare_routes(
        &mut self,
        components: &Components,
        loaded: &Loaded,
    ) -> Result<()> {
        let Some(mut baseline) = self.baseline.take() else { return Ok(()) };
        let (plane, settings) = (&components.base.plane, components.settings.borrow().clone());
        let view = &plane.readiness.view;
        self.wait_until(|| view.load().plans > 0).await?;
        let compiled = view.load().compiled.clone();
        for route in &mut baseline.routes {
            route.strip_copy_prefix(&compiled);
        }
        let publishes_files = loaded.startup.cluster.as_ref().is_none_or(Cluster::is_alone);
        let trial =
            Trial { plane, baseline: &baseline, loaded, settings: &settings, publishes_files };
        trial.run(false).await.map(drop)
    }

    /// Waits until this process is ready, and may read the sockets. The old process bounds the wait.
    pub(crate) async fn await_turn(&mut self, readiness: &Readiness) -> Result<()> {
        let Self { must_be_ready, must_have_leader, .. } = *self;
        let deadline = Instant::now() + READINESS_WAIT;
        let may_serve = || {
            let has_leader = readiness.cluster.iter().any(|it| it.status().leader.is_some());
            let is_excused =
                !must_be_ready && Instant::now() >= deadline && readiness.view.load().plans > 0;
            (has_leader || !must_have_leader) && (is_excused || readiness.check().is_ok())
        };
        self.wait_until(may_serve).await?;
        let deadline = Instant::now() + HEALTH_WAIT;
        let is_probed =
            || readiness.view.load().compiled.checkers.iter().all(|it| it.has_first_results());
        self.wait_until(|| Instant::now() >= deadline || is_probed()).await?;
        self.channel.send(&Message::Ready).await?;
        self.channel.expect(&Message::Proceed).await
    }

    async fn wait_until(&mut self, condition: impl Fn() -> bool) -> Result<()> {
        let holds = async {
            while !condition() {
                sleep(READINESS_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = holds => Ok(()),
            () = self.exited() => bail!("the old process has exited during the upgrade"),
        }
    }

    /// Becomes the main process, also if the old one has died. Returns the state of its presence service.
    async fn commit(&mut self) -> Option<String> {
        self.channel.send(&Message::Serving).await.ok()?;
        let Message::Commit { presence } = self.channel.receive().await.ok()? else { return None };
        presence
    }

    /// Discards what only the old process needed, and lets it drain.
    pub(crate) async fn finish(
        &mut self,
        startup: &Startup,
        has_fixed_routes: bool,
        store: &Store,
        tasks: &Group,
    ) {
        match store.cluster() {
            Some(cluster) => cluster.confirm_takeover(),
            None if has_fixed_routes => {}
            None => empty_orphaned_documents(startup, store).await,
        }
        tasks.spawn_until_stopped(async {
            sleep(CLAIM_TIME).await;
            registry::close_unclaimed();
        });
        drop(self.channel.send(&Message::Done).await);
    }

    /// Asks it to shut down.
    pub(super) async fn stop(&mut self) {
        drop(self.channel.send(&Message::Stop).await);
    }

    pub(super) async fn exited(&mut self) {
        while self.channel.receive_frame().await.is_ok() {}
    }
}

/// Starts heartbeats, DNS responses and floating addresses, or takes them over.
pub(crate) async fn start_steering(
    steering: Option<&mut Service>,
    predecessor: Option<&mut Predecessor>,
) {
    let state = match predecessor {
        Some(predecessor) => predecessor.commit().await,
        None => None,
    };
    match (steering, state) {
        (Some(steering), Some(state)) => steering.take_over(&state),
        (Some(steering), None) => steering.serve(),
        (None, _) => {}
    }
}

/// Lets `pontoon upgrade` say why this process exits, if it has started it.
pub(crate) fn report_failure(error: String) {
    if predecessor().is_some() {
        drop(block_on(async { Ok(channel()?.send(&Message::Failed { error }).await?) }));
    }
}

/// Makes a draining process reopen its log files. It passes that on to its own predecessor.
pub(crate) fn reopen_old_logs() {
    if let Some(pid) = predecessor() {
        // It fails only if the process has just exited.
        kill_process(pid, Signal::USR1).unwrap_or(());
    }
}

/// Without these files the old binary could not start again either.
fn check_files(startup: &Startup) -> Result<()> {
    if let Some(cluster) = &startup.cluster {
        pontoon_cluster::check_secrets(&membership::cluster::secrets(cluster)?)?;
    }
    if let Some(path) = startup.api.as_ref().map(|api| &api.token_file).filter(|it| !it.is_empty())
    {
        std::fs::File::open(path).with_context(|| format!("api.tokenFile: {path}"))?;
    }
    Ok(())
}

/// Removes the routes of providers that only the old process had. In a cluster, the leader does that.
async fn empty_orphaned_documents(startup: &Startup, store: &Store) {
    let (providers, _problems) = crate::app::providers(startup);
    for name in store.documents().documents.keys() {
        if provider_of(name).is_some() && providers.iter().all(|it| it.name() != name) {
            drop(store.replace(name, &Entries::new()).await);
        }
    }
}

/// The old process, for as long as it runs.
fn predecessor() -> Option<Pid> {
    let named = std::env::var(VARIABLE).ok()?;
    getppid().filter(|parent| parent.as_raw_nonzero().to_string() == named)
}

fn channel() -> io::Result<Channel> {
    Channel::new(io::stdin().as_fd().try_clone_to_owned()?)
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(future)
}
