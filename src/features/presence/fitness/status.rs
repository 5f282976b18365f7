//! What operators see of fitness: status, problems and metrics.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_observe::family::{Family, Label, Point, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::report::{Grade, Reason, Verdict};
use crate::Presence;
use crate::peers::{Peers, Report};
use crate::status::Problem;

/// Long enough for the reports of all probers to agree.
const UNDECIDED_GRACE: Duration = Duration::from_secs(8);

/// The fitness of a running peer at one public or floating address.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AddressFitness {
    pub peer: String,
    /// Null for a peer without such addresses.
    pub address: Option<IpAddr>,
    pub grade: Grade,
    pub reason: Option<Reason>,
    /// The fault; while the peer is recovering, the one that has ended.
    pub detail: String,
    /// Clients are sent here: no other peer is better, or this one holds the floating address.
    pub in_traffic: bool,
    /// An operator has drained the peer, whatever else is wrong with it.
    pub drained: bool,
}

impl Presence {
    /// Whether the network fails at all of this peer's addresses; `None` if it has none.
    pub fn has_lost_public_network(&self) -> Option<bool> {
        let state = self.0.state.lock();
        let local = state.peers.own.fitness.addresses.values().filter(|report| !report.remote);
        let verdicts = local.map(|report| &report.verdict);
        verdicts.map(|it| it.grade == Grade::Down && it.reason != Some(Reason::Listeners)).min()
    }

    /// Returns whether this peer is a standby, or `None` if no running peer is one.
    pub fn is_standby(&self) -> Option<bool> {
        let peers = &self.0.state.lock().peers;
        let has_standby = peers.alive(Instant::now()).any(|(_, report)| report.fitness.standby);
        has_standby.then_some(peers.own.fitness.standby)
    }

    /// Returns whether this peer is ready, no standby, and not without its public network.
    pub fn can_relieve_standby(&self) -> bool {
        let has_network = self.has_lost_public_network() != Some(true);
        let own = &self.0.state.lock().peers.own;
        has_network && own.ready && !own.fitness.standby
    }
}

/// All running peers, by name.
pub(crate) fn table(peers: &Peers, now: Instant) -> Vec<AddressFitness> {
    let mut all: Vec<_> =
        peers.alive(now).flat_map(|(name, it)| rows(peers, name, it, now)).collect();
    all.sort_by(|a, b| a.peer.cmp(&b.peer));
    all
}

/// This peer's problems: one for each remedy, however many addresses it affects.
pub(crate) fn problems(peers: &Peers, now: Instant) -> Vec<Problem> {
    let (name, own) = (&peers.name, &peers.own.fitness);
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for row in rows(peers, name, &peers.own, now) {
        let Some(reason) = row.reason else { continue };
        let Some(hint) = remedy(reason).filter(|hint| seen.insert(*hint)) else { continue };
        let is_drained = reason == Reason::Drain;
        let address = row.address.filter(|_| !is_drained && own.verdict.reason != row.reason);
        let place = address.map_or_default(|address| format!(" at {address}"));
        let effect = if row.in_traffic {
            "It still gets clients, for lack of better peers"
        } else {
            "Clients are sent to other peers"
        };
        let (cause, hint) = if row.grade == Grade::Recovering {
            ("The fault was", "Wait: the peer returns by itself if the fault stays away.")
        } else {
            ("The reason", hint)
        };
        found.push(Problem {
            kind: if is_drained { "peer_drained" } else { "peer_unfit" },
            subject: name.clone(),
            title: format!("{name} is {}{place}", name_of(row.grade)),
            detail: format!("{effect}. {cause}: {}.", row.detail),
            hint,
            is_severe: row.in_traffic && row.grade == Grade::Down,
            grace: Duration::ZERO,
        });
    }
    let undecided =
        own.addresses.iter().find(|(_, it)| it.undecided && it.verdict.reason.is_none());
    found.extend(undecided.map(|(address, _)| Problem {
        kind: "probe_undecided",
        subject: name.clone(),
        title: format!("Probes of {name} fail for {address}"),
        detail: "No clients are moved, because the probing peers' own links may be at fault.".to_owned(),
        hint: "Check the public network between the peers. If they may not reach each other there, \
               set `cluster.fitness.probes: false`.",
        is_severe: false,
        grace: UNDECIDED_GRACE,
    }));
    found
}

/// This peer's metrics.
pub(crate) fn families(peers: &Peers, now: Instant) -> [Family; 2] {
    let (mut grades, mut traffic) = (Vec::new(), Vec::new());
    for row in rows(peers, &peers.name, &peers.own, now) {
        let address = || Label::new("address", row.address.map_or_default(|it| it.to_string()));
        let labels = vec![
            address(),
            Label::new("grade", name_of(row.grade)),
            Label::new("reason", name_of(row.reason)),
        ];
        grades.push(Point { labels, value: Value::Gauge(1.0) });
        let value = Value::Gauge(f64::from(row.in_traffic));
        traffic.push(Point { labels: vec![address()], value });
    }
    let family = |name: &'static str, help, points| Family { name: name.into(), help, points };
    [
        family("pontoon_fitness_info", "This peer's grade at an address, and its reason.", grades),
        family("pontoon_fitness_in_traffic", "1 while clients are sent to this peer.", traffic),
    ]
}

/// A grade or reason as the API spells it.
pub(super) fn name_of(value: impl Serialize) -> String {
    serde_json::to_value(value).unwrap_or_default().as_str().unwrap_or_default().to_owned()
}

fn rows(peers: &Peers, name: &str, report: &Report, now: Instant) -> Vec<AddressFitness> {
    let all = report.addresses.iter().chain(report.fitness.addresses.keys());
    let mut addresses: BTreeSet<_> =
        all.chain(&report.floating.usable).copied().map(Some).collect();
    if addresses.is_empty() {
        addresses.insert(None);
    }
    let row = |address| {
        let Verdict { grade, reason, detail } = report.verdict(address);
        let in_traffic = peers.is_in_traffic(name, address, now);
        AddressFitness {
            peer: name.to_owned(),
            address,
            grade,
            reason,
            detail,
            in_traffic,
            drained: report.fitness.drained,
        }
    };
    addresses.into_iter().map(row).collect()
}

/// `None` for reasons that are no faults, or have problems of their own.
fn remedy(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::Readiness | Reason::Hook | Reason::Configuration | Reason::Other => return None,
        Reason::Network => {
            "If this peer is at another site, remove its `cluster.floatingAddresses`: it votes without \
             them. Otherwise give the interface an address in a network of the other peers."
        }
        Reason::Link => "Check the interface, its cable and its switch port.",
        Reason::Address => "Restore the address, or correct `cluster.publicAddresses`.",
        Reason::Listeners => "Make an entry point listen on the address, as on the other peers.",
        Reason::Resources => "Raise the limit on open files, or free memory on the machine.",
        Reason::Workers => "Check the load of the machine, and restart the peer if it lasts.",
        Reason::Probes | Reason::Ports => {
            "Check the switch port, routes and firewall. If the other peers may not connect, set \
             `cluster.fitness.probes: false` on this one."
        }
        Reason::Drain => "Run `pontoon cluster undrain NAME` when the work is done.",
        Reason::Check => "Run the program in `cluster.fitness.check` as the peer's user.",
        Reason::Isolation => "Check the network that connects the peers and the servers.",
        Reason::Upstreams | Reason::Relay => "Check the routes and firewalls towards the servers.",
        Reason::Load => "Raise the limit on open files, or add cores or peers.",
    })
}
