//! What operators see of the address records: status, problems and metrics.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pontoon_base::waits::capped;
use pontoon_observe::family::{Family, Label, Point, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Records;
use super::keeper::{Keeper, Role};
use crate::status::Problem;

/// With a longer TTL, visitors keep a dead address for longer than most outages last.
const TTL_SECONDS_MAX: u32 = 300;
/// The first retries take place within this time.
const RETRY_GRACE: Duration = Duration::from_secs(10);
/// The machines of a new cluster are in the records before they have joined it.
const FOREIGN_GRACE: Duration = Duration::from_secs(10);

/// The address records at the operator's DNS provider, as this peer knows them.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AddressRecordsStatus")]
pub struct Status {
    pub provider: String,
    /// Nothing is written.
    pub dry_run: bool,
    pub names: Vec<NameStatus>,
}

/// The A and AAAA records of one name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AddressRecordStatus")]
pub struct NameStatus {
    pub name: String,
    /// The addresses of peers that the name is to have.
    pub wanted: BTreeSet<IpAddr>,
    /// What the provider had at the last reading. It is null before the first one.
    pub published: Option<BTreeSet<IpAddr>>,
    /// The published addresses that are no peer's. They are never removed.
    pub foreign: BTreeSet<IpAddr>,
    pub ttl_seconds: Option<u32>,
    /// Why this peer cannot read or change the records.
    pub error: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Read,
    Changed,
    Failed,
}

#[derive(Default)]
pub(super) struct Counts {
    read: AtomicU64,
    changed: AtomicU64,
    failed: AtomicU64,
}

impl Counts {
    pub(super) fn add(&self, outcome: Outcome) {
        let counter = match outcome {
            Outcome::Read => &self.read,
            Outcome::Changed => &self.changed,
            Outcome::Failed => &self.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Records {
    pub(crate) fn status(&self) -> Status {
        let keeper = self.keeper.lock();
        Status { provider: self.code.clone(), dry_run: keeper.is_dry_run, names: names(&keeper) }
    }

    /// `peer` is the name of this peer.
    pub(crate) fn problems(&self, peer: &str) -> Vec<Problem> {
        let keeper = self.keeper.lock();
        let names = names(&keeper);
        let mut found = Vec::from_iter(failing(&names, peer, &self.code));
        found.extend(withdrawn(&keeper, &names));
        for name in &names {
            found.extend(name.difference(&keeper));
            found.extend(name.foreign_addresses());
            found.extend(name.long_ttl());
        }
        found
    }

    pub(crate) fn families(&self) -> [Family; 3] {
        let names = names(&self.keeper.lock());
        let (mut wanted, mut published) = (Vec::new(), Vec::new());
        for status in &names {
            let current = status.published.clone().unwrap_or_default();
            for address in status.wanted.union(&current) {
                let point = |is_set: bool| Point {
                    labels: vec![
                        Label::new("name", status.name.clone()),
                        Label::new("address", address.to_string()),
                    ],
                    value: Value::Gauge(f64::from(is_set)),
                };
                wanted.push(point(status.wanted.contains(address)));
                published.push(point(current.contains(address)));
            }
        }
        let Counts { read, changed, failed } = &self.counts;
        let calls =
            [("read", read), ("changed", changed), ("failed", failed)].map(|(result, n)| {
                let value = Value::Counter(n.load(Ordering::Relaxed) as f64);
                Point { labels: vec![Label::new("result", result)], value }
            });
        let family = |name: &'static str, help, points| Family { name: name.into(), help, points };
        [
            family(
                "pontoon_address_record_wanted",
                "1 if the name is to have the address.",
                wanted,
            ),
            family(
                "pontoon_address_record_published",
                "1 if the DNS provider has the address under the name.",
                published,
            ),
            family(
                "pontoon_address_record_checks_total",
                "Checks of a name at the DNS provider, by result.",
                calls.into(),
            ),
        ]
    }
}

impl NameStatus {
    /// The wanted and the published addresses, as a sentence.
    fn comparison(&self) -> String {
        let published = self.published.as_ref().map_or_else(|| "unknown".to_owned(), list);
        format!("For {}, wanted: {}; published: {published}.", self.name, list(&self.wanted))
    }

    /// Only a peer that writes reports it, because the others may not know why an address is held back.
    fn difference(&self, keeper: &Keeper) -> Option<Problem> {
        let published = self.published.as_ref().filter(|_| keeper.role != Role::Follower)?;
        let has_unconfirmed = !published.is_disjoint(&keeper.unconfirmed);
        if keeper.outstanding(published).is_empty() && !has_unconfirmed {
            return None;
        }
        let hint = if keeper.is_dry_run {
            "This is a dry run. If the change is right, set `cluster.addressRecords.dryRun` to false on each peer, and restart it."
        } else if has_unconfirmed {
            "Without a quorum, nothing is removed. If the other machines are down, delete their addresses at the provider by hand."
        } else {
            "The change is retried. If the provider stays unavailable, make it by hand."
        };
        let has_unwanted = !(published - &self.wanted).is_subset(&self.foreign);
        Some(Problem {
            kind: "address_records_differ",
            subject: self.name.clone(),
            title: format!("The address records of {} are not up to date", self.name),
            detail: self.comparison(),
            hint,
            is_severe: has_unwanted && !keeper.is_dry_run,
            grace: capped(RETRY_GRACE),
        })
    }

    fn foreign_addresses(&self) -> Option<Problem> {
        (!self.foreign.is_empty()).then(|| Problem {
            kind: "address_records_foreign",
            subject: self.name.clone(),
            title: format!("{} has addresses that are no peer's", self.name),
            detail: format!(
                "Visitors are also sent to {}, whether that works or not. {}",
                list(&self.foreign),
                self.comparison()
            ),
            hint: "Delete these records at the provider, or list the addresses in `cluster.publicAddresses` of their peers.",
            is_severe: false,
            grace: capped(FOREIGN_GRACE),
        })
    }

    fn long_ttl(&self) -> Option<Problem> {
        let seconds = self.ttl_seconds.filter(|seconds| *seconds > TTL_SECONDS_MAX)?;
        Some(Problem {
            kind: "address_records_ttl",
            subject: self.name.clone(),
            title: format!("The address records of {} have a long TTL", self.name),
            detail: format!("Resolvers may name a dead peer for {seconds} s after its withdrawal."),
            hint: "Lower the TTL at the provider to 300 s or less; 60 s is a good choice.",
            is_severe: false,
            grace: Duration::ZERO,
        })
    }
}

fn names(keeper: &Keeper) -> Vec<NameStatus> {
    let known = keeper.owners.addresses();
    let mut all = Vec::new();
    for (name, state) in &keeper.names {
        let published = state.published.as_ref();
        all.push(NameStatus {
            name: name.clone(),
            wanted: keeper.wanted(state),
            published: published.map(|it| it.addresses.clone()),
            foreign: published.map_or_default(|it| &it.addresses - &known),
            ttl_seconds: published.and_then(|it| it.ttl_seconds),
            error: state.error().map(str::to_owned),
        });
    }
    all
}

fn failing(names: &[NameStatus], peer: &str, provider: &str) -> Option<Problem> {
    let mut failing = names.iter().filter_map(|name| Some((name, name.error.as_ref()?)));
    let (first, error) = failing.next()?;
    let others = match failing.count() {
        0 => String::new(),
        1 => " One more name fails.".to_owned(),
        count => format!(" {count} more names fail."),
    };
    Some(Problem {
        kind: "address_records_failing",
        subject: peer.to_owned(),
        title: format!("{peer} cannot keep the address records at {provider}"),
        detail: format!("{}: {error}. {}{others}", first.name, first.comparison()),
        hint: "As the leader, it could not withdraw a dead peer. Check its variables, and the provider's status.",
        is_severe: false,
        grace: capped(RETRY_GRACE),
    })
}

fn withdrawn(keeper: &Keeper, names: &[NameStatus]) -> Vec<Problem> {
    let problem = |address: IpAddr| {
        let peer = keeper.owners.name_of(address)?;
        let omits = |name: &&NameStatus| {
            !keeper.is_dry_run && name.published.as_ref().is_some_and(|it| !it.contains(&address))
        };
        Some(Problem {
            kind: "address_records_withdrawn",
            subject: address.to_string(),
            title: format!("The address records omit {address} of {peer}"),
            detail: names.iter().find(omits)?.comparison(),
            hint: "It returns once the peer has been fit for 5 s, or for up to 10 min after repeated failures.",
            is_severe: false,
            grace: Duration::ZERO,
        })
    };
    keeper.tracker.withdrawn().filter_map(problem).collect()
}

/// Joins addresses for a message. An empty set reads `none`.
pub fn list(addresses: &BTreeSet<IpAddr>) -> String {
    if addresses.is_empty() {
        return "none".to_owned();
    }
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
