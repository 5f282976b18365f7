//! Decides this peer's verdicts from its signals and the other peers' reports. It does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

use super::damping::{Damper, Faults, INHERITED_INTERVALS};
use super::interfaces::Interface;
use super::networks;
use super::reachability::{Reachability, Witnesses};
use super::report::{AddressReport, Grade, Isolation, Reason, Report, Verdict};
use super::upstreams::Shortfall;
use super::visitors::{Sample, VisitorLog, Visitors};
use crate::peers::Peers;

/// Probed ports of one IP address.
const PORTS_MAX: usize = 8;

/// What this peer has measured about itself.
#[derive(Clone, Default)]
pub(super) struct Signals {
    /// By name; empty if they cannot be read.
    pub(super) interfaces: BTreeMap<String, Interface>,
    /// The TCP listeners for clients.
    pub(super) listeners: Vec<SocketAddr>,
    /// Addresses at which a client has connected since the last decision.
    pub(super) visited: BTreeSet<IpAddr>,
    /// Why no socket can be opened.
    pub(super) exhaustion: Option<String>,
    pub(super) is_at_connection_limit: bool,
    pub(super) workers: Workers,
    pub(super) check: Check,
    pub(super) shortfall: Shortfall,
    /// Some routes, such as those with a login, fail without a quorum.
    pub(super) needs_quorum: bool,
}

/// The threads of the data plane.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Workers {
    #[default]
    Responsive,
    Slow,
    Stalled,
}

/// The check command.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Check {
    #[default]
    Passing,
    /// Its first run has not ended.
    Pending,
    Failing(String),
}

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) interval: Duration,
    pub(super) is_probed: bool,
    pub(super) is_standby: bool,
    /// The public and floating addresses, the latter with their interfaces.
    pub(super) addresses: BTreeMap<IpAddr, Option<String>>,
}

pub(super) struct Judge {
    settings: Settings,
    damper: Damper,
    addresses: BTreeMap<IpAddr, (Damper, VisitorLog)>,
    has_seen_majority: bool,
    /// What the previous process had lost stands until then, while this one's health checks begin.
    inherited_until: Instant,
}

impl Judge {
    /// `inherited` is the last report of the process that this one replaces, or the default.
    pub(super) fn new(settings: Settings, inherited: &Report, now: Instant) -> Self {
        let mut damper = Damper::new(settings.interval, false);
        damper.inherit(&inherited.verdict, now);
        let mut addresses = BTreeMap::new();
        for (address, interface) in &settings.addresses {
            let mut damper = Damper::new(settings.interval, interface.is_some());
            if let Some(report) = inherited.addresses.get(address) {
                damper.inherit(&report.verdict, now);
            }
            addresses.insert(*address, (damper, VisitorLog::default()));
        }
        let intervals =
            if inherited.isolation == Isolation::None { 0 } else { INHERITED_INTERVALS };
        Self {
            inherited_until: now + settings.interval * intervals,
            has_seen_majority: false,
            settings,
            damper,
            addresses,
        }
    }

    /// This peer's next report.
    pub(super) fn decide(&mut self, signals: &Signals, peers: &Peers, now: Instant) -> Report {
        let others = peers.alive(now).filter(|(name, _)| *name != peers.name).collect();
        let witnesses = Witnesses { name: &peers.name, own: &peers.own, others };
        let is_isolated = peers.is_isolated(now);
        let isolation = match signals.shortfall.isolation {
            _ if !is_isolated => Isolation::None,
            _ if now < self.inherited_until => peers.own.fitness.isolation,
            Isolation::None if signals.needs_quorum => Isolation::SomeServices,
            measured => measured,
        };
        // A peer that started before the others has no faulty link to be held down for.
        if !self.has_seen_majority && !is_isolated && !witnesses.others.is_empty() {
            self.has_seen_majority = true;
            self.damper.forget(Reason::Isolation);
        }
        let mut verdict = self.damper.update(peer_faults(signals, isolation), now);
        if signals.check == Check::Pending && verdict.grade > Grade::Unready {
            verdict = Verdict::new(Reason::Readiness, "the check command has not finished yet");
        }
        let standby = self.settings.is_standby;
        if standby && verdict.grade > Grade::Standby {
            verdict = Verdict::new(Reason::Configuration, "it is the last resort");
        }
        let mut addresses = BTreeMap::new();
        for (address, (damper, log)) in &mut self.addresses {
            let floating = self.settings.addresses.get(address).and_then(Option::as_deref);
            let subject = Subject {
                address: *address,
                floating,
                settings: &self.settings,
                signals,
                witnesses: &witnesses,
            };
            let (mut report, mut faults) = subject.locate(peers, now);
            if self.settings.is_probed {
                faults.extend(subject.weigh_probes(&mut report, log, now));
            } else {
                report.targets.clear();
            }
            report.verdict = damper.update(faults, now);
            addresses.insert(*address, report);
        }
        Report { standby, verdict, addresses, isolation, ..peers.own.fitness.clone() }
    }
}

