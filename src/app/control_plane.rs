//! Starts what the API reads from and acts on. The other peers need some of it even if this one has no API.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use pontoon_api::ControlPlane;
use pontoon_api::ping::{Draining, Readiness};
use pontoon_backup::Backups;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_control as control;
use pontoon_control::documents::Store;
use pontoon_control::membership::admission::Admission;
use pontoon_control::membership::peer_problems::PeerProblems;
use pontoon_control::monitoring::requests::Requests;
use pontoon_control::monitoring::traffic::ClusterTraffic;
use pontoon_control::plan::follow::View;
use pontoon_control::providers::files::Files;
use pontoon_observe::Observers;
use pontoon_provider::Providers;
use pontoon_startup::{Origin, Startup};
use tokio::sync::watch;

use super::features::Features;
use super::{services, startup_changes};

pub(super) struct Inputs<'a> {
    pub(super) startup: &'a Startup,
    pub(super) origin: Origin,
    pub(super) observers: &'a Observers,
    pub(super) features: &'a Features,
}

pub(super) fn readiness(
    startup: &Startup,
    store: &Store,
    draining: &Draining,
    view: &View,
) -> Readiness {
    Readiness {
        draining: draining.clone(),
        view: view.clone(),
        cluster: store.cluster().cloned(),
        // `rest` publishes only when it receives a request.
        has_providers: startup.providers.names().iter().any(|name| *name != "Rest"),
    }
}

pub(super) async fn start(
    Inputs { startup, origin, observers, features }: Inputs<'_>,
    store: &Store,
    readiness: Readiness,
    tasks: &Group,
) -> Result<ControlPlane> {
    let cluster = store.cluster();
    let traffic =
        Arc::new(ClusterTraffic::new(observers.traffic().unwrap_or_default(), cluster.cloned()));
    if observers.traffic().is_some() && cluster.is_some() {
        tasks.spawn(traffic.clone().copy_others(tasks.stop_token()));
    }
    let startup_file = if let Origin::File(path) = origin { Some(path) } else { None };
    let (changes, pending_restart) = watch::channel(None);
    if let Some(path) = startup_file.clone() {
        tasks.spawn(startup_changes::follow(path, startup.clone(), changes, tasks.stop_token()));
    }
    let files = startup.providers.file.as_ref().and_then(|file| {
        Files::new(
            store,
            if file.directory.is_empty() { &file.filename } else { &file.directory }.into(),
        )
    });
    let features = features.start(startup, store, tasks).await?;
    let schedule = startup.cluster.as_ref().and_then(|cluster| cluster.backups.clone());
    let plane = ControlPlane {
        backups: cluster.map(|cluster| {
            Backups::start(cluster.clone(), features.context.artifacts.clone(), schedule, tasks)
        }),
        store: store.clone(),
        providers: Providers::default(),
        readiness,
        traffic,
        features,
        requests: Requests::new(services::own_name(store), cluster.cloned()),
        peer_problems: cluster.map(|cluster| peer_problems(startup, cluster, files.clone(), tasks)),
        files,
        admission: admission(startup, startup_file, cluster)?,
        pending_restart,
    };
    plane.serve_peers();
    Ok(plane)
}

fn peer_problems(
    startup: &Startup,
    cluster: &Cluster,
    files: Option<Arc<Files>>,
    tasks: &Group,
) -> Arc<PeerProblems> {
    control::monitoring::failing::serve(cluster);
    let entry_points = startup.entry_points.keys().cloned().collect();
    let problems = Arc::new(PeerProblems::new(cluster.clone(), entry_points, files));
    tasks.spawn(problems.clone().run(tasks.stop_token()));
    problems
}

/// Lets machines with a join token fetch this peer's setup.
fn admission(
    startup: &Startup,
    startup_file: Option<PathBuf>,
    cluster: Option<&Cluster>,
) -> Result<Option<Arc<Admission>>> {
    let (Some(cluster), Some(options)) = (cluster, &startup.cluster) else { return Ok(None) };
    let token_file =
        startup.api.as_ref().map(|api| &api.token_file).filter(|path| !path.is_empty());
    let admission = Admission {
        cluster: cluster.clone(),
        secrets: control::membership::cluster::secrets(options)?,
        startup_file,
        startup: startup.clone(),
        attempts: Default::default(),
        token_file: token_file.map(Into::into),
    };
    Ok(Some(admission.open()))
}
