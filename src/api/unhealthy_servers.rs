//! On which peers the servers of a service fail their health checks. Each peer checks for itself, so their results can differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::Question;
use pontoon_control::plan::follow::View;

use super::items::Kind;
use super::parts::Parts;

/// Of questions to other peers: the name of a service there, a JSON list of its failing servers back.
const TOPIC: &str = "failing-servers";
/// Longest wait for another peer. Without its answer it is left out, as is one whose release does not know the topic.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Names of peers, by server.
pub(super) type Unhealthy = BTreeMap<String, BTreeSet<String>>;

/// From now on other peers are told what fails here.
pub(super) fn start(parts: &Parts) {
    let Some(cluster) = parts.store.cluster() else { return };
    let view = parts.readiness.view.clone();
    let answerer = move |question: &Question<'_>| {
        serde_json::to_vec(&here(&view, str::from_utf8(question.bytes).ok()?)).ok()
    };
    cluster.answer_others(TOPIC, Arc::new(answerer));
}

/// Asks all peers.
pub(super) async fn everywhere(parts: &Parts, service: &str) -> Unhealthy {
    let mut told = vec![(parts.name.clone(), here(&parts.readiness.view, service))];
    if let Some(cluster) = parts.store.cluster() {
        for (peer, answer) in cluster.ask_others(TOPIC, service.into(), TIMEOUT).await {
            told.push((peer, serde_json::from_slice(&answer).unwrap_or_default()));
        }
    }
    let mut failing = Unhealthy::new();
    for (peer, servers) in told {
        for server in servers {
            failing.entry(server).or_default().insert(peer.clone());
        }
    }
    failing
}

fn here(view: &View, service: &str) -> Vec<String> {
    let now = view.load();
    let statuses = |kind: Kind| kind.find(&now.compiled.report, service)?.server_statuses();
    let all = [Kind::HttpService, Kind::TcpService].into_iter().filter_map(statuses).flatten();
    all.filter(|status| !status.healthy).map(|status| status.server.to_string()).collect()
}
