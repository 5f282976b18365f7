//! Which routers, servers and authenticators fail most of their requests, on each peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_http::Failure;
use pontoon_http::outcomes::{self, FAILURES_MIN, Subject};
use pontoon_http::url::without_secrets;
use pontoon_peers::{Gathered, Topic};
use serde::{Deserialize, Serialize};

const TOPIC: Topic<(), Vec<Report>> = Topic::query("failing-requests", Duration::from_millis(500));
/// How many culprits one peer reports.
pub const REPORTED_MAX: usize = 1000;

/// [`Subject`] as peers exchange it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Culprit {
    Authenticator(Arc<str>),
    Server {
        service: Arc<str>,
        url: String,
    },
    /// UDP shares this variant, because older releases cannot decode a new one.
    #[serde(rename = "tcpServer")]
    StreamServer {
        service: Arc<str>,
        address: Arc<str>,
        #[serde(default)]
        udp: bool,
    },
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

/// [`outcomes::Streak`] as peers exchange it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Streak {
    pub report: Report,
    pub age: Duration,
}

impl Report {
    fn new(subject: Subject, failures: u32, requests: u32, last: Failure) -> Self {
        let culprit = match subject {
            Subject::Authenticator(name) => Culprit::Authenticator(name),
            Subject::Server { service, url } => {
                Culprit::Server { service, url: without_secrets(&url) }
            }
            Subject::TcpServer { service, address } => {
                Culprit::StreamServer { service, address, udp: false }
            }
            Subject::UdpServer { service, address } => {
                Culprit::StreamServer { service, address, udp: true }
            }
            Subject::Router(name) => Culprit::Router(name),
        };
        Self {
            culprit,
            failures,
            requests,
            reason: last.kind.as_str().to_owned(),
            message: last.message.into_owned(),
        }
    }
}

/// Reports by peer.
pub type Reports = Vec<(String, Vec<Report>)>;

/// Reports local failures to other peers.
pub fn serve(cluster: &Cluster) {
    TOPIC.serve(cluster, |_, ()| Some(local()));
}

pub fn local() -> Vec<Report> {
    // Routers are sorted last, and matter most.
    let failing = outcomes::failing().into_iter().rev().take(REPORTED_MAX);
    failing.map(|it| Report::new(it.subject, it.failures, it.requests, it.last)).collect()
}

pub fn local_streaks() -> Vec<Streak> {
    let streaks = outcomes::streaks().into_iter().take(REPORTED_MAX);
    streaks
        .map(|it| Streak {
            report: Report::new(it.subject, it.failures, it.failures, it.last),
            age: it.age,
        })
        .collect()
}

/// The failures of one culprit since its last known success on any peer.
pub struct ClusterStreak {
    pub report: Report,
    pub peers: Vec<String>,
}

impl ClusterStreak {
    pub fn is_significant(&self) -> bool {
        self.report.failures >= FAILURES_MIN
    }
}

/// Adds up the streaks of all peers, each given with the peer's name.
pub fn sum_streaks(mut streaks: Vec<(&str, &Streak)>) -> Vec<ClusterStreak> {
    streaks.sort_by_key(|(_, streak)| std::cmp::Reverse(streak.age));
    let mut sums = BTreeMap::<&Culprit, ClusterStreak>::new();
    for (peer, Streak { report, .. }) in streaks {
        let earlier = sums.remove(&report.culprit);
        if report.failures > 0 {
            let (count, mut peers) = earlier.map_or_default(|it| (it.report.failures, it.peers));
            let failures = count.saturating_add(report.failures);
            peers.push(peer.to_owned());
            peers.sort();
            peers.dedup();
            sums.insert(
                &report.culprit,
                ClusterStreak {
                    report: Report { failures, requests: failures, ..report.clone() },
                    peers,
                },
            );
        }
    }
    sums.into_values().collect()
}

/// `name` is that of this peer.
pub async fn gather(name: &str, cluster: Option<&Cluster>) -> Gathered<Reports> {
    TOPIC.gather(cluster, &()).await.with_local(name, local())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each peer has one streak; the first is the newest.
    fn sum(failures: &[u32]) -> Option<u32> {
        let streak = |(count, age): (&u32, u64)| Streak {
            report: Report::new(
                Subject::Router("a".into()),
                *count,
                *count,
                Failure::new(pontoon_http::FailureKind::Dns, ""),
            ),
            age: Duration::from_secs(age),
        };
        let streaks: Vec<_> = failures.iter().zip(0..).map(streak).collect();
        sum_streaks(streaks.iter().map(|it| ("peer", it)).collect())
            .pop()
            .map(|it| it.report.failures)
    }

    #[test]
    fn failures_add_up_until_any_peer_has_a_success() {
        assert_eq!(sum(&[1, 1, 1]), Some(3));
        assert_eq!(sum(&[1, 0, 5]), Some(1));
        assert_eq!(sum(&[0, 5, 5]), None);
    }
}