fn peer_faults(signals: &Signals, isolation: Isolation) -> Faults {
    let mut faults = Faults::new();
    for (is_present, reason, detail) in [
        (signals.workers == Workers::Stalled, Reason::Workers, "a worker thread is unresponsive"),
        (signals.is_at_connection_limit, Reason::Load, "it is at its connection limit"),
        (
            isolation != Isolation::None,
            Reason::Isolation,
            if signals.needs_quorum && signals.shortfall.isolation == Isolation::None {
                "it has lost the majority of the peers, which logins need"
            } else {
                "it has lost both servers and the majority of the peers"
            },
        ),
    ] {
        faults.extend(is_present.then(|| (reason, detail.to_owned())));
    }
    if let Some(error) = &signals.exhaustion {
        faults.insert(Reason::Resources, format!("it cannot open a socket: {error}"));
    }
    if let Check::Failing(failure) = &signals.check {
        faults.insert(Reason::Check, format!("the check command {failure}"));
    }
    if let Some(service) = &signals.shortfall.example {
        let detail = format!("it serves nearly nothing that other peers do, such as {service}");
        faults.insert(Reason::Upstreams, detail);
    }
    faults
}

/// One address during one decision.
struct Subject<'a> {
    address: IpAddr,
    /// The interface, if it is a floating address.
    floating: Option<&'a str>,
    settings: &'a Settings,
    signals: &'a Signals,
    witnesses: &'a Witnesses<'a>,
}

