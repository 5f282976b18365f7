//! The part of a heartbeat that is about fitness. Values from a later release decode as the variant that decides nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Report {
    pub(crate) drained: bool,
    /// It has `cluster.standby`, whatever its verdict is.
    pub(crate) standby: bool,
    /// What holds for all of its addresses.
    pub(super) verdict: Verdict,
    pub(super) addresses: BTreeMap<IpAddr, AddressReport>,
    /// Its probes of the other peers, by name.
    pub(super) probes: BTreeMap<String, Probed>,
    /// Services that fail here, for the other peers to try.
    pub(super) impaired: BTreeSet<String>,
    /// Services that are impaired on other peers, and that it has just reached.
    pub(super) reached: BTreeSet<String>,
    /// What it has lost together with the majority.
    pub(super) isolation: Isolation,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct AddressReport {
    pub(super) verdict: Verdict,
    /// It is a public address that has been seen on an interface, so no NAT is involved.
    pub(super) direct: bool,
    /// It is a floating address whose interface has been seen with an address of its own.
    pub(super) substituted: bool,
    /// What the other peers are to probe. For a floating address, this includes the interface's own address.
    pub(super) targets: BTreeSet<SocketAddr>,
    /// Clients are arriving, which proves that the link works.
    pub(super) visited: bool,
    /// Probes fail, but the probers may be at fault.
    pub(super) undecided: bool,
    /// For a floating address, these are the networks of its interface.
    pub(super) networks: BTreeSet<IpNet>,
    /// It is a floating address that belongs to another site, so this peer never holds it.
    pub(super) remote: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Probed {
    /// The process that was probed: failures from before a restart do not count.
    pub(super) run: u64,
    pub(super) outcomes: BTreeMap<SocketAddr, Outcome>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    Serving,
    /// The probe passed, but the peer replied that it cannot serve.
    NotServing,
    /// It has passed before, and has now failed repeatedly.
    Failed,
    NeverPassed,
    /// It has failed once.
    #[serde(other)]
    Pending,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Isolation {
    AllServices,
    SomeServices,
    #[default]
    #[serde(other)]
    None,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentVerdict", into = "SentVerdict")]
pub(super) struct Verdict {
    pub(super) grade: Grade,
    pub(super) reason: Option<Reason>,
    pub(super) detail: String,
}

/// Release 0.4 would take the grade `standby` for `fit`. So a standby sends the next lower grade, and its reason tells them apart.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SentVerdict {
    grade: Grade,
    reason: Option<Reason>,
    detail: String,
}

impl From<Verdict> for SentVerdict {
    fn from(Verdict { grade, reason, detail }: Verdict) -> Self {
        let grade = if grade == Grade::Standby { Grade::Degraded } else { grade };
        Self { grade, reason, detail }
    }
}

impl From<SentVerdict> for Verdict {
    fn from(SentVerdict { grade, reason, detail }: SentVerdict) -> Self {
        let grade = if reason == Some(Reason::Configuration) { Grade::Standby } else { grade };
        Self { grade, reason, detail }
    }
}

/// From worst to best. Clients are sent to the best grade that a running peer has.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "FitnessGrade")]
pub enum Grade {
    Down,
    Unready,
    Drained,
    Failing,
    Degraded,
    Standby,
    Recovering,
    Strained,
    #[default]
    #[serde(other)]
    Fit,
}

/// The signal that has lowered a grade.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "FitnessReason")]
pub enum Reason {
    // Causes precede their symptoms, because the first reason of a grade is shown.
    Network,
    Link,
    Address,
    Listeners,
    Resources,
    Workers,
    Probes,
    Readiness,
    Drain,
    Check,
    Hook,
    Isolation,
    Ports,
    Upstreams,
    Configuration,
    // Only peers of 0.3 report it.
    Relay,
    Load,
    #[serde(other)]
    Other,
}

impl Report {
    /// Whether a change from `earlier` can move clients.
    pub(crate) fn ranks_differently(&self, earlier: &Self) -> bool {
        self.drained != earlier.drained || self.grades().ne(earlier.grades())
    }

    /// Returns whether `address` is a floating address that this peer's network cannot reach.
    pub(crate) fn is_remote(&self, address: IpAddr) -> bool {
        self.addresses.get(&address).is_some_and(|report| report.remote)
    }

    /// Only what is needed to probe these addresses.
    pub(crate) fn targets_of(&self, addresses: &[IpAddr]) -> Self {
        let reduced = |address: &IpAddr| {
            let targets = self.addresses.get(address)?.targets.clone();
            Some((*address, AddressReport { targets, ..AddressReport::default() }))
        };
        let addresses = addresses.iter().filter_map(reduced).collect();
        Self { standby: self.standby, addresses, ..Self::default() }
    }

    fn grades(&self) -> impl Iterator<Item = Grade> {
        self.addresses.values().map(|it| it.verdict.grade).chain([self.verdict.grade])
    }

    #[cfg(test)]
    pub(crate) fn with_grade(address: IpAddr, grade: Grade) -> Self {
        let verdict = Verdict { grade, ..Verdict::default() };
        let report = AddressReport { verdict, ..AddressReport::default() };
        Self { addresses: [(address, report)].into(), ..Self::default() }
    }
}

impl Outcome {
    pub(super) fn has_passed(self) -> bool {
        matches!(self, Self::Serving | Self::NotServing)
    }
}

impl Verdict {
    pub(super) fn new(reason: Reason, detail: impl Into<String>) -> Self {
        Self { grade: reason.grade(), reason: Some(reason), detail: detail.into() }
    }
}

impl Reason {
    pub(super) fn grade(self) -> Grade {
        match self {
            Self::Network
            | Self::Link
            | Self::Address
            | Self::Listeners
            | Self::Resources
            | Self::Workers
            | Self::Probes => Grade::Down,
            Self::Readiness => Grade::Unready,
            Self::Drain => Grade::Drained,
            Self::Check | Self::Hook => Grade::Failing,
            Self::Isolation | Self::Ports | Self::Upstreams => Grade::Degraded,
            Self::Configuration => Grade::Standby,
            Self::Relay | Self::Load => Grade::Strained,
            Self::Other => Grade::Fit,
        }
    }
}
