//! `POST /api/reload`: each peer applies its own startup file.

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

/// The request says whether the reload is forced. 0.3.0 sends an empty one, and ignores what it gets.
const TOPIC: Topic<bool, Outcome> = Topic {
    name: "reload",
    timeout: Duration::from_secs(30),
    request: Codec {
        encode: |is_forced| vec![u8::from(*is_forced)],
        decode: |bytes| Some(bytes == [1]),
    },
    response: Codec::JSON,
};
const ATTEMPTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Requests that wait for their turn; further ones are rejected.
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

/// The error is text for an administrator.
pub type Outcome = Result<ReloadedPeer, String>;

/// A request for a reload.
pub struct Request {
    /// It may cost working routers.
    pub is_forced: bool,
    pub reply: oneshot::Sender<Outcome>,
}

/// Passes requests to the task that owns the entry points.
#[derive(Clone)]
pub struct Reloader(mpsc::Sender<Request>);

impl Reloader {
    pub fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (sender, requests) = mpsc::channel(WAITING_MAX);
        (Self(sender), requests)
    }

    fn request(&self, is_forced: bool) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        // A rejected request drops `reply`, which its receiver sees.
        drop(self.0.try_send(Request { is_forced, reply }));
        outcome
    }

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
    /// This peer goes first, and those that are down last.
    pub(super) async fn reload(&self, head: &RequestHead) -> Result<Response, Problem> {
        info!(author = head.author, "reload requested");
        let (own, is_forced) = (&self.parts.name, head.query.get("force") == Some("true"));
        let cluster =
            self.parts.store.cluster().filter(|_| head.query.get("cluster") == Some("true"));
        let mut others = cluster.map(|it| it.status().peers).unwrap_or_default();
        others.retain(|peer| peer.name != *own);
        others.sort_by_key(|peer| (!peer.reachable, peer.name.clone()));
        let mut names = vec![own.clone()];
        names.extend(others.into_iter().map(|peer| peer.name));
        let (mut waiting, mut reloaded) = (names.into_iter(), Vec::new());
        while let Some(name) = waiting.next() {
            let outcome = match cluster.filter(|_| name != *own) {
                Some(cluster) => reload_peer(cluster, &name, is_forced).await.ok_or(NO_RESPONSE),
                None => self.parts.reloader.request(is_forced).await.or(Err(UNAVAILABLE)),
            };
            match outcome.unwrap_or_else(|reason| Err(reason.to_owned())) {
                // 0.3.0 does not compile first.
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

/// A reload may be repeated, so a broken connection is no failure yet.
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

fn failure(peer: &str, reason: &str, reloaded: &[ReloadedPeer], skipped: &[String]) -> Problem {
    let mut lines = vec![format!("{peer}: {reason}")];
    lines.extend(reloaded.iter().map(|it| match it.need_restart.as_slice() {
        [] => format!("{}: reloaded", it.peer),
        options => format!("{}: reloaded; a restart is needed for {}", it.peer, options.join(", ")),
    }));
    lines.extend(skipped.iter().map(|name| format!("{name}: skipped")));
    Problem::new(StatusCode::CONFLICT, lines.join("\n"))
}
