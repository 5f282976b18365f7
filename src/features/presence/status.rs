//! What operators see of the DNS responder and the floating addresses: status, problems and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_observe::family::{Family, Label, Point, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use crate::Presence;
use crate::dns::{Outcome, answers};
use crate::fitness;
use crate::floating::election::Placement;

/// An ordinary start or failover takes less than this.
const GRACE: Duration = Duration::from_secs(8);
const LOG_INTERVAL: Duration = Duration::from_millis(500);

/// The DNS responder of this peer.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "DnsResponderStatus")]
pub struct Dns {
    pub zone: String,
    /// The first of `addresses`.
    pub address: SocketAddr,
    pub addresses: Vec<SocketAddr>,
    pub ttl_seconds: u32,
    pub answers: BTreeSet<IpAddr>,
}

/// A floating address as this peer sees it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FloatingAddressStatus")]
pub struct Floating {
    pub address: IpAddr,
    pub interface: String,
    pub holder: Option<String>,
    /// A majority has promised the address to its holder.
    pub quorum: bool,
}

#[derive(Debug)]
pub struct Problem {
    pub kind: &'static str,
    /// The address or zone, or the name of this peer.
    pub subject: String,
    pub title: String,
    pub detail: String,
    pub hint: &'static str,
    /// Clients are affected.
    pub is_severe: bool,
    /// For this long it is part of normal operation.
    pub grace: Duration,
}

impl Presence {
    pub fn dns(&self) -> Option<Dns> {
        let dns = self.0.dns.as_ref()?;
        let answers = answers::select(&self.0.state.lock().peers, Instant::now());
        Some(Dns {
            zone: dns.zone.clone(),
            address: *dns.addresses.first()?,
            addresses: dns.addresses.clone(),
            ttl_seconds: dns.ttl_seconds,
            answers,
        })
    }

    pub fn floating_addresses(&self) -> Vec<Floating> {
        let state = self.0.state.lock();
        let placement = Placement::new(&state.peers, Instant::now());
        let status = |address: &crate::helper::Address| {
            let holder = placement.holder(address.ip);
            Floating {
                address: address.ip,
                interface: address.interface.clone(),
                holder: holder.map(|(name, _)| name.to_owned()),
                quorum: holder.is_some_and(|(_, quorum)| quorum),
            }
        };
        self.0.floating.iter().map(status).collect()
    }

    /// The current problems, including those within their grace period.
    pub fn current_problems(&self) -> Vec<Problem> {
        let mut found: Vec<_> = self.floating_addresses().iter().filter_map(of_holder).collect();
        let state = self.0.state.lock();
        found.extend(fitness::status::problems(&state.peers, Instant::now()));
        let name = &state.peers.name;
        for (address, local) in self.0.floating.iter().zip(state.election.locals()) {
            found.extend(local.conflict.as_ref().map(|host| Problem {
                kind: "floating_conflict",
                subject: address.ip.to_string(),
                title: format!("Another host uses the floating address {}", address.ip),
                detail: format!("While {name} held it on {}, {host} claimed it too.", address.interface),
                hint: "Remove the address from that host, and stop keepalived or whatever has added it.",
                is_severe: true,
                grace: Duration::ZERO,
            }));
            found.extend(local.error.as_ref().map(|error| Problem {
                kind: "floating_failed",
                subject: address.ip.to_string(),
                title: format!("{name} cannot serve the floating address {}", address.ip),
                detail: format!("On {}, {error}.", address.interface),
                hint: "Check the interface and the hook in `cluster.floatingAddresses`.",
                is_severe: false,
                grace: Duration::ZERO,
            }));
        }
        found.extend(state.helper_error.as_ref().map(|error| Problem {
            kind: "floating_helper",
            subject: name.clone(),
            title: format!("{name} cannot hold floating addresses"),
            detail: format!("They move to other peers because {error}."),
            hint: "Restart this peer.",
            is_severe: false,
            grace: Duration::ZERO,
        }));
        found.extend(self.0.records.iter().flat_map(|records| records.problems(name)));
        let has_none = state.peers.ready_addresses(Instant::now()).is_empty();
        found.extend(self.0.dns.as_ref().filter(|_| has_none).map(|dns| Problem {
            kind: "dns_no_ready_peer",
            subject: dns.zone.clone(),
            title: format!("No peer is ready for {}", dns.zone),
            detail: "DNS answers name the peers that may still serve.".to_owned(),
            hint: "`/ready` of each peer gives the reason.",
            is_severe: true,
            grace: GRACE,
        }));
        found
    }

