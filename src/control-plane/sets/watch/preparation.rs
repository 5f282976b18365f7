//! Finds the sites that a change will touch, and measures them on all peers before it is made.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use pontoon_base::clock;
use pontoon_compile::Compiled;
use pontoon_compile::impact::{AffectedRouter, HostGroup, affected_routers, touched_hosts};
use pontoon_http::outcomes;
use pontoon_http::url::redact;
use pontoon_observe::traffic::{RouterCounts, Traffic};
use pontoon_peers::Topic;
use serde::{Deserialize, Serialize};

use super::counts::{Baseline, Counts};
use super::probe::Probe;
use super::record::{Group, Site, Subject, Watch};
use super::runner::Watcher;
use super::tally::failures_of;
use crate::Entries;
use crate::edits::Edits;
use crate::metadata::{WATCHES, below};

const DURATION_MAX: Duration = Duration::from_hours(1);
const DURATION_MIN: Duration = Duration::from_secs(1);
const PROBES_MAX: usize = 16;
/// The counts of all sites and hosts must fit into one call between peers.
const SITES_MAX: usize = 2000;
const WATCHES_MAX: usize = 64;

pub(super) const TOPIC: Topic<Vec<Subject>, Vec<Past>> =
    Topic::json("watch-baseline", Duration::from_secs(2));

/// The watch that a client wants.
pub struct Request<'a> {
    pub set: &'a str,
    pub author: &'a str,
    pub duration: Duration,
    pub probes: &'a [String],
    /// An option whose credential the change replaces or deletes.
    pub replaced_credential: Option<String>,
}

/// Why a change cannot be watched.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("a watch lasts between 1s and 1h")]
    Duration,
    #[error("a watch has at most {PROBES_MAX} probes")]
    TooManyProbes,
    #[error("the probe `{url}`: {problem}")]
    Probe { url: String, problem: &'static str },
    #[error(
        "the change touches {0} sites, and a watch covers {SITES_MAX}: split it, or omit the watch"
    )]
    TooManySites(usize),
    #[error("{WATCHES_MAX} watches are running: wait until one has ended")]
    TooManyWatches,
    #[error("this peer does not serve the current configuration yet: try again")]
    Unavailable,
}

/// A site on one peer, before the change.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Past {
    baseline: Baseline,
    is_failing: bool,
    /// Peers of 0.3.0 do not, so their past would look like lost successes.
    #[serde(default)]
    counts_hosts: bool,
}

