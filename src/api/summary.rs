//! `GET /api/summary`: key figures of the cluster. Expensive ones are cached for less than a second; the status of peers is not.

pub(super) mod cache;

use std::sync::Arc;

use pontoon_cluster::{Standing, Status};
use pontoon_compile::Report;
use pontoon_control::membership::peer_problems::Kind;
use pontoon_feature::api::gathered_response;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use pontoon_observe::traffic::Series;
use pontoon_peers::Gathered;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::cache::{CachedSummary, Lag};
use super::diagnosis::CACHE_TTL;
use super::parts::ApiState;
use super::traffic;

impl ApiState {
    pub(super) async fn summary(self: &Arc<Self>) -> Result<Response, Problem> {
        let cluster = self.parts.store.cluster();
        if let Some(cluster) = cluster {
            cluster.probe();
        }
        // Whoever comes while it is made waits for it.
        let mut last = self.summary.lock().await;
        let (found, ()) = tokio::join!(self.diagnose(), self.refresh_figures(&mut last));
        let found = found?;
        let [bad, warn] = found.counts();
        let CachedSummary { by_peer: Gathered { value: by_peer, missing }, counts, lag, .. } =
            &mut *last;
        let mut summary = match cluster {
            Some(cluster) => of_cluster(&cluster.status(), by_peer, lag),
            None => alone(&self.parts.name, self.parts.readiness.view.load().revision.0, by_peer),
        };
        let member = cluster.is_none_or(|cluster| *cluster.standing().borrow() == Standing::Member);
        if let Some(fields) = summary.as_object_mut() {
            fields.insert("member".to_owned(), member.into());
            let problems = self.parts.peer_problems.iter().flat_map(|problems| problems.current());
            let mut causes =
                problems.filter(|it| matches!(it.kind, Kind::NotMember | Kind::Secret));
            let cause = causes.next().map(|it| format!("{}. {} {}", it.title, it.detail, it.hint));
            fields.extend(cause.map(|cause| ("cause".to_owned(), cause.into())));
            fields.insert("traffic".to_owned(), traffic::latest_values(&traffic::sum(by_peer)));
            fields.insert("problems".to_owned(), json!({ "bad": bad, "warn": warn }));
            fields.insert("failing".to_owned(), found.failing());
            fields.insert("counts".to_owned(), counts.clone());
        }
        Ok(gathered_response(summary, &(&*missing | &found.missing_peers)))
    }

    async fn refresh_figures(&self, last: &mut CachedSummary) {
        if last.made.is_some_and(|made| made.elapsed() < CACHE_TTL) {
            return;
        }
        last.by_peer = self.parts.traffic.by_peer(2).await;
        let now = self.parts.readiness.view.load();
        let certificates = now.compiled.listed_certificates.len()
            + self.parts.store.inventory().certificates().len();
        if last.counted != Some(now.plans)
            || last.counts.get("certificates") != Some(&json!(certificates))
        {
            last.counts = counts(&now.compiled.report, certificates);
            last.counted = Some(now.plans);
        }
        last.made = Some(Instant::now());
    }
}

/// Requests a second of a peer; this one has no name there.
fn rate(by_peer: &[(String, Series)], name: &str) -> f64 {
    let found = by_peer.iter().find(|(peer, _)| peer == name);
    let rate = found.and_then(|(_, series)| series.rate.last()).copied().unwrap_or_default();
    traffic::rounded(rate)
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

fn of_cluster(status: &Status, by_peer: &[(String, Series)], lag: &mut Lag) -> Value {
    let newest = status.peers.iter().map(|peer| peer.revision).max().unwrap_or(status.revision);
    let now = Instant::now();
    lag.note(status.peers.iter().map(|peer| peer.revision).min().unwrap_or(newest), newest, now);
    let mut peers = Vec::new();
    for peer in &status.peers {
        let known = if peer.name == status.name { "" } else { &peer.name };
        peers.push(json!({
            "name": peer.name,
            "address": peer.address,
            "role": peer.role,
            "leader": peer.leader,
            "reachable": peer.reachable,
            "ready": peer.reachable && peer.ready,
            "revision": peer.revision,
            "behindMs": lag.of(peer.revision, now).as_millis(),
            "lastContactMs": peer.last_contact_ms,
            "release": peer.release,
            "trouble": peer.trouble,
            "rate": rate(by_peer, known),
        }));
    }
    json!({
        "name": status.name,
        "leader": status.leader,
        "quorum": status.leader.is_some() && status.reaches_majority(),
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
