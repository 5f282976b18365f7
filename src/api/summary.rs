//! `GET /api/summary`: how the whole is, in a few numbers. It is made once a second for all who ask.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use pontoon_cluster::{Cluster, Status};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant};

use super::parts::Inner;
use super::problem::Problem;
use super::{answer, traffic};
use crate::compile::Report;
use crate::http::Response;
use crate::observe::traffic::Series;

/// How long an answer is given again.
const KEPT: Duration = Duration::from_millis(900);

/// The last answer, and what it needs to know of those before.
#[derive(Default)]
pub(super) struct Last {
    made: Option<(Instant, Arc<Value>)>,
    /// Since when a peer has had an older revision than others.
    behind: BTreeMap<String, Instant>,
}

/// Shared by all who ask.
pub(super) type Shared = Mutex<Last>;

impl Inner {
    pub(super) async fn summary(self: &Arc<Self>) -> Result<Response, Problem> {
        // Whoever comes while it is made waits for it.
        let mut last = self.summary.lock().await;
        let fresh = last.made.as_ref().filter(|(made, _)| made.elapsed() < KEPT);
        if let Some((_, known)) = fresh {
            return Ok(answer(StatusCode::OK, &**known));
        }
        let [bad, warn] = self.diagnose().await?.counts();
        let by_peer = self.parts.traffic.by_peer(2).await;
        let now = self.parts.readiness.view.load();
        let report = &now.compiled.report;
        let mut summary = match self.parts.store.cluster().map(Cluster::status) {
            Some(status) => of_cluster(&status, &by_peer, &mut last.behind),
            None => alone(&self.parts.name, now.revision.0, &by_peer),
        };
        if let Some(fields) = summary.as_object_mut() {
            fields.insert("traffic".to_owned(), traffic::moment(&traffic::sum(&by_peer)));
            fields.insert("problems".to_owned(), json!({ "bad": bad, "warn": warn }));
            let certificates = now.compiled.listed_certificates.len();
            fields.insert("counts".to_owned(), counts(report, certificates));
        }
        let summary = Arc::new(summary);
        last.made = Some((Instant::now(), summary.clone()));
        Ok(answer(StatusCode::OK, &*summary))
    }
}

/// Requests a second of a peer; this one has no name there.
fn rate(by_peer: &[(String, Series)], name: &str) -> f64 {
    let found = by_peer.iter().find(|(peer, _)| peer == name);
    let rate = found.and_then(|(_, series)| series.rate.last()).copied().unwrap_or_default();
    traffic::short(rate)
}

fn alone(name: &str, revision: u64, by_peer: &[(String, Series)]) -> Value {
    json!({
        "name": name,
        "leader": name,
        "quorum": true,
        "revision": revision,
        "peers": [{
            "name": name,
            "leader": true,
            "reachable": true,
            "revision": revision,
            "behindMs": 0,
            "lastContactMs": 0,
            "release": env!("CARGO_PKG_VERSION"),
            "rate": rate(by_peer, ""),
        }],
    })
}

fn of_cluster(
    status: &Status,
    by_peer: &[(String, Series)],
    behind: &mut BTreeMap<String, Instant>,
) -> Value {
    let newest = status.peers.iter().map(|peer| peer.revision).max().unwrap_or(status.revision);
    behind.retain(|name, _| {
        status.peers.iter().any(|peer| peer.name == *name && peer.revision < newest)
    });
    let mut peers = Vec::new();
    for peer in &status.peers {
        let since = (peer.revision < newest)
            .then(|| *behind.entry(peer.name.clone()).or_insert_with(Instant::now));
        let known = if peer.name == status.name { "" } else { &peer.name };
        peers.push(json!({
            "name": peer.name,
            "role": peer.role,
            "leader": peer.leader,
            "reachable": peer.reachable,
            "ready": peer.reachable && peer.ready,
            "revision": peer.revision,
            "behindMs": since.map_or(0, |since| since.elapsed().as_millis()),
            "lastContactMs": peer.last_contact_ms,
            "release": peer.release,
            "trouble": peer.trouble,
            "rate": rate(by_peer, known),
        }));
    }
    json!({
        "name": status.name,
        "leader": status.leader,
        "quorum": status.leader.is_some(),
        "revision": newest,
        "peers": peers,
    })
}

/// Without those of our own.
fn counts(report: &Report, certificates: usize) -> Value {
    fn count<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> usize {
        names.filter(|name| !name.ends_with("@internal")).count()
    }
    let (tcp, udp) = (&report.streams.tcp, &report.streams.udp);
    json!({
        "routers": count(report.routers.iter().map(|(name, _)| name))
            + count(tcp.routers.keys())
            + count(udp.routers.keys()),
        "services": count(report.services.keys())
            + count(tcp.services.keys())
            + count(udp.services.keys()),
        "middlewares": count(report.middlewares.keys()) + count(tcp.middlewares.keys()),
        "certificates": certificates,
    })
}
