//! Compares the verdicts of all peers. Where an address is optional, `None` stands for a peer with all of its public addresses.

use std::net::IpAddr;

use tokio::time::Instant;

use super::report::{Grade, Isolation, Outcome, Reason, Verdict};
use crate::peers::{Peers, Report};

impl Report {
    pub(super) fn grade(&self, address: Option<IpAddr>) -> Grade {
        let measured = self.measured(address).grade;
        self.condition(address).map_or(measured, |(reason, _)| measured.min(reason.grade()))
    }

    pub(super) fn verdict(&self, address: Option<IpAddr>) -> Verdict {
        let measured = self.measured(address);
        match self.condition(address) {
            Some((reason, detail)) if reason.grade() <= measured.grade => {
                Verdict::new(reason, detail)
            }
            _ => measured.clone(),
        }
    }

    /// Whether `address` is one of its floating addresses. Older releases list only the usable ones.
    pub(super) fn floats(&self, address: IpAddr) -> bool {
        self.floating.usable.contains(&address)
            || (self.fitness.addresses.contains_key(&address) && !self.addresses.contains(&address))
    }

    fn measured(&self, address: Option<IpAddr>) -> &Verdict {
        let addresses = if address.is_some() { address.as_slice() } else { &self.addresses };
        let reports = addresses.iter().filter_map(|address| self.fitness.addresses.get(address));
        reports.fold(&self.fitness.verdict, |worst, report| {
            if report.verdict.grade < worst.grade { &report.verdict } else { worst }
        })
    }

    /// The worst of the states that need no damping.
    fn condition(&self, address: Option<IpAddr>) -> Option<(Reason, &'static str)> {
        if !self.ready {
            Some((Reason::Readiness, "it is not ready"))
        } else if self.fitness.drained {
            Some((Reason::Drain, "an operator has drained it"))
        } else {
            self.floating
                .failing
                .contains(&address?)
                .then_some((Reason::Hook, "its hook has failed"))
        }
    }
}

impl Peers {
    /// The grade by which clients are steered.
    pub(crate) fn fitness(&self, peer: &str, address: IpAddr, now: Instant) -> Grade {
        self.rank(peer, Some(address), now)
    }

    /// Whether this peer serves the clients that reach it, as far as it knows.
    pub(crate) fn can_serve(&self) -> bool {
        let fitness = &self.own.fitness;
        self.own.ready
            && !fitness.drained
            && fitness.isolation == Isolation::None
            && fitness.verdict.grade > Grade::Failing
    }

    /// Whether another member serves at `address`, by this peer's own probes. `None` if they give no evidence.
    pub(crate) fn probe(&self, address: IpAddr) -> Option<bool> {
        let all = self.own.fitness.probes.values().flat_map(|probed| &probed.outcomes);
        let here = all.filter(|(target, _)| target.ip() == address);
        here.filter_map(|(_, outcome)| match outcome {
            Outcome::Serving => Some(true),
            Outcome::NotServing | Outcome::Failed | Outcome::Pending => Some(false),
            Outcome::NeverPassed => None,
        })
        .max()
    }

    /// Lists the public addresses of silent peers that are no standbys, and that serve by this peer's own probes.
    pub(crate) fn serving_beyond_partition(&self, now: Instant) -> impl Iterator<Item = IpAddr> {
        let silent = self.silent(now).filter_map(|(_, report)| report);
        let regular = silent.filter(|report| !report.fitness.standby);
        let addresses = regular.flat_map(|report| report.addresses.iter().copied());
        addresses.filter(|address| self.probe(*address) == Some(true))
    }

    /// Whether clients should be sent to `peer`: no other one is better, or it holds the floating address.
    pub(super) fn is_in_traffic(&self, peer: &str, address: Option<IpAddr>, now: Instant) -> bool {
        let Some(report) = self.report_of(peer, now) else { return false };
        if let Some(address) = address.filter(|address| report.floats(*address)) {
            return report.floating.holds.contains_key(&address);
        }
        if peer == self.name && self.defers_to_silent_members(now) {
            return false;
        }
        let rank = self.rank(peer, address, now);
        self.rivals(report, address, now).all(|(_, grade)| grade <= rank)
    }

    /// Lists this peer's public addresses that are in traffic, and at which it accepts clients. A drained peer is the last resort.
    pub(crate) fn own_working_addresses(&self, now: Instant) -> impl Iterator<Item = IpAddr> {
        self.own.addresses.iter().copied().filter(move |&address| {
            self.fitness(&self.name, address, now) >= Grade::Drained
                && self.is_in_traffic(&self.name, Some(address), now)
        })
    }

    pub(super) fn report_of(&self, peer: &str, now: Instant) -> Option<&Report> {
        self.alive(now).find(|(name, _)| *name == peer).map(|(_, report)| report)
    }

    /// Being the best of the peers that it hears means little to a peer that is cut off, or has not joined.
    fn defers_to_silent_members(&self, now: Instant) -> bool {
        if self.can_serve() {
            return self.own.fitness.standby && self.serving_beyond_partition(now).next().is_some();
        }
        let silent = self.silent(now).filter_map(|(_, report)| report);
        let probes = silent.flat_map(|report| &report.addresses).filter_map(|it| self.probe(*it));
        probes.max().unwrap_or_else(|| {
            self.own.fitness.isolation == Isolation::AllServices
                || (!self.own.ready && self.alive(now).count() == 1)
        })
    }

    /// Strained peers still serve, and their clients would strain the rest. So at most a minority of the working peers keeps that
    /// grade, and only while another one is fit.
    fn rank(&self, peer: &str, address: Option<IpAddr>, now: Instant) -> Grade {
        let Some(report) = self.report_of(peer, now) else { return Grade::Down };
        let grade = report.grade(address);
        if grade != Grade::Strained {
            return grade;
        }
        let (mut working, mut ahead, mut has_fit) = (0, 0, false);
        for (name, rival) in self.rivals(report, address, now) {
            working += usize::from(rival >= Grade::Strained);
            ahead += usize::from(rival == Grade::Strained && name < peer);
            has_fit |= rival == Grade::Fit;
        }
        if has_fit && 2 * (ahead + 1) < working { Grade::Strained } else { Grade::Fit }
    }

    /// The running peers that can take the clients of `owner`'s address, each with its best grade for them.
    fn rivals(
        &self,
        owner: &Report,
        address: Option<IpAddr>,
        now: Instant,
    ) -> impl Iterator<Item = (&str, Grade)> {
        let is_floating = address.is_some_and(|address| owner.floats(address));
        let is_public = !owner.addresses.is_empty();
        self.alive(now).filter_map(move |(name, report)| {
            let grade = match address {
                // Where peers have public addresses, one without any is only there to vote.
                None => (!is_public || !report.addresses.is_empty()).then(|| report.grade(None)),
                Some(ip) if is_floating => report.floats(ip).then(|| report.grade(address)),
                Some(ip) => {
                    let family = report.addresses.iter().filter(|it| it.is_ipv4() == ip.is_ipv4());
                    family.map(|it| report.grade(Some(*it))).max()
                }
            };
            Some((name, grade?))
        })
    }
}