impl Subject<'_> {
    /// Adds the site to [`Self::inspect`]. An address of another site is neither inspected nor probed.
    fn locate(&self, peers: &Peers, now: Instant) -> (AddressReport, Faults) {
        let Some((name, interface)) =
            self.floating.and_then(|name| self.signals.interfaces.get_key_value(name))
        else {
            return self.inspect();
        };
        let address = self.address;
        let is_standby = self.settings.is_standby;
        let networks = networks::of_interface(interface, address, |ip| self.is_floating(ip));
        // A hook has the cloud route the address to this machine, wherever that is.
        if peers.own.floating.hooks.contains(&address)
            || !networks::is_remote(address, &networks, is_standby, peers, now)
        {
            let (report, faults) = self.inspect();
            return (AddressReport { networks, ..report }, faults);
        }
        let mut faults = Faults::new();
        // A standby is expected to be elsewhere.
        if !is_standby {
            faults.insert(Reason::Network, format!("{name} is not on the network of the address"));
        }
        (AddressReport { networks, remote: true, ..AddressReport::default() }, faults)
    }

    fn is_floating(&self, ip: IpAddr) -> bool {
        self.settings.addresses.get(&ip).is_some_and(Option::is_some)
    }

    /// What the local signals show, and what the other peers are to probe.
    fn inspect(&self) -> (AddressReport, Faults) {
        let (address, interfaces) = (self.address, &self.signals.interfaces);
        let matching = interfaces.iter().filter(|(name, interface)| match self.floating {
            Some(configured) => name.as_str() == configured,
            None => interface.addresses.contains(&address),
        });
        let interface = matching.max_by_key(|(_, interface)| interface.has_carrier);
        let known = &self.witnesses.own.fitness.addresses;
        let direct = self.floating.is_none()
            && (interface.is_some() || known.get(&address).is_some_and(|it| it.direct));
        let mut faults = Faults::new();
        if let Some((name, _)) = interface.filter(|(_, interface)| !interface.has_carrier) {
            faults.insert(Reason::Link, format!("{name} has no carrier"));
        } else if direct && interface.is_none() && !interfaces.is_empty() {
            faults.insert(Reason::Address, "the address is no longer on an interface".to_owned());
        }
        let is_translated = !direct && self.floating.is_none();
        let mut targets = self.targets(address, is_translated);
        // If no peer listens, the entry points are for UDP or sit behind a redirection.
        if targets.is_empty() && !is_translated && self.witnesses.own.ready && self.others_listen()
        {
            faults.insert(Reason::Listeners, "no entry point listens on the address".to_owned());
        }
        if self.is_elsewhere() {
            targets.clear();
        }
        let mut substituted = known.get(&address).is_some_and(|it| it.substituted);
        if let Some((name, interface)) = interface.filter(|_| self.floating.is_some()) {
            if let Some(ip) = self.substitute(interface) {
                substituted = true;
                targets.extend(self.targets(ip, false));
            } else if substituted {
                // A floating address adds no route, so responses have lost theirs.
                faults.insert(Reason::Address, format!("{name} has lost its own address"));
            }
        }
        (AddressReport { direct, substituted, targets, ..AddressReport::default() }, faults)
    }

    /// The interface's own address in the IP family of the floating one.
    fn substitute(&self, interface: &Interface) -> Option<IpAddr> {
        let mut fixed = interface.addresses.iter().copied().filter(|ip| !self.is_floating(*ip));
        fixed.find(|ip| ip.is_ipv4() == self.address.is_ipv4())
    }

    fn weigh_probes(
        &self,
        report: &mut AddressReport,
        log: &mut VisitorLog,
        now: Instant,
    ) -> Option<(Reason, String)> {
        let reachability = self.witnesses.reachability(self.address, report);
        let probes = match reachability {
            Reachability::Unknown => None,
            Reachability::Open { .. } => Some(true),
            Reachability::Closed { .. } => Some(false),
        };
        let was_visited = self.signals.visited.contains(&self.address);
        let sample = Sample { was_visited, probes, is_elsewhere: self.is_elsewhere() };
        let visitors = log.update(sample, self.settings.interval, now);
        report.visited = visitors == Visitors::Arriving;
        let fault = match reachability {
            Reachability::Unknown => return None,
            Reachability::Open { closed } => {
                (Reason::Ports, format!("no other peer gets through to port {}", closed.first()?))
            }
            Reachability::Closed { ip, probers } => {
                if !self.witnesses.convicts(ip, &probers, visitors) {
                    report.undecided = !report.visited;
                    return None;
                }
                let probers = Vec::from_iter(probers).join(", ");
                (Reason::Probes, format!("{ip} fails the probes of {probers}"))
            }
        };
        // Load makes probes time out, and must not exclude one peer after another.
        if self.signals.is_at_connection_limit || self.signals.workers == Workers::Slow {
            return Some((Reason::Load, "it is too busy to reply to probes".to_owned()));
        }
        Some(fault)
    }

    fn is_elsewhere(&self) -> bool {
        let own = &self.witnesses.own.floating;
        self.floating.is_some()
            && (!own.holds.contains_key(&self.address) || own.attaching.contains(&self.address))
    }

    fn others_listen(&self) -> bool {
        let mut all = self.witnesses.others.iter().flat_map(|(_, it)| &it.fitness.addresses);
        all.any(|(address, report)| {
            let is_comparable = match self.floating {
                Some(_) => *address == self.address,
                None => report.direct && address.is_ipv4() == self.address.is_ipv4(),
            };
            is_comparable && report.targets.iter().any(|it| it.ip() == *address)
        })
    }

    /// The ports that take connections to `ip`. NAT may lead to any listener that is not on loopback.
    fn targets(&self, ip: IpAddr, is_translated: bool) -> BTreeSet<SocketAddr> {
        let takes = |bound: IpAddr| {
            bound == ip
                || (bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4()))
                || (is_translated && !bound.is_loopback())
        };
        let listeners = self.signals.listeners.iter().filter(|listener| takes(listener.ip()));
        let mut ports: Vec<u16> = listeners.map(SocketAddr::port).collect();
        ports.sort_by_key(|port| (![80, 443].contains(port), *port));
        ports.dedup();
        ports.into_iter().take(PORTS_MAX).map(|port| SocketAddr::new(ip, port)).collect()
    }
}
