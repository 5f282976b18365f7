//! On which peers the servers of a service fail their health checks. Each peer checks for itself, so their results can differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_control::plan::follow::View;
use pontoon_peers::{Codec, Gathered, Topic};

use super::items::Kind;
use super::parts::Parts;

/// The failing servers of the service that the request names.
const TOPIC: Topic<String, Vec<String>> =
    Topic { request: Codec::TEXT, ..Topic::json("failing-servers", Duration::from_millis(500)) };

/// Names of peers, by server.
pub(super) type Unhealthy = BTreeMap<String, BTreeSet<String>>;

pub(super) fn serve_peers(cluster: &Cluster, view: View) {
    TOPIC.serve(cluster, move |_, service| Some(local(&view, &service)));
}

pub(super) async fn gather(parts: &Parts, service: &str) -> Gathered<Unhealthy> {
    let others = TOPIC.gather(parts.store.cluster(), &service.to_owned()).await;
    others.with_local(&parts.name, local(&parts.readiness.view, service)).map(|all| {
        let mut failing = Unhealthy::new();
        for (peer, servers) in all {
            for server in servers {
                failing.entry(server).or_default().insert(peer.clone());
            }
        }
        failing
    })
}

fn local(view: &View, service: &str) -> Vec<String> {
    let now = view.load();
    let statuses = |kind: Kind| kind.find(&now.compiled.report, service)?.server_statuses();
    let all = [Kind::HttpService, Kind::TcpService].into_iter().filter_map(statuses).flatten();
    all.filter(|status| !status.healthy).map(|status| status.server.to_string()).collect()
}