impl Watcher {
    /// The watch for `edits` of the document `entries`, which are about to be proposed.
    pub fn prepare<'a>(
        &'a self,
        request: Request<'a>,
        entries: &'a Entries,
        edits: &'a Edits,
    ) -> BoxFuture<'a, Result<Watch, Error>> {
        Box::pin(async move {
            if !(DURATION_MIN..=DURATION_MAX).contains(&request.duration) {
                return Err(Error::Duration);
            }
            if request.probes.len() > PROBES_MAX {
                return Err(Error::TooManyProbes);
            }
            if below(entries, WATCHES).count() >= WATCHES_MAX {
                return Err(Error::TooManyWatches);
            }
            let (sites, groups) = self.subjects(edits, request.probes).await?;
            Ok(Watch {
                sites,
                groups,
                set: request.set.to_owned(),
                author: request.author.to_owned(),
                started_ms: clock::now_ms(),
                duration_ms: clock::milliseconds(request.duration),
                replaced_credential: request.replaced_credential,
            })
        })
    }

    async fn subjects(
        &self,
        edits: &Edits,
        probes: &[String],
    ) -> Result<(Vec<Site>, Vec<Group>), Error> {
        let compared = self.compare(edits, |before, after, settings| {
            let routers = affected_routers(before, after, settings);
            let groups = touched_hosts(before, after, &routers);
            let mut subjects = changed_streams(before, after);
            subjects
                .extend(routers.into_iter().map(|(name, router)| Subject::Router { name, router }));
            (subjects, groups, before.clone(), after.clone())
        });
        let (subjects, mut groups, before, after) = compared.await.ok_or(Error::Unavailable)?;
        if subjects.len() > SITES_MAX {
            return Err(Error::TooManySites(subjects.len()));
        }
        // Hosts that find no room are still judged by their routers.
        let mut room = SITES_MAX - subjects.len();
        groups.retain(|group| {
            let size = group.hosts.len().max(group.former_routers.len());
            room.checked_sub(size).inspect(|left| room = *left).is_some()
        });
        let addresses = self.environment.addresses.borrow().clone();
        let mut prepared = Vec::new();
        for url in probes {
            let probe = Probe::prepare(url, [&before, &after], &addresses);
            prepared.push(async move {
                probe
                    .await
                    .map_err(|problem| Error::Probe { url: redact(url).into_owned(), problem })
            });
        }
        let (mut sites, groups) = self.measure(subjects, groups).await;
        for (probe, baseline) in try_join_all(prepared).await? {
            sites.push(Site {
                subject: Subject::Probe(probe),
                baseline,
                failing_peers: Vec::new(),
            });
        }
        Ok((sites, groups))
    }

    async fn measure(
        &self,
        mut subjects: Vec<Subject>,
        groups: Vec<HostGroup>,
    ) -> (Vec<Site>, Vec<Group>) {
        let count = subjects.len();
        subjects.extend(groups.iter().map(|group| {
            let names = group.former_routers.iter().cloned().collect();
            Subject::Router {
                name: Arc::default(),
                router: AffectedRouter { names, ..AffectedRouter::default() },
            }
        }));
        let others = TOPIC.gather(self.environment.replica.cluster(), &subjects).await;
        let peers = others.with_local(&self.name(), past(&self.environment.traffic, &subjects));
        let new =
            |subject| Site { subject, baseline: Baseline::default(), failing_peers: Vec::new() };
        let mut sites: Vec<Site> = subjects.into_iter().take(count).map(new).collect();
        let new = |members| Group { members, baseline: Baseline::default(), was_failing: false };
        let mut groups: Vec<Group> = groups.into_iter().map(new).collect();
        for (peer, pasts) in peers.value {
            for (site, past) in sites.iter_mut().zip(&pasts) {
                site.baseline = site.baseline.plus(past.baseline);
                site.failing_peers.extend(past.is_failing.then(|| peer.clone()));
            }
            for (group, past) in
                groups.iter_mut().zip(pasts.iter().skip(count).filter(|it| it.counts_hosts))
            {
                group.baseline = group.baseline.plus(past.baseline);
                group.was_failing |= past.is_failing;
            }
        }
        groups.retain(|it| it.baseline.counts.successes > 0 || !it.members.has_only_neighbors());
        (sites, groups)
    }
}

/// What this peer knows of each subject.
pub(super) fn past(traffic: &Traffic, subjects: &[Subject]) -> Vec<Past> {
    let baseline = |counts: RouterCounts| Baseline {
        counts: Counts {
            successes: counts.successes.into(),
            errors: counts.server_errors.into(),
            client_errors: counts.client_errors.into(),
            rejections: 0,
        },
        successes_per_second: f64::from(counts.successes) / f64::from(counts.seconds.max(1)),
        redirects: counts.redirects.into(),
        duration_ms_p99: counts.duration_ms_p99,
    };
    let failing = outcomes::failing();
    let counts = traffic.router_counts(subjects.iter().map(Subject::router_names));
    let pasts = subjects.iter().zip(counts).map(|(subject, counts)| Past {
        baseline: counts.into_iter().map(baseline).fold(Baseline::default(), Baseline::plus),
        is_failing: !failures_of(subject, &failing).is_empty(),
        counts_hosts: true,
    });
    pasts.collect()
}

/// The load balancers of TCP and UDP that are new or have other options.
fn changed_streams(before: &Compiled, after: &Compiled) -> Vec<Subject> {
    let (old, new) = (&before.report.streams, &after.report.streams);
    let stream =
        |name: &Arc<str>, udp, servers| Subject::Stream { service: name.clone(), udp, servers };
    let tcp = new.tcp.services.iter().filter_map(|(name, service)| {
        let options = &service.object.options;
        let servers = options.load_balancer.as_ref()?.servers.len();
        let old = old.tcp.services.get(&**name).map(|old| &old.object.options);
        (old != Some(options)).then(|| stream(name, false, servers))
    });
    let udp = new.udp.services.iter().filter_map(|(name, service)| {
        let servers = service.options.load_balancer.as_ref()?.servers.len();
        let old = old.udp.services.get(&**name).map(|old| &old.options);
        (old != Some(&service.options)).then(|| stream(name, true, servers))
    });
    tcp.chain(udp).collect()
}