    /// Logs each problem once it has outlasted its grace period, and its end.
    pub(crate) async fn log_problems(self) {
        let mut known: BTreeMap<(&str, String, &str), (Instant, bool)> = BTreeMap::new();
        loop {
            let mut before = std::mem::take(&mut known);
            for Problem { kind, subject, title, detail, hint, grace, .. } in self.current_problems()
            {
                // One peer can be unfit for several reasons, which differ in their hints.
                let key = (kind, subject, hint);
                let (since, was_logged) = before.remove(&key).unwrap_or((Instant::now(), false));
                let is_due = since.elapsed() >= grace;
                if is_due && !was_logged && kind == "peer_drained" {
                    info!(kind, "{title}. {detail} {hint}");
                } else if is_due && !was_logged {
                    error!(kind, "{title}. {detail} {hint}");
                }
                known.insert(key, (since, is_due));
            }
            for ((kind, subject, _), _) in before.iter().filter(|(_, (_, was_logged))| *was_logged)
            {
                info!(kind, subject, "a problem has ended");
            }
            sleep(LOG_INTERVAL).await;
            // Only the problems of DNS, records and floating addresses can begin without a change in this peer's report.
            let steers =
                self.0.dns.is_some() || self.0.records.is_some() || !self.0.floating.is_empty();
            if known.is_empty() && !steers {
                self.0.own_changed.notified().await;
            }
        }
    }

    pub fn families(&self) -> Vec<Family> {
        let family = |name: &'static str, help, points| Family { name: name.into(), help, points };
        let mut families =
            Vec::from(fitness::status::families(&self.0.state.lock().peers, Instant::now()));
        if let (Some(summary), Some(dns)) = (&self.0.dns, self.dns()) {
            let queries = Outcome::ALL.map(|outcome| Point {
                labels: vec![Label::new("result", outcome.as_str())],
                value: Value::Counter(summary.counts.get(outcome) as f64),
            });
            let answers =
                Point { labels: Vec::new(), value: Value::Gauge(dns.answers.len() as f64) };
            families.extend([
                family("pontoon_dns_queries_total", "DNS queries, by result.", queries.into()),
                family("pontoon_dns_answer_addresses", "Addresses in DNS answers.", vec![answers]),
            ]);
        }
        families.extend(self.0.records.iter().flat_map(|records| records.families()));
        let floating = self.floating_addresses();
        let own = self.0.state.lock().peers.name.clone();
        let held = floating.iter().map(|it| Point {
            labels: vec![Label::new("address", it.address.to_string())],
            value: Value::Gauge(f64::from(it.holder.as_ref() == Some(&own))),
        });
        if !floating.is_empty() {
            let help = "1 while this peer holds the floating address.";
            families.push(family("pontoon_floating_address_held", help, held.collect()));
        }
        families
    }
}

fn of_holder(floating: &Floating) -> Option<Problem> {
    let address = floating.address;
    let (kind, title, detail, hint) = match &floating.holder {
        Some(_) if floating.quorum => return None,
        Some(holder) => (
            "floating_no_quorum",
            format!("{holder} holds {address} without a quorum"),
            "A peer on the other side of a network partition may hold it too.",
            "Bring the other voters back.",
        ),
        None => (
            "floating_no_holder",
            format!("No reachable peer holds {address}"),
            "It needs a ready peer with a working interface, and a quorum or unanswered probes.",
            "Check `/ready` and the problems of each peer.",
        ),
    };
    let (subject, detail) = (address.to_string(), detail.to_owned());
    let is_severe = floating.holder.is_none();
    Some(Problem { kind, subject, title, detail, hint, is_severe, grace: GRACE })
}
