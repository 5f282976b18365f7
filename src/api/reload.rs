//! `POST /api/reload`: makes one peer or all peers read their startup configuration again, each from its own file.

use std::time::Duration;

use http::StatusCode;
use pontoon_cluster::Cluster;
use pontoon_feature::api::{Problem, json_response};
use pontoon_http::Response;
use pontoon_peers::{Codec, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::parts::{ApiState, RequestHead};

/// The call that makes another peer reload. Its request is one byte, which says whether the reload is forced. A peer of
/// release 0.3.0 sends an empty request, which counts as not forced. Such a peer ignores the byte when it receives one.
const TOPIC: Topic<bool, Outcome> = Topic {
    name: "reload",
    timeout: Duration::from_secs(30),
    request: Codec {
        encode: |is_forced| vec![u8::from(*is_forced)],
        decode: |bytes| Some(bytes == [1]),
    },
    response: Codec::JSON,
};
/// How often the call to another peer is tried.
const ATTEMPTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many requests may wait for their turn. Further ones are rejected.
const WAITING_MAX: usize = 16;
const UNAVAILABLE: &str = "the process is shutting down, or too many reloads are waiting";
const NO_RESPONSE: &str = "no response: it is down or too slow, or runs a release that needs a restart instead; see `pontoon cluster status`";

/// What a reload has done on one peer.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReloadedPeer {
    pub peer: String,
    /// The path of the startup file, or `flags`, `environment` or `defaults`.
    pub source: String,
    /// The options that have changed.
    pub applied: Vec<String>,
    /// The options that keep their values until a restart.
    pub need_restart: Vec<String>,
    pub warnings: Vec<String>,
    /// A router that the reload has disabled by an error: it was forced, or the peer runs 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broken_router: Option<String>,
}

/// The result of a reload on one peer. The error is a message for an administrator.
pub type Outcome = Result<ReloadedPeer, String>;

/// A request for a reload.
pub struct Request {
    /// Whether to reload even if that disables working routers.
    pub is_forced: bool,
    pub reply: oneshot::Sender<Outcome>,
}

/// Passes requests for a reload to the task that owns the entry points.
#[derive(Clone)]
pub struct Reloader(mpsc::Sender<Request>);

impl Reloader {
    pub fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (sender, requests) = mpsc::channel(WAITING_MAX);
        (Self(sender), requests)
    }

    fn request(&self, is_forced: bool) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        // If the queue is full or closed, the request is dropped with its `reply`, so the caller's receiver gets an
        // error.
        drop(self.0.try_send(Request { is_forced, reply }));
        outcome
    }

    /// Lets other peers request a reload of this one.
    pub(crate) fn serve_peers(&self, cluster: &Cluster) {
        let reloader = self.clone();
        TOPIC.serve(cluster, move |peer, is_forced| {
            info!(peer, "reload requested");
            Some(
                reloader
                    .request(is_forced)
                    .blocking_recv()
                    .unwrap_or_else(|_| Err(UNAVAILABLE.to_owned())),
            )
        });
    }
}

impl ApiState {
    /// Reloads this peer, or with `cluster=true` all peers one after the other, and stops at the first failure. This
    /// peer goes first, and unreachable ones go last.
    pub(super) async fn reload(&self, head: &RequestHead) -> Result<Response, Problem> {
        info!(author = head.author, "reload requested");
        let own_name = &self.parts.name;
        let is_forced = head.query.get("force") == Some("true");
        let is_for_cluster = head.query.get("cluster") == Some("true");
        let cluster = if is_for_cluster { self.parts.store.cluster() } else { None };
        let mut others = cluster.map_or_default(|cluster| cluster.status().peers);
        others.retain(|peer| peer.name != *own_name);
        others.sort_by_key(|peer| (!peer.reachable, peer.name.clone()));
        let mut names = vec![own_name.clone()];
        names.extend(others.into_iter().map(|peer| peer.name));

        let mut waiting = names.into_iter();
        let mut reloaded = Vec::new();
        while let Some(name) = waiting.next() {
            let outcome = match cluster {
                Some(cluster) if name != *own_name => {
                    reload_peer(cluster, &name, is_forced).await.ok_or(NO_RESPONSE)
                }
                _ => self.parts.reloader.request(is_forced).await.or(Err(UNAVAILABLE)),
            };
            match outcome.unwrap_or_else(|reason| Err(reason.to_owned())) {
                // A current peer rejects a reload that would break a router, unless it is forced. A peer of 0.3.0
                // reloads anyway, and reports the router afterwards. Stop then, before the other peers break it too.
                Ok(ReloadedPeer { broken_router: Some(router), .. }) if !is_forced => {
                    let reason = format!(
                        "reloaded, but that has disabled the router {router}: `pontoon problems` has the reason"
                    );
                    return Err(failure(&name, &reason, &reloaded, waiting.as_slice()));
                }
                Ok(peer) => reloaded.push(peer),
                Err(reason) => return Err(failure(&name, &reason, &reloaded, waiting.as_slice())),
            }
        }
        Ok(json_response(StatusCode::OK, &reloaded))
    }
}

/// Has another peer reload, or returns `None` if it does not respond. A reload is safe to repeat, so a failed call is
/// retried.
async fn reload_peer(cluster: &Cluster, name: &str, is_forced: bool) -> Option<Outcome> {
    let attempts = async {
        for _ in 0..ATTEMPTS {
            if let Some(outcome) = TOPIC.call(cluster, name.to_owned(), &is_forced).await {
                return Some(outcome);
            }
            sleep(RETRY_DELAY).await;
        }
        None
    };
    timeout(TOPIC.timeout, attempts).await.ok()?
}

/// The 409 for a failed reload, with one line for each peer: the failed one, the reloaded ones and the skipped ones.
fn failure(peer: &str, reason: &str, reloaded: &[ReloadedPeer], skipped: &[String]) -> Problem {
    let mut lines = vec![format!("{peer}: {reason}")];
    lines.extend(reloaded.iter().map(|result| match result.need_restart.as_slice() {
        [] => format!("{}: reloaded", result.peer),
        options => {
            format!("{}: reloaded; a restart is needed for {}", result.peer, options.join(", "))
        }
    }));
    lines.extend(skipped.iter().map(|name| format!("{name}: skipped")));
    Problem::new(StatusCode::CONFLICT, lines.join("\n"))
}
