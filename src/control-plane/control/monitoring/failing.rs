//! Which routers, servers and authenticators fail most of their requests, on each peer.

use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_http::outcomes::{self, Subject};
use pontoon_http::url::without_secrets;
use serde::{Deserialize, Serialize};

const TOPIC: &str = "failing-requests";
/// A peer that takes longer is left out.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Most that one peer reports.
const REPORTED_MAX: usize = 100;

/// [`Subject`] as peers exchange it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Culprit {
    Authenticator(Arc<str>),
    Server { service: Arc<str>, url: String },
    TcpServer { service: Arc<str>, address: Arc<str> },
    Router(Arc<str>),
}

/// What fails on one peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    pub culprit: Culprit,
    pub failures: u32,
    pub requests: u32,
    pub reason: String,
    pub message: String,
}

/// Reports by peer.
pub type Reports = Vec<(String, Vec<Report>)>;

/// From now on the other peers can ask what fails here.
pub fn share(cluster: &Cluster) {
    cluster.answer_others(TOPIC, Arc::new(|_| serde_json::to_vec(&here()).ok()));
}

fn here() -> Vec<Report> {
    let report = |failing: outcomes::Failing| Report {
        culprit: match failing.subject {
            Subject::Authenticator(name) => Culprit::Authenticator(name),
            Subject::Server { service, url } => {
                Culprit::Server { service, url: without_secrets(&url) }
            }
            Subject::TcpServer { service, address } => Culprit::TcpServer { service, address },
            Subject::Router(name) => Culprit::Router(name),
        },
        failures: failing.failures,
        requests: failing.requests,
        reason: failing.last.kind.as_str().to_owned(),
        message: failing.last.message.into_owned(),
    };
    outcomes::failing().into_iter().take(REPORTED_MAX).map(report).collect()
}

/// `name` is that of this peer.
pub async fn everywhere(name: &str, cluster: Option<&Cluster>) -> Reports {
    let mut all = vec![(name.to_owned(), here())];
    if let Some(cluster) = cluster {
        let answers = cluster.ask_others(TOPIC, Vec::new(), TIMEOUT).await.into_iter();
        all.extend(
            answers.map(|(peer, it)| (peer, serde_json::from_slice(&it).unwrap_or_default())),
        );
    }
    all
}
