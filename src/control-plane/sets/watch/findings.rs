//! Judges all subjects of a watch for one period. Hosts come first, because they show what a router's failures mean.

use std::collections::BTreeMap;

use pontoon_compile::impact::{AffectedRouter, Role};

use super::counts::{Baseline, Sample};
use super::judgement::{Comparison, FAILURES_MIN, Finding, Period, is_alive};
use super::probe::Probe;
use super::record::{Evidence, Group, Site, Subject, Watch};
use super::tally::{PeerCounts, SiteCounts};

/// The evidence for one subject, with more detail than its assessment has.
pub(super) struct Judged {
    pub(super) finding: Finding,
    pub(super) evidence: Evidence,
}

struct Host<'a> {
    role: Role,
    group: &'a Group,
    /// Of the whole group.
    comparison: Comparison,
    own: SiteCounts,
    finding: Finding,
}

type Hosts<'a> = BTreeMap<&'a str, Host<'a>>;

/// The worst first.
pub(super) fn judge(watch: &Watch, counts: &PeerCounts, period: Period) -> Vec<Judged> {
    let mut hosts: Hosts<'_> =
        watch.groups.iter().flat_map(|group| judge_group(group, counts, period)).collect();
    let mut all = Vec::new();
    for (site, own) in watch.sites.iter().zip(&counts.sites) {
        let mut own = own.clone();
        let comparison = Comparison { before: site.baseline, after: own.sample, period };
        let finding = match &site.subject {
            Subject::Router { router, .. } => judge_router(site, router, &comparison, &hosts),
            Subject::Stream { .. } => Some(unless_failing(site, comparison.judge_probe())),
            Subject::Probe(probe) => {
                own.example = own.example.or_else(|| probe.former_failure.clone());
                Some(judge_probe(probe, &comparison, hosts.get_mut(probe.host().as_str())))
            }
        };
        all.extend(finding.map(|it| judged(site.subject.to_string(), it, site.baseline, own)));
    }
    for (name, Host { role, group, own, finding, .. }) in hosts {
        let finding = match role {
            Role::Touched => finding,
            Role::Neighbor if finding.fails() && own.sample.failures() >= FAILURES_MIN => finding,
            Role::Neighbor if finding.fails() && own.sample.failures() == 0 => finding,
            Role::Replaced if finding.fails() && period.is_final => Finding::Loss,
            Role::Neighbor | Role::Replaced | Role::Deleted => continue,
        };
        all.push(judged(format!("host {name}"), finding, group.baseline, own));
    }
    all.sort_by_key(|it| it.finding);
    all
}

fn judge_group<'a>(group: &'a Group, counts: &PeerCounts, period: Period) -> Hosts<'a> {
    let own = |name: &String| counts.hosts.get(name).cloned().unwrap_or_default();
    // Where a router was failing, only the routers know which peers' errors are new.
    let judged = |mut sample: Sample| {
        if group.was_failing {
            sample.counts.errors = 0;
        }
        sample
    };
    let samples = group.members.hosts.keys().map(|name| own(name).sample);
    let after = samples.fold(Sample::default(), Sample::plus);
    let comparison = Comparison { before: group.baseline, after, period };
    let whole = Comparison { after: judged(after), ..comparison };
    let common = whole.judge_traffic();
    // Some clients check a certificate only after the handshake, and then leave without a word.
    let is_deserted = group.members.has_new_handshake && !group.was_failing && whole.is_deserted();
    let hosts = group.members.hosts.iter().map(|(name, role)| {
        let mut own = own(name);
        let mut finding = whole.judge_member(common, judged(own.sample));
        if is_deserted {
            finding = finding.min(Finding::Loss);
            own.example.get_or_insert_with(|| "its requests no longer arrive".to_owned());
        } else if group.was_failing && own.sample.counts.errors > 0 {
            finding = finding.min(Finding::FailedBefore);
        }
        (name.as_str(), Host { role: *role, group, comparison, own, finding })
    });
    hosts.collect()
}

/// `None` if it adds nothing to the evidence of its hosts.
fn judge_router(
    site: &Site,
    router: &AffectedRouter,
    comparison: &Comparison,
    hosts: &Hosts<'_>,
) -> Option<Finding> {
    let hosts: Vec<_> = router.hosts.iter().filter_map(|name| hosts.get(name.as_str())).collect();
    let own = comparison.after;
    let finding = unless_failing(site, comparison.judge_member(comparison.judge_traffic(), own));
    let explains =
        |host: &&Host<'_>| host.group.members.is_rerouted && host.comparison.explains(own);
    let has_moved = !router.former_routes.is_empty();
    let is_stray = own.counts.errors == 0 && own.failures() < FAILURES_MIN;
    Some(match finding {
        _ if finding.fails() && hosts.iter().any(explains) => Finding::FailedBefore,
        // A mistyped host whose requests fail at a fallback router needs no baseline.
        Finding::Loss if has_moved && !is_stray && own.passes() == 0 => Finding::Outage,
        _ if hosts.is_empty() => finding,
        // An outage counts even if other routers keep the host alive. If it may be intended, the rollback is only proposed.
        Finding::Loss | Finding::Quiet if is_stray => return None,
        Finding::Working if hosts.iter().any(|it| it.finding.fails()) => return None,
        _ => finding,
    })
}

/// A probe that works is also evidence for its `host`.
fn judge_probe(probe: &Probe, comparison: &Comparison, host: Option<&mut Host<'_>>) -> Finding {
    if !probe.is_sent() {
        return Finding::FailedBefore;
    }
    let finding = comparison.judge_probe();
    let Some(host) = host else { return finding };
    let traffic = host.own.sample;
    if finding == Finding::Working && host.finding == Finding::Quiet && traffic.counts.total() > 0 {
        host.finding = Finding::Working;
    }
    let has_errors = traffic.counts.errors + traffic.hangs >= FAILURES_MIN;
    if finding == Finding::Outage && is_alive(traffic) && !has_errors {
        Finding::Loss
    } else {
        finding
    }
}

fn unless_failing(site: &Site, finding: Finding) -> Finding {
    let was_failing = finding == Finding::Quiet && !site.failing_peers.is_empty();
    if was_failing { Finding::FailedBefore } else { finding }
}

fn judged(subject: String, finding: Finding, before: Baseline, own: SiteCounts) -> Judged {
    let after = own.sample.reported();
    // A watch that ends early has not judged the few failures of other subjects yet.
    let is_unjudged = finding == Finding::Quiet && own.sample.failures() > 0;
    let assessment = if is_unjudged { Finding::Loss } else { finding }.into();
    let evidence =
        Evidence { subject, assessment, before: before.counts, after, example: own.example };
    Judged { finding, evidence }
}
