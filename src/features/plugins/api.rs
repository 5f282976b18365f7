//! `/api/plugins`: the usage of plugins on all peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_feature::api::{Access, Call, Outcome, Route, gathered_response};
use pontoon_peers::Topic;
use serde::{Deserialize, Serialize};

use crate::guests::{Guests, Usage};

/// The firewall uses this name too, with other requests.
const TOPIC: Topic<Request, Report> = Topic::json("plugins", Duration::from_secs(1));

#[derive(Serialize, Deserialize)]
enum Request {
    Usage,
}

#[derive(Serialize, Deserialize)]
struct Report {
    usage: Vec<Usage>,
}

pub(crate) fn routes(guests: &Arc<Guests>) -> Vec<Route> {
    vec![Route::new("GET", "/api/plugins", Access::Any, guests, usage).returns::<Vec<Usage>>()]
}

pub(crate) fn serve_peers(guests: &Arc<Guests>, cluster: &Cluster) {
    TOPIC.serve_with(cluster, guests, |guests, _, _| local(guests));
}

fn local(guests: &Guests) -> Report {
    Report { usage: guests.running().iter().map(|instances| instances.usage()).collect() }
}

/// Sums by middleware.
async fn usage(guests: Arc<Guests>, call: Call) -> Outcome {
    let others = TOPIC.gather(call.replica().cluster(), &Request::Usage).await;
    let all = others.with_local(&call.context.name, local(&guests));
    let mut sums: BTreeMap<String, Usage> = BTreeMap::new();
    for more in all.value.into_iter().flat_map(|(_, report)| report.usage) {
        let sum = sums.entry(more.middleware.clone()).or_default();
        sum.middleware = more.middleware;
        sum.calls += more.calls;
        sum.traps += more.traps;
        sum.refused += more.refused;
        sum.seconds += more.seconds;
        sum.instances += more.instances;
        sum.memory_bytes += more.memory_bytes;
    }
    Ok(gathered_response(sums.into_values().collect::<Vec<_>>(), &all.missing))
}
