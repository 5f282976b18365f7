//! The relay's problems and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pontoon_feature::{Diagnostic, Feature, Severity, Subject};
use pontoon_observe::family::{Family, Label, Point, Value};

use crate::Relay;

/// Enough for a peer to restart.
const LOST_GRACE: Duration = Duration::from_secs(10);

impl Feature for Relay {
    fn problems(&self) -> Vec<Diagnostic> {
        let (name, mut problems) = (&self.0.name, Vec::new());
        for (key, via) in self.0.cases.detours().into_iter().filter(|_| !self.0.is_standby) {
            let http = key.strip_prefix("http/");
            problems.push(Diagnostic {
                severity: Severity::Warn,
                kind: "relay_fallback",
                subject: http.map_or_else(|| Subject::Cluster(key.clone()), |name| Subject::Service(name.to_owned())),
                title: format!("{name} reaches no server of {}", http.unwrap_or(&key)),
                detail: format!("It relays through {via}, which does, until its own connections work again."),
                hint: "Check the routes, the firewall and the name resolution between that peer and the servers.",
                grace: Duration::ZERO,
            });
        }
        for (peer, link) in &*self.0.links.lock() {
            if link.peer.is_lost() && Arc::strong_count(&link.peer) > 1 {
                problems.push(Diagnostic {
                    severity: Severity::Warn,
                    kind: "relay_peer_lost",
                    subject: Subject::Cluster(peer.clone()),
                    title: format!("{name} cannot relay through {peer}"),
                    detail: format!("The servers that belong to {peer} are skipped: {}.", link.reason.lock()),
                    hint: "Start that peer and check its peer port, or correct the servers' `owner`.",
                    grace: LOST_GRACE,
                });
            }
        }
        problems
    }

    fn metrics(&self) -> Vec<Family> {
        let inbound = &self.0.inbound;
        let gauge =
            |count: usize| vec![Point { labels: Vec::new(), value: Value::Gauge(count as f64) }];
        let results = [
            ("accepted", &inbound.accepted),
            ("failed", &inbound.failed),
            ("rejected", &inbound.rejected),
        ];
        let results = results.map(|(result, count)| Point {
            labels: vec![Label::new("result", result)],
            value: Value::Counter(count.load(Relaxed) as f64),
        });
        vec![
            Family {
                name: "pontoon_relay_connections_total".into(),
                help: "Connections that other peers have asked this one to relay.",
                points: results.into(),
            },
            Family {
                name: "pontoon_relay_open_connections".into(),
                help: "Connections that this peer is relaying for others.",
                points: gauge(self.open_connections()),
            },
            Family {
                name: "pontoon_relay_fallback_services".into(),
                help: "Services whose servers this peer reaches only by the fallback through another.",
                points: gauge(self.0.cases.detours().len()),
            },
        ]
    }
}
